"""What a restarted peer knows about the members that are absent."""

import pytest

from protocols.gossip.commands import Join, Leave
from protocols.gossip.messages import Digest, MemberVersion
from protocols.gossip.parameters import ACQUAINTANCES_LIMIT, GossipParameters
from protocols.gossip.records import AcquaintanceMade
from protocols.machine import SECOND_NS
from protocols.signals import DepartureLearned, MemberForgotten, MembersRemembered
from protocols.wire import Signed
from tests.support.protocols.gossip_mesh import mesh_of, peer_id
from tests.unit.protocols.gossip.one import One, events, record, sent

FORGET_S = 60


def four():
    mesh = mesh_of(4, parameters=GossipParameters(forget_after_ns=FORGET_S * SECOND_NS))
    peers = list(mesh.peers.values())
    return mesh, peers[0], peers[-1]


def leave(mesh, peer, for_good):
    mesh.submit(peer, Leave(for_good))
    mesh.run(0.1)
    mesh.kill(peer)
    mesh.run(10)  # The rumour has ended.


def restart(mesh, peer):
    mesh.kill(peer)
    peer.events.clear()
    mesh.start(peer)
    mesh.run(3)


def told(peer):
    return [event for _, event in peer.events]


def remembered(peer):
    return {
        one for each in told(peer) if isinstance(each, MembersRemembered) for one, _ in each.peers
    }


@pytest.mark.parametrize("for_good", [False, True])
def test_a_peer_learns_of_a_departure_that_it_was_down_for(for_good):
    mesh, home, gone = four()
    mesh.kill(home)
    leave(mesh, gone, for_good)
    restart(mesh, home)
    assert DepartureLearned(gone.id) in told(home)
    mesh.run(FORGET_S + 5)
    assert MemberForgotten(gone.id, may_return=not for_good) in told(home)
    assert not any(mesh.machine(peer).record_of(gone.id) for peer in mesh.running())
    restart(mesh, home)
    assert gone.id not in remembered(home)


def test_a_member_that_nobody_knows_any_more_is_forgotten():
    mesh, home, gone = four()
    mesh.kill(home)
    leave(mesh, gone, for_good=True)
    mesh.run(FORGET_S)
    restart(mesh, home)
    assert mesh.machine(home).unmet()
    mesh.run(FORGET_S + 5)
    assert MemberForgotten(gone.id) in told(home)
    restart(mesh, home)
    assert gone.id not in remembered(home)


def test_a_peer_that_is_alone_keeps_the_members_by_which_it_can_find_the_mesh():
    mesh, home, _ = four()
    for peer in mesh.running():
        mesh.kill(peer)
    restart(mesh, home)
    mesh.run(3 * FORGET_S)
    assert len(mesh.machine(home).unmet()) == 3


def test_a_stopped_member_is_remembered_over_restarts_until_it_is_forgotten():
    mesh, home, gone = four()
    leave(mesh, gone, for_good=False)
    for _ in range(2):
        restart(mesh, home)
        assert gone.id in remembered(home)
        assert mesh.machine(home).remembered_names()[gone.id]
        assert DepartureLearned(gone.id) in told(home)
    mesh.run(FORGET_S + 5)
    restart(mesh, home)
    assert gone.id not in remembered(home)


def test_a_stopped_member_that_came_back_is_not_remembered_as_stopped():
    mesh, home, gone = four()
    leave(mesh, gone, for_good=False)
    restart(mesh, gone)
    mesh.kill(gone)
    restart(mesh, home)
    assert gone.id in remembered(home)
    assert DepartureLearned(gone.id) not in told(home)


def test_a_snapshot_has_stopped_members_but_no_drained_ones():
    one = One(members=2)
    one.hear(1, record(1, 2, leaving=True))
    one.hear(2, record(2, 2, leaving=True, for_good=True))
    effects = One(boot=2, disk=one.gossip.snapshot()).submit(Join(()))
    assert events(effects, MembersRemembered) == [MembersRemembered(((peer_id(1), "peer-1"),))]
    assert events(effects, DepartureLearned) == [DepartureLearned(peer_id(1))]


def test_stopped_members_are_bounded_and_leave_room_for_live_ones():
    one = One()
    for number in range(1, ACQUAINTANCES_LIMIT + 3):
        one.hear(number, record(number))
        one.hear(number, record(number, 2, leaving=True))
    one.hear(5000, record(5000))
    stored = [each for each in one.gossip.snapshot() if isinstance(each, AcquaintanceMade)]
    assert len(stored) == ACQUAINTANCES_LIMIT + 1


@pytest.mark.parametrize("incarnation", [2, 5])
def test_a_departed_member_on_an_older_disk_is_shown_its_newer_record_at_its_new_address(
    incarnation,
):
    one = One(members=2)
    one.hear(1, record(1, 5, leaving=True))
    restored = record(1, incarnation, door="tcp://elsewhere:1")
    assert not sent(one.hear(1, restored, link=2), Signed, 1)
    assert one.gossip.contact(peer_id(1)).door == "tcp://peer:1", "others cannot move it"
    assert len(sent(one.hear(1, restored), Signed, 1)) == 1
    assert (one.state(1), one.gossip.contact(peer_id(1)).door) == ("left", "tcp://elsewhere:1")
    one.hear(1, record(1, 6, door="tcp://later:1"), link=2)
    assert (one.state(1), one.gossip.contact(peer_id(1)).door) == ("alive", "tcp://later:1")


@pytest.mark.parametrize(("incarnation", "records"), [(2, 1), (5, 0)])
def test_a_live_member_on_an_older_disk_gets_its_newer_record_for_its_digest(incarnation, records):
    one = One(members=1)
    one.hear(1, record(1, 5))
    versions = (
        MemberVersion(peer_id(0), one.incarnation, 0),
        MemberVersion(peer_id(1), incarnation, 0),
    )
    assert len(sent(one.plain(1, Digest(versions, True)), Signed, 1)) == records
