"""Ballots of several peers: asked, answered, passed on, given up, remembered."""

from collections.abc import Iterable
from typing import Any

import msgspec
import pytest

from protocols.effects import Persist, Send
from protocols.errors import Refused
from protocols.signals import MemberForgotten
from protocols.voting import messages, records
from protocols.voting.answers import SignedAnswer, sign_answer
from protocols.voting.ballot_history import REMEMBERED_LIMIT
from protocols.voting.ballots import EARLY_LIMIT, OPEN_LIMIT, PER_OPENER_LIMIT
from protocols.voting.commands import CastAnswer, OpenBallot
from protocols.voting.events import (
    AnswerCast,
    BallotDecided,
    BallotEnded,
    BallotOpened,
    VoterContradicted,
)
from protocols.voting.normalising import normalised
from protocols.wire import encode
from tests.support.protocols.members import up
from tests.support.protocols.voting_machines import (
    BallotMesh,
    BallotPeer,
    at,
    bundle,
    choice,
    signer,
)

OF_SIMPLEX = (messages.VoteShown, messages.Proposal, messages.ProofShown)


def unsettled(n: int = 4, outsiders: int = 0) -> BallotMesh:
    """Agents answer when the test says so, and no message of Simplex arrives."""
    mesh = BallotMesh(n, outsiders)
    for elector in mesh.peers:
        elector.answer = ...
        elector.lies = without_simplex
    return mesh


def without_simplex(to: bytes, message: msgspec.Struct) -> Iterable[msgspec.Struct]:
    return () if isinstance(message, OF_SIMPLEX) else (message,)


def asked(mesh: BallotMesh, by: int = 0, **changes: Any) -> bytes:
    """A ballot of which all electors know."""
    mesh.open(by, **changes)
    mesh.run(0.05)
    (opened,) = mesh.peers[by].of(BallotOpened)
    ballot: bytes = opened.ballot
    return ballot


def said_by(voter: int, ballot: bytes, said: str) -> SignedAnswer:
    return sign_answer(signer(voter), 1, ballot, choice(said))


def receive(mesh: BallotMesh, at_elector: int, link: int, message: msgspec.Struct) -> None:
    """An elector hears what a liar says to it alone."""
    mesh.peers[at_elector].hear(signer(link).peer, message)


def test_every_elector_is_asked_and_hears_every_answer() -> None:
    mesh = unsettled()
    ballot = asked(mesh)
    assert [len(elector.jobs) for elector in mesh.peers] == [1, 1, 1, 1]
    for voter in range(4):
        mesh.cast(voter, "Yes.", 900_000)
    mesh.run(0.05)
    for elector in mesh.peers:
        known = elector.ballots[ballot]
        assert known.missing() == []
        assert known.answered[2][0].confidence == 900
        assert known.is_ready(mesh.now)
        assert elector.blamed == []


def test_an_answer_is_on_disk_before_it_is_said() -> None:
    mesh = unsettled()
    ballot = asked(mesh)
    machine = mesh.peers[1].machine
    effects = machine.submit(CastAnswer(ballot, encode("yes")), mesh.now)
    kinds = [type(effect) for effect in effects]
    assert kinds.index(Persist) < kinds.index(Send)
    kept = effects[kinds.index(Persist)]
    assert isinstance(kept, Persist)
    assert kept.sync


def test_an_answer_that_reaches_one_elector_reaches_all() -> None:
    mesh = unsettled()
    ballot = asked(mesh)
    receive(mesh, 1, 3, messages.AnswerShown(ballot, 3, said_by(3, ballot, "no")))
    mesh.run(0.2)
    assert all(3 in elector.ballots[ballot].answered for elector in mesh.peers[:3])


def test_a_voter_answers_once_whatever_its_agents_say_later() -> None:
    mesh = unsettled()
    asked(mesh)
    mesh.cast(1, "yes")
    mesh.cast(1, "no")
    assert len(mesh.peers[1].of(AnswerCast)) == 1
    assert mesh.peers[1].blamed == []


