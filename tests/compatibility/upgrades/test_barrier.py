"""What a core sends to, and takes from, members of other mesh versions."""

import pytest

from mesh.core.commands import ShowSoftware
from mesh.core.membership.upgrades import version_to_adopt
from mesh.core.version_barrier import HELD_LIMIT, HELD_MEMBERS_LIMIT, HELD_NS
from protocols.gossip.messages import Ping
from protocols.gossip.records import IncarnationsReserved
from protocols.machine import Now
from protocols.reloads import ReloadRequest
from protocols.versions import INTRODUCED, JOINING, Software
from protocols.wire import encode, tag_of
from tests.compatibility.upgrades.version_pair import FINAL, NEW, NEXT, OLD, Pair, sent


def requests(numbers):
    return [encode(ReloadRequest(number, 1)) for number in numbers]


@pytest.mark.parametrize(("mine", "theirs"), [(OLD, NEW), (NEW, OLD), (NEW, FINAL), (FINAL, FINAL)])
def test_releases_that_share_the_active_version_talk(mine, theirs):
    pair = Pair(mine, theirs)
    assert pair.send(1) == requests([1])
    assert pair.is_heard()


def test_only_gossip_reaches_a_member_until_it_has_stored_the_version():
    pair = Pair(FINAL, NEW)
    assert pair.send(1) == pair.send(2) == []
    assert sent(pair.hear(Ping(1, 0)), b"gossip.ack")
    assert sent(pair.show(FINAL)) == requests([1, 2])


def test_a_member_that_went_back_during_the_finalisation_is_shut_out_until_it_is_upgraded():
    pair = Pair(NEW, OLD)
    pair.submit(ShowSoftware(FINAL))
    assert not pair.send(1)
    assert not pair.is_heard()
    assert not sent(pair.hear(Ping(1, 0)), b"gossip.ack")
    pair.show(NEW)
    assert pair.is_heard()


@pytest.mark.parametrize(
    ("mine", "theirs"), [(FINAL, OLD), (OLD, FINAL), (NEW, Software(oldest=NEXT, newest=NEXT + 1))]
)
def test_peers_that_do_not_share_the_active_version_never_become_members(mine, theirs):
    assert Pair(mine, theirs).me.core.gossip.members() == ()


def test_a_joining_peer_neither_joins_nor_finalises_an_older_mesh():
    joining, older = Software(active=JOINING), Software("0.7.0", oldest=13, newest=14, active=13)
    assert not older.works_with(joining)
    pair = Pair(joining, older)
    assert pair.me.core.gossip.members() == ()
    pair.show(Software("0.7.0", oldest=13, newest=14, active=14))
    assert version_to_adopt(pair.me.core, pair.other.peer) == 14


def test_peers_that_join_together_meet_each_other():
    joining = Software(active=JOINING)
    assert Pair(joining, joining).send(1) == requests([1])


def test_the_oldest_waiting_message_makes_room():
    pair = Pair(FINAL, NEW)
    for number in range(HELD_LIMIT + 1):
        pair.send(number)
    assert sent(pair.show(FINAL)) == requests(range(1, HELD_LIMIT + 1))


def test_messages_wait_for_a_limited_time_and_for_a_limited_number_of_members():
    pair = Pair(FINAL, NEW)
    pair.send(1)
    pair.me.now = Now(pair.me.now.monotonic_ns + HELD_NS, pair.me.now.wall_ns + HELD_NS)
    for number in range(HELD_MEMBERS_LIMIT):
        pair.send(0, to=number.to_bytes(32))
    pair.send(2)
    assert sent(pair.show(FINAL)) == []


def test_a_new_message_is_neither_sent_nor_taken_before_its_version(monkeypatch):
    monkeypatch.setitem(INTRODUCED, "reloads.request", NEXT)
    pair = Pair(NEW, FINAL)
    assert not pair.is_heard()
    with pytest.raises(AssertionError, match="formats-wait-for-their-version"):
        pair.send(1)
    pair.submit(ShowSoftware(FINAL))
    assert pair.is_heard()
    assert pair.send(2) == requests([2])


def test_a_new_record_is_not_stored_before_its_version(monkeypatch):
    monkeypatch.setitem(INTRODUCED, tag_of(IncarnationsReserved), NEXT)
    with pytest.raises(AssertionError, match="formats-wait-for-their-version"):
        Pair(NEW, NEW)
