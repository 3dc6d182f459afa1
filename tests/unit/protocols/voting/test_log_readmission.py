"""Electors of the log that are started again on older copies of their disks."""

import random
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from protocols.machine import SECOND_NS
from protocols.voting.blocks import instance_of
from protocols.voting.commands import FollowElectorate, PutInOrder
from protocols.voting.events import DiskFoundOld, ElectorReadmitted
from protocols.voting.messages import LogBlock, LogProof, LogProposal, LogSeen, LogVote
from protocols.voting.readmission import HEIGHTS_LEFT, LEFT_NS
from protocols.voting.votes import FINALISE
from tests.support.protocols.members import up
from tests.support.protocols.voting_machines import KEYRINGS, LogMesh, LogPeer, bundle_of, get, put
from tests.unit.protocols.voting.electorates import is_waiting

SIGNED = (LogVote, LogProposal)


def of(elector: LogPeer, kind: type) -> list[Any]:
    return [event for event in elector.events if isinstance(event, kind)]


def write(mesh: LogMesh, place: int, request: int) -> None:
    """One more height, as far as the others let it come to that."""
    mesh.peers[place].put(request, put(f"key-{request}", b"v"))
    mesh.run(5.0)


def copied_before(heights: int, n: int = 4) -> tuple[LogMesh, list[msgspec.Struct]]:
    """A log, and the second peer's disk from before its last heights."""
    mesh = LogMesh(n)
    write(mesh, 0, 1)
    copy = list(mesh.peers[-1 if n == 1 else 1].disk)
    for request in range(2, 2 + heights):
        write(mesh, 0, request)
    return mesh, copy


def test_an_elector_waits_until_a_quorum_has_told_its_height() -> None:
    mesh, _ = copied_before(1)
    elector = mesh.peers[1]
    for place in (2, 3):
        mesh.down(place)
    elector.restart()
    mesh.run(3.0)
    assert is_waiting(elector)
    elector.put(9, get("key-1"))
    mesh.run(3.0)
    assert not elector.done
    mesh.peers[2].is_up = True
    elector.submit(up(KEYRINGS[2].peer))
    mesh.run(3.0)
    assert not is_waiting(elector)
    mesh.run(60.0, lambda: 9 in elector.done)
    assert 9 in elector.done


@pytest.mark.parametrize("n", [1, 2, 3, 4, 7])
def test_all_that_start_again_at_once_go_on_at_once(n: int) -> None:
    mesh, _ = copied_before(1, n)
    for elector in mesh.peers:
        elector.restart()
    mesh.run(0.01)
    assert not any(map(is_waiting, mesh.peers))
    write(mesh, 0, 9)
    assert mesh.same() == 3
    assert not any(of(elector, DiskFoundOld) for elector in mesh.peers)


def test_a_mesh_that_starts_again_without_f_of_its_electors_goes_on() -> None:
    mesh, _ = copied_before(1)
    mesh.down(3)
    for elector in mesh.peers[:3]:
        elector.restart()
    mesh.run(0.01)
    assert not any(map(is_waiting, mesh.peers[:3]))
    mesh.down(3)
    write(mesh, 0, 9)
    assert mesh.same() == 3


