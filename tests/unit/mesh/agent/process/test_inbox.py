"""A handler's thread or the event loop reads in the reader's place, and nothing waits for that."""

import contextlib
import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from mesh.local.ipc.codec import for_peer, pack
from mesh.local.messages import Ended, LocalJob, Return, Run, Stop, Waiting

pytestmark = pytest.mark.processes

AGENT = """
import threading, time
from mesh import Agent, Context
from mesh.agent.process import inbox
from mesh.agent.process import thread_handlers as threads

threads.SHORT_US = 10**9  # every job counts as short, however busy the machine is
agent = Agent("short")
meeting = threading.Barrier(2, timeout=20)
readers = []
read = inbox.Inbox._read


def noting(self):
    read(self)
    readers.append(threading.current_thread().name)


inbox.Inbox._read = noting


@agent.skill(slots=2)
def work(ctx: Context, how: str = "") -> list[str]:
    if how == "meet":
        meeting.wait()
    while how == "hang" and not ctx.cancelled:
        time.sleep(0.001)
    return [threading.current_thread().name, *readers[-1:]]


@agent.skill
async def other() -> list[str]:
    return []
"""
COROUTINES = """
import pathlib, threading, time
from mesh import Agent
from mesh.agent.process import inbox

agent = Agent("coroutines")
readers = []
read = inbox.Inbox._read_ready


def noting(self):
    readers.append(threading.current_thread().name)
    read(self)


inbox.Inbox._read_ready = noting


@agent.skill
async def work(padding: str = "", blocks_until: str = "") -> list[str]:
    if blocks_until:
        pathlib.Path(blocks_until + ".begun").touch()
    while blocks_until and not pathlib.Path(blocks_until).exists():
        time.sleep(0.001)
    return [threading.current_thread().name, readers[-1]]
"""
SETS_A_DEFAULT_TIMEOUT = """
import socket

socket.setdefaulttimeout(0.01)


def reading_twice(self):
    noting(self)
    read(self)  # A message wakes both the loop and the reader, and the second one finds nothing.


inbox.Inbox._read_ready = reading_twice
"""
FORKS = """
import os, sys


@agent.skill
async def fork(holds: str) -> None:
    descriptor = os.open(holds, os.O_WRONLY)
    if os.fork() == 0:
        os.write(descriptor, b"%d" % os.getpid())
        sys.exit()  # This only ends the handler, so the child goes on with the worker's loop.
    os.close(descriptor)
"""


class Peer:
    """The peer's end of a real worker's socket, played by hand."""

    def __init__(self, sock: socket.socket) -> None:
        sock.settimeout(30)
        self.sock = sock
        self._unpacker = for_peer()
        self._ends = {}
        self._number = 0
        self._waiting = []

    def job(self, skill: str = "work", **inputs: str) -> LocalJob:
        self._number += 1
        given = msgspec.Raw(msgspec.msgpack.encode(inputs))
        return LocalJob(
            job=self._number, task=f"t{self._number}", attempt=1, skill=skill, version="1",
            input=given,
        )  # fmt: skip

    def run(self, *jobs: LocalJob) -> None:
        """Each in a message of its own, and all in one write."""
        self.sock.sendall(b"".join(pack(Run(jobs=[job])) for job in jobs))

    def end_of(self, job: LocalJob):
        while job.job not in self._ends:
            self._read()
        return self._ends[job.job]

    def until_waiting(self, *jobs: LocalJob) -> None:
        while self._waiting != [job.job for job in jobs]:
            self._read()

    def _read(self) -> None:
        data = self.sock.recv(1 << 16)
        assert data, "the worker has ended"
        for message in self._unpacker.feed(data):
            if isinstance(message, Ended):
                self._ends.update((end.job, end) for end in message.ends)
            elif isinstance(message, Waiting):
                self._waiting = message.jobs

    @property
    def ended(self) -> list[int]:
        return list(self._ends)

    def until_a_handler_reads(self) -> None:
        for _ in range(5000):
            self.run(job := self.job())
            runner, *reader = msgspec.msgpack.decode(self.end_of(job).value)
            if reader == [runner]:
                return
        raise AssertionError("no handler's thread has read its own job")


@contextlib.contextmanager
def worker_of(agent: str, folder: Path) -> Iterator[Peer]:
    (folder / "short.py").write_text(agent)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(folder / "s"))
        listener.listen()
        listener.settimeout(30)
        words = ["-m", "mesh.agent.worker", "--socket", str(folder / "s"), str(folder / "short.py")]
        with subprocess.Popen([sys.executable, *words]) as worker:
            with listener.accept()[0] as sock:
                yield Peer(sock)
            assert worker.wait(30) == 0, "it ends with its connection, whoever reads"


@pytest.fixture(scope="module")
def peer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Peer]:
    with worker_of(AGENT, tmp_path_factory.mktemp("i")) as played:
        yield played
        played.until_a_handler_reads()


