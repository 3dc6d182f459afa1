"""Whoever is turned away for long gets a part of what others hold."""

import pytest

from protocols.auction.messages import Invite, Recall, Vacancy
from protocols.auction.parameters import CLAIM_NS, TENURE_NS, USED_WITHIN_NS
from protocols.machine import MILLISECOND_NS
from protocols.signals import (
    CapacityChanged,
    SlotsRecalled,
    SlotsReturned,
    SlotsWanted,
    SlotsWon,
    WorkObserved,
)
from tests.support.protocols.auction_mesh import SKILL, Mesh
from tests.support.protocols.members import up

TENURE_MS = TENURE_NS // MILLISECOND_NS


def recalls(mesh: Mesh) -> list[tuple[str, int, int]]:
    return [
        (to, m.slots, m.held) for _, to, m in mesh.sent if isinstance(m, Recall) and not m.if_idle
    ]


def called_back(mesh: Mesh, name: str) -> list[SlotsRecalled]:
    """What an issuer is to give back though its tasks run there."""
    events = mesh[name].events
    return [event for event in events if isinstance(event, SlotsRecalled) and not event.if_idle]


def give_one_back(mesh: Mesh, name: str, event: SlotsRecalled) -> None:
    mesh[name].events.remove(event)
    mesh[name].held[(event.lot, event.bidder)] -= event.slots
    mesh.submit(name, SlotsReturned(event.lot, event.bidder, event.slots))


def give_back(mesh: Mesh, *names: str) -> None:
    """These issuers' tasks end as soon as they are called for."""
    for name in names:
        for event in called_back(mesh, name):
            give_one_back(mesh, name, event)
    mesh.settle()


def pass_time(mesh: Mesh, milliseconds: int, *names: str) -> None:
    for _ in range(0, milliseconds, 10):
        mesh.advance(10)
        give_back(mesh, *names)


def hoarding(*hosts: str, slots: int = 1, units: int = 100) -> Mesh:
    """Issuer a holds all slots of the hosts, and issuer b wants as many."""
    mesh = Mesh("a", "b", *hosts)
    mesh.host(slots, *hosts)
    mesh.seek("a", units)
    mesh.settle()
    assert mesh["a"].slots == slots * len(hosts)
    mesh.seek("b", units)
    mesh.settle()
    return mesh


def test_a_hoarder_is_asked_for_slots_when_somebody_has_waited_for_a_tenure() -> None:
    mesh = hoarding("c")
    mesh.advance(TENURE_MS - 20)
    assert recalls(mesh) == []
    mesh.advance(400)
    assert recalls(mesh)[0] == ("a", 1, 0)


def test_slots_that_an_urgent_issuer_turns_out_not_to_need_go_back_at_once() -> None:
    mesh = Mesh("a", "b", "c", "d", "e")
    mesh.host(1, "c", "d", "e")
    mesh.seek("a", 100)
    mesh.advance(2_000)
    mesh.submit("b", SlotsWanted(*SKILL, 1, 0, priority=1, urgent=1))
    mesh.settle()
    assert len(called_back(mesh, "a")) == 3
    give_one_back(mesh, "a", called_back(mesh, "a")[0])
    mesh.advance(10)
    assert mesh["b"].slots == 1
    pass_time(mesh, 30, "a")
    assert (mesh["a"].slots, mesh["b"].slots) == (2, 1)


def test_two_issuers_share_the_slots_of_several_bidders_evenly_and_stay_so() -> None:
    mesh = hoarding("c", "d", "e", "f")
    pass_time(mesh, 1_500, "a", "b")
    assert (mesh["a"].slots, mesh["b"].slots) == (2, 2)
    before = len(recalls(mesh))
    pass_time(mesh, 10_000, "a", "b")
    assert (mesh["a"].slots, mesh["b"].slots) == (2, 2)
    assert len(recalls(mesh)) - before <= 4 * 10_000 // TENURE_MS, "one a tenure and bidder"


def test_of_a_bidder_with_many_slots_half_are_called_back_at_once() -> None:
    mesh = hoarding("c", slots=64)
    pass_time(mesh, 1_500, "a", "b")
    assert (mesh["a"].slots, mesh["b"].slots) == (32, 32)


def test_two_issuers_take_turns_at_the_only_slot() -> None:
    mesh = hoarding("c")
    turns: list[str] = []
    for _ in range(600):
        pass_time(mesh, 10, "a", "b")
        holder = next((name for name in "ab" if mesh[name].slots), None)
        if holder is not None and (not turns or turns[-1] != holder):
            turns.append(holder)
    assert turns[:4] == ["a", "b", "a", "b"]
    assert 4 <= len(turns) <= 6_000 // TENURE_MS, "each has it for a while"


