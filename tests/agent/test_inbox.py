"""A handler's thread reads in the reader's place, and nothing waits for that."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from mesh.local.codec import for_peer, pack
from mesh.local.messages import Ended, LocalJob, Run, Stop

pytestmark = pytest.mark.processes

AGENT = """
import threading, time
from mesh import Agent, Context
from mesh.agent import inbox, threads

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


class Peer:
    """The peer's end of a real worker's socket, played by hand."""

    def __init__(self, sock: socket.socket) -> None:
        sock.settimeout(30)
        self.sock = sock
        self._unpacker = for_peer()
        self._ends = {}
        self._number = 0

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
            data = self.sock.recv(1 << 16)
            assert data, "the worker has ended"
            for message in self._unpacker.feed(data):
                if isinstance(message, Ended):
                    self._ends.update((end.job, end) for end in message.ends)
        return self._ends[job.job]

    def until_a_handler_reads(self) -> None:
        for _ in range(5000):
            self.run(job := self.job())
            runner, *reader = msgspec.msgpack.decode(self.end_of(job).value)
            if reader == [runner]:
                return
        raise AssertionError("no handler's thread has read its own job")


@pytest.fixture(scope="module")
def peer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Peer]:
    folder: Path = tmp_path_factory.mktemp("i")
    (folder / "short.py").write_text(AGENT)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(folder / "s"))
        listener.listen()
        listener.settimeout(30)
        words = ["-m", "mesh.agent.worker", "--socket", str(folder / "s"), str(folder / "short.py")]
        with subprocess.Popen([sys.executable, *words]) as worker:
            with listener.accept()[0] as sock:
                yield (played := Peer(sock))
                played.until_a_handler_reads()
            assert worker.wait(30) == 0, "it ends with its connection, whoever reads"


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
