"""One sender and one receiver on a line in virtual time."""

import heapq
import itertools
import random
import tracemalloc

import pytest

from mesh.core.bulk import receiver as receiver_module
from mesh.core.bulk.line_window import LEAST_BYTES, MOST_BYTES, TARGET_NS
from mesh.core.bulk.messages import KINDS, Mark, Piece
from mesh.core.bulk.receiver import Receiver
from mesh.core.bulk.sender import GIVE_UP_NS, QUEUE_BYTES, Sender
from mesh.core.bulk.traffic import BulkTraffic
from mesh.core.outward import outward_of
from protocols.blobs.messages import BlobChunk, Lacks
from protocols.effects import Send
from protocols.gossip.messages import Ping
from protocols.lags import IN, LAG_LIMIT_NS, LASTS_NS, OUT, Lags
from protocols.machine import MILLISECOND_NS, NEVER, SECOND_NS
from protocols.wire import BULK_LIMIT, Codec, encode

CODEC = Codec(KINDS)
PEER = bytes(32)


def message(size, seed=0):
    return encode(("test", random.Random(seed).randbytes(size)))


class Line:
    def __init__(self, rate=625_000, round_trip_ms=40, loss=0.0, seed=0):
        self.rate, self.delay_ns, self.loss = rate, round_trip_ms * MILLISECOND_NS // 2, loss
        self.sender, self.receiver = Sender(7), Receiver()
        self.now = self.free_at = SECOND_NS
        self.sent = self.longest_wait_ns = 0
        self.arrived = []
        self.loses_answers = False
        self._rng, self._events, self._order = random.Random(seed), [], itertools.count()

    def offer(self, data, lane=0):
        if self.sender.offer(lane, data, self.now, may_repeat=False):
            self._send((data,))
        self._flush()

    def _flush(self):
        for frame in self.sender.take(self.now):
            self._send(frame)
        self.sender.check()

    def _send(self, frame):
        size, begins = sum(map(len, frame)), max(self.now, self.free_at)
        self.sent += size
        self.longest_wait_ns = max(self.longest_wait_ns, begins - self.now)
        self.free_at = begins + size * SECOND_NS // self.rate
        self._later(self.free_at, self._receive, frame)

    def _later(self, at, act, what):
        if self._rng.random() >= self.loss:
            heapq.heappush(self._events, (at + self.delay_ns, next(self._order), act, what))

    def _receive(self, frame):
        for data in frame:
            decoded = CODEC.decode(data)
            if isinstance(decoded, Mark):
                if not self.loses_answers:
                    self._later(self.now, self._answered, self.receiver.answer(decoded))
            elif whole := (self.receiver.take(decoded) if decoded else data):
                self.arrived.append(whole)

    def _answered(self, answer):
        self.sender.answered(answer, self.now)

    def run(self, seconds=None):
        """Return after so many seconds, or with their number once nothing is left to do."""
        began = self.now
        end = NEVER - 1 if seconds is None else began + int(seconds * SECOND_NS)
        while (at := min(self._events[0][0] if self._events else NEVER, self.sender.due)) <= end:
            self.now = at
            if at == self.sender.due:
                self.sender.wake(at)
            else:
                *_, act, what = heapq.heappop(self._events)
                act(what)
            self._flush()
        self.now = self.now if seconds is None else end
        return (self.now - began) / SECOND_NS


@pytest.mark.parametrize(
    ("rate", "round_trip_ms", "most_s", "queue_ms"),
    [
        (625_000, 40, 10.2, 250),
        (125_000, 40, 50, 500),
        (625_000, 1000, 22, 800),
        (125_000_000, 1, 0.06, 10),
    ],
)
def test_the_line_is_kept_busy_and_its_queue_short(rate, round_trip_ms, most_s, queue_ms):
    line, data = Line(rate, round_trip_ms), message(6_000_000)
    line.offer(data)
    assert line.run() < most_s
    assert line.arrived == [data]
    assert line.sent < 1.02 * len(data)
    assert line.longest_wait_ns < queue_ms * MILLISECOND_NS


