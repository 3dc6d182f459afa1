"""Every member comes to know the latest drains, also if it has never met the drained peers."""

import pytest

from protocols.gossip.commands import Join, Leave
from protocols.gossip.messages import DRAINS_LIMIT, Digest, DrainedPeer, DrainedPeers
from protocols.signals import DrainsKnown
from tests.support.protocols.gossip_mesh import peer_id
from tests.unit.protocols.gossip.one import One, events, record, sent


@pytest.fixture(autouse=True)
def rights(monkeypatch):
    """These members have no real credentials."""
    monkeypatch.setattr("protocols.gossip.gossip.may_hold_replicas", lambda text: text != b"no")


def drain(one, number, boot=1):
    return one.hear(number, record(number, boot + 1, leaving=True, for_good=True, boot=boot))


def known_after_restart(one):
    told = events(One(boot=2, disk=one.gossip.snapshot()).submit(Join(())), DrainsKnown)
    return dict(told[0].boots) if told else {}


def compare(one, other):
    """Let `one` send its digest to `other`. Each takes the other for member 1."""
    for peer in (one, other):
        peer.run(0.3)
    (digest,) = sent(one.plain(1, Digest((), reply_wanted=True)), Digest, to=1)
    answer = sent(other.plain(1, digest), DrainedPeers, to=1)
    for message in answer:
        one.plain(1, message)
    return answer


def test_a_drain_is_reported_with_its_boot_and_a_mere_stop_is_not():
    one = One(members=2)
    assert not events(one.hear(1, record(1, 2, leaving=True)), DrainsKnown)
    assert events(drain(one, 2, boot=3), DrainsKnown) == [DrainsKnown(((peer_id(2), 3),))]
    assert known_after_restart(one) == {peer_id(2): 3}


def test_a_peer_remembers_its_own_drain():
    one = One(boot=4)
    one.submit(Leave(for_good=True))
    assert known_after_restart(one) == {peer_id(0): 4}


def test_a_newcomer_learns_of_earlier_drains_and_is_told_only_once():
    old, new = One(members=2), One(members=1)
    drain(old, 2)
    assert compare(new, old)
    assert known_after_restart(new) == {peer_id(2): 1}
    assert not compare(new, old)


def test_members_that_heard_of_drains_in_different_orders_keep_the_same_ones():
    one, other = One(members=1), One(members=1)
    numbers = range(2, DRAINS_LIMIT + 12)
    for first, second in zip(numbers, reversed(numbers), strict=True):
        drain(one, first)
        drain(other, second)
    compare(one, other)
    compare(other, one)
    assert not compare(one, other)
    assert known_after_restart(one) == known_after_restart(other)


def test_only_the_latest_of_a_thousand_drains_are_kept():
    one = One()
    for number in range(1, 1001):
        drain(one, number)
    assert set(known_after_restart(one)) == set(map(peer_id, range(1001 - DRAINS_LIMIT, 1001)))


def test_an_earlier_drain_of_a_peer_does_not_replace_a_later_one():
    one = One(members=1)
    drain(one, 2, boot=3)
    one.plain(1, DrainedPeers((DrainedPeer(peer_id(2), 1, 7),)))
    assert known_after_restart(one) == {peer_id(2): 3}


def test_only_a_member_that_may_hold_replicas_is_believed():
    one = One()
    one.hear(1, record(1, credential=b"no"))
    for link in (1, 2):
        one.plain(link, DrainedPeers((DrainedPeer(peer_id(3), 1, 1),)))
    assert known_after_restart(one) == {}
