"""What is due when."""

import sys

from protocols.auction.timers import Timers


def test_timers_give_what_is_due_in_order_and_forgets_what_moved() -> None:
    timers: Timers[str] = Timers()
    assert timers.next() is None
    for key, instant in (("late", 30), ("soon", 10), ("moved", 5), ("gone", 1)):
        timers.put(key, instant)
    timers.put("moved", 20)
    timers.drop("gone")
    assert timers.next() == 10
    assert list(timers.due(25)) == ["soon", "moved"]
    assert timers.next() == 30
    assert len(timers) == 1


def test_timers_that_are_rewritten_for_ever_stay_small() -> None:
    timers: Timers[int] = Timers()
    for instant in range(10_000):
        timers.put(instant % 3, instant)
    assert len(timers) == 3
    assert list(timers.due(9_998)) == [1, 2]
    assert sys.getsizeof(timers.__dict__["_heap"]) < 4_096
