"""The ends of short coroutines share messages, even if their skill has only one slot."""

import contextlib
import socket
from collections import deque
from contextvars import copy_context

import msgspec

from mesh.agent import Agent
from mesh.agent import worker as worker_module
from mesh.agent.process.loop import LoopHost
from mesh.agent.process.outbox import Sender
from mesh.local.ipc.codec import for_peer
from mesh.local.messages import LocalJob, Run

EMPTY = msgspec.Raw(b"\x80")
agent = Agent("short")


@agent.skill
async def short() -> int:
    return 1


class SteppedLoop(LoopHost):
    """Runs calls and handlers in the order in which they come, when the test says so."""

    def __init__(self):
        super().__init__("asyncio")
        self.calls = deque()

    def want(self):
        pass

    def post(self, function, *arguments):
        self.calls.append(lambda: function(*arguments))

    def spawn(self, function, *arguments):
        def run():
            with contextlib.suppress(StopIteration):
                function(*arguments).send(None)

        self.calls.append(lambda: copy_context().run(run))


def ends_by_message(monkeypatch, short_us):
    monkeypatch.setattr(worker_module, "SHORT_US", short_us)
    monkeypatch.setattr(Sender, "linger", lambda self: None)
    jobs = [
        LocalJob(job=number, task=f"t{number}", attempt=1, skill="short", version="1", input=EMPTY)
        for number in range(1, 21)
    ]
    ours, peers = socket.socketpair()
    with ours, peers:
        worker = worker_module.Worker(ours, [agent], loop := SteppedLoop())
        worker._receive(Run(jobs=jobs))  # noqa: SLF001
        while loop.calls:
            loop.calls.popleft()()
        messages = list(for_peer().feed(peers.recv(1 << 16)))
    assert {end.status for message in messages for end in message.ends} == {"ok"}
    return [len(message.ends) for message in messages]


def test_short_jobs_that_follow_each_other_end_in_one_message(monkeypatch):
    assert ends_by_message(monkeypatch, short_us=10**9) == [20]


def test_the_end_of_a_longer_job_does_not_wait_for_the_next(monkeypatch):
    assert ends_by_message(monkeypatch, short_us=0) == [1] * 20
