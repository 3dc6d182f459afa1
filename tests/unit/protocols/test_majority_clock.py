"""Which readings move a peer's date."""

import pytest

from protocols.effects import Emit, Persist
from protocols.machine import SECOND_NS, Now
from protocols.majority_clock import (
    DOUBT_NS,
    GUEST_POLL_NS,
    POLL_NS,
    ROUND_NS,
    ClockHeard,
    MajorityClock,
)
from protocols.neighbours import NO_FORWARDING
from protocols.signals import ClocksWanted, ReplicaPeers
from tests.support.protocols.ring_overlay import RingOverlay

DAY = 86400
EPOCH_NS = 20_000 * DAY * SECOND_NS


class Peer:
    """The peer ``a``. All clocks are given as their errors in seconds."""

    def __init__(self, voters="abc", error=0, records=(), down="", overlay=NO_FORWARDING):
        """Take the voters of each partition as one word."""
        holders = [ReplicaPeers(tuple(map(str.encode, word))) for word in voters.split()]
        alive = [name.encode() for name in sorted(set(voters) - {"a", " ", *down})]
        self.clock = MajorityClock(b"a", 1, lambda: holders, alive.__contains__, overlay)
        self.at, self.drift_ns, self.error, self.records = 0, 0, error, []
        self.clock.restore(records, self.now(error))
        self.wake()

    def now(self, error):
        return Now(self.at + self.drift_ns, EPOCH_NS + self.at + error * SECOND_NS)

    def wake(self, after_ns=0, error=None):
        self.at, self.error = self.at + after_ns, self.error if error is None else error
        self.clock.observe(self.now(self.error))
        for effect in self.clock.wake(self.now(self.error)):
            match effect:
                case Emit(ClocksWanted(_, nonce)):
                    self.nonce = nonce
                case Persist(record):
                    self.records.append(record)
        self.clock.check()

    def hear(self, **errors):
        for name, error in errors.items():
            heard = ClockHeard(name.encode(), self.nonce, self.now(error).wall_ns)
            self.clock.submit(heard, self.now(self.error))

    def off(self, field="wall_ns"):
        date = self.clock.date(self.now(self.error))
        return (getattr(date, field) - self.now(0).wall_ns) // SECOND_NS


@pytest.mark.parametrize("error", [DAY, -DAY, 30, -30])
def test_a_jump_has_no_effect_and_only_a_majority_outvotes_it(error):
    peer = Peer()
    peer.hear(b=0)
    peer.wake(error=error)
    assert peer.off() == 0
    peer.hear(b=0)
    assert (peer.off(), peer.clock.verdict.wrong) == (0, ())
    peer.hear(c=0)
    assert (peer.off(), peer.clock.verdict.wrong) == (0, (b"a",) * (abs(error) == DAY))


@pytest.mark.parametrize(("error", "off"), [(1, 1), (6, 0), (50, 0), (-6, -6)])
def test_a_clock_that_is_seconds_ahead_of_a_majority_is_not_followed(error, off):
    peer = Peer(error=error)
    peer.hear(b=0)
    assert peer.off() == error
    peer.hear(c=0)
    assert (peer.off(), peer.clock.verdict.wrong) == (off, ())


def test_late_answers_do_not_set_a_right_date_back():
    peer = Peer()
    peer.at += 8 * SECOND_NS
    peer.hear(b=-8, c=-8)
    assert (peer.off(), peer.clock.verdict.is_confirmed) == (0, True)


def test_short_suspensions_during_a_round_do_not_set_a_right_date_back():
    peer = Peer()
    peer.hear(b=0, c=0)
    for slept in (2, 4):
        peer.wake(SECOND_NS, slept)
    assert peer.off() == 4


def test_a_second_clock_that_is_ahead_does_not_bring_the_error_back_in_each_round():
    peer = Peer("abcde", error=6)
    peer.hear(b=0, c=0, d=0)
    peer.wake(ROUND_NS)
    peer.hear(e=6, b=0)
    assert peer.off() == 0


def test_a_clock_that_drifts_ahead_is_noticed_and_is_followed_again_once_it_is_right():
    peer = Peer()
    peer.hear(b=0, c=0)
    peer.at += ROUND_NS
    peer.error, peer.drift_ns = 4, 4 * SECOND_NS
    ordinary = ClockHeard(b"b", 1, peer.now(0).wall_ns)
    assert peer.clock.is_news(ordinary, peer.now(4))
    peer.clock.submit(ordinary, peer.now(4))
    peer.nonce += 1
    peer.hear(b=0, c=0)
    assert peer.off() == 0
    for _ in range(2):
        peer.wake(ROUND_NS, error=0)
    assert (peer.off(), peer.clock.deadline()) == (0, None)


