"""Evidence against electors that signed against themselves: believed, kept, passed on."""

import msgspec
import pytest

from protocols.effects import Blame
from protocols.voting import events
from protocols.voting.answers import contradiction, sign_answer
from protocols.voting.events import ElectorContradicted
from protocols.voting.evidence import (
    SUSPECTS_LIMIT,
    Evidence,
    EvidenceRecord,
    EvidenceShown,
    kind_of,
)
from protocols.voting.messages import AnswerShown, Proposal, VoteShown
from protocols.voting.votes import FINALISE, NOTARISE, NULLIFY, VOTE_DOMAIN, Vote
from protocols.wire import encode
from tests.support.protocols.members import up
from tests.support.protocols.voting_machines import BallotMesh, signer

BALLOT = b"b" * 32


def two_answers(place: int = 3, ballot: bytes = BALLOT) -> bytes:
    """One elector's two answers to one ballot."""
    keyring = signer(place)
    signed = [sign_answer(keyring, 1, ballot, choice * 32) for choice in (b"x", b"y")]
    return contradiction(1, ballot, signed)


def two_votes(*votes: Vote, place: int = 3) -> bytes:
    keyring = signer(place)
    bodies = [encode(vote) for vote in votes]
    return encode((VOTE_DOMAIN, [(body, keyring.sign(VOTE_DOMAIN, body)) for body in bodies]))


def vote(phase: str, digest: bytes = b"", view: int = 1, epoch: int = 1) -> Vote:
    return Vote(epoch, BALLOT, view, phase, digest)


def offences(mesh: BallotMesh) -> list[list[str]]:
    return [[each.offence for each in elector.machine.suspects()] for elector in mesh.peers]


@pytest.mark.parametrize(
    ("one", "other", "holds"),
    [
        (vote(NOTARISE, b"x" * 32), vote(NOTARISE, b"y" * 32), True),
        (vote(FINALISE, b"x" * 32), vote(FINALISE, b"y" * 32), True),
        (vote(FINALISE, b"x" * 32), vote(NULLIFY), True),
        (vote(NULLIFY), vote(FINALISE, b"x" * 32), True),
        (vote(NOTARISE, b"x" * 32), vote(NULLIFY), False),
        (vote(NOTARISE, b"x" * 32), vote(FINALISE, b"y" * 32), False),
        (vote(NOTARISE, b"x" * 32), vote(NOTARISE, b"x" * 32), False),
        (vote(NOTARISE, b"x" * 32), vote(NOTARISE, b"y" * 32, view=2), False),
        (vote(NOTARISE, b"x" * 32), vote(NOTARISE, b"y" * 32, epoch=2), False),
        (vote("other", b"x" * 32), vote("other", b"y" * 32), False),
    ],
)
def test_two_votes_are_evidence_where_nobody_honest_signs_both(
    one: Vote, other: Vote, holds: bool
) -> None:
    evidence = two_votes(one, other)
    assert kind_of(signer(3).peer, evidence, signer(0)) == (VOTE_DOMAIN if holds else None)
    assert kind_of(signer(2).peer, evidence, signer(0)) is None, "somebody else's"


def test_evidence_that_is_bent_anywhere_proves_nothing() -> None:
    evidence, peer = two_answers(), signer(3).peer
    assert kind_of(peer, evidence, signer(0)) == "voting.answer"
    for place in range(len(evidence)):
        bent = bytearray(evidence)
        bent[place] ^= 1
        assert kind_of(peer, bytes(bent), signer(0)) is None
    assert kind_of(peer, evidence + b"\x00", signer(0)) is None
    assert kind_of(peer, b"", signer(0)) is None