def test_a_voter_without_an_answer_abstains_at_once_and_says_why() -> None:
    mesh = unsettled()
    ballot = asked(mesh)
    mesh.cast(1, None)
    mesh.cast(2, float("nan"))
    mesh.run(0.05)
    assert mesh.peers[1].of(AnswerCast)[0].reason == "no"
    assert "not finite" in mesh.peers[2].of(AnswerCast)[0].reason
    assert mesh.peers[0].ballots[ballot].tally().counts == ()


def test_an_option_may_be_any_plain_value_and_is_no_text_that_looks_like_it() -> None:
    mesh = unsettled()
    asked(mesh, options=(1, [2, "b"]))
    for voter, said in enumerate((1.0, [2, "B"], "1")):
        mesh.cast(voter, said)
    reasons = [mesh.peers[voter].of(AnswerCast)[0].reason for voter in range(3)]
    assert reasons == ["", "", "the answer is none of the options"]


def test_a_voter_that_has_no_answer_at_its_close_abstains() -> None:
    mesh = unsettled()
    ballot = asked(mesh)
    mesh.run(9.9)
    assert not mesh.peers[1].of(AnswerCast)
    mesh.run(0.2)
    assert mesh.peers[1].of(AnswerCast)[0].reason == "no answer before voting closed"
    assert all(elector.ballots[ballot].is_ready(mesh.now) for elector in mesh.peers)


def test_a_settled_ballot_is_told_to_who_asked_and_shown_to_who_is_behind() -> None:
    mesh = BallotMesh(4, outsiders=1)
    late = mesh.peers[3]

    def to_others(to: bytes, message: msgspec.Struct) -> Iterable[msgspec.Struct]:
        is_lost = to == late.keyring.peer and isinstance(message, OF_SIMPLEX)
        return () if is_lost else (message,)

    for elector in mesh.peers:
        elector.lies = to_others
    ballot = asked(mesh, by=4)
    mesh.run(0.05)
    (decided,) = mesh.peers[4].of(BallotDecided)
    assert (decided.requests, decided.ballot) == ((7,), ballot)
    assert not late.of(BallotDecided)
    mesh.run(1.5)
    assert late.of(BallotDecided), "it said its answer again, and was shown the end"


def test_a_certificate_that_proves_nothing_is_blamed() -> None:
    mesh = unsettled(outsiders=1)
    ballot = asked(mesh, by=4)
    receive(mesh, 4, 2, messages.Decided(ballot, b"junk"))
    outsider = mesh.peers[4]
    assert outsider.blamed == [(signer(2).peer, "a certificate that does not verify")]
    assert not outsider.of(BallotDecided)


def test_two_answers_of_one_voter_are_evidence_and_both_are_passed_on() -> None:
    mesh = unsettled()
    ballot = asked(mesh)
    for to, said in ((1, "yes"), (2, "no")):
        receive(mesh, to, 3, messages.AnswerShown(ballot, 3, said_by(3, ballot, said)))
    mesh.run(0.2)
    liar = signer(3).peer
    for elector in mesh.peers[:3]:
        assert [event.voter for event in elector.of(VoterContradicted)] == [liar]
        assert elector.blamed == [(liar, "signed two answers to one ballot")]


def test_who_passes_on_a_forged_answer_is_blamed_itself() -> None:
    mesh = unsettled()
    ballot = asked(mesh)
    receive(mesh, 0, 2, messages.AnswerShown(ballot, 3, said_by(2, ballot, "no")))
    assert [peer for peer, _ in mesh.peers[0].blamed] == [signer(2).peer]


def test_an_answer_before_its_question_is_kept_and_the_question_asked_for() -> None:
    mesh = unsettled()
    behind = mesh.peers[2]
    behind.is_up = False
    ballot = asked(mesh)
    behind.is_up = True
    assert ballot not in behind.ballots
    mesh.cast(1, "yes")
    mesh.run(0.05)
    assert behind.ballots[ballot].answered.keys() == {1}


def test_answers_before_their_question_have_a_limit() -> None:
    mesh = unsettled()
    answer = said_by(1, b"x" * 32, "no")
    for number in range(EARLY_LIMIT + 10):
        receive(mesh, 0, 1, messages.AnswerShown(number.to_bytes(32, "big"), 1, answer))
    mesh.peers[0].machine.check()
    assert len(mesh.peers[0].machine._early) == EARLY_LIMIT  # noqa: SLF001


