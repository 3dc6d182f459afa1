"""Who keeps the shards of a few peers, as these come and go."""

import msgspec
import pytest

from protocols.custody.commands import HandOver
from protocols.custody.custody import Custody
from protocols.custody.messages import DATA, Append, AskVote, Entry, Replaced, ShardTold
from protocols.custody.parameters import SHARDS_LIMIT, CustodyParameters
from protocols.custody.records import DoubtRecord
from protocols.machine import SECOND_NS
from protocols.signals import (
    DEAD,
    LEFT,
    REVOKED,
    CustodianKnown,
    CustodyTaken,
    MemberDown,
)
from tests.protocols.custody.mesh import Mesh


def settled(size: int = 3, **others) -> Mesh:
    """A mesh in which each peer keeps its own shard."""
    mesh = Mesh(size, **others)
    mesh.run_until(lambda: all(peer.id in peer.keepers for peer in mesh.peers))
    mesh.run(1)
    return mesh


def holders(mesh, peer):
    """Who holds a peer's shard, as its custodian has it."""
    return set(mesh.custodian(peer.id).machine.group(peer.id).members.all)


@pytest.mark.parametrize("size", [1, 2])
def test_peers_that_are_too_few_write_nothing_and_want_no_wake_up(size):
    mesh = Mesh(size)
    mesh.run(30)
    for peer in mesh.peers:
        assert (peer.disk, peer.events, peer.machine.deadline()) == ([], [], None)


def test_with_one_holder_there_is_no_custody():
    mesh = Mesh(3, parameters=CustodyParameters(holders=1))
    mesh.run(30)
    assert not mesh.seen
    assert all(not peer.disk for peer in mesh.peers)


def test_each_of_three_peers_holds_all_shards():
    mesh = settled()
    for peer in mesh.peers:
        views = peer.machine.listed()
        assert sorted(view.shard for view in views) == [each.id for each in mesh.peers]
        assert all((view.custodian, view.copies, view.why) == (view.shard, 3, "") for view in views)


def test_when_a_process_ends_another_goes_on_from_what_counted():
    mesh = settled()
    first = mesh.peers[0]
    for number in range(5):
        assert first.write(first.id, b"%d" % number)
    mesh.run(0.1)
    mesh.kill(first)
    assert mesh.run_until(lambda: mesh.custodian(first.id)) < 0.5
    assert mesh.custodian(first.id).keepers[first.id].records == [b"0", b"1", b"2", b"3", b"4"]


def test_the_silence_of_a_stopped_custodian_is_noticed_in_seconds():
    mesh = settled()
    first = mesh.peers[0]
    first.paused = True
    others = mesh.peers[1:]
    took = mesh.run_until(lambda: any(first.id in peer.keepers for peer in others))
    assert 1 < took < 4.5
    first.paused = False
    first.plan()
    mesh.run(0.2)
    assert first.id not in first.keepers, "it hears that others have gone on"


def test_a_shard_is_handed_back_to_its_own_peer():
    mesh = settled()
    first = mesh.peers[0]
    mesh.kill(first)
    mesh.run_until(lambda: mesh.custodian(first.id))
    mesh.custodian(first.id).write(first.id, b"of another")
    mesh.run(1)
    first.start()
    mesh.run_until(lambda: mesh.custodian(first.id) is first, seconds=5)
    assert first.keepers[first.id].records == [b"of another"]


def test_when_all_were_killed_each_keeps_its_own_again_at_once():
    mesh = settled()
    first = mesh.peers[0]
    first.write(first.id, b"kept")
    mesh.run(0.1)
    for peer in mesh.peers:
        mesh.kill(peer)
    for peer in mesh.peers:
        peer.start()
        known = [each for each in peer.events if isinstance(each, CustodianKnown)]
        assert known, "the tasks machine hears of it first of all"
    took = mesh.run_until(lambda: all(peer.id in peer.keepers for peer in mesh.peers))
    assert took < 0.5
    assert first.keepers[first.id].records == [b"kept"]


def test_a_custodian_that_was_stopped_for_long_has_its_shard_back():
    mesh = settled(5)
    first, *others = mesh.peers
    first.paused = True
    for peer in others:
        peer.submit(MemberDown(first.id, "", 0, DEAD))
    mesh.run_until(lambda: mesh.custodian(first.id))
    mesh.run_until(lambda: first.id not in holders(mesh, first))
    first.paused = False
    first.plan()
    # It noticed nothing, so it greets nobody by itself.
    for peer in others:
        mesh.meet(peer, first)
    mesh.run(0.5)
    assert first.id not in first.keepers
    mesh.run_until(lambda: mesh.custodian(first.id) is first, seconds=10)


