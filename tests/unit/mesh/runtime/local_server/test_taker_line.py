"""Equal takers wait in one line, of which only the first looks for work."""

import pytest
import trio

from mesh.runtime.local_server.tasks.taker_line import CALLED_LIMIT, TakerLine
from mesh.runtime.local_server.waits import TrioWaits
from protocols.errors import Refused

ANSWER_S = 0.01


class Queue:
    def __init__(self, nursery):
        self.nursery, self.line = nursery, TakerLine(TrioWaits(), self.count)
        self.tasks = self.looks = self.in_vain = 0
        self.called, self.error = [], None

    async def count(self):
        self.looks += 1
        found = self.tasks
        await trio.sleep(ANSWER_S)
        if self.error:
            raise self.error
        return found

    async def taker(self, number, takes=True):
        while not await self.line.wait(20):
            pass
        self.called.append(number)
        if takes:
            with self.line.taking():
                await trio.sleep(ANSWER_S)
                self.in_vain += not self.tasks
                self.tasks = max(0, self.tasks - 1)

    async def add_takers(self, count, takes=True):
        for number in range(count):
            self.nursery.start_soon(self.taker, number, takes)
            await trio.sleep(0.001)
        await trio.sleep(0.1)


@pytest.fixture
def queue(nursery):
    return Queue(nursery)


async def test_a_thousand_takers_look_once_a_second_together(autojump_clock, queue):
    await queue.add_takers(1000)
    queue.looks = 0
    await trio.sleep(45)
    assert 43 <= queue.looks <= 46


@pytest.mark.parametrize("tasks", [1, CALLED_LIMIT, 50])
async def test_each_task_calls_one_taker_and_the_longest_wait_first(autojump_clock, queue, tasks):
    await queue.add_takers(100)
    queue.tasks = tasks
    queue.line.announce()
    await trio.sleep(0.3)
    assert (sorted(queue.called), queue.tasks, queue.in_vain) == (list(range(tasks)), 0, 0)


async def test_work_is_found_although_its_announcement_is_lost(autojump_clock, queue):
    await queue.add_takers(3)
    queue.tasks = 1
    await trio.sleep(1.1)
    assert queue.called == [0]


async def test_an_announcement_during_a_look_is_not_lost(autojump_clock, queue):
    await queue.add_takers(1)
    queue.line.announce()
    await trio.sleep(ANSWER_S / 2)
    queue.tasks = 1
    queue.line.announce()
    await trio.sleep(0.1)
    assert queue.called == [0]


async def test_all_who_only_watch_hear_of_a_task_that_stays(autojump_clock, queue):
    await queue.add_takers(100, takes=False)
    queue.tasks = 1
    queue.line.announce()
    await trio.sleep(2)
    assert len(queue.called) == 100


async def test_the_next_looks_if_the_first_goes_away_during_its_look(autojump_clock, queue):
    async def leave():
        with trio.move_on_after(0.2 + ANSWER_S / 2):
            await queue.line.wait(20)

    queue.nursery.start_soon(leave)
    await trio.sleep(0.099)
    await queue.add_takers(1)
    queue.tasks = 1
    queue.line.announce()
    await trio.sleep(0.1)
    assert queue.called == [0]


async def test_a_short_wait_has_a_look_of_its_own_unless_one_has_just_ended(autojump_clock, queue):
    await queue.add_takers(1)
    queue.tasks = 1
    assert await queue.line.wait(0)
    queue.line.found_nothing()
    assert not await queue.line.wait(0)


async def test_every_waiter_gets_a_refusal(autojump_clock, queue):
    async def refused():
        with pytest.raises(Refused):
            await queue.line.wait(20)

    queue.error = Refused("Forbidden", "no")
    with trio.fail_after(1):
        async with trio.open_nursery() as waiters:
            for _ in range(3):
                waiters.start_soon(refused)


async def test_a_line_is_unused_a_second_after_its_last_take(autojump_clock, queue):
    with queue.line.taking():
        assert not queue.line.is_unused
        queue.line.found_nothing()
    assert not queue.line.is_unused
    await trio.sleep(1.01)
    assert queue.line.is_unused
