"""Jobs that wait in a worker behind a slow one: they end at once where nobody wants them there."""

import threading

import msgspec
import pytest

from mesh.agent import Agent
from mesh.agent.process.coroutine_handlers import CoroutineRunner
from mesh.agent.process.thread_handlers import ThreadRunner
from mesh.local.messages import LocalJob

agent = Agent("queues")
begun, go_on = threading.Event(), threading.Event()


@agent.skill
def slow() -> int:
    begun.set()
    go_on.wait(10)
    return 1


@agent.skill
async def slow_too() -> int:
    return 1


class Ends:
    """Takes the place of the outbox."""

    def __init__(self) -> None:
        self.ends = []
        self.has_all = threading.Event()

    def add(self, end) -> None:
        self.ends.append((end.job, end.status))
        if len(self.ends) == 4:
            self.has_all.set()

    def flush(self) -> None:
        pass

    def linger(self) -> None:
        pass


class NoInbox:
    """Takes the place of the inbox: another thread always reads."""

    stand_in = None

    def lend(self) -> None:
        pass

    def read_for(self, stand_in, has_work) -> None:
        pass


class HeldLoop:
    """A loop on which nothing that was started goes on."""

    def spawn(self, function, *arguments):
        return lambda: None


def job(number: int, skill: str) -> LocalJob:
    return LocalJob(
        job=number,
        task=f"t{number}",
        attempt=1,
        skill=skill,
        version="1",
        input=msgspec.Raw(b"\x80"),
    )


@pytest.fixture
def threads():
    begun.clear()
    go_on.clear()
    ends = Ends()
    forgotten: list[int] = []
    runner = ThreadRunner(
        agent.skills["slow", "1"], NoInbox(), ends, lambda _: None, forgotten.append
    )
    runner.start([job(number, "slow") for number in (1, 2, 3, 4)])
    assert begun.wait(10)
    yield runner, ends, forgotten
    go_on.set()


def test_what_waits_behind_a_running_handler_is_given_back_and_the_handler_goes_on(threads):
    runner, ends, forgotten = threads
    runner.give_back([1, 2, 4, 99])
    assert ends.ends == [(2, "returned"), (4, "returned")]
    assert forgotten == [2, 4]
    runner.stop(3, "cancelled")
    assert ends.ends[2:] == [(3, "cancelled")], "it does not wait for the one that runs"
    go_on.set()
    assert ends.has_all.wait(10)
    assert ends.ends[3:] == [(1, "ok")]


def test_coroutines_that_have_not_begun_are_given_back():
    ends = []
    runner = CoroutineRunner(agent.skills["slow_too", "1"], HeldLoop(), ends.append, lambda _: None)
    runner.take([job(number, "slow_too") for number in (1, 2, 3)])
    runner.fill()
    returned = runner.give_back([1, 3, 99])
    assert [(end.job, end.status) for end in returned] == [(1, "returned"), (3, "returned")]
    assert runner.give_back([1, 3]) == ends == []