# Who holds a shard.


def test_holders_are_on_other_hosts_where_there_are_any():
    mesh = settled(6, hosts=[1, 1, 1, 1, 2, 3])
    first, fifth = mesh.peers[0], mesh.peers[4]
    assert holders(mesh, first) == {first.id, fifth.id, mesh.peers[5].id}
    hosts = {mesh.by_id[holder].host for holder in holders(mesh, fifth)}
    assert hosts == {1, 2, 3}


def test_shards_spread_over_the_mesh():
    mesh = settled(12)
    held = [sum(peer.id in holders(mesh, other) for other in mesh.peers) for peer in mesh.peers]
    assert sum(held) == 36
    assert max(held) <= 7


def test_a_holder_that_stays_away_is_replaced():
    mesh = settled(4)
    first = mesh.peers[0]
    away = mesh.by_id[next(each for each in holders(mesh, first) if each != first.id)]
    mesh.kill(away)
    mesh.run(8)
    assert away.id in holders(mesh, first)
    mesh.run(5)
    assert away.id not in holders(mesh, first)
    assert first.machine.known.of(first.id).copies == 3
    away.start()
    mesh.run(5)
    assert away.machine.group(first.id) is None, "it holds what it was replaced for no more"


@pytest.mark.parametrize("which", [0, 1])
def test_a_peer_that_is_back_takes_the_place_of_a_holder_that_is_missing(which):
    mesh = settled(4)
    first = mesh.peers[0]
    mesh.kill(first)
    mesh.run(15)
    custodian = mesh.custodian(first.id)
    members = custodian.machine.group(first.id).members
    others = [each for each in members.all if each != custodian.id]
    assert first.id not in others
    mesh.by_id[others[which]].stop()
    first.start()
    mesh.run(10)
    assert mesh.custodian(first.id) is first
    assert set(holders(mesh, first)) == {first.id, custodian.id, others[1 - which]}


def test_a_holder_is_kept_where_nobody_can_take_its_place():
    mesh = settled()
    first, second, _ = mesh.peers
    mesh.kill(second)
    mesh.run(30)
    assert first.id in first.keepers
    (view,) = [view for view in first.machine.listed() if view.shard == first.id]
    assert (view.copies, view.holders) == (2, first.machine.group(first.id).members.all)
    assert view.why


@pytest.mark.parametrize("reason", [LEFT, REVOKED])
def test_a_holder_that_left_for_good_is_replaced_at_once(reason):
    mesh = settled(4)
    first = mesh.peers[0]
    gone = mesh.by_id[next(each for each in holders(mesh, first) if each != first.id)]
    gone.stop()
    for peer in mesh.peers:
        peer.submit(MemberDown(gone.id, "", 0, reason))
    mesh.run(2)
    assert gone.id not in holders(mesh, first)
    assert first.machine.known.of(first.id).copies == 3


def test_a_peer_that_drains_hands_over_and_is_replaced():
    mesh = settled(4)
    first = mesh.peers[0]
    first.write(first.id, b"x")
    first.submit(HandOver())
    mesh.run(3)
    custodian = mesh.custodian(first.id)
    assert custodian is not first
    assert custodian.keepers[first.id].records == [b"x"]
    assert all(first.id not in holders(mesh, peer) for peer in mesh.peers)


def test_the_shard_of_a_revoked_peer_is_dropped():
    mesh = settled(4)
    first = mesh.peers[0]
    mesh.kill(first)
    mesh.run_until(lambda: mesh.custodian(first.id))
    for peer in mesh.peers:
        peer.submit(MemberDown(first.id, "", 0, REVOKED))
    mesh.run(5)
    assert mesh.custodian(first.id) is None
    assert all(peer.machine.group(first.id) is None for peer in mesh.peers[1:])


def test_a_custodian_whose_holders_are_gone_steps_down_at_once():
    mesh = settled()
    first, second, third = mesh.peers
    mesh.kill(second)
    mesh.kill(third)
    mesh.run(0.1)
    assert not first.keepers
    second.start()
    mesh.run_until(lambda: first.id in first.keepers, seconds=1)