def test_a_job_that_turns_out_long_is_stopped_and_others_run_beside_it(peer: Peer) -> None:
    for _ in range(20):
        peer.until_a_handler_reads()
        peer.run(long := peer.job(how="hang"))
        for beside in (peer.job("other"), peer.job()):
            peer.run(beside)
            assert peer.end_of(beside).status == "ok"
        peer.sock.sendall(pack(Stop(jobs=[long.job], reason="cancelled")))
        assert peer.end_of(long).status == "cancelled"


def test_jobs_that_come_together_take_all_slots(peer: Peer) -> None:
    for _ in range(20):
        peer.until_a_handler_reads()
        peer.run(*(jobs := [peer.job(how="meet"), peer.job(how="meet")]))
        assert [peer.end_of(job).status for job in jobs] == ["ok", "ok"]


def block_the_loop(peer: Peer, until: Path) -> LocalJob:
    peer.until_a_handler_reads()
    peer.run(job := peer.job(blocks_until=str(until)))
    while not Path(f"{until}.begun").exists():
        time.sleep(0.001)
    return job


def test_what_comes_while_a_coroutine_blocks_the_loop_is_read_and_stays_in_order(tmp_path_factory):
    folder = tmp_path_factory.mktemp("i")
    with worker_of(COROUTINES, folder) as peer:
        blocking = block_the_loop(peer, folder / "go")
        # This is far more than the socket holds, so it is sent only if somebody reads.
        peer.run(*(jobs := [peer.job(padding="x" * 500_000) for _ in range(8)]))
        (folder / "go").touch()
        peer.run(*(later := [peer.job() for _ in range(8)]))
        assert {peer.end_of(job).status for job in (blocking, *jobs, *later)} == {"ok"}
        assert peer.ended == sorted(peer.ended)
        peer.until_a_handler_reads()


def test_jobs_behind_a_blocked_loop_are_reported_and_given_back_and_never_begin(tmp_path_factory):
    folder = tmp_path_factory.mktemp("i")
    with worker_of(COROUTINES, folder) as peer:
        blocking = block_the_loop(peer, folder / "go")
        peer.run(returned := peer.job(blocks_until=str(folder / "never")), kept := peer.job())
        peer.until_waiting(returned, kept)
        peer.sock.sendall(pack(Return(jobs=[blocking.job, returned.job])))
        assert peer.end_of(returned).status == "returned"
        (folder / "go").touch()
        assert [peer.end_of(job).status for job in (blocking, kept)] == ["ok", "ok"]
        assert not (folder / "never.begun").exists()


def test_a_worker_whose_loop_is_blocked_still_ends_with_its_connection(tmp_path_factory):
    folder = tmp_path_factory.mktemp("i")
    with worker_of(COROUTINES, folder) as peer:
        block_the_loop(peer, folder / "never")


def test_a_default_socket_timeout_of_an_agent_does_not_end_its_worker(tmp_path_factory):
    with worker_of(COROUTINES + SETS_A_DEFAULT_TIMEOUT, tmp_path_factory.mktemp("i")) as peer:
        for _ in range(3):
            peer.run(job := peer.job())
            assert peer.end_of(job).status == "ok"
            time.sleep(0.05)


def test_a_forked_child_that_runs_the_loop_ends_with_the_connection(tmp_path_factory):
    folder = tmp_path_factory.mktemp("i")
    os.mkfifo(fifo := folder / "fifo")
    with open(os.open(fifo, os.O_RDONLY | os.O_NONBLOCK), "rb") as held_by_child:
        with worker_of(COROUTINES + FORKS, folder) as peer:
            peer.run(job := peer.job("fork", holds=str(fifo)))
            peer.end_of(job)
            select.select([held_by_child], [], [], 30)
            child = int(os.read(held_by_child.fileno(), 32))
        has_ended = select.select([held_by_child], [], [], 10)[0]
        if not has_ended:
            os.kill(child, signal.SIGKILL)
        assert has_ended, "its loop finds the closed socket readable at every turn, for ever"


def test_a_job_does_not_begin_if_it_was_taken_back_in_the_same_read(tmp_path_factory):
    agent = COROUTINES.replace("@agent.skill", "@agent.skill(slots=1)") + "inbox.BLOCKED_S = 999"
    with worker_of(agent, tmp_path_factory.mktemp("i")) as peer:
        for _ in range(3):  # After that the reader sleeps, and only the loop reads.
            peer.until_a_handler_reads()
        stopped, first, queued = peer.job(), peer.job(), peer.job()
        stop = Stop(jobs=[stopped.job], reason="cancelled")
        peer.sock.sendall(pack(Run(jobs=[stopped])) + pack(stop))
        assert peer.end_of(stopped).status == "cancelled"
        peer.sock.sendall(pack(Run(jobs=[first, queued])) + pack(Return(jobs=[queued.job])))
        assert [peer.end_of(job).status for job in (first, queued)] == ["ok", "returned"]
