"""Whole ballots: asked, answered, settled, certified; with the dead, the silent and liars."""

from collections.abc import Iterable

import msgspec
import pytest

from protocols.effects import Send
from protocols.quorum import tolerated
from protocols.voting import messages, records
from protocols.voting.answers import sign_answer
from protocols.voting.ballots import Ballots
from protocols.voting.events import BallotOpened
from protocols.voting.messages import AnswerShown, RollShown
from protocols.voting.normalising import normalised
from tests.support.protocols.members import up
from tests.support.protocols.voting_machines import (
    BALLOT_MESH,
    TICK_NS,
    BallotMesh,
    BallotPeer,
    choice,
    signer,
)


def same(mesh: BallotMesh, count: int) -> tuple[str, bytes]:
    """What all have in common: status and choice, from as many certificates as there are."""
    found = mesh.decisions()
    assert len(found) == count
    assert len({decision.answers for decision in found}) == 1, "agreement"
    return found[0].tally.status, found[0].tally.choice


@pytest.mark.parametrize("n", [1, 2, 3, 4, 5, 7])
def test_all_electors_come_to_one_decision_that_verifies(n: int) -> None:
    mesh = BallotMesh(n)
    mesh.open()
    mesh.run()
    assert same(mesh, n) == ("certified", choice("yes"))
    (decision,) = {d.ballot: d for d in mesh.decisions()}.values()
    assert decision.texts[choice("yes")] == normalised("yes")
    assert all(elector.blamed == [] for elector in mesh.peers)


@pytest.mark.parametrize("n", [4, 7, 10])
def test_a_ballot_takes_four_delays_after_the_last_vote(n: int) -> None:
    mesh = BallotMesh(n)
    mesh.open()
    last_follower(mesh).delay_ns = 50 * TICK_NS
    mesh.run()
    # The question arrives after one delay, and the last vote leaves 50 ticks later.
    assert [elector.decided_at for elector in mesh.peers] == [51 + 4] * n


@pytest.mark.parametrize("n", [4, 7])
def test_a_ballot_takes_three_delays_after_the_close_where_a_voter_is_silent(n: int) -> None:
    mesh = BallotMesh(n)
    mesh.open(close_ms=1_000)
    # Not the leader, whose silence costs a view besides.
    silent = last_follower(mesh)
    silent.answer, silent.lies = ..., lambda to, message: ()
    mesh.run(60)
    # The others first saw it one delay after its opener, so their own close is later by one.
    close = 1_000_000_000 / TICK_NS + 1
    others = [elector for elector in mesh.peers if elector is not silent]
    assert all(elector.decided_at <= close + 3 for elector in others)
    assert same(mesh, n) == ("certified", choice("yes"))


def last_follower(mesh: BallotMesh) -> BallotPeer:
    """Who leads last, and is not elector 0, which opened the ballot."""
    machine = mesh.peers[0].machine
    (opened,) = mesh.peers[0].of(BallotOpened)
    assert machine.electorate is not None
    order = [index for index in machine.electorate.order(opened.ballot) if index]
    return mesh.peers[order[-1]]


@pytest.mark.parametrize("n", [4, 5, 7, 10])
def test_f_dead_electors_are_not_waited_for(n: int) -> None:
    mesh = BallotMesh(n)
    for index in range(tolerated(n)):
        mesh.down(n - 1 - index)
    mesh.open()
    mesh.run(2)
    status, won = same(mesh, n - tolerated(n))
    assert (status, won) == ("certified", choice("yes"))


@pytest.mark.parametrize("n", [4, 7])
def test_f_silent_electors_cost_the_close_and_no_more(n: int) -> None:
    mesh = BallotMesh(n)
    for index in range(tolerated(n)):
        mesh.down(n - 1 - index, is_known=False)
    mesh.open(close_ms=1_000)
    mesh.run(20)
    assert same(mesh, n - tolerated(n))[1] == choice("yes")


@pytest.mark.parametrize("n", [4, 5, 7])
def test_f_voters_that_answer_otherwise_are_dissent(n: int) -> None:
    mesh = BallotMesh(n)
    for index in range(tolerated(n)):
        mesh.peers[index].answer = "no"
    mesh.open()
    mesh.run()
    assert same(mesh, n) == ("certified", choice("yes"))