def test_of_three_peers_two_can_leave():
    mesh = settled()
    first = mesh.peers[0]
    first.write(first.id, b"x")
    for gone in mesh.peers[1:]:
        gone.stop()
        for peer in mesh.peers:
            peer.submit(MemberDown(gone.id, "", 0, LEFT))
        mesh.run(1)
    told = []
    assert first.write(first.id, b"y", lambda: told.append(1))
    mesh.run(0.1)
    assert told, "alone it counts at once"
    mesh.kill(first)
    first.start()
    assert first.keepers[first.id].records == [b"x", b"y"]


def test_two_peers_recover_from_a_power_cut_without_the_one_that_left():
    mesh = settled()
    first, second, gone = mesh.peers
    first.write(first.id, b"x")
    gone.stop()
    for peer in (first, second):
        peer.submit(MemberDown(gone.id, "", 0, LEFT))
    mesh.run(1)
    for peer in (first, second):
        peer.stop()
        peer.disk.append(DoubtRecord(b"", 0, True))
    for peer in (first, second):
        peer.start()
    mesh.run_until(lambda: first.id in first.keepers, seconds=10)
    assert first.keepers[first.id].records == [b"x"]


def test_a_voter_whose_removal_is_uncommitted_is_heard_after_a_checkpoint():
    mesh = settled()
    first, second, third = mesh.peers
    first.write(first.id, b"x")
    mesh.run(1)
    second.stop()
    third.stop()
    first.submit(MemberDown(third.id, "", 0, LEFT))
    assert third.id not in first.machine.group(first.id).members.all
    first.disk = list(first.machine.snapshot())
    first.stop()
    second.disk = []
    third.disk = []
    for peer in mesh.peers:
        peer.start()
    mesh.run_until(lambda: first.id in first.keepers, seconds=10)
    assert first.keepers[first.id].records == [b"x"]


@pytest.mark.parametrize("size", [3, 5])
def test_a_peer_that_leaves_before_it_has_a_vote_is_not_asked_again(size):
    mesh = Mesh(size)
    mesh.run(0.5)
    gone = mesh.peers[-1]
    gone.submit(HandOver())
    for _ in range(500):
        mesh.run(0.01)
        groups = [peer.machine.group(peer.id) for peer in mesh.peers if peer is not gone]
        assert all(group is None or group.log.last < 20 for group in groups), "it goes in circles"
    assert all(gone.id not in group.members.all for group in groups)
    assert all(len(group.members.all) == min(3, size - 1) for group in groups)


def test_a_wiped_peer_gets_its_shard_back_from_the_others():
    mesh = settled(5)
    first = mesh.peers[0]
    first.write(first.id, b"x")
    mesh.run(0.1)
    mesh.kill(first)
    first.disk = []
    first.start()
    mesh.run_until(lambda: mesh.custodian(first.id) is first, seconds=10)
    assert first.keepers[first.id].records == [b"x"]


# Cost.


def test_one_holder_hears_at_once_and_the_other_soon_of_all():
    mesh = settled()
    first = mesh.peers[0]
    mesh.seen.clear()
    told = []
    for number in range(10):
        first.write(first.id, b"%d" % number, lambda: told.append(mesh.now))
        mesh.run(0.0015)
    assert len(told) >= 9, "it counts with the first"
    logs = [peer.machine.group(first.id).log.last for peer in mesh.peers]
    assert len(set(logs)) > 1
    mesh.run(0.03)
    logs = [peer.machine.group(first.id).log.last for peer in mesh.peers]
    assert len(set(logs)) == 1
    assert mesh.seen["Append"] <= 14


def test_an_idle_peer_wakes_once_a_second():
    mesh = settled(5)
    wakes = []
    for peer in mesh.peers:
        machine = peer.machine
        peer.machine.wake = lambda now, machine=machine: (
            wakes.append(1) or Custody.wake(machine, now)
        )
    mesh.run(10)
    assert 45 <= len(wakes) <= 55


# What a liar can do.


STRANGER = b"?" * 32