def test_messages_that_fit_a_frame_are_paced_too_and_keep_their_order():
    line, sent = Line(), [message(48_000, seed) for seed in range(60)]
    for data in sent:
        line.offer(data)
    assert line.run() < 5.5
    assert line.arrived == sent
    assert line.longest_wait_ns < 3 * TARGET_NS


def test_the_window_shrinks_when_the_line_becomes_slow():
    line = Line(rate=125_000_000)
    line.offer(message(15_000_000))
    line.run(0.6)
    assert line.sender.window.size(line.now) == MOST_BYTES
    line.rate = 625_000
    line.offer(message(15_000_000, 1))
    line.run(7)
    assert line.sender.window.size(line.now) < MOST_BYTES // 4


def test_a_delay_that_others_cause_does_not_starve_the_transfer():
    line = Line(rate=125_000_000, round_trip_ms=1)
    line.offer(message(100_000))
    line.run(10)
    line.delay_ns = 200 * MILLISECOND_NS
    line.offer(message(6_000_000))
    assert line.run() < 10


def test_a_copy_is_dropped_until_the_first_has_arrived_and_could_be_answered():
    line, data = Line(), message(3_000_000)
    for _ in range(7):
        line.offer(data)
        line.run(1)
    assert line.arrived == [data]
    line.run(10)
    line.offer(data)
    line.run()
    assert line.arrived == [data, data]


def test_messages_that_differ_only_in_the_middle_both_arrive():
    line = Line()
    sent = [encode(("test", bytes(100_000) + mark + bytes(100_000))) for mark in (b"a", b"b")]
    for data in sent:
        line.offer(data)
    line.run()
    assert line.arrived == sent


def test_a_transfer_resumes_on_another_path():
    line, data = Line(), message(3_000_000)
    line.offer(data)
    line.run(4)
    line.loss = 1
    line.run(8)
    line.loss = 0
    line.sender.path_changed()
    line.run()
    assert line.arrived == [data]
    assert line.sent < 1.1 * len(data)


def test_a_receiver_that_has_restarted_gets_the_message_from_its_beginning():
    line, data = Line(), message(3_000_000)
    line.offer(data)
    line.run(2)
    line.receiver = Receiver()
    line.run()
    assert line.arrived == [data]


def test_a_restarted_receiver_does_not_get_a_message_twice():
    line, data = Line(), message(100_000)
    line.offer(data)
    while line.sender.lanes:
        line.run(0.001)
    line.loses_answers = True
    line.run(1)
    line.receiver, line.loses_answers = Receiver(), False
    line.run()
    assert line.arrived == [data]


@pytest.mark.parametrize("seed", range(10))
def test_long_messages_arrive_once_and_in_order_despite_losses(seed):
    line = Line(loss=0.1, seed=seed)
    sent = [message(70_000 * n, n) for n in range(1, 6)]
    for data in sent:
        line.offer(data)
    line.run()
    assert line.arrived == sent


def test_another_lane_does_not_wait_for_a_long_message():
    line, long, short = Line(), message(3_000_000), message(20_000)
    line.offer(long)
    line.offer(short, lane=1)
    line.run(0.5)
    assert line.arrived == [short]


def test_silence_sends_no_data_again_and_ends_the_transfer():
    line = Line(loss=1)
    line.offer(message(3_000_000))
    assert line.run() * SECOND_NS >= GIVE_UP_NS
    assert line.sent < 1.3 * LEAST_BYTES
    assert not line.sender.lanes


def test_the_queue_for_one_peer_is_bounded():
    sender, data = Sender(1), bytes(BULK_LIMIT)
    for _ in range(6):
        sender.offer(0, data, 0, may_repeat=True)
    assert len(sender.lanes[0]) == QUEUE_BYTES // BULK_LIMIT


def test_a_message_over_the_limit_is_not_put_together():
    receiver = Receiver()
    assert receiver.take(Piece(1, 0, BULK_LIMIT, b"x")) is None
    assert receiver.take(Piece(1, 1, 0, b"y")) is None


