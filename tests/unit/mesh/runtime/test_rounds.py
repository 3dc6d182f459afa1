"""A saturated peer flushes and sends in rounds, and any other peer adds no delay."""

import pytest
import trio
import trio.testing

from mesh.runtime.driver import GATHERED_BYTES, Driver, InRounds
from mesh.runtime.rounds import ROUND_NS
from protocols.machine import MILLISECOND_NS, Now
from tests.support.transport.transport_rig import MemoryJournal, NotingCore, Say

PEER = bytes(32)


class Peer:
    """A driver whose clock moves only when a test says that something has taken time."""

    def __init__(self):
        self.at = 1
        self.core, self.journal, self.sent = NotingCore(), MemoryJournal(), []
        self.driver = Driver(self.core, self.journal, self)
        self.driver.carry_with(lambda _, messages: self.sent.append(messages))
        self.inputs = InRounds(self.driver)

    def now(self):
        return Now(self.at, self.at)

    def take(self, message=b"m", ms=0):
        self.inputs.submit(Say(PEER, (message,)))
        self.at += ms * MILLISECOND_NS
        self.inputs.flush()

    def work(self, ms, idle_ms=0):
        for _ in range(300):
            self.take(ms=ms)
            self.driver.flush()
            self.at += idle_ms * MILLISECOND_NS
        self.sent.clear()
        self.journal.groups.clear()
        return self


@pytest.mark.parametrize(("ms", "idle_ms"), [(1, 0), (4, 0), (10, 5)])
async def test_a_peer_with_short_rounds_or_time_to_spare_answers_at_once(ms, idle_ms):
    peer = Peer().work(ms, idle_ms)
    peer.take()
    assert peer.sent == [(b"m",)]


async def test_a_saturated_peer_writes_once_and_sends_one_frame_for_a_round():
    peer = Peer().work(10)
    for number in range(3):
        assert peer.sent == []
        peer.take(b"%d" % number, ms=ROUND_NS // MILLISECOND_NS // 3 + 1)
    assert peer.sent == [(b"0", b"1", b"2")]
    assert [len(group) for group in peer.journal.groups] == [3]


async def test_a_round_ends_as_soon_as_no_more_inputs_come(nursery):
    peer = Peer().work(10)
    nursery.start_soon(peer.driver.run)
    await trio.testing.wait_all_tasks_blocked()
    for number in range(5):
        peer.take(b"%d" % number)
        await trio.lowlevel.checkpoint()
    await trio.testing.wait_all_tasks_blocked()
    assert peer.sent == [(b"0", b"1", b"2", b"3", b"4")]


async def test_whoever_needs_the_effects_still_gets_them_at_once():
    peer = Peer().work(10)
    peer.take()
    peer.driver.flush()
    assert peer.sent == [(b"m",)]


async def test_much_data_keeps_its_own_frames_and_its_order():
    peer, large = Peer().work(10), bytes(GATHERED_BYTES)
    for message in (b"a", large, large, b"b"):
        peer.take(message)
    peer.driver.flush()
    assert peer.sent == [(b"a", large), (large,), (b"b",)]


async def test_saturation_is_forgotten_after_a_pause():
    peer = Peer().work(10)
    peer.at += 250 * MILLISECOND_NS
    peer.take()
    assert peer.sent == [(b"m",)]


async def test_a_slow_disk_does_not_saturate_a_peer():
    peer = Peer()
    append, peer.core.is_synced = peer.journal.append, True

    def slowly(records):
        peer.at += 30 * MILLISECOND_NS
        append(records)

    peer.journal.append = slowly
    peer.work(1).take()
    assert peer.sent == [(b"m",)]