def test_a_stranger_can_do_nothing_to_a_shard():
    mesh = settled()
    first, second, third = mesh.peers
    mesh.run(5)
    founded, term = second.machine.group(first.id).founded, 99
    before = [list(peer.disk) for peer in mesh.peers]
    for message in (
        Append(first.id, founded, term, 0, 0, 0, 1, (Entry(term, DATA, b"lie"),)),
        AskVote(first.id, founded, term, 999, term, 1, False, True),
        Replaced(first.id, founded, term),
        ShardTold(first.id, term, STRANGER, 3, (STRANGER, second.id, third.id)),
    ):
        for peer in mesh.peers:
            peer.step(lambda p=peer, m=message: p.machine.receive(STRANGER, STRANGER, m, p.now()))
    mesh.run(0.1)
    assert [peer.disk for peer in mesh.peers] == before
    assert first.machine.known.of(first.id).custodian == first.id


def test_only_the_custodian_tells_a_holder_that_it_is_none_any_more():
    mesh = settled()
    first, second, third = mesh.peers
    mesh.run(5)
    group = second.machine.group(first.id)
    replaced = Replaced(first.id, group.founded, group.term)
    for peer in (first, third):
        peer.step(lambda p=peer: p.machine.receive(second.id, second.id, replaced, p.now()))
    mesh.run(0.1)
    assert first.machine.group(first.id).is_keeping
    assert third.machine.group(first.id).log.last
    third.step(lambda: third.machine.receive(first.id, first.id, replaced, third.now()))
    assert third.machine.group(first.id) is None


def test_a_peer_holds_so_many_shards_at_most():
    mesh = Mesh(1)
    (peer,) = mesh.peers
    for number in range(SHARDS_LIMIT + 5):
        shard = number.to_bytes(32, "big")
        message = Append(shard, 1, 1, 0, 0, 0, 1, (Entry(1, DATA, b"x"),))
        peer.machine.receive(shard, shard, message, peer.now())
    peer.machine.check()
    assert sum(1 for view in peer.machine.snapshot() if type(view).__name__ == "GroupRecord") == 256


