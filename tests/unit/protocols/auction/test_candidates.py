"""Whom an issuer invites: who has the labels, is not barred, and has kept its word."""

import random

from protocols.auction.candidates import Candidates
from protocols.auction.messages import Invite
from protocols.auction.parameters import (
    BARRED_LIMIT,
    CANDIDATES_LIMIT,
    REPUTATIONS_LIMIT,
)
from protocols.auction.reputation import Reputations
from protocols.machine import MILLISECOND_NS
from protocols.signals import SlotsWanted, SlotsWon
from tests.support.protocols.auction_mesh import SKILL, Mesh, peer_id
from tests.support.protocols.members import up

KEY = ("echo", "1")


def known(mesh: Mesh, name: str, *labels: str) -> None:
    """All peers know the labels of one."""
    for other in mesh.peers:
        mesh.submit(other, up(mesh[name].id, mesh[name].boot, (SKILL,), labels))


def seek(mesh: Mesh, name: str, *requires: str, units: int = 1) -> None:
    mesh.submit(name, SlotsWanted(*SKILL, units, 0, requires=requires))
    mesh.settle()


def won(mesh: Mesh) -> list[tuple[bytes, tuple[str, ...]]]:
    return [(e.bidder, e.requires) for e in mesh["a"].events if isinstance(e, SlotsWon)]


def test_only_those_with_all_the_labels_are_invited() -> None:
    mesh = Mesh("a", "b", "c")
    mesh.host(4, "a", "b", "c")
    known(mesh, "b", "gpu")
    known(mesh, "c", "gpu", "region:eu")
    seek(mesh, "a", "gpu", "region:eu")
    (invite,) = [m for _, _, m in mesh.sent if isinstance(m, Invite)]
    assert [candidate.peer for candidate in invite.candidates] == [mesh["c"].id]
    assert won(mesh) == [(mesh["c"].id, ("gpu", "region:eu"))]


def test_the_issuer_bids_itself_where_it_has_the_labels() -> None:
    mesh = Mesh("a", "b")
    mesh.host(4, "a", "b")
    known(mesh, "a", "gpu")
    seek(mesh, "a", "gpu")
    assert won(mesh) == [(mesh["a"].id, ("gpu",))]


def test_demands_with_other_labels_are_demands_of_their_own() -> None:
    mesh = Mesh("a", "b")
    mesh.host(4, "b")
    known(mesh, "b", "gpu")
    seek(mesh, "a", units=2)
    seek(mesh, "a", "gpu")
    assert [requires for _, requires in won(mesh)] == [(), ("gpu",)]


def test_a_demand_that_nobody_is_fit_for_is_met_when_somebody_comes_to_be() -> None:
    mesh = Mesh("a", "b")
    mesh.host(4, "b")
    seek(mesh, "a", "gpu")
    assert won(mesh) == []
    known(mesh, "b", "gpu")
    mesh.settle()
    assert won(mesh) == [(mesh["b"].id, ("gpu",))]


def candidates(*names: bytes) -> Candidates:
    made = Candidates(b"m" * 32, random.Random(1))
    for name in names:
        made.put(name, 1, (KEY, ("other", "1")))
    return made


def test_a_barred_peer_is_chosen_for_other_skills_only() -> None:
    made = candidates(b"b", b"c")
    made.bar(KEY, b"b", True)
    assert made.choose(KEY, 8, Reputations(), 0) == [b"c"]
    assert made.choose(("other", "1"), 8, Reputations(), 0) == [b"b", b"c"]
    made.bar(KEY, b"b", False)
    assert made.choose(KEY, 8, Reputations(), 0) == [b"b", b"c"]


def test_where_all_are_barred_nobody_is_chosen() -> None:
    made = candidates(b"b")
    made.bar(KEY, b"b", True)
    assert made.choose(KEY, 8, Reputations(), 0) == []


def test_the_barred_are_bounded() -> None:
    made = candidates()
    for number in range(BARRED_LIMIT + 3):
        made.bar(KEY, str(number).encode(), True)
    made.check()
    assert not made.is_barred(KEY, str(BARRED_LIMIT + 2).encode())


def test_lapses_double_the_pause_and_kept_promises_take_them_back() -> None:
    reputations = Reputations()
    peer = peer_id("a")
    pauses = []
    for _ in range(10):
        reputations.lapse(peer, 0)
        pauses.append((reputations.of(peer).shunned_until or 0) // MILLISECOND_NS)
    assert pauses == [50, 100, 200, 400, 800, 1600, 3200, 5000, 5000, 5000]
    assert reputations.of(peer).multiplier(SKILL) == 3_000_000
    assert reputations.of(peer).shunned(1)
    for _ in range(8):
        reputations.keep(peer)
    assert reputations.of(peer).multiplier(SKILL) == 1_000_000
    assert not reputations.of(peer).shunned(1)


def test_a_new_boot_starts_clean_and_late_answers_end_the_pause() -> None:
    reputations = Reputations()
    reputations.lapse(peer_id("a"), 0)
    reputations.lapse(peer_id("b"), 0)
    reputations.renew(peer_id("a"))
    reputations.answer(peer_id("b"))
    assert reputations.of(peer_id("a")).lapses == 0
    assert reputations.of(peer_id("b")).lapses == 1
    assert not reputations.of(peer_id("b")).shunned(1)


def test_reputations_are_bounded() -> None:
    reputations = Reputations()
    for number in range(REPUTATIONS_LIMIT + 5):
        reputations.lapse(number.to_bytes(32, "big"), 0)
    assert len(reputations) == REPUTATIONS_LIMIT


def test_candidates_are_bounded() -> None:
    candidates = Candidates(peer_id("me"), random.Random(1))
    for number in range(CANDIDATES_LIMIT + 5):
        candidates.put(number.to_bytes(32, "big"), 1, (SKILL,))
    assert len(candidates) == CANDIDATES_LIMIT
    candidates.check()


def test_shunned_candidates_are_asked_where_nobody_else_is_left() -> None:
    candidates, reputations = Candidates(peer_id("me"), random.Random(1)), Reputations()
    candidates.put(peer_id("a"), 1, (SKILL,))
    candidates.put(peer_id("b"), 1, (SKILL,))
    reputations.lapse(peer_id("a"), 0)
    assert candidates.choose(SKILL, 8, reputations, 1) == [peer_id("b")]
    candidates.remove(peer_id("b"))
    assert candidates.choose(SKILL, 8, reputations, 1) == [peer_id("a")]
    assert candidates.choose(("retrieve", ""), 8, reputations, 1) == [peer_id("a")]
    assert candidates.choose(("retrieve", "2"), 8, reputations, 1) == []
