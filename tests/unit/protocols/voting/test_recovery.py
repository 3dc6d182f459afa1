"""A quorum is lost for good: others take over on the root's word, after a block that it names."""

import random

import msgspec
import pytest

from protocols.effects import Emit, Persist, Send
from protocols.errors import Refused
from protocols.voting.blocks import Block, decode_block
from protocols.voting.commands import ProposeElectorate, PutInOrder
from protocols.voting.electorate import RecoveryRoll, Root, make_recovery, open_bundle
from protocols.voting.events import ElectorateHeard, ElectorateSettled
from protocols.voting.messages import RollShown
from protocols.voting.records import ElectorateRecord, LogVoteRecord
from protocols.wire import encode
from tests.support.protocols.members import up
from tests.support.protocols.voting_machines import (
    BALLOT_MESH,
    KEYRINGS,
    LogMesh,
    LogPeer,
    bundle_of,
    get,
    put,
    signer,
)
from tests.unit.protocols.voting.electorates import (
    NOW,
    epoch,
    is_waiting,
    machine,
    recovery_of,
    told,
)


def filled(mesh: LogMesh, heights: int, by: int = 0) -> None:
    first = mesh.peers[by].machine.height
    for height in range(first, first + heights):
        mesh.peers[by].put(10_000 + height, put("a", str(height).encode()))
        mesh.run(1)


def back(mesh: LogMesh, place: int) -> None:
    mesh.peers[place].is_up = True
    for elector in mesh.peers:
        if elector.is_up:
            elector.submit(up(KEYRINGS[place].peer))


def value(mesh: LogMesh, place: int) -> bytes | None:
    """What a linearisable read gives."""
    elector = mesh.peers[place]
    elector.put(77_777 + len(elector.done), get("a"))
    asked = 77_777 + len(elector.done)
    mesh.run(10, lambda: asked in elector.done)
    (read,) = elector.done[asked].results
    assert isinstance(read.values[0][1], bytes | None)
    return read.values[0][1]


@pytest.mark.parametrize("heights", [0, 5, 70])
def test_the_survivors_go_on_where_the_log_ended_and_have_all_of_it(heights: int) -> None:
    mesh = LogMesh(4)
    filled(mesh, heights)
    mesh.down(2)
    mesh.down(3)
    with pytest.raises(Refused, match="NoQuorum"):
        mesh.peers[0].put(1, put("a", b"late"))
    told(mesh, [0, 1], recovery_of([0, 1], mesh.peers[0]))
    assert value(mesh, 0) == (str(heights - 1).encode() if heights else None)
    mesh.peers[1].put(2, put("a", b"after"))
    mesh.run(3)
    assert value(mesh, 0) == b"after"


def own_votes(elector: LogPeer) -> list[msgspec.Struct]:
    """What an elector has signed at the next height."""
    return [record for record in elector.machine.snapshot() if isinstance(record, LogVoteRecord)]


def test_a_restarted_elector_that_is_told_the_same_list_keeps_what_it_has_signed() -> None:
    mesh = LogMesh(4)
    filled(mesh, 2)
    mesh.passes = lambda sender, receiver: False
    elector = mesh.peers[0]
    while not own_votes(elector):
        elector.put(5, put("a", b"x"))
        mesh.run(2)
    before = own_votes(elector)
    elector.restart()
    told(mesh, [0], bundle_of([0, 1, 2, 3]))
    assert own_votes(elector) == before


def test_a_recovery_is_reported_once_and_survives_restarts_with_or_without_compaction() -> None:
    mesh = LogMesh(4)
    filled(mesh, 5)
    mesh.down(2)
    mesh.down(3)
    recovery = recovery_of([0, 1], mesh.peers[0])
    told(mesh, [0, 1, 0], recovery)
    for is_compacted in (False, True, False):
        for elector in mesh.peers[:2]:
            events = [each for each in elector.events if isinstance(each, ElectorateSettled)]
            assert events == [ElectorateSettled(recovery)]
            elector.restart(is_compacted)
        mesh.run(2)
        assert value(mesh, 1) == b"4"


def test_one_of_the_lost_that_comes_back_follows_and_decides_no_more() -> None:
    mesh = LogMesh(4)
    filled(mesh, 5)
    mesh.down(2)
    mesh.down(3)
    told(mesh, [0, 1], recovery_of([0, 1], mesh.peers[0]))
    back(mesh, 2)
    told(mesh, [2], recovery_of([0, 1], mesh.peers[2]))
    assert mesh.peers[2].machine.begin() is None
    assert value(mesh, 2) == b"4", "it asks those who took over"


