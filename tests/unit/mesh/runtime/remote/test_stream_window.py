"""The window of a worker's stream."""

from mesh.core.bulk.line_window import LEAST_BYTES
from mesh.runtime.remote import wire
from mesh.runtime.remote.delays import LASTS_S, Delays


def sent(window):
    return sum(len(chunk.data) for chunk in window.cut(bytearray(2 * wire.WINDOW_BYTES)))


def test_a_receiver_that_reports_promptly_is_sent_no_more_than_the_line_takes(monkeypatch):
    time_s = 100.0
    monkeypatch.setattr(wire, "now", lambda: time_s)
    sender, receiver = wire.Window(wire.TO_WORKER_BYTES), wire.Window(wire.TO_PEER_BYTES)
    (hello,) = sender.cut(bytearray(100))
    assert receiver.admits(hello)
    time_s += 0.04
    sender.widen(receiver.report())
    assert sent(sender) == LEAST_BYTES
    time_s += 0.001
    sender.widen(wire.Taken(LEAST_BYTES))
    assert sent(sender) == wire.WINDOW_BYTES


def test_a_long_message_is_a_delay_and_a_run_of_short_ones_is_none():
    long, short = Delays(), Delays()
    assert sum(long.received(100, 100 * (at + 1), at / 8) for at in range(81)) == 10
    assert sum(short.received(100, 50, at / 8) for at in range(81)) == 0


def test_only_data_that_moves_is_a_delay_and_both_directions_count_once():
    delays = Delays()
    assert sum(delays.sent(has_moved=False, has_rest=True, now_s=at) for at in range(60)) == 0
    assert delays.sent(has_moved=True, has_rest=True, now_s=60) == LASTS_S
    assert delays.received(100, 100, 60) == 0
    assert (
        delays.received(100, 200, 61) + delays.sent(has_moved=True, has_rest=False, now_s=61) == 1
    )
    assert delays.sent(has_moved=True, has_rest=False, now_s=70) == 0