def question_of(mesh: BallotMesh, ballot: bytes) -> messages.Question:
    return mesh.peers[0].ballots[ballot].asked


def test_a_question_that_its_opener_did_not_sign_is_blamed() -> None:
    mesh = unsettled()
    question = question_of(mesh, asked(mesh))
    bent = [
        msgspec.structs.replace(question, question=b"\x80"),
        msgspec.structs.replace(question, options=(normalised("a"), normalised("b"))),
        msgspec.structs.replace(question, signature=b"s" * 64),
        msgspec.structs.replace(question, request=question.request + b"\x00"),
    ]
    other = unsettled()
    for message in bent:
        receive(other, 1, 3, message)
    assert len(other.peers[1].blamed) == len(bent)
    assert other.peers[1].jobs == []


def test_a_question_is_passed_on_for_those_alone_that_are_known_here() -> None:
    """Else one peer could make up any number of openers, and keep all places for itself."""
    mesh = unsettled(outsiders=2)
    asker, elector = mesh.peers[4], mesh.peers[1]
    elector.is_up = False
    ballot = asked(mesh, by=4)
    question = asker.ballots[ballot].asked
    elector.is_up = True
    receive(mesh, 1, 5, question)
    assert elector.jobs == []
    elector.submit(up(asker.keyring.peer))
    receive(mesh, 1, 5, question)
    assert len(elector.jobs) == 1


def test_a_question_of_another_epoch_is_not_answered() -> None:
    mesh = unsettled()
    mesh.peers[2].submit(adopt(2))
    asked(mesh)
    assert [len(elector.jobs) for elector in mesh.peers] == [1, 1, 0, 1]


def adopt(epoch: int) -> msgspec.Struct:
    from protocols.voting.commands import AdoptElectorate

    return AdoptElectorate(bundle(4, epoch))


def test_a_dead_elector_is_not_waited_for() -> None:
    mesh = unsettled()
    ballot = asked(mesh)
    for voter in range(3):
        mesh.cast(voter, "yes")
    mesh.run(0.05)
    known = mesh.peers[0].ballots[ballot]
    assert not known.is_ready(mesh.now)
    mesh.down(3)
    assert known.is_ready(mesh.now)


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_without_a_quorum_nothing_is_asked(is_forgotten: bool) -> None:
    mesh = unsettled()
    mesh.down(3)
    mesh.down(2)
    if is_forgotten:
        mesh.peers[0].submit(MemberForgotten(mesh.peers[2].keyring.peer))
    with pytest.raises(Refused, match="2 of 4 electors are alive, and 3 are needed"):
        mesh.open()


def test_a_quorum_that_cannot_be_reached_any_more_ends_the_waiting_at_once() -> None:
    mesh = unsettled()
    asked(mesh)
    mesh.cast(0, "yes")
    mesh.down(2)
    assert not mesh.peers[0].ended
    mesh.down(3)
    (ended,) = mesh.peers[0].ended
    assert ended.requests == (7,)
    assert "electors are dead" in ended.reason


def test_a_ballot_ends_at_its_deadline_and_is_answered_no_more() -> None:
    mesh = unsettled()
    ballot = asked(mesh, deadline_ms=20_000)
    question = question_of(mesh, ballot)
    mesh.run(20)
    (ended,) = mesh.peers[0].of(BallotEnded)
    assert "deadline" in ended.reason
    assert all(ballot not in elector.ballots for elector in mesh.peers)
    jobs = len(mesh.peers[1].jobs)
    receive(mesh, 1, 0, question)
    assert len(mesh.peers[1].jobs) == jobs


def test_what_is_unanswered_is_said_again() -> None:
    mesh = unsettled()
    away = mesh.peers[3]
    away.is_up = False
    ballot = asked(mesh)
    mesh.cast(1, "yes")
    mesh.run(0.5)
    away.is_up = True
    mesh.run(1.1)
    assert away.ballots[ballot].answered.keys() == {1}
    assert len(away.jobs) == 1


