"""Electors that are started again, on the disk that they had and on older copies of it."""

import functools
import random
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from protocols.voting import commands, events
from protocols.voting.messages import AnswerShown, Enquiry, Proposal, Seen, SeenVote, VoteShown
from protocols.voting.readmission import BARS_LIMIT
from protocols.voting.records import BallotRecord, BarRecord
from protocols.voting.requests import ballot_id
from protocols.wire import encode
from tests.support.protocols.voting_machines import (
    BallotMesh,
    BallotPeer,
    bundle_of_signers,
    honest,
    signer,
)

SIGNED = (AnswerShown, VoteShown, Proposal)


def heal(mesh: BallotMesh) -> None:
    for elector in mesh.peers:
        elector.lies = honest


def sent_by(mesh: BallotMesh, index: int) -> list[Any]:
    """What an elector sends from now on."""
    sent: list[Any] = []

    def note(to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
        sent.append(message)
        return [message]

    mesh.peers[index].lies = note
    return sent


def is_waiting(mesh: BallotMesh, index: int) -> bool:
    return mesh.peers[index].machine.abstention[0]


def opened(mesh: BallotMesh) -> bytes:
    """The ballot that everybody has been asked in."""
    records = (each for elector in mesh.peers for each in elector.disk)
    return ballot_id(next(r.asked.request for r in records if isinstance(r, BallotRecord)))


def cast(mesh: BallotMesh, index: int, said: str) -> None:
    answer = commands.CastAnswer(opened(mesh), encode(said))
    mesh.peers[index].submit(answer)


def in_the_middle(n: int = 4) -> tuple[BallotMesh, list[msgspec.Struct]]:
    """All but the last two have answered; and a copy of the second's disk from before that."""
    mesh = BallotMesh(n)
    for elector in mesh.peers:
        elector.answer = Ellipsis
    mesh.open()
    mesh.run(0.1)
    copy = list(mesh.peers[1].disk)
    for index in range(n - 2):
        cast(mesh, index, "yes")
    mesh.run(0.1)
    return mesh, copy


def test_an_elector_signs_nothing_before_a_quorum_has_told_what_it_has_seen_of_it() -> None:
    mesh, _ = in_the_middle()
    for index in (0, 2, 3):
        mesh.down(index, is_known=False)
    new = mesh.restart(1)
    assert is_waiting(mesh, 1)
    new.signed.clear()
    mesh.run(60.0)
    assert not any(len(place) == 3 for place in new.signed), "it marks nothing, alone"
    assert mesh.by_peer[new.keyring.peer].machine.abstention[0]


def test_a_restarted_elector_goes_on_once_a_quorum_has_answered_even_if_another_is_dead() -> None:
    mesh, _ = in_the_middle()
    mesh.down(3, is_known=False)
    mesh.restart(1)
    began = mesh.ticks
    mesh.run(0.021)
    assert not is_waiting(mesh, 1)
    assert mesh.ticks - began <= 3
    cast(mesh, 2, "yes")
    mesh.run(20.0)
    assert [len(elector.decided) for elector in mesh.peers] == [1, 1, 1, 0]
    assert not mesh.peers[1].of(events.DiskFoundOld)


@pytest.mark.parametrize("epoch", [1, 2])
@pytest.mark.parametrize("others_first", [True, False])
def test_an_older_copy_signs_nothing_anew_though_the_electors_have_changed(
    epoch: int, others_first: bool
) -> None:
    mesh, copy = in_the_middle()
    # In the first case its index is another one afterwards.
    later = bundle_of_signers((1, 0, 2, 3) if epoch == 1 else (3, 1, 2, 0), 2)
    for elector in mesh.peers:
        elector.submit(commands.AdoptElectorate(later))
    if epoch == 2:
        mesh.open()
        mesh.run(0.1)
        newest = mesh.peers[0].of(events.BallotOpened)[-1]
        for index in (0, 1):
            said = commands.CastAnswer(newest.ballot, encode("yes"))
            mesh.peers[index].submit(said)
        mesh.run(0.1)
    new = mesh.restart(1, copy=copy)
    assert new.machine.electorate is not None
    assert new.machine.electorate.epoch == 1
    new.answer = "no"
    if others_first:
        mesh.run(2.0)
    new.submit(commands.AdoptElectorate(later))
    mesh.run(90.0)
    assert all(not elector.blamed and not suspects(elector) for elector in mesh.peers)


def test_an_older_copy_asks_the_new_electors_too_when_they_take_over() -> None:
    mesh = BallotMesh(4, outsiders=3)
    for elector in mesh.peers:
        elector.answer = Ellipsis
    mesh.open()
    mesh.run(0.1)
    copy = list(mesh.peers[1].disk)
    later = bundle_of_signers((4, 1, 5, 6), 2)
    for index in (1, 4, 5, 6):
        mesh.peers[index].submit(commands.AdoptElectorate(later))
    mesh.open(4)
    mesh.run(0.1)
    ballot = mesh.peers[4].of(events.BallotOpened)[-1].ballot
    mesh.peers[1].submit(commands.CastAnswer(ballot, encode("yes")))
    mesh.run(0.1)
    # The electors of before have not heard of the change, and readmit it.
    new = mesh.restart(1, copy=copy)
    mesh.run(0.5)
    assert not is_waiting(mesh, 1)
    new.answer = "no"
    new.submit(commands.AdoptElectorate(later))
    mesh.run(9.0)
    assert new.of(events.DiskFoundOld)
    assert all(not suspects(elector) for elector in mesh.peers)


def suspects(elector: BallotPeer) -> list[Any]:
    return elector.machine.suspects()


def test_an_elector_alone_waits_for_nobody() -> None:
    mesh = BallotMesh(1)
    mesh.open()
    mesh.run(1.0)
    mesh.restart(0)
    assert not is_waiting(mesh, 0)
    mesh.open()
    mesh.run(1.0)
    assert len(mesh.peers[0].decided) == 2


@pytest.mark.parametrize(("n", "dead"), [(4, 0), (4, 1), (3, 0), (2, 0), (7, 2)])
def test_all_that_start_again_at_once_go_on_at_once(n: int, dead: int) -> None:
    mesh, _ = in_the_middle(n)
    for index in range(n - dead, n):
        mesh.down(index)
    for index in range(n - dead):
        mesh.restart(index)
    for index in range(n - dead, n):
        mesh.down(index)
    mesh.run(1.1)
    assert not any(is_waiting(mesh, index) for index in range(n - dead))
    for index in range(n - dead):
        cast(mesh, index, "yes")
    mesh.run(20.0)
    assert all(elector.decided for elector in mesh.peers[: n - dead])
    assert not any(elector.of(events.DiskFoundOld) for elector in mesh.peers)


@pytest.mark.parametrize("is_answer_known", [True, False])
def test_on_an_older_copy_it_leaves_the_ballots_of_before_to_the_others(
    is_answer_known: bool,
) -> None:
    mesh, copy = in_the_middle()
    new = mesh.restart(1, copy=copy if is_answer_known else copy[:1])
    sent = sent_by(mesh, 1)
    new.answer = "no"
    mesh.run(0.1)
    assert [event.where for event in new.of(events.DiskFoundOld)] == ["ballots"]
    assert [event.bar for event in new.of(events.ElectorReadmitted)] == [int(is_answer_known)]
    assert not is_waiting(mesh, 1)
    for index in (2, 3):
        cast(mesh, index, "yes")
    mesh.run(20.0)
    assert [len(elector.decided) for elector in mesh.peers] == [1, 1, 1, 1]
    assert not any(isinstance(message, VoteShown | Proposal) for message in sent)
    answers = {m.answer.choice for m in sent if isinstance(m, AnswerShown) and m.elector == 1}
    assert len(answers) <= 1, "what it says of itself is what it had said"

    for elector in mesh.peers:
        elector.answer = "yes"
    mesh.open(by=3)
    mesh.run(20.0)
    assert [len(elector.decided) for elector in mesh.peers] == [2, 2, 2, 2]
    assert any(isinstance(message, VoteShown) for message in sent), "it signs in what is new"


def test_an_elector_remembers_across_a_restart_that_its_disk_is_an_older_copy() -> None:
    mesh, copy = in_the_middle()
    mesh.restart(1, copy=copy)
    mesh.run(0.021)
    assert mesh.peers[1].of(events.ElectorReadmitted)
    sent: list[Any] = []
    for compacted in (False, True):
        again = mesh.restart(1, compacted=compacted)
        sent = sent_by(mesh, 1)
        again.answer = "no"
        mesh.run(1.1)
        assert not is_waiting(mesh, 1)
        assert not again.of(events.DiskFoundOld), "it knows"
        assert again.machine.abstention[2] == 1
    for index in (2, 3):
        cast(mesh, index, "yes")
    mesh.run(20.0)
    assert not any(isinstance(message, VoteShown | Proposal) for message in sent)


def test_found_old_and_started_again_before_it_was_readmitted_it_is_still_barred() -> None:
    mesh, copy = in_the_middle()
    new = mesh.restart(1, copy=copy)
    for index in (2, 3):
        mesh.peers[index].lies = lambda to, message: []
    mesh.run(0.1)
    assert new.of(events.DiskFoundOld)
    assert new.machine.abstention[:2] == (True, True)
    again = mesh.restart(1)
    heal(mesh)
    mesh.run(1.1)
    assert again.of(events.ElectorReadmitted)
    assert again.machine.abstention == (False, False, 1)


def test_ballots_that_are_over_tell_of_an_older_copy_though_all_have_started_again() -> None:
    mesh = BallotMesh(4)
    mesh.open()
    mesh.run(1.0)
    copy = list(mesh.peers[1].disk)
    mesh.open()
    mesh.run(1.0)
    for index in (0, 2, 3):
        mesh.restart(index, compacted=True)
    new = mesh.restart(1, copy=copy)
    mesh.run(1.1)
    assert [event.where for event in new.of(events.DiskFoundOld)] == ["ballots"]
    assert not is_waiting(mesh, 1)
    # Somebody asks it anew what was settled long ago.
    old = next(r for r in reversed(mesh.peers[0].disk) if isinstance(r, BallotRecord))
    sent = sent_by(mesh, 1)
    opener = mesh.peers[0].keyring.peer
    new.machine.receive(opener, opener, old.asked, mesh.now)
    mesh.run(0.1)
    assert not any(isinstance(message, SIGNED) for message in sent)


def test_an_electors_own_answer_in_a_certificate_shows_that_its_disk_is_old() -> None:
    mesh = BallotMesh(4)
    mesh.peers[0].delay_ns = 20_000_000
    mesh.open()
    copy = list(mesh.peers[0].disk)
    mesh.run(5)
    mesh.now_ns += 1_000_000_000
    again = mesh.restart(0, copy=copy)
    mesh.run(5)
    assert again.of(events.DiskFoundOld)


def test_an_elector_without_a_vote_nullifies_nothing_that_it_finalised() -> None:
    mesh = BallotMesh(5)
    for elector in mesh.peers:
        elector.delay_ns = 20_000_000
    mesh.open(voters=4)
    mesh.run(0.015)
    copies = [list(elector.disk) for elector in mesh.peers]
    mesh.run(5)
    votes = [sum(len(place) == 1 for place in elector.signed) for elector in mesh.peers]
    idle = votes.index(0)
    mesh.now_ns += 1_000_000_000
    mesh.restart(idle, copy=copies[idle])
    mesh.run(60)


def test_an_elector_on_an_older_disk_does_not_reuse_the_id_of_a_ballot() -> None:
    mesh = BallotMesh(4)
    copy = list(mesh.peers[1].disk)
    mesh.restart(1)
    mesh.open(by=1)
    asked = next(r for r in mesh.peers[1].disk if isinstance(r, BallotRecord)).asked
    new = mesh.restart(1, copy=copy)
    other = mesh.peers[0].keyring.peer
    new.machine.receive(other, other, asked, mesh.now)
    mesh.open(by=1)
    mesh.open(by=1)
    ids = [event.ballot for event in new.of(events.BallotOpened)]
    assert len({ballot_id(asked.request), *ids}) == 3


def test_an_electors_earlier_votes_do_not_make_a_current_disk_look_old() -> None:
    mesh = BallotMesh(4)
    for _ in range(3):
        mesh.open()
        mesh.run(1.0)
    new = mesh.restart(1)
    mesh.run(1.0)
    assert not new.of(events.DiskFoundOld)
    assert not is_waiting(mesh, 1)


def test_nobody_can_make_up_what_another_has_said() -> None:
    mesh, _ = in_the_middle()

    def lies(to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
        if not isinstance(message, Seen):
            return [message]
        bent = [
            msgspec.structs.replace(
                seen,
                answers=tuple(
                    msgspec.structs.replace(answer, choice=b"x" * 32) for answer in seen.answers
                ),
                votes=(SeenVote(9, "finalise", b"d" * 32, b"s" * 64),),
            )
            for seen in message.ballots
        ]
        return [msgspec.structs.replace(message, ballots=tuple(bent))]

    for index in (0, 2, 3):
        mesh.peers[index].lies = lies
    new = mesh.restart(1)
    mesh.run(0.1)
    assert not new.of(events.DiskFoundOld)
    assert not is_waiting(mesh, 1)


def test_what_is_told_to_an_earlier_life_or_by_a_stranger_counts_for_nothing() -> None:
    mesh, _ = in_the_middle()
    for index in (0, 2, 3):
        mesh.down(index)
    new = mesh.restart(1)
    for number in range(2):
        for sender in (0, 2, 3):
            peer = signer(sender).peer
            new.machine.receive(peer, peer, Seen(number, (), ()), mesh.now)
    assert is_waiting(mesh, 1)
    stranger, right = signer(9).peer, mesh.now.wall_ns
    for _ in range(5):
        new.machine.receive(stranger, stranger, Seen(right, (), ()), mesh.now)
    assert is_waiting(mesh, 1)
    assert not new.machine.receive(stranger, stranger, Enquiry(1), mesh.now)


def test_the_bars_of_an_elector_are_limited_and_include_ballots_from_before_its_start() -> None:
    mesh, copy = in_the_middle()
    of_before = [BarRecord(number.to_bytes(32, "big"), 7) for number in range(BARS_LIMIT)]
    new = mesh.restart(1, copy=[*copy, *of_before])
    mesh.run(0.1)
    new.machine.check()
    assert new.of(events.ElectorReadmitted)
    assert new.machine.abstention == (False, False, 1)
    kept = [each for each in new.machine.snapshot() if isinstance(each, BarRecord)]
    assert len(kept) == BARS_LIMIT
    assert kept[-1].opener == mesh.peers[0].keyring.peer
    again = mesh.restart(1)
    mesh.run(1.1)
    assert [each for each in again.machine.snapshot() if isinstance(each, BarRecord)] == kept


def test_nobody_tells_twice() -> None:
    mesh, _ = in_the_middle()
    new = mesh.restart(1)
    number, liar = mesh.now.wall_ns, signer(3).peer
    for _ in range(3):
        new.machine.receive(liar, liar, Seen(number, (), ()), mesh.now)
    assert is_waiting(mesh, 1), "one is no quorum, however often it tells"


def test_an_enquiry_is_answered_so_often_and_no_oftener() -> None:
    mesh, _ = in_the_middle()
    machine, asks = mesh.peers[0].machine, mesh.peers[1].keyring.peer
    told = [machine.receive(asks, asks, Enquiry(n), mesh.now) for n in range(9)]
    assert sum(map(len, told)) == 1


def survives(seed: int, n: int) -> None:
    """One elector starts on older copies at any time, others on their own disks."""
    rng, mesh = random.Random(seed), BallotMesh(n)
    victim = rng.randrange(n)
    others = [index for index in range(n) if index != victim]
    copies = [list(mesh.peers[victim].disk)]
    away: list[int] = []

    def passes(index: int, to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
        return [] if {index, mesh.by_peer[to].place} & {*away} else [message]

    for index, elector in enumerate(mesh.peers):
        elector.lies = functools.partial(passes, index)
    for _ in range(rng.randrange(3, 9)):
        away[:] = [rng.choice(others)] if rng.random() < 0.3 else []
        for elector in mesh.peers:
            elector.answer = rng.choice(("yes", "yes", "no", None))
            elector.delay_ns = rng.randrange(100_000_000)
        if mesh.peers[victim].machine.bundle:
            mesh.open(by=rng.randrange(n), close_ms=2_000, deadline_ms=20_000)
        mesh.run(rng.choice((0.01, 0.02, 0.03, 0.05, 0.1, 3.0)))
        copies.append(list(mesh.peers[victim].disk))
        what = rng.randrange(4)
        if what == 0:
            mesh.restart(victim, copy=rng.choice(copies))
        elif what == 1:
            mesh.restart(rng.choice(others), compacted=rng.random() < 0.5)
        mesh.run(rng.choice((0.01, 0.05, 1.5)))
    away.clear()
    mesh.run(60.0)
    assert not any(is_waiting(mesh, index) for index in range(n))
    before = [len(elector.decided) for elector in mesh.peers]
    mesh.open(by=others[0])
    mesh.run(30.0)
    assert all(len(mesh.peers[each].decided) > before[each] for each in others)


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(seed=st.integers(0, 2**32), n=st.sampled_from([4, 5, 6, 7]))
def test_no_elector_signs_against_itself_on_whatever_copies_it_is_started(
    seed: int, n: int
) -> None:
    survives(seed, n)
