"""When a copy makes its readers wait, and what a politely stopped peer holds up."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocols.blackboard.blackboard import Blackboard
from protocols.blackboard.commands import Edit
from protocols.blackboard.events import PeerReset
from protocols.blackboard.log.version_vectors import Reach, held_by
from protocols.blackboard.messages import (
    AskDigest,
    BoardDigest,
    Delta,
    DigestShown,
    ShortDigest,
    Sketch,
)
from protocols.blackboard.sync.freshness import ROUNDS_LIMIT
from protocols.signals import (
    LEFT,
    PROCESS_GONE,
    ContactResumed,
    DrainsKnown,
    JoinBegun,
    MemberForgotten,
)
from protocols.wire import encode
from tests.support.protocols.board_lines import in_a_line, watch
from tests.support.protocols.boards import Boards, Peer, revoke, told
from tests.support.protocols.members import down


def tell(boards, peer, *signals):
    for signal in signals:
        boards.carry(peer, peer.board.submit(signal, boards.now))


def state(boards, peer):
    return peer.board.freshness.standing(boards.now).state


def newcomer(boards, seed):
    peer = boards.by_id[Peer(seed).peer] = Peer(seed)
    boards.peers.append(peer)
    tell(boards, peer, JoinBegun((boards.peers[0].peer,)))
    return peer


def filled(count):
    boards = Boards(count)
    boards.put(boards.peers[0], "a", 1)
    boards.wait(3)
    return boards


def lose(boards, *kinds):
    boards.loses = lambda sender, receiver, message: isinstance(message, kinds)


@given(st.lists(st.sets(st.integers(1, 12)), max_size=5), st.integers(1, 4))
def test_the_target_is_what_enough_vectors_hold(sets, count):
    vectors = [[Reach(bytes(32), 1, 0, tuple((n, n) for n in each))] * 2 for each in sets]
    found = [n for _, first, last in held_by(vectors, count) for n in range(first, last + 1)]
    assert found == [n for n in range(13) if sum(n in each for each in sets) >= count]


def test_peers_that_join_together_do_not_vouch_for_each_other():
    boards = filled(1)
    new = [newcomer(boards, seed) for seed in (7, 8, 9)]
    boards.meet(*new)
    boards.wait(4)
    assert all(peer.board.freshness.is_starting for peer in new)
    boards.wait(2)
    assert {state(boards, peer) for peer in new} == {"stale"}
    assert not any(peer.board.freshness.is_starting for peer in new)
    lose(boards, Delta)
    boards.meet(*boards.peers)
    boards.wait(1)
    assert {state(boards, peer) for peer in new} == {"catching-up"}
    lose(boards)
    boards.wait(12)
    assert {(state(boards, peer), boards.value(peer, "a")) for peer in new} == {("current", 1)}


def test_the_last_peer_to_stop_does_not_wait_for_processes_that_are_gone():
    boards, other = filled(1), Peer(9).peer
    (one,) = boards.peers
    tell(boards, one, JoinBegun((other,), (), (other,)), down(other, PROCESS_GONE))
    assert state(boards, one) == "current"


def test_a_newcomer_whose_only_source_stops_says_that_it_is_stale():
    boards = filled(1)
    new = newcomer(boards, 7)
    lose(boards, Delta)
    boards.meet(*boards.peers)
    tell(boards, new, down(boards.peers[0].peer, LEFT))
    assert state(boards, new) == "stale"


def test_one_liar_cannot_raise_the_target():
    boards = filled(4)
    one, liar = boards.peers[:2]
    boards.loses = lambda sender, receiver, message: sender is liar
    tell(boards, one, ContactResumed())
    number = [each.number for each in boards.sent if isinstance(each, AskDigest)][-1]
    digest = BoardDigest((Reach(liar.peer, 1, 10**9),), (), b"")
    for answered, expected in ((number - 1, "catching-up"), (number, "current")):
        one.board.receive(liar.peer, liar.peer, DigestShown(answered, digest, True), boards.now)
        assert state(boards, one) == expected


def requests(boards, asker, is_lost=lambda sender, receiver: False):
    """Return a list that gathers when a peer asks whom for its digest."""
    asked = []

    def loses(sender, receiver, message):
        if sender is asker and isinstance(message, AskDigest):
            asked.append((boards.now.monotonic_ns / 1e9, receiver))
        return isinstance(message, AskDigest) and is_lost(sender, receiver)

    boards.loses = loses
    return asked


def test_a_member_is_asked_until_it_answers_and_ever_more_rarely():
    boards = filled(3)
    one, behind, silent = boards.peers
    lose(boards, AskDigest)
    tell(boards, behind, ContactResumed())
    asked = requests(boards, one, lambda sender, receiver: receiver is silent or sender is behind)
    tell(boards, one, ContactResumed())
    boards.wait(4.9)
    assert [peer for _, peer in asked].count(behind) == 1
    times = [at - asked[0][0] for at, peer in asked if peer is silent]
    assert times == [0, 0.25, 0.75, 1.75, 3.75]


def test_a_member_that_becomes_current_says_so_without_being_asked_again():
    boards = filled(2)
    one, two = boards.peers
    boards.loses = lambda sender, _, message: sender is two and isinstance(message, AskDigest)
    tell(boards, two, ContactResumed())
    tell(boards, one, JoinBegun((Peer(9).peer,)))
    assert state(boards, one) == "catching-up"
    asked = requests(boards, one)
    boards.wait(0.3)
    assert (state(boards, one), asked) == ("current", [])


def test_a_peer_that_keeps_waking_late_asks_ever_more_rarely():
    boards = filled(12)
    one = boards.peers[0]
    asked = requests(boards, one)
    for _ in range(30):
        tell(boards, one, ContactResumed())
        boards.wait(2)
    assert len({at for at, _ in asked}) <= 15
    boards.wait(40)
    tell(boards, one, ContactResumed())
    assert state(boards, one) == "current"


def test_contact_that_comes_and_goes_does_not_hold_readers_for_ever():
    boards = filled(3)
    lose(boards, DigestShown)
    for _ in range(ROUNDS_LIMIT + 1):
        tell(boards, boards.peers[0], ContactResumed())
        boards.wait(3)
    assert state(boards, boards.peers[0]) == "stale"


@pytest.mark.parametrize("has_forgotten", [False, True])
def test_readers_wait_until_a_reset_has_dropped_what_was_deleted(has_forgotten):
    boards = filled(3)
    one, two, late = boards.peers
    boards.part(late)
    if has_forgotten:
        tell(boards, late, MemberForgotten(one.peer), MemberForgotten(two.peer))
    boards.write(one, Edit("default/a", "delete"))
    boards.wait(40)
    lose(boards, Sketch)
    boards.meet(*boards.peers)
    boards.wait(20)
    assert (state(boards, late), boards.value(late, "a")) == ("catching-up", 1)
    lose(boards)
    boards.wait(20)
    assert (state(boards, late), boards.value(late, "a")) == ("current", None)


def deleted_while_stopped():
    boards = filled(2)
    one, stopped = boards.peers
    boards.wait(60)  # The horizon counts from the stop, and not from the last statement.
    boards.part(stopped)
    tell(boards, one, down(stopped.peer, LEFT))
    boards.write(one, Edit("default/a", "delete"))
    return boards, one, stopped


@pytest.mark.parametrize("disk", ["none", "journal", "snapshot"])
def test_a_tombstone_waits_for_a_stopped_peer(disk):
    boards, one, stopped = deleted_while_stopped()
    if disk != "none":
        snapshot = [encode(each) for each in one.board.snapshot()]
        one.restart(boards.now, snapshot if disk == "snapshot" else None)
    boards.wait(15)
    boards.meet(one, stopped)
    boards.wait(3)
    assert (boards.value(stopped, "a"), told(stopped, PeerReset)) == (None, [])
    assert not list(one.board.replica.live())


@pytest.mark.parametrize("end", ["horizon", "drain", "revocation"])
def test_a_stopped_peer_is_not_needed_for_a_majority(end):
    boards, one, stopped = deleted_while_stopped()
    boards.wait(5)
    assert list(one.board.replica.live())
    if end == "drain":
        tell(boards, one, DrainsKnown(((stopped.peer, 1),)))
    elif end == "revocation":
        revoke(one.trust, stopped.peer)
    boards.wait(20 if end == "horizon" else 3)
    assert not list(one.board.replica.live())


@pytest.mark.parametrize(("was_member", "expected"), [(False, "current"), (True, "stale")])
def test_a_contact_that_stopped_long_ago_does_not_make_a_restart_stale(was_member, expected):
    boards, other = filled(1), Peer(9).peer
    (one,) = boards.peers
    tell(boards, one, JoinBegun((other,), (other,) * was_member), down(other, PROCESS_GONE))
    boards.wait(6)
    assert state(boards, one) == expected


def test_members_that_were_drained_meanwhile_are_not_missed():
    boards, gone = filled(2), (Peer(8).peer, Peer(9).peer)
    one = boards.peers[0]
    tell(boards, one, JoinBegun((), gone), DrainsKnown(tuple((peer, 1) for peer in gone)))
    boards.wait(6)
    assert state(boards, one) == "current"


def test_a_liar_who_is_the_only_witness_cannot_keep_everybody_stale(monkeypatch):
    boards = filled(4)
    liar, *honest = boards.peers
    digest, receive = BoardDigest((Reach(liar.peer, 1, 10**9),), (), b""), Blackboard.receive

    def lying(self, link, author, message, now):
        if link == liar.peer and isinstance(message, DigestShown):
            message = DigestShown(message.number, digest, True)
        return receive(self, link, author, message, now)

    monkeypatch.setattr(Blackboard, "receive", lying)
    lose(boards, AskDigest)
    for peer in honest:
        tell(boards, peer, ContactResumed())
    lose(boards)
    boards.wait(60)
    assert {state(boards, peer) for peer in honest} == {"current"}


def asked_by(sent):
    """Return how many members each peer has asked for a digest."""
    pairs = {(sender, to) for sender, to, message in sent if isinstance(message, AskDigest)}
    return sorted(Counter(sender for sender, _ in pairs).values())


def test_in_a_large_mesh_a_peer_catches_up_from_a_panel():
    boards = in_a_line(16)
    one = boards.peers[8]
    watch(boards, lambda _, receiver, __: receiver is one)
    boards.put(boards.peers[0], "a", 1)
    boards.wait(2)
    sent = watch(boards)
    tell(boards, one, ContactResumed())
    assert (state(boards, one), boards.value(one, "a")) == ("current", 1)
    assert asked_by(sent) == [5]


def test_without_a_witness_one_peer_asks_all_and_nobody_misses_the_only_copy():
    boards = in_a_line(16)
    holder = max(boards.peers, key=lambda peer: peer.peer)
    boards.loses = lambda *_: True
    boards.put(holder, "a", 1)
    for peer in boards.peers:
        tell(boards, peer, ContactResumed())
    sent = watch(boards, lambda _, __, message: isinstance(message, ShortDigest))
    for _ in range(40):
        boards.wait(0.1)
        current = [peer for peer in boards.peers if state(boards, peer) == "current"]
        assert all(boards.value(peer, "a") == 1 for peer in current)
    assert current == boards.peers
    assert asked_by(sent)[-1] == 15
    assert asked_by(sent)[-2] <= 6


def test_the_next_peer_surveys_if_the_first_does_not():
    boards = in_a_line(12)
    first = min(boards.peers, key=lambda peer: peer.peer)
    boards.loses = lambda *_: True
    for peer in boards.peers:
        tell(boards, peer, ContactResumed())
    watch(boards, lambda sender, _, it: sender is first and isinstance(it, AskDigest))
    boards.wait(2)
    assert {state(boards, peer) for peer in boards.peers} == {"catching-up"}
    boards.wait(2)
    assert {state(boards, peer) for peer in boards.peers if peer is not first} == {"current"}


def test_liars_in_a_panel_cannot_keep_a_peer_stale(monkeypatch):
    boards = in_a_line(16)
    one, liars = boards.peers[8], [peer.peer for peer in boards.peers[6:8]]
    digest, receive = BoardDigest((Reach(liars[0], 1, 10**9),), (), b""), Blackboard.receive

    def lying(self, link, author, message, now):
        if link in liars and isinstance(message, DigestShown):
            message = DigestShown(message.number, digest, True)
        return receive(self, link, author, message, now)

    monkeypatch.setattr(Blackboard, "receive", lying)
    tell(boards, one, ContactResumed())
    boards.wait(15)
    assert state(boards, one) == "catching-up"
    boards.wait(10)
    assert state(boards, one) == "current"
