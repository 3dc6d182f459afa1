"""Fewer voters than electors."""

from collections import Counter
from fractions import Fraction
from itertools import combinations

import msgspec
import pytest

from protocols.machine import SECOND_NS
from protocols.voting import events
from protocols.voting.answers import decode_set, encode_set
from protocols.voting.messages import Proposal
from protocols.voting.normalising import choice_of, normalised
from protocols.voting.panels import lot_of, panel_of, risk
from tests.support.protocols.voting_machines import BallotMesh


def test_without_a_size_all_electors_vote() -> None:
    assert panel_of(b"b" * 32, 5, 0) == (0, 1, 2, 3, 4)


def test_a_panel_is_the_same_for_all_and_another_for_each_lot() -> None:
    drawn = Counter(
        voter for lot in range(2_000) for voter in panel_of(lot.to_bytes(32, "big"), 10, 4)
    )
    assert sum(drawn.values()) == 8_000
    assert all(700 < drawn[voter] < 900 for voter in range(10)), "everybody about as often"
    assert panel_of(b"b" * 32, 10, 4) == panel_of(b"b" * 32, 10, 4)


@pytest.mark.parametrize(
    ("n", "liars", "size", "bound"), [(4, 1, 3, 0), (7, 2, 4, 1), (10, 3, 4, 1)]
)
def test_the_risk_is_that_of_counting_all_panels(n: int, liars: int, size: int, bound: int) -> None:
    panels = list(combinations(range(n), size))
    bad = sum(sum(voter < liars for voter in panel) > bound for panel in panels)
    assert risk(n, liars, size, bound) == Fraction(bad, len(panels))


def test_a_panel_votes_and_all_electors_settle_it() -> None:
    mesh = BallotMesh(7)
    mesh.open(voters=4)
    mesh.run()
    found = mesh.decisions()
    assert len(found) == 7
    for decision in found:
        assert len(decision.voters) == len(decision.answers) == 4
        assert {each.elector for each in decision.answers} == set(decision.voters)
        assert (decision.tally.voters, decision.tally.liars) == (4, 1)
        assert len(decision.signers) == 5, "a quorum of all seven"
        assert decision.tally.choice == choice_of(normalised("yes"))
        assert decision.voters == panel_of(lot_of(decision.ballot, ()), 7, 4)


def test_nobody_is_asked_before_the_panel_is_drawn_and_then_there_is_all_the_time() -> None:
    mesh = BallotMesh(7)
    mesh.drawing_ns = 5 * SECOND_NS
    mesh.open(voters=4, close_ms=1_000, deadline_ms=60_000)
    mesh.run(4)
    assert all(elector.of(events.AnswerCast) == [] for elector in mesh.peers)
    for elector in mesh.peers:
        elector.delay_ns = SECOND_NS // 2
    mesh.run()
    assert [decision.tally.status for decision in mesh.decisions()] == ["certified"] * 7


def test_one_whose_log_is_behind_takes_the_panel_that_a_quorum_has_settled() -> None:
    mesh = BallotMesh(7, outsiders=1)
    mesh.peers[6].has_no_log = True
    mesh.open(by=7, voters=4)
    mesh.run()
    found = mesh.decisions()
    assert len(found) == 8, "the outsider that asked has it, too"
    assert len({decision.voters for decision in found}) == 1
    assert all(elector.blamed == [] for elector in mesh.peers)


@pytest.mark.parametrize("is_drawn", [False, True])
def test_a_restart_in_the_middle_keeps_the_panel(is_drawn: bool) -> None:
    mesh = BallotMesh(4)
    for elector in mesh.peers:
        elector.delay_ns = SECOND_NS
    mesh.open(voters=3, deadline_ms=60_000)
    mesh.run(0.5 if is_drawn else 0.03)
    for index in range(4):
        mesh.peers[index].delay_ns = 0
        mesh.restart(index, compacted=index % 2 == 0).has_no_log = is_drawn
    mesh.run()
    assert len({decision.voters for decision in mesh.decisions()}) == 1
    assert len(mesh.decisions()) == 4


def test_a_leader_that_names_another_lot_has_nothing_notarised() -> None:
    mesh = BallotMesh(4)
    for liar in mesh.peers[:1]:

        def lie(to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
            if not isinstance(message, Proposal):
                return [message]
            return [msgspec.structs.replace(message, payload=bytes(32) + message.payload[32:])]

        liar.lies = lie
    for _ in range(4):
        mesh.open(by=1, voters=3)
    mesh.run()
    found = [
        elector.machine.read(each.certificate) for elector in mesh.peers for each in elector.decided
    ]
    assert len(found) == 16
    assert all(decision.lot == lot_of(decision.ballot, ()) for decision in found)


@pytest.mark.parametrize("is_known", [True, False], ids=["dead", "silent"])
def test_a_panel_gets_by_without_those_that_say_nothing(is_known: bool) -> None:
    mesh = BallotMesh(5)
    mesh.down(2, is_known)
    for _ in range(12):
        mesh.open(voters=3, close_ms=1_000, deadline_ms=30_000)
        mesh.run(10)
    asker = mesh.peers[0]
    found = [asker.machine.read(each.certificate) for each in asker.decided]
    assert len(found) == 12, "none is refused"
    assert {decision.tally.status for decision in found} == {"certified"}
    assert all(decision.voters == panel_of(decision.lot, 5, 3) for decision in found), (
        "nor drawn anew"
    )
    assert {len(decision.answers) for decision in found} == {2, 3}


def test_a_panel_of_which_nobody_is_left_is_undecided_at_once() -> None:
    mesh = BallotMesh(5)
    mesh.down(2)
    for _ in range(12):
        mesh.open(voters=1)
        mesh.run(5)
    asker = mesh.peers[0]
    found = [asker.machine.read(each.certificate) for each in asker.decided]
    statuses = Counter((decision.tally.status, decision.voters == (2,)) for decision in found)
    assert statuses.keys() == {("certified", False), ("undecided", True)}
    assert statuses.total() == 12


def test_a_leader_cannot_leave_out_of_a_panel_whom_others_have_heard() -> None:
    mesh = BallotMesh(5)
    liar = mesh.peers[4]
    liar.answer = "no"

    def lie(to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
        if not isinstance(message, Proposal):
            return [message]
        own = [each for each in decode_set(message.payload[32:]) or () if each.elector == 4]
        return [msgspec.structs.replace(message, payload=message.payload[:32] + encode_set(own))]

    liar.lies = lie
    for _ in range(10):
        mesh.open(voters=3, close_ms=1_000, deadline_ms=30_000)
        mesh.run(20)
    asker = mesh.peers[0]
    found = [asker.machine.read(each.certificate) for each in asker.decided]
    assert len(found) == 10
    assert {len(decision.answers) for decision in found} == {3}