def test_a_restored_backup_leaves_the_heights_of_before_to_the_others() -> None:
    mesh, copy = copied_before(3)
    elector = mesh.peers[1]
    elector.put_back(copy)
    sent: list[msgspec.Struct] = []

    def note(to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
        sent.append(message)
        return [message]

    elector.lies = note
    mesh.run(3.0)
    assert [event.where for event in of(elector, DiskFoundOld)] == ["log"]
    assert [event.bar for event in of(elector, ElectorReadmitted)] == [4 + HEIGHTS_LEFT]
    assert elector.machine.abstention == (False, False, 6)
    for request in (10, 11):
        write(mesh, 0, request)
    assert mesh.same() == 6
    assert not any(isinstance(message, SIGNED) for message in sent)
    write(mesh, 1, 12)
    assert mesh.same() == 7
    assert any(isinstance(message, SIGNED) for message in sent), "it signs again"
    elector.restart(is_compacted=True)
    mesh.run(1.0)
    assert elector.machine.abstention == (False, False, 6)


def test_a_vote_that_somebody_holds_is_enough_to_know_an_older_copy() -> None:
    mesh, copy = copied_before(0)
    elector = mesh.peers[1]
    # Its vote comes through, and nothing else is heard of that height.
    mesh.passes = lambda sender, receiver: sender.place in (0, 1) and receiver.place in (0, 1)
    write(mesh, 0, 5)
    assert any(height == 2 for _, height, _, _ in elector.signed)
    mesh.passes = lambda sender, receiver: True
    elector.put_back(copy)
    mesh.run(0.004)
    assert of(elector, DiskFoundOld)
    mesh.run(10.0)
    assert mesh.same() == 2


def test_of_two_electors_the_restored_one_keeps_to_what_the_other_shows() -> None:
    mesh, copy = copied_before(0, 2)
    elector = mesh.peers[1]
    mesh.passes = lambda sender, receiver: sender.place == 1
    write(mesh, 0, 5)
    write(mesh, 1, 6)
    mesh.passes = lambda sender, receiver: True
    elector.put_back(copy)
    mesh.run(30.0)
    assert of(elector, DiskFoundOld)
    assert not is_waiting(elector)
    write(mesh, 0, 7)
    assert mesh.same() >= 2


def test_an_earlier_life_of_a_later_disk_may_have_used_a_number_for_something_else() -> None:
    mesh, copy = copied_before(0)
    elector = mesh.peers[1]
    elector.machine.submit(PutInOrder(1, (put("mine", b"1"),)), elector.now())
    order = elector.machine.propose(1, b"", elector.now())
    assert order is not None
    elector.submit(PutInOrder(2, (put("mine", b"2"),)))
    elector.put_back(copy)
    mesh.run(20.0)
    elector.put(3, put("mine", b"3"))
    mesh.run(30.0)
    assert 3 in elector.done
    mesh.same()


def test_who_claims_to_be_far_ahead_is_not_waited_for() -> None:
    mesh, _ = copied_before(1)
    liar = mesh.peers[3]
    liar.lies = lambda to, message: [
        msgspec.structs.replace(message, height=2**40) if isinstance(message, LogSeen) else message
    ]
    mesh.peers[1].restart()
    mesh.run(0.01)
    assert not is_waiting(mesh.peers[1])
    assert not of(mesh.peers[1], DiskFoundOld)


def test_a_proof_that_holds_its_own_vote_tells_it_though_all_have_started_again() -> None:
    mesh, copy = copied_before(4)
    for place in (0, 2, 3):
        mesh.peers[place].restart(is_compacted=True)
    elector = mesh.peers[1]
    elector.put_back(copy)
    mesh.run(3.0)
    assert of(elector, DiskFoundOld)
    assert not is_waiting(elector)
    assert mesh.same() == 5


@pytest.mark.parametrize(("n", "restored"), [(4, 2), (4, 4), (5, 5), (7, 3)])
def test_a_mesh_that_is_restored_from_backups_of_different_moments_goes_on(
    n: int, restored: int
) -> None:
    mesh = LogMesh(n)
    copies: list[list[msgspec.Struct]] = []
    for request in range(1, 12):
        write(mesh, 0, request)
        copies.append(list(mesh.peers[len(copies) % n].disk))
    mesh.under_way.clear()
    mesh.blocks.clear()
    for elector in mesh.peers:
        elector.signed.clear()
        elector.put_back(copies[elector.place] if elector.place < restored else elector.disk)
    write(mesh, 0, 100)
    mesh.run(2 * LEFT_NS / SECOND_NS, lambda: 100 in mesh.peers[0].done)
    assert 100 in mesh.peers[0].done
    mesh.run(5.0)
    mesh.same()


def test_while_it_hears_the_others_out_its_own_orders_are_settled() -> None:
    mesh, copy = copied_before(3, 7)
    elector = mesh.peers[1]
    elector.put_back(copy)
    mesh.run(1.0)
    mesh.peers[6].is_up = False  # and nobody knows
    mesh.run(2 * LEFT_NS / SECOND_NS)
    bar = elector.machine.abstention[2]
    assert bar > elector.machine.height, "one has not told"
    for request in (50, 51):
        write(mesh, 1, request)
        assert request in elector.done
    assert elector.machine.abstention == (False, False, bar)
    write(mesh, 1, 52)
    assert any(height > bar for _, height, _, _ in elector.signed)


def test_those_who_are_electors_no_more_cannot_tell_enough_for_those_of_today() -> None:
    mesh = LogMesh(4, outsiders=2)
    write(mesh, 0, 1)
    victim, (one, *_) = mesh.peers[3], mesh.peers
    copy, removed = list(victim.disk), (1, 2)

    def hide_the_end(to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
        is_final = isinstance(message, LogVote) and message.phase == FINALISE
        is_final |= isinstance(message, LogProof) and message.proof.phase == FINALISE
        is_hidden = is_final or isinstance(message, LogBlock)
        return [] if is_hidden and to in [KEYRINGS[place].peer for place in removed] else [message]

    for elector in mesh.peers[:4]:
        elector.lies = hide_the_end
    for elector in (one, *mesh.peers[4:]):
        elector.submit(FollowElectorate(bundle_of([0, 4, 5, 3], 2)))
    mesh.run(20.0, lambda: one.machine.height == victim.machine.height == 2)
    assert [mesh.peers[place].machine.height for place in removed] == [1, 1]
    mesh.passes = lambda sender, receiver: not {sender.place, receiver.place} & {*removed}
    victim.is_up = False
    # Until the victim leads the next height; then two electors hear what it signs there.
    request, roll = 2, one.machine.electorate
    assert roll is not None
    while request < 6 or roll.order(instance_of(2, one.machine.height + 1))[0] != 3:
        write(mesh, 0, request)
        request += 1
    victim.is_up = True
    victim.restart()
    mesh.run(3.0)
    mesh.passes = lambda sender, receiver: sender is victim and receiver.place in (0, 4)
    victim.put(100, put("a", b"1"))
    mesh.run(0.01)
    assert any(height == one.machine.height + 1 for _, height, _, _ in victim.signed)
    mesh.passes = lambda sender, receiver: {sender.place, receiver.place} <= {*removed, 3}
    victim.put_back(copy)
    mesh.run(5.0)
    assert not is_waiting(victim), "as far as those of before can tell"
    victim.put(101, put("a", b"2"))
    mesh.passes = lambda sender, receiver: not {sender.place, receiver.place} & {*removed}
    mesh.run(30.0)
    assert victim.machine.height == one.machine.height
    assert not is_waiting(victim)


def survives(seed: int, n: int) -> None:
    """One elector starts on older copies at any time, others on their own disks."""
    rng, mesh = random.Random(seed), LogMesh(n)
    victim = mesh.peers[rng.randrange(n)]
    others = [elector for elector in mesh.peers if elector is not victim]
    copies = [list(victim.disk)]
    away: list[int] = []
    mesh.passes = lambda sender, receiver: not {sender.place, receiver.place} & {*away}
    for request in range(rng.randrange(4, 12)):
        away[:] = [rng.choice(others).place] if rng.random() < 0.3 else []
        rng.choice(mesh.peers).put(request, put(f"key-{rng.randrange(3)}", b"v%d" % request))
        mesh.run(rng.choice((0.001, 0.002, 0.003, 0.005, 2.0)))
        copies.append(list(victim.disk))
        what = rng.randrange(4)
        if what == 0:
            victim.put_back(rng.choice(copies))
        elif what == 1:
            rng.choice(others).restart(is_compacted=rng.random() < 0.5)
        mesh.run(rng.choice((0.002, 1.5)))
    away.clear()
    mesh.run(30.0)
    others[0].put(100, put("last", b"v"))
    mesh.run(90.0, lambda: 100 in others[0].done)
    assert 100 in others[0].done, "the others go on"
    mesh.run(1.0)  # who has waited for this height may have just asked once more
    assert not any(is_waiting(elector) for elector in mesh.peers)


@settings(max_examples=3, deadline=None)
@given(seed=st.integers(0, 2**32), n=st.sampled_from([4, 5]))
def test_no_elector_signs_against_itself_on_whatever_copies_it_is_started(
    seed: int, n: int
) -> None:
    survives(seed, n)


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(seed=st.integers(0, 2**32), n=st.sampled_from([4, 5, 6, 7]))
def test_no_elector_signs_against_itself_on_copies_of_all_sorts(seed: int, n: int) -> None:
    survives(seed, n)