def test_a_voter_that_answers_twice_is_known_to_all_and_after_every_restart() -> None:
    mesh = BallotMesh(4, outsiders=1)

    def lies(to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
        if isinstance(message, AnswerShown) and message.elector == 3 and to == signer(0).peer:
            answer = sign_answer(signer(3), 1, message.ballot, b"z" * 32)
            return [msgspec.structs.replace(message, answer=answer, text=b"")]
        return [message]

    mesh.peers[3].lies = lies
    for elector in mesh.peers:
        elector.submit(up(signer(4).peer))
    mesh.open()
    mesh.run(1.0)
    what = ["signed two answers to one ballot"]
    assert offences(mesh)[:3] == [what] * 3
    assert offences(mesh)[4] == what, "an outsider is shown it"
    assert {each.peer for each in mesh.peers[4].machine.suspects()} == {signer(3).peer}
    assert len(mesh.peers[0].of(events.SuspectKnown)) == 1
    before = mesh.peers[0].machine.suspects()
    for compacted in (False, True):
        mesh.restart(0, compacted)
        assert mesh.peers[0].machine.suspects() == before


def test_a_leader_that_answers_twice_is_found_out_though_it_proposes_to_one_side_only() -> None:
    mesh = BallotMesh(4)
    for elector in mesh.peers:
        elector.delay_ns = 20_000_000
    mesh.open()
    (opened,) = mesh.peers[0].of(events.BallotOpened)
    electorate = mesh.peers[0].machine.electorate
    assert electorate is not None, "adopted at the start"
    liar = electorate.order(opened.ballot)[0]
    victim = mesh.peers[(liar + 1) % 4].keyring.peer
    second = sign_answer(signer(liar), 1, opened.ballot, b"\x01" * 32)

    def lies(to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
        if to == victim and isinstance(message, AnswerShown) and message.elector == liar:
            return [msgspec.structs.replace(message, answer=second, text=b"")]
        return [] if to == victim and isinstance(message, Proposal) else [message]

    mesh.peers[liar].lies = lies
    mesh.run()
    assert any(mesh.peers[each].machine.suspects() for each in range(4) if each != liar)


def test_an_elector_that_votes_twice_is_known_to_all() -> None:
    mesh = BallotMesh(4)

    def lies(to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
        if isinstance(message, VoteShown) and message.phase == FINALISE:
            body = encode(Vote(1, message.ballot, message.view, NULLIFY, b""))
            against = VoteShown(
                message.ballot, 3, message.view, NULLIFY, b"",
                signer(3).sign(VOTE_DOMAIN, body),
            )  # fmt: skip
            return [message, against] if to == signer(1).peer else [message]
        return [message]

    mesh.peers[3].lies = lies
    for elector in mesh.peers:
        for other in mesh.peers:
            if other is not elector:
                elector.submit(up(other.keyring.peer))
    for _ in range(12):  # Under some leaders, the ballot is over before the second vote arrives.
        mesh.open()
        mesh.run(5.0)
    assert offences(mesh)[:3] == [["signed two votes that contradict each other"]] * 3


def test_who_comes_later_is_shown_what_is_kept() -> None:
    mesh = BallotMesh(4, outsiders=1)
    mesh.peers[0].submit(ElectorContradicted(b"", signer(3).peer, two_answers()))
    mesh.run(0.1)
    assert [len(each) for each in offences(mesh)] == [1, 0, 0, 0, 0]
    mesh.peers[0].submit(up(signer(4).peer))
    mesh.run(0.1)
    assert [len(each) for each in offences(mesh)] == [1, 0, 0, 0, 1]


def test_evidence_that_proves_nothing_is_blamed_on_its_sender() -> None:
    mesh = BallotMesh(4)
    elector, liar = mesh.peers[0], signer(2).peer
    bent = EvidenceShown(signer(1).peer, two_answers(place=3))
    (blame,) = elector.machine.receive(liar, liar, bent, mesh.now)
    assert blame == Blame(liar, "shows evidence that proves nothing")
    stranger = EvidenceShown(signer(9).peer, two_answers(place=9))
    assert not elector.machine.receive(liar, liar, stranger, mesh.now)
    assert not elector.machine.suspects(), "of electors alone"


def test_what_is_kept_has_a_limit_and_of_each_elector_one_of_a_kind_is_enough() -> None:
    table = Evidence(signer(0))
    peer = signer(3).peer
    assert table.take(peer, two_answers(), 5) == (True, True)
    assert table.take(peer, two_answers(ballot=b"c" * 32), 9) == (True, False)
    assert [each.since_ns for each in table.suspects()] == [5]
    for number in range(SUSPECTS_LIMIT - 1):
        table.restore(EvidenceRecord(number.to_bytes(32, "big"), two_answers(), 1))
    assert table.take(signer(2).peer, two_answers(place=2), 5) == (True, False)
    table.check()


def test_no_time_is_in_evidence_so_that_all_who_see_the_same_have_the_same() -> None:
    mesh = BallotMesh(4)
    evidence = two_answers()
    for index in (0, 1):
        mesh.run(1.0)
        mesh.now_ns += 10**9
        command = ElectorContradicted(b"", signer(3).peer, evidence)
        mesh.peers[index].submit(command)
    kept = [
        next(each for each in mesh.peers[index].disk if isinstance(each, EvidenceRecord))
        for index in (0, 1)
    ]
    assert kept[0].evidence == kept[1].evidence == evidence
    assert kept[0].since_ns < kept[1].since_ns