def test_a_jump_of_seconds_is_followed_if_a_majority_has_made_it():
    peer = Peer()
    peer.hear(b=0, c=0)
    for error in (30, -30):
        peer.wake(ROUND_NS, error)
        peer.hear(b=error)
        assert peer.off() == error


@pytest.mark.parametrize("voters", ["abc ade", "abc ad", "abc ade adf"])
def test_partitions_that_cannot_vote_do_not_keep_a_wrong_date(voters):
    peer = Peer(voters, error=6, down="def")
    peer.hear(b=0, c=0)
    assert peer.off() == 0
    peer.wake(ROUND_NS, error=30)  # It has slept, and its clock is right now.
    peer.hear(b=30, c=30)
    assert peer.off() == 30


def test_the_partition_that_answers_first_does_not_decide_alone():
    peer = Peer("abc ade afg")
    peer.hear(b=-6, c=-6)
    assert peer.off() == 0


def test_two_wrong_clocks_of_five_and_a_stranger_confirm_nothing():
    peer = Peer("abcde", error=DAY)
    peer.hear(b=DAY, x=DAY, c=0, d=0)
    assert not peer.clock.verdict.is_confirmed
    peer.hear(e=0)
    assert (peer.off(), peer.clock.verdict.wrong) == (0, (b"a", b"b"))


def test_answers_that_waited_at_a_frozen_peer_do_not_count():
    peer = Peer()
    peer.at += 90 * SECOND_NS
    peer.hear(b=-90, c=-90)
    assert (peer.off(), peer.clock.verdict.is_confirmed) == (0, False)


def test_of_two_clocks_that_have_always_disagreed_the_earlier_one_counts():
    peer = Peer(error=DAY)
    peer.hear(b=0)
    assert peer.clock.verdict.is_disputed
    peer.wake(ROUND_NS)
    peer.hear(b=0)
    assert (peer.off(), peer.clock.verdict.is_confirmed) == (0, True)


@pytest.mark.parametrize(("own", "other"), [(0, 0), (6, 0), (-6, 0), (0, 6)])
def test_clocks_that_agree_and_keep_their_errors_need_no_further_rounds(own, other):
    peer = Peer(error=own)
    peer.hear(b=0, c=other)
    peer.wake(ROUND_NS)
    assert peer.clock.deadline() is None
    for error, is_news in ((other, False), (other - 3, True)):
        ordinary = ClockHeard(b"c", 1, peer.now(error).wall_ns)
        assert peer.clock.is_news(ordinary, peer.now(own)) == is_news


def test_a_lone_peer_doubts_a_jump_through_restarts_but_not_for_ever():
    peer = Peer("a")
    for _ in range(2):
        peer = Peer("a", DAY, peer.records)
        assert (peer.off(), peer.off("certain_wall_ns")) == (DAY, 0)
    peer.wake(DOUBT_NS)
    assert peer.off("certain_wall_ns") == DAY


def test_a_lone_peer_follows_a_jump_back_once_it_has_lasted_or_at_a_restart():
    peer = Peer("a")
    peer.wake(error=-DAY)
    assert (peer.off(), Peer("a", -DAY, peer.records).off()) == (0, -DAY)
    peer.wake(DOUBT_NS)
    assert peer.off() == -DAY


@pytest.mark.parametrize("error", [DAY, -DAY])
def test_retention_counts_from_the_later_clock_until_a_third_one_answers(error):
    peer = Peer()
    for _ in range(2):
        peer.wake(ROUND_NS)
        peer.hear(b=error)
    assert (peer.off(), peer.off("latest_wall_ns")) == (min(0, error), max(0, error))
    assert peer.clock.is_news(ClockHeard(b"c", 1, peer.now(0).wall_ns), peer.now(0))
    peer.hear(c=0)
    assert (peer.off(), peer.off("latest_wall_ns")) == (0, 0)


@pytest.mark.parametrize(("voters", "pause_ns"), [("abc", POLL_NS), ("bcd", GUEST_POLL_NS)])
def test_in_a_mesh_that_forwards_a_peer_pings_its_voters_now_and_then(voters, pause_ns):
    peer = Peer(voters, overlay=RingOverlay(b"a", list))
    peer.hear(b=0, c=0)
    peer.wake(11 * SECOND_NS)
    for _ in range(2):
        due, peer.nonce = peer.clock.deadline(), None
        assert pause_ns // 5 < due - peer.at <= pause_ns
        peer.wake(due - peer.at)
        assert peer.nonce == 0