def split(mesh: LogMesh) -> None:
    """Elector 0 misses the last three of eight blocks; then 1 and 2 are lost."""
    filled(mesh, 5)
    mesh.passes = lambda sender, receiver: 0 not in (sender.place, receiver.place)
    filled(mesh, 3, by=3)
    mesh.passes = lambda sender, receiver: True
    mesh.under_way.clear()
    assert (mesh.peers[0].machine.height, mesh.peers[3].machine.height) == (5, 8)
    mesh.down(1)
    mesh.down(2)


def test_a_survivor_that_is_behind_catches_up_to_where_the_others_take_over() -> None:
    mesh = LogMesh(4, outsiders=1)
    split(mesh)
    recovery = recovery_of([0, 3, 4], mesh.peers[3])
    mesh.n = 5
    told(mesh, [0, 3, 4], recovery)
    mesh.run(10)
    assert value(mesh, 0) == b"7"
    assert value(mesh, 4) == b"7"
    mesh.same()


@pytest.mark.parametrize("is_compacted", [False, True])
def test_what_goes_beyond_the_block_is_forgotten_and_everybody_agrees_again(
    is_compacted: bool,
) -> None:
    mesh = LogMesh(4, outsiders=1)
    split(mesh)
    recovery = recovery_of([0, 3, 4], mesh.peers[0])
    mesh.blocks = {height: block for height, block in mesh.blocks.items() if height <= 5}
    mesh.n = 5
    told(mesh, [0, 3], recovery)
    assert mesh.peers[3].machine.height == 0, "its own log is another one"
    mesh.peers[3].restart(is_compacted)
    told(mesh, [4], recovery)
    mesh.run(15)
    assert value(mesh, 3) == b"4"
    mesh.peers[3].restart(is_compacted)
    mesh.run(3)
    mesh.same()
    # So does one of the lost, should it come back; it decides no more.
    back(mesh, 1)
    told(mesh, [1], recovery)
    assert mesh.peers[1].machine.height == 0


def test_a_restarted_elector_does_not_wait_for_heights_that_others_forget() -> None:
    mesh = LogMesh(4)
    split(mesh)
    mesh.passes = lambda sender, receiver: False
    elector = mesh.peers[0]
    elector.restart()
    recovery = recovery_of([0, 3], elector)
    mesh.blocks = {height: block for height, block in mesh.blocks.items() if height <= 5}
    mesh.passes = lambda sender, receiver: True
    told(mesh, [0], recovery)
    mesh.run(3)  # the other tells it meanwhile that it is at the eighth
    assert is_waiting(elector)
    told(mesh, [3], recovery)
    mesh.run(5)
    assert not is_waiting(elector)
    assert value(mesh, 0) == b"4"


def test_after_it_the_electorate_changes_through_the_log_again() -> None:
    mesh = LogMesh(4, outsiders=1)
    filled(mesh, 70)
    mesh.down(2)
    mesh.down(3)
    told(mesh, [0, 1], recovery_of([0, 1], mesh.peers[0]))
    mesh.run(3)
    later = bundle_of([0, 1, 4], epoch=18)
    told(mesh, [0, 1, 4], later)
    mesh.n = 5
    mesh.run(10)
    assert value(mesh, 4) == b"69"
    assert mesh.peers[4].machine.electorate is not None
    assert mesh.peers[4].machine.electorate.epoch == 18
    back(mesh, 2)  # it has heard of neither: whoever settles heights shows it the blocks
    told(mesh, [2], later)
    assert mesh.peers[2].machine.electorate is not None


def test_nobody_can_put_a_recovery_into_a_block() -> None:
    mesh = LogMesh(4)
    filled(mesh, 3)
    elector = mesh.peers[1]
    recovery = recovery_of([1], elector)
    block = decode_block(mesh.blocks[3])
    assert block is not None
    roll, wall_ms = elector.machine.electorate, elector.now().wall_ns // 1_000_000
    assert roll is not None
    for bundle, is_good in (
        (recovery, False),
        (bundle_of([1], 17), False),
        (bundle_of([1], 2), True),
    ):
        made = encode(Block(4, elector.machine.head, block.time_ms + 1, b"", (), bundle))
        assert elector.machine.accepts(1, made, b"", 0, elector.now()) is is_good
    assert wall_ms > block.time_ms


def test_messages_of_the_former_electors_at_that_height_are_ignored_and_not_blamed() -> None:
    mesh = LogMesh(4)
    filled(mesh, 3)
    told(mesh, [0], recovery_of([0, 1], mesh.peers[0]))
    mesh.peers[3].put(1, put("a", b"of those before"))
    mesh.run(1)
    assert mesh.peers[0].machine.height == 3
    assert mesh.peers[0].blamed == []
    del mesh.blocks[4]  # peer 3's order has reached peer 0 as well, and is settled anew
    told(mesh, [1], recovery_of([0, 1], mesh.peers[0]))
    mesh.run(5)
    assert all(elector.blamed == [] for elector in mesh.peers)


