"""Peers whose clocks differ agree on when an entry ends."""

import msgspec
import pytest

from protocols.blackboard.commands import Edit
from protocols.blackboard.messages import ShortDigest
from protocols.blackboard.parameters import BoardParameters
from protocols.blackboard.sync.shared_clock import APART_MS, CLOSE_MS, HEARD, SharedClock
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.wire import encode
from tests.support.protocols.board_lines import in_a_line, watch
from tests.support.protocols.boards import Boards, Peer

MINUTES = 600
"""How far a clock is off, in seconds."""


def ahead(clock: SharedClock, now: Now) -> int:
    clock.step(now)
    return clock.shared(now).wall_ns - now.wall_ns


def at(wall_s: float, monotonic_s: float = 100) -> Now:
    return Now(round(monotonic_s * SECOND_NS), round(wall_s * SECOND_NS))


def test_the_median_of_all_clocks_counts() -> None:
    clock, now = SharedClock(), at(10_000)
    assert ahead(clock, now) == 0
    for peer, off_s in ((b"a", 600), (b"b", 610), (b"liar", 10**9), (b"d", 590)):
        clock.heard(peer, (10_000 + off_s) * 1000, now)
    assert ahead(clock, now) == 600 * SECOND_NS
    for peer in (b"a", b"b", b"d"):
        clock.forget(peer)
    clock.heard(b"liar", 0, now)
    clock.heard(b"a", 10_001 * 1000, now)
    assert ahead(clock, now) == 0, "a second is no difference"


def test_the_later_of_two_clocks_counts_for_both_peers() -> None:
    late, early = SharedClock(), SharedClock()
    late.heard(b"early", 1_000_000, at(0))
    early.heard(b"late", 0 + CLOSE_MS, at(1_000))
    assert ahead(late, at(0)) == 1_000 * SECOND_NS
    assert ahead(early, at(1_000)) == 0


def test_two_peers_whose_clocks_are_days_apart_each_use_their_own() -> None:
    clock, now = SharedClock(), at(10_000)
    clock.heard(b"a", 2**62, now)
    assert ahead(clock, now) == 0
    clock.heard(b"b", 10_000_000 + 3 * APART_MS, now)
    assert ahead(clock, now) == 3 * APART_MS * MILLISECOND_NS


def test_a_clock_that_is_set_goes_by_the_others_at_once() -> None:
    clock = SharedClock()
    for peer in (b"a", b"b"):
        clock.heard(peer, 10_000_000, at(10_000))
    assert ahead(clock, at(10_005, 105)) == 0
    assert ahead(clock, at(5_006, 106)) == 5_000 * SECOND_NS


def test_a_word_that_was_long_on_its_way_does_not_count() -> None:
    clock = SharedClock()
    clock.heard(b"a", 10_000_000, at(10_000))
    clock.heard(b"a", 10_001_000, at(10_031, 131))
    assert ahead(clock, at(10_031, 131)) == 0
    for _ in range(HEARD):
        clock.heard(b"a", 10_001_000, at(9_000, 131))
    assert ahead(clock, at(9_000, 131)) == 1_001 * SECOND_NS


class Apart(Boards):
    """Peers whose clocks are off."""

    def __init__(self, *off_s: int) -> None:
        self.off: dict[bytes, int] = {}
        super().__init__(len(off_s))
        self.off = {peer.peer: off for peer, off in zip(self.peers, off_s, strict=True)}

    def clock(self, peer: Peer) -> Now:
        off_ns = self.off.get(peer.peer, 0) * SECOND_NS
        return Now(self.now.monotonic_ns, self.now.wall_ns + off_ns)


@pytest.mark.parametrize(
    "off_s", [(0, 0, MINUTES), (MINUTES, 0, 0), (0, -MINUTES, 0), (-MINUTES, 0)]
)
def test_an_entry_lasts_about_as_long_everywhere(off_s: tuple[int, ...]) -> None:
    boards = Apart(*off_s)
    boards.wait(40)
    boards.write(boards.peers[0], Edit("default/k", "put", encode("brief"), ttl_ms=60_000))
    boards.write(boards.peers[0], Edit("default/mark", "deposit", encode(8), half_life_ms=60_000))

    def read(peer: Peer, key: str) -> object:
        wall_ms = boards.clock(peer).wall_ns // MILLISECOND_NS
        entry = peer.board.read(f"default/{key}", wall_ms)
        if entry is None:
            return None
        if entry.expires_ms and key == "k":
            left_ms = entry.expires_ms - wall_ms
            assert 0 < left_ms <= 60_000 + CLOSE_MS
        return msgspec.msgpack.decode(entry.value)

    boards.wait(50)
    assert [read(peer, "k") for peer in boards.peers] == ["brief"] * len(off_s)
    boards.wait(20)
    assert [read(peer, "k") for peer in boards.peers] == [None] * len(off_s)
    assert [read(peer, "mark") for peer in boards.peers] == [3] * len(off_s)