def test_a_voter_that_says_two_things_counts_for_nothing_and_is_found_out() -> None:
    mesh = BallotMesh(4)
    liar = mesh.peers[3]

    def twice(to: bytes, message: msgspec.Struct) -> Iterable[msgspec.Struct]:
        if isinstance(message, AnswerShown) and message.elector == 3:
            yes = sign_answer(liar.keyring, 1, message.ballot, choice("no"))
            if to == mesh.peers[1].keyring.peer:
                return (msgspec.structs.replace(message, answer=yes, text=b""),)
        return (message,)

    liar.lies = twice
    mesh.open()
    mesh.run()
    assert same(mesh, 4)[1] == choice("yes")
    honest = mesh.peers[:3]
    assert any("two answers" in offence for e in honest for _, offence in e.blamed)
    assert all(peer == liar.keyring.peer for e in honest for peer, _ in e.blamed)


@pytest.mark.parametrize("silent", range(4))
def test_any_elector_that_settles_nothing_may_be_the_leader(silent: int) -> None:
    mesh = BallotMesh(4)
    mute = (messages.VoteShown, messages.Proposal, messages.ProofShown)
    mesh.peers[silent].lies = lambda to, m: () if isinstance(m, mute) else (m,)
    mesh.open()
    mesh.run(30)
    assert same(mesh, 4) == ("certified", choice("yes"))


@pytest.mark.parametrize("liar", range(4))
def test_a_leader_that_leaves_out_a_dissenting_vote_is_not_followed(liar: int) -> None:
    mesh = BallotMesh(4)
    dissenter = (liar + 1) % 4
    mesh.peers[dissenter].answer = "no"
    dissenting = mesh.peers[dissenter].keyring.peer
    # The liar never hears the dissenter, or says so.
    machine = mesh.peers[liar].machine
    receive = machine.receive

    def deaf(link: bytes, author: bytes, message: msgspec.Struct, now: object) -> object:
        if isinstance(message, AnswerShown) and message.elector == dissenter:
            return ()
        return receive(link, author, message, now)  # type: ignore[arg-type]

    machine.receive = deaf  # type: ignore[method-assign, assignment]
    mesh.open(close_ms=1_000)
    mesh.run(30)
    found = mesh.decisions()
    assert len(found) == 4
    for decision in found:
        assert dissenting == decision.electors[dissenter]
        assert dissenter in {answered.elector for answered in decision.answers}


@pytest.mark.parametrize("compacted", [False, True])
@pytest.mark.parametrize("after", range(1, 7))
def test_a_restart_in_the_middle_signs_nothing_against_itself(after: int, compacted: bool) -> None:
    mesh = BallotMesh(4)
    mesh.open()
    mesh.run(after * TICK_NS / 1_000_000_000)
    mesh.restart(1, compacted)
    mesh.peers[1].answer = "something else"
    mesh.run()
    assert same(mesh, 4) == ("certified", choice("yes"))
    assert all(elector.blamed == [] for elector in mesh.peers)


@pytest.mark.parametrize("after", range(1, 7))
def test_all_restarted_at_once_settle_all_the_same(after: int) -> None:
    mesh = BallotMesh(4)
    mesh.open()
    mesh.run(after * TICK_NS / 1_000_000_000)
    for index in range(4):
        mesh.restart(index)
    mesh.run()
    assert same(mesh, 4) == ("certified", choice("yes"))
    assert all(elector.blamed == [] for elector in mesh.peers)


def test_an_outsider_that_asks_is_told() -> None:
    mesh = BallotMesh(4, outsiders=1)
    mesh.open(by=4)
    mesh.run()
    assert same(mesh, 5) == ("certified", choice("yes"))
    assert mesh.peers[4].decided[0].requests == (7,)


def test_a_peer_that_comes_later_learns_who_the_electors_are() -> None:
    mesh = BallotMesh(4, outsiders=1)
    outsider = Ballots(signer(4), BALLOT_MESH, 1)
    for elector in mesh.peers[:4]:
        for effect in elector.machine.submit(up(signer(4).peer), mesh.now):
            assert isinstance(effect, Send)
            assert effect.to == signer(4).peer
            peer = elector.keyring.peer
            outsider.receive(peer, peer, effect.message, mesh.now)
    assert outsider.electorate == mesh.peers[0].machine.electorate
    liar = mesh.peers[1].keyring.peer
    outsider.receive(liar, liar, RollShown(b"no roll"), mesh.now)
    assert outsider.bundle == mesh.peers[0].machine.bundle


def test_votes_are_forgotten_with_their_ballots() -> None:
    mesh = BallotMesh(4)
    mesh.open()
    mesh.run()
    machine = mesh.peers[0].machine
    assert machine.deadline() is None
    assert not any(isinstance(record, records.VoteRecord) for record in machine.snapshot())