def test_a_slot_that_was_called_back_is_kept_for_the_one_that_waited() -> None:
    mesh = hoarding("c")
    mesh.submit("a", SlotsReturned("no lot", mesh["c"].id, 1))
    while not recalls(mesh):
        mesh.advance(10)
    give_back(mesh, "a")
    mesh.seek("a", 101)
    mesh.settle()
    mesh.advance(50)
    assert (mesh["a"].slots, mesh["b"].slots) == (0, 1)


def test_nobody_gives_its_last_slot_to_somebody_that_holds_one() -> None:
    mesh = Mesh("a", "b", "c", "d")
    mesh.host(1, "c", "d")
    mesh.seek("a", 1)
    mesh.settle()
    mesh.seek("b", 9)
    mesh.settle()
    assert (mesh["a"].slots, mesh["b"].slots) == (1, 1)
    pass_time(mesh, 5_000, "a", "b")
    assert (mesh["a"].slots, mesh["b"].slots) == (1, 1)


def test_slots_that_are_owed_are_not_called_back_twice() -> None:
    mesh = hoarding("c", slots=4)
    mesh.advance(10_000)
    asked = [event.slots for event in called_back(mesh, "a")]
    assert sum(asked) == 2, "its tasks are long, and it owes what is fair"


def test_what_is_kept_for_somebody_that_does_not_come_is_given_to_others() -> None:
    mesh = hoarding("c")
    while not recalls(mesh):
        mesh.advance(10)
    mesh.seek("b", 0)
    give_back(mesh, "a")
    pass_time(mesh, 500, "a")
    assert mesh["a"].slots == 1


def test_a_recall_of_what_is_not_held_is_ignored() -> None:
    mesh = hoarding("c", slots=2)
    mesh.deliver("c", "a", Recall("no such lot", 1, 0))
    (lot,) = {lot for lot, _ in mesh["a"].held}
    mesh.deliver("b", "a", Recall(lot, 1, 0))
    mesh.deliver("c", "a", Recall(lot, 0, 0))
    mesh.deliver("c", "a", Recall(lot, 2, 2))
    assert not called_back(mesh, "a")
    assert mesh["a"].auction.held(*SKILL) == 2


def test_slots_that_idle_are_asked_for_as_soon_as_somebody_else_waits() -> None:
    mesh = hoarding("c")
    mesh.advance(USED_WITHIN_NS // MILLISECOND_NS + 10)
    [idle] = [m for _, to, m in mesh.sent if isinstance(m, Recall) and to == "a"]
    assert (idle.slots, idle.if_idle) == (1, True)
    mesh.submit("c", WorkObserved(*SKILL, queued=1, mean_us=1_000))
    before = len(mesh.sent)
    mesh.advance(150)
    assert not [m for _, _, m in mesh.sent[before:] if isinstance(m, Recall) and m.if_idle]


def test_a_slot_that_was_kept_for_somebody_who_does_not_come_is_told_to_others() -> None:
    mesh = Mesh("a", "b", "c", "d")
    mesh.host(1, "c")
    for name in ("a", "b"):
        mesh.seek(name, 1)
        mesh.settle()
    mesh.advance(3 * TENURE_MS)
    assert ("a", 1, 0) in recalls(mesh)
    mesh.seek("d", 1)
    mesh.settle()
    mesh.drop = lambda source, to, message: isinstance(message, Invite)
    mesh.seek("b", 0)
    give_back(mesh, "a")
    assert "d" not in told_of_room(mesh)
    mesh.advance(2 * CLAIM_NS // MILLISECOND_NS)
    assert "d" in told_of_room(mesh)


def told_of_room(mesh: Mesh) -> list[str]:
    return [to for _, to, message in mesh.sent if isinstance(message, Vacancy)]


def test_returned_slots_are_remembered_for_a_limited_number_of_demands(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("protocols.auction.issuer.DEMANDS_LIMIT", 3)
    mesh = Mesh("a", "b")
    for number in range(5):
        skill = (f"skill-{number}", "1")
        mesh.submit("b", CapacityChanged(*skill, 2))
        mesh.submit("a", up(mesh["b"].id, 1, (skill,)))
        mesh.submit("a", SlotsWanted(*skill, 2, 0))
        mesh.settle()
        won = mesh["a"].all(SlotsWon)[-1]
        mesh.submit("a", SlotsWanted(*skill, 0, 0))
        mesh.deliver("b", "a", Recall(won.lot, 1, 0))
        mesh.submit("a", SlotsReturned(won.lot, won.bidder, 2))
        mesh.settle()
    assert mesh["a"].slots == 10
    assert len(called_back(mesh, "a")) == 5