# Limits and refusals.


@pytest.mark.parametrize(
    "changes",
    [
        {"rule": "plurality"},
        {"rule": "median"},
        {"folding": "loud"},
        {"options": ("yes",)},
        {"options": ("yes", "Yes.")},
        {"voters": 5},
        {"close_ms": 0},
        {"deadline_ms": 5},
        {"skill": ""},
        {"skill": "x" * 200},
    ],
)
def test_a_ballot_that_cannot_be_is_refused(changes: dict[str, Any]) -> None:
    mesh = unsettled()
    with pytest.raises(Refused, match="InvalidBallot"):
        mesh.open(**changes)
    assert mesh.peers[0].ballots == {}


def test_an_opener_has_so_many_ballots_open_and_no_more() -> None:
    mesh = unsettled(1)
    command = OpenBallot(1, "review", "1", b"\x80")
    for _ in range(PER_OPENER_LIMIT):
        mesh.peers[0].submit(command)
    with pytest.raises(Refused, match="Busy"):
        mesh.peers[0].submit(command)
    assert PER_OPENER_LIMIT < OPEN_LIMIT


def test_a_forgotten_ballot_is_not_answered_again() -> None:
    mesh = unsettled(1, outsiders=1)
    elector = mesh.peers[0]
    for number in range(REMEMBERED_LIMIT + 1):
        command = OpenBallot(number, "review", "1", b"\x80", close_ms=1, deadline_ms=1)
        elector.submit(command)
        mesh.run(0.5)
    first = next(each for each in elector.disk if isinstance(each, records.BallotRecord))
    jobs = len(elector.jobs)
    receive(mesh, 0, 1, first.asked)
    assert len(elector.jobs) == jobs
    again = mesh.restart(0, compacted=True)
    receive(mesh, 0, 1, first.asked)
    assert again.jobs == [], "nor after a restart"


# Restart.


@pytest.mark.parametrize("compacted", [False, True])
@pytest.mark.parametrize(("index", "asks"), [(1, 0), (2, 1)], ids=["answered", "not answered"])
def test_a_restarted_elector_says_what_it_said_and_asks_what_it_had_not_answered(
    compacted: bool, index: int, asks: int
) -> None:
    mesh = unsettled()
    ballot = asked(mesh)
    mesh.cast(1, "yes")
    mesh.run(1)
    closes = mesh.peers[index].ballots[ballot].closes
    new = mesh.restart(index, compacted)
    mesh.run(0.1)
    assert len(new.jobs) == asks
    assert new.ballots[ballot].closes == closes
    new.submit(CastAnswer(ballot, encode("no")))
    answers = new.ballots[ballot].answered[index]
    assert [answer.choice for answer in answers] == [choice("yes" if index == 1 else "no")]


def test_a_restarted_elector_remembers_what_was_settled() -> None:
    mesh = BallotMesh(4)
    ballot = asked(mesh)
    (decided,) = mesh.peers[1].decided
    new = BallotPeer(mesh, 1, 2)
    new.machine.restore(mesh.peers[1].disk, at(3))
    link = signer(2).peer
    effects = new.machine.receive(link, link, messages.Want(ballot), at(3))
    shown = [effect.message for effect in effects if isinstance(effect, Send)]
    assert messages.Decided(ballot, decided.certificate) in shown
    assert new.jobs == []


def test_an_opened_ballot_is_told() -> None:
    mesh = BallotMesh(4)
    ballot = asked(mesh)
    (opened,) = mesh.peers[0].of(BallotOpened)
    assert (opened.request, opened.ballot, opened.rule) == (7, ballot, "majority")


def test_who_asks_and_is_no_elector_rests_until_it_asks_again() -> None:
    mesh = BallotMesh(4, outsiders=1)
    outsider = mesh.peers[4]
    for elector in mesh.peers[:4]:
        elector.is_up = False
    mesh.open(by=4, close_ms=1_000)
    later = at(5)
    outsider.machine.wake(later)
    due = outsider.machine.deadline()
    assert due is not None
    assert due > later.monotonic_ns, "its close is over, and not its business"