@pytest.mark.parametrize("data", [b"", b"xy"])
def test_a_liar_that_sends_tiny_pieces_costs_no_more_memory_than_bytes(data):
    receiver, count = Receiver(), 50_000
    tracemalloc.start()
    try:
        for n in range(count):
            receiver.take(Piece(1, n * len(data), 1_000_000, data))
        snapshot = tracemalloc.take_snapshot()
    finally:
        tracemalloc.stop()
    # Of that module's lines only: another thread of the test run may allocate too.
    mine = snapshot.filter_traces([tracemalloc.Filter(True, receiver_module.__file__)])
    assert sum(trace.size for trace in mine.traces) < 2 * count * len(data) + 10_000


def test_the_peers_that_long_messages_are_exchanged_with_are_bounded(monkeypatch):
    monkeypatch.setattr("mesh.core.bulk.traffic.PEERS_LIMIT", 2)
    traffic = BulkTraffic(1, Lags())

    def served(*peers):
        for peer in peers:
            traffic.offer(peer, BlobChunk, message(100_000), None, 0)
        heard = [peer for peer in peers if traffic.receive(peer, Piece(1, 0, 0, b"x"), 0)[0]]
        return {peer for peer, _ in traffic.take(0)}, heard

    assert served(b"a", b"b", b"c") == ({b"a", b"b"}, [b"a", b"b"])
    traffic.forget(b"a")
    assert served(b"c") == ({b"c"}, [b"c"])


def leaving(*effects):
    traffic = BulkTraffic(1, Lags())
    return [data for each in outward_of(effects, list, traffic, 0) for data in each.messages]


def test_control_messages_go_first_and_others_keep_their_place():
    data = [Send(PEER, BlobChunk(PEER, n, bytes(30_000))) for n in range(4)]
    ping, lacks = Ping(1, 0, False), Lacks(PEER)
    left = leaving(*data, Send(PEER, lacks), Send(PEER, ping))
    assert encode(ping) in left
    assert encode(lacks) not in left


@pytest.mark.parametrize("in_order", [False, True])
def test_a_short_message_overtakes_a_long_one_unless_it_must_stay_in_order(in_order):
    long, short = BlobChunk(PEER, 0, bytes(3_000_000)), Lacks(PEER)
    left = leaving(Send(PEER, long, in_order=True), Send(PEER, short, in_order=in_order))
    assert (encode(short) in left) != in_order


def test_a_lag_covers_a_request_and_its_answer_and_ends_with_the_progress():
    lags = Lags()
    lags.note(PEER, OUT, 5 * SECOND_NS, False, 5 * SECOND_NS)
    for second in range(6, 12):
        lags.note(PEER, IN, (second - 5) * SECOND_NS, second < 11, second * SECOND_NS)
    assert lags.of(PEER, 11 * SECOND_NS) == 11 * SECOND_NS
    assert lags.of(PEER, 11 * SECOND_NS + LASTS_NS) == 0
    lags.note(PEER, IN, 2**62, False, 20 * SECOND_NS)
    assert lags.of(PEER, 20 * SECOND_NS) == LAG_LIMIT_NS


def test_a_fast_path_gets_one_mark_for_each_step_of_its_window():
    line, marks = Line(rate=125_000_000, round_trip_ms=1), []
    answer = line.receiver.answer
    line.receiver.answer = lambda mark: marks.append(mark) or answer(mark)
    sent = [message(1400, seed) for seed in range(1200)]
    for pair in zip(sent[::2], sent[1::2], strict=True):
        for data in pair:  # As in one step, after which `take` is called.
            if line.sender.offer(0, data, line.now, may_repeat=False):
                line.arrived.append(data)
        line.offer(message(1, len(line.arrived)))
        line.run(0.01)
    assert 0 < len(marks) <= 1.2 * 1400 * len(sent) / (LEAST_BYTES // 2)