@pytest.mark.parametrize("seed", range(4))
def test_in_storms_whoever_is_left_agrees(seed: int) -> None:
    draw = random.Random(seed)
    mesh = LogMesh(7, outsiders=2)
    for number in range(40):
        mesh.passes = lambda sender, receiver: draw.random() < 0.8
        mesh.peers[draw.randrange(7)].put(number, put("a", str(number).encode()))
        mesh.run(draw.random() * 2)
        if draw.random() < 0.2:
            mesh.peers[draw.randrange(7)].restart(draw.random() < 0.5)
    lost = draw.sample(range(7), 4)
    for place in lost:
        mesh.down(place)
    left = [place for place in range(7) if place not in lost]
    best = max((mesh.peers[place] for place in left), key=lambda each: each.machine.height)
    recovery = recovery_of([*left, 7, 8], best)
    ends = best.machine.height
    mesh.blocks = {height: block for height, block in mesh.blocks.items() if height <= ends}
    mesh.n = 9
    for place in draw.sample([*left, 7, 8], 5):
        told(mesh, [place], recovery)
        mesh.run(draw.random() * 2)
        mesh.peers[place].restart(draw.random() < 0.5)
    mesh.passes = lambda sender, receiver: True
    mesh.run(30)
    mesh.peers[7].put(5_000, put("a", b"after"))
    mesh.run(10)
    assert {value(mesh, place) for place in [*left, 7, 8]} == {b"after"}
    assert all(not mesh.peers[place].blamed for place in [*left, 7, 8])


def ballots_of(n: int) -> bytes:
    peers = tuple(signer(index).peer for index in range(n))
    root = type(signer(0))(b"\x07" * 32, BALLOT_MESH)
    return make_recovery(Root(BALLOT_MESH, root), 17, peers, 0, bytes(32))


def test_ballots_follow_at_once_and_everybody_passes_it_on() -> None:
    recovery = ballots_of(2)
    for index in range(4):
        made = machine(index)
        effects = made.receive(signer(1).peer, signer(1).peer, RollShown(recovery), NOW)
        assert epoch(made) == 17
        assert Persist(ElectorateRecord(recovery), sync=True) in effects
        assert Emit(ElectorateHeard(recovery)) in effects
        shown = {each.to for each in effects if isinstance(each, Send)
                 and isinstance(each.message, RollShown)}  # fmt: skip
        assert shown == {signer(place).peer for place in range(5) if place != index}


def test_a_peer_that_is_asked_to_propose_a_recovery_adopts_it_and_tells_the_log() -> None:
    for index in (0, 4):
        made = machine(index)
        effects = made.submit(ProposeElectorate(ballots_of(2)), NOW)
        assert epoch(made) == 17
        assert Emit(ElectorateHeard(ballots_of(2))) in effects
        with pytest.raises(Refused, match="StaleElectorate"):
            made.submit(ProposeElectorate(ballots_of(2)), NOW)


def test_a_member_that_comes_later_gets_the_roll_from_the_new_electors() -> None:
    made = machine(0)
    made.submit(ProposeElectorate(ballots_of(2)), NOW)
    effects = made.submit(up(signer(5).peer), NOW)
    assert Send(signer(5).peer, RollShown(ballots_of(2))) in effects


def test_a_recovery_proves_itself_and_no_bit_of_it_can_be_another() -> None:
    recovery = ballots_of(2)
    found = open_bundle(recovery, BALLOT_MESH, signer(0))
    assert isinstance(found, RecoveryRoll)
    assert (found.epoch, found.height, found.head) == (17, 0, bytes(32))
    for place in range(len(recovery)):
        bent = bytearray(recovery)
        bent[place] ^= 1
        assert open_bundle(bytes(bent), BALLOT_MESH, signer(0)) is None


def test_an_order_of_before_is_not_answered_twice() -> None:
    mesh = LogMesh(4)
    filled(mesh, 3)
    mesh.passes = lambda sender, receiver: False
    elector = mesh.peers[0]
    elector.submit(PutInOrder(1, (put("a", b"under way"),)))
    mesh.run(2)
    mesh.passes = lambda sender, receiver: True
    mesh.under_way.clear()
    mesh.down(2)
    mesh.down(3)
    told(mesh, [0, 1], recovery_of([0, 1], elector))
    mesh.run(5)
    assert elector.done[1].results[0].is_done, "it is settled by those of now"
    assert value(mesh, 1) == b"under way"