def test_what_is_dropped_for_good_waits_for_all_clocks_but_a_liars():
    clock, now = SharedClock(), at(10_000)
    clock.heard(b"an hour ahead", 13_600_000, now)
    assert ahead(clock, now) == 3_600 * SECOND_NS
    assert clock.has_passed(9_999_999, now)
    assert not clock.has_passed(10_000_000, now)
    for peer in (b"b", b"c"):
        clock.heard(peer, 10_000_000, now)
    clock.heard(b"liar", 1, now)
    clock.step(now)
    assert clock.has_passed(9_999_999, now)


def test_an_entry_outlives_a_member_whose_clock_is_an_hour_ahead():
    boards = Boards(3)
    one, two, three = boards.peers
    boards.write(one, Edit("default/a", "put", encode(1), ttl_ms=1_800_000))
    boards.wait(15)
    boards.part(three)
    off_ns = 3_600 * SECOND_NS
    clock = boards.clock
    boards.clock = lambda peer: (
        clock(peer)
        if peer is not two
        else msgspec.structs.replace(clock(peer), wall_ns=clock(peer).wall_ns + off_ns)
    )
    boards.wait(60)
    assert one.board.ahead_ms, "of two, the later clock counts"
    boards.clock = clock
    boards.meet(one, two, three)
    boards.wait(300)
    assert {boards.value(peer, "a") for peer in boards.peers} == {1}


def set_clocks(boards, peers, off_s):
    boards.clock = lambda peer: Now(
        boards.now.monotonic_ns, boards.now.wall_ns + off_s * SECOND_NS * (peer in peers)
    )


def test_neighbours_alone_do_not_move_a_peers_time_and_it_polls_ever_more_rarely():
    boards = in_a_line(10)
    one = boards.peers[0]
    set_clocks(boards, boards.peers[1:3], MINUTES)
    sent = watch(boards)
    for _ in range(50):
        boards.wait(10)
        assert one.board.ahead_ms == 0
    polls = [by for by, _, it in sent if isinstance(it, ShortDigest) and it.is_reply_wanted]
    assert 9 <= polls.count(one) <= 5 * 9
    assert boards.peers[-1] not in polls


def test_in_a_large_mesh_a_wrong_clock_is_corrected_by_a_majority_of_all():
    boards = in_a_line(24)
    one = boards.peers[5]
    boards.wait(3)
    set_clocks(boards, [one], MINUTES)
    boards.wait(5)
    assert [round(peer.board.ahead_ms / 1000) for peer in boards.peers if peer.board.ahead_ms] == [
        -MINUTES
    ]
    set_clocks(boards, [], 0)
    boards.wait(20)
    assert one.board.ahead_ms == 0


def expiring_in_a_line(count, ttl_ms):
    boards = in_a_line(count, BoardParameters(frontier_interval_ns=5 * SECOND_NS))
    boards.write(boards.peers[-1], Edit("default/a", "put", encode(1), ttl_ms=ttl_ms))
    boards.wait(3)
    return boards


def test_a_wrong_clock_that_all_neighbours_confirm_collects_nothing_early():
    boards = expiring_in_a_line(10, ttl_ms=300_000)
    one = boards.peers[0]
    set_clocks(boards, boards.peers[:3], MINUTES)
    boards.wait(120)
    assert one.board.ahead_ms == 0
    assert [op.key for op, _ in one.board.replica.live()] == ["default/a"]


def test_neighbours_whose_clocks_are_behind_do_not_hold_up_collection():
    boards = expiring_in_a_line(10, ttl_ms=1000)
    set_clocks(boards, boards.peers[1:3], -MINUTES)
    boards.wait(150)
    assert not list(boards.peers[0].board.replica.live())
