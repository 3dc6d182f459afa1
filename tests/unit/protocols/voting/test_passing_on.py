"""Which answers an elector passes on: only in ballots that last, and only where it is needed."""

import pytest

from protocols.machine import Now
from protocols.quorum import tolerated
from protocols.voting.answers import SignedAnswer
from protocols.voting.ballot import PASS_ON_NS, PassingOn
from protocols.voting.messages import AnswerShown
from tests.support.protocols.voting_machines import BallotMesh

ANSWER = SignedAnswer(b"c" * 32, -1, b"s" * 64)
ELECTORS = [bytes([place]) * 32 for place in range(7)]


def after(times: float) -> Now:
    """So many times the time after which answers are passed on."""
    return Now(round(times * PASS_ON_NS), 0)


def held(seat: int, voter: int) -> PassingOn:
    """One of seven electors, which a voter has just told its answer."""
    sharing = PassingOn(ELECTORS, seat)
    sharing.hold(voter, ANSWER, ELECTORS[voter], after(0))
    return sharing


def test_nothing_is_passed_on_at_once() -> None:
    sharing = held(1, 0)
    assert sharing.take(after(0.9)) == []
    assert sharing.due == PASS_ON_NS


@pytest.mark.parametrize(("seat", "times"), [(1, 1), (2, 1), (3, 1), (4, 2), (5, 2), (6, 2)])
def test_the_electors_after_a_voter_go_first(seat: int, times: int) -> None:
    assert held(seat, 0).due == times * PASS_ON_NS


def test_an_answer_goes_to_those_that_have_not_shown_it() -> None:
    sharing = held(1, 0)
    sharing.shown(0, ELECTORS[4])
    assert sharing.take(after(1)) == [(0, ANSWER, (ELECTORS[0], ELECTORS[4]))]
    assert sharing.take(after(9)) == []
    assert sharing.due is None


def test_what_enough_others_have_passed_on_is_not_passed_on_again() -> None:
    sharing, enough = held(5, 0), tolerated(7) + 1
    for elector in ELECTORS[1:enough]:
        sharing.shown(0, elector)
        sharing.shown(0, elector)
        sharing.shown(0, b"a stranger")
    assert len(sharing.take(after(2))) == 1, "all but one of them may lie"
    sharing = held(5, 0)
    for elector in ELECTORS[1 : enough + 1]:
        sharing.shown(0, elector)
    assert sharing.take(after(2)) == []


@pytest.mark.parametrize("slow_ms", [0, 400])
def test_answers_are_passed_on_in_ballots_that_last_alone(slow_ms: int) -> None:
    mesh = BallotMesh(4)
    passed: list[AnswerShown] = []

    def listen(to: bytes, message: object) -> tuple[object, ...]:
        if isinstance(message, AnswerShown) and message.elector != 0:
            passed.append(message)
        return (message,)

    mesh.peers[0].lies = listen  # type: ignore[assignment]
    mesh.peers[3].delay_ns = slow_ms * 1_000_000
    mesh.open()
    mesh.run()
    assert len(mesh.decisions()) == 4
    assert bool(passed) is bool(slow_ms)