class Liar:
    """Bends messages of one peer: any number, flag or name in them may be another."""

    def __init__(self, mesh, peer):
        self.mesh, self.peer = mesh, peer
        self.honest_send = mesh.send
        mesh.liars.add(peer.id)
        mesh.send = self.send

    def send(self, sender, to, message):
        if sender is self.peer and self.mesh.rng.random() < 0.3:
            field = self.mesh.rng.choice(message.__struct_fields__)
            bent = self.bent(getattr(message, field), field)
            message = msgspec.structs.replace(message, **{field: bent})
        self.honest_send(sender, to, message)

    def bent(self, value, field):
        rng = self.mesh.rng
        match value:
            case bool():
                return not value
            case int():
                return rng.choice((0, 1, max(value - 1, 0), value + 1, value + 1000, 2**62))
            case bytes() if field in ("shard", "custodian"):
                return rng.choice(self.mesh.peers).id
            case bytes():
                return value[: len(value) // 2]
            case tuple() if value and isinstance(value[0], Entry):
                terms = (0, 1, 5, 2**62)
                return tuple(Entry(rng.choice(terms), rng.randrange(4), b"?") for _ in value)
            case tuple():
                return value[:-1]
        return value


@pytest.mark.parametrize("seed", [3, 20, 29, 53, 84, 143])
def test_a_holder_that_lies_breaks_no_other_peer(seed):
    mesh = Mesh(4, seed, CustodyParameters(holders=3, log_bytes=1000))
    mesh.run(4)
    liar = mesh.peers[-1]
    Liar(mesh, liar)
    for number in range(200):
        for peer in mesh.peers:
            for shard in tuple(peer.keepers):
                peer.write(shard, b"%d" % number)
        mesh.run(0.1)
        if number % 50 == 30:
            mesh.kill(mesh.peers[number // 50])
            mesh.after(SECOND_NS, mesh.peers[number // 50].start)
    for peer in mesh.peers[:-1]:
        peer.machine.check()


def test_a_peer_that_stops_before_anything_was_copied_begins_anew():
    mesh = Mesh(3)
    first = mesh.peers[0]
    mesh.run_until(lambda: first.machine.group(first.id))
    assert not first.machine.group(first.id).members.is_open
    mesh.kill(first)
    first.start()
    mesh.run_until(lambda: first.id in first.keepers, seconds=10)


def test_an_older_copy_of_a_disk_does_not_lead_alone():
    mesh = Mesh(3)
    first = mesh.peers[0]
    mesh.run_until(lambda: first.machine.group(first.id))
    mesh.run_until(lambda: len(first.disk) > 2)
    copy = list(first.disk)
    mesh.run_until(lambda: first.id in first.keepers)
    mesh.run(1)
    first.write(first.id, b"x")
    mesh.run(0.1)
    mesh.kill(first)
    first.disk = copy
    first.start()
    mesh.run_until(lambda: mesh.custodian(first.id) is first, seconds=10)
    assert first.keepers[first.id].records == [b"x"]


def test_a_shard_keeps_the_clock_of_its_own_peer():
    mesh = settled()
    first, _, third = mesh.peers
    first.skew_ns, third.skew_ns = 100 * SECOND_NS, -50 * SECOND_NS
    mesh.run(6)
    mesh.kill(first)
    for _ in range(3):
        mesh.run_until(lambda: mesh.custodian(first.id))
        custodian = mesh.custodian(first.id)
        (*_, taken) = [each for each in custodian.events if isinstance(each, CustodyTaken)]
        ahead = first.skew_ns - custodian.skew_ns
        assert abs(taken.ahead_ns - ahead) < 2 * SECOND_NS
        mesh.run(6)
        mesh.kill(custodian)
        custodian.start()


def test_a_holder_that_missed_its_replacement_drops_the_shard_when_it_hears_of_it():
    mesh = settled(4)
    first = mesh.peers[0]
    away = mesh.by_id[next(each for each in holders(mesh, first) if each != first.id)]
    mesh.kill(away)
    mesh.run_until(lambda: away.id not in holders(mesh, first))
    mesh.blocked[first.id, away.id] = mesh.now + 3 * SECOND_NS
    away.start()
    mesh.run(2)
    assert away.machine.group(first.id) is not None
    mesh.run(15)
    assert away.machine.group(first.id) is None


def test_a_wiped_peer_begins_anew_once_all_who_held_its_shard_are_revoked():
    mesh = settled(5)
    first = mesh.peers[0]
    lost = [mesh.by_id[each] for each in holders(mesh, first) if each != first.id]
    for peer in (first, *lost):
        mesh.kill(peer)
    first.disk = []
    first.start()
    mesh.run(20)
    assert first.id not in first.keepers, "they may come back"
    for peer in mesh.peers:
        for each in lost:
            peer.submit(MemberDown(each.id, "", 0, REVOKED))
    mesh.run_until(lambda: first.id in first.keepers, seconds=10)
    mesh.run(1)
    others = [peer for peer in mesh.peers if peer.is_running]
    assert all(peer.machine.known.of(first.id).custodian == first.id for peer in others)


def test_a_wiped_peer_does_not_believe_that_it_still_keeps_its_shard():
    mesh = settled()
    first = mesh.peers[0]
    told = ShardTold(first.id, 1, first.id, 3, tuple(peer.id for peer in mesh.peers))
    first.stop()
    first.disk = []
    first.start()
    for other in mesh.peers[1:]:
        first.machine.receive(other.id, other.id, told, first.now())
    view = first.machine.listed()[0]
    assert (view.term, view.custodian) == (1, b"")


def test_a_shard_whose_second_voter_is_lost_at_its_founding_is_founded_anew():
    mesh = Mesh(4)
    first = mesh.peers[0]
    mesh.run_until(lambda: (group := first.machine.group(first.id)) and group.members.is_open)
    _, second = first.machine.group(first.id).members.voters
    mesh.kill(mesh.by_id[second])
    mesh.run_until(lambda: first.machine.listed()[0].copies == 3)


def test_a_holder_that_an_older_copy_outvoted_catches_up_anew():
    mesh = settled()
    first, second, third = mesh.peers
    mesh.kill(third)
    mesh.run(1)
    copy = list(second.disk)
    for record in (b"x", b"y"):
        first.write(first.id, record)
    mesh.run(0.1)
    first.paused = True
    mesh.kill(second)
    second.disk = copy
    mesh.told.clear()  # neither of the two can know of these
    second.start()
    third.start()
    mesh.run_until(lambda: mesh.custodian(first.id))
    mesh.custodian(first.id).write(first.id, b"z")
    first.paused = False
    for other in (second, third):
        mesh.meet(first, other)
        mesh.meet(other, first)
    mesh.run(15)
    assert first.keepers[first.id].records == [b"z"]
    assert first.machine.listed()[0].copies == 3
