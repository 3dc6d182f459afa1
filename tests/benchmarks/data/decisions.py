"""Decisions and the log on real peers: with all, one killed, one that lies, and many at once.

A *decision* is all of `decide`: each voter runs the skill, and then they vote on what came of it.
A *ballot* is that vote: from the moment when the last voter's handler returns to the outcome at
the client.
"""

import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import NamedTuple

import msgspec
import trio

from mesh.client import AsyncClient, Client, Decision
from mesh.runtime.local_server.views.certificates import read_decision
from mesh.storage.keys import load_key
from protocols.identity import text_id
from protocols.voting.certificate import CertificateFile
from tests.benchmarks.figures import Figure, median, mesh, replicated_mesh

DECISIONS = 60
ENTRIES = 100
WARM_UP = 5
SETTLING = 150
"""Decisions until the logs of four new journals have their full length.

While they grow, peers that sync at one moment on one disk wait longer for it.
"""
LOG_CALLERS, DECISION_CALLERS = 64, 16
"""Who ask at once."""
MANY_S = 5.0
LIED_S = 10.0
"""Long enough for a silent leader to be tried again."""
MANY = f"decisions, {DECISION_CALLERS} callers, n = 4"
Ask = Callable[[AsyncClient, str, int], Awaitable[None]]
"""What a caller asks, by its name and how often it has asked before."""
MEMORY = Path("/dev/shm")
"""A sync takes no time there."""
VERIFICATIONS = 20
LARGEST = 31
LARGEST_DECISIONS = 5
ANSWERED = "answered"
"""Where each voter notes when it answered, beside the agents' files."""
AGENT = '''"""A voter."""
import time
from pathlib import Path

from mesh import Agent

agent = Agent("{name}")
answered = Path(__file__).with_name("answered").open("a")


@agent.skill(version="1", inline=True)
def judge(text: str) -> str:
    """The same for all."""
    print(time.monotonic_ns(), file=answered, flush=True)
    return "{answer}"
'''


class Taken(NamedTuple):
    """Medians of some decisions, in milliseconds, and the last of them."""

    decision: float
    ballot: float
    last: Decision


def run(brief: bool = False) -> list[Figure]:
    """Four peers; four of which one dies; four of which one lies; and as many as may be."""
    with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch:
        honest = Path(scratch) / "honest.py"
        honest.write_text(AGENT.format(name="honest", answer="yes"))
        if brief:
            return _four(honest)
        liar = Path(scratch) / "liar.py"
        liar.write_text(AGENT.format(name="liar", answer="no"))
        figures = [*_four(honest), *_slow_disk(honest), *_silent_leader(honest)]
        with replicated_mesh(4, [f"{honest}@peer-1,peer-2,peer-3", f"{liar}@peer-4"]) as (
            folder,
            _,
        ):
            lied = _decisions(folder, honest)
            lied_many = trio.run(_rate, folder, _decision, DECISION_CALLERS, MANY_S)
        figures += _taken("n = 4, one voter lies", lied)
        figures.append(Figure(f"{MANY}, one voter lies", lied_many, "/s"))
        with replicated_mesh(LARGEST, [str(honest)]) as (folder, _):
            many = _decisions(folder, honest, LARGEST_DECISIONS)
        figures += _taken(f"n = {LARGEST}", many)
        file = msgspec.msgpack.decode(many.last.certificate, type=CertificateFile)
        size = len(file.certificate) / 1024
        what = f"its certificate beside bundle and texts, n = {LARGEST}"
        figures.append(Figure(what, size, "KiB", "<= 6"))
    return figures


def _taken(where: str, taken: Taken, reach: str = "") -> list[Figure]:
    return [
        Figure(f"a ballot, {where}: p50", taken.ballot, "ms", reach),
        Figure(f"a decision, {where}: p50", taken.decision, "ms"),
    ]


def _four(agent: Path) -> list[Figure]:
    with replicated_mesh(4, [str(agent)]) as (folder, _):
        _decisions(folder, agent, SETTLING)
        all_four = _decisions(folder, agent)
        entry = _entries(folder)
        batched = trio.run(_rate, folder, _entry, LOG_CALLERS, MANY_S)
        many = trio.run(_rate, folder, _decision, DECISION_CALLERS, MANY_S)
        root = load_key(folder / "root.pub", "root-public")
        took = []
        for _ in range(VERIFICATIONS):
            begun = time.perf_counter()
            assert read_decision(all_four.last.certificate, root, text_id)["valid"]
            took.append((time.perf_counter() - begun) * 1000)
        mesh("kill", "peer-4", folder=folder)
        three = _decisions(folder, agent)
        entry_of_three = _entries(folder)
        many_of_three = trio.run(_rate, folder, _decision, DECISION_CALLERS, MANY_S)
    killed = "one of four killed, over none"
    return [
        *_taken("n = 4", all_four, "<= 9"),
        Figure("a log entry, n = 4: p50", entry, "ms", "<= 9"),
        Figure(f"log entries, {LOG_CALLERS} callers, n = 4", batched, "/s", ">= 1000"),
        Figure(MANY, many, "/s"),
        Figure(f"{MANY}, one killed", many_of_three, "/s"),
        Figure("a certificate is verified, n = 4", median(took), "ms", "<= 10"),
        Figure(f"a ballot, {killed}", three.ballot / all_four.ballot, "x", "<= 2"),
        Figure(f"a decision, {killed}", three.decision / all_four.decision, "x", "<= 2"),
        Figure(f"a log entry, {killed}", entry_of_three / entry, "x", "<= 2"),
    ]


def _decisions(folder: Path, agent: Path, count: int = DECISIONS) -> Taken:
    """What `count` decisions take, one after the other."""
    answered = agent.with_name(ANSWERED)
    whole, ballots = [], []
    with Client(dir=folder) as client:
        decision = client.decide("judge", {"text": "the first"})
        for number in range(WARM_UP + count):
            answered.write_text("")
            begun = time.monotonic_ns()
            decision = client.decide("judge", {"text": f"question {number}"})
            ended = time.monotonic_ns()
            assert decision.status == "certified", decision
            last = max(int(moment) for moment in answered.read_text().split())
            whole.append((ended - begun) / 1e6)
            ballots.append((ended - last) / 1e6)
    return Taken(median(whole[WARM_UP:]), median(ballots[WARM_UP:]), decision)


def _entries(folder: Path) -> float:
    """Milliseconds of a compare-and-set, the median."""
    took = []
    with Client(dir=folder) as client:
        strong = client.board.strong
        known = strong.get("counter")
        for number in range(ENTRIES + WARM_UP):
            begun = time.perf_counter()
            assert strong.compare_and_set("counter", known, number)
            took.append((time.perf_counter() - begun) * 1000)
            known = number
    return median(took[WARM_UP:])


def _slow_disk(agent: Path) -> list[Figure]:
    """Four peers whose disk takes 2 ms for each sync, whatever this machine's takes.

    A ballot waits for three of them and an entry for two, one after the other: that may come on
    top of the 9 ms.
    """
    where = MEMORY if MEMORY.is_dir() else None
    with replicated_mesh(4, [str(agent)], bent="slow-disk", where=where) as (folder, _):
        taken = _decisions(folder, agent)
        entry = _entries(folder)
    return [
        *_taken("n = 4, a sync takes 2 ms", taken, "<= 15"),
        Figure("a log entry, n = 4, a sync takes 2 ms: p50", entry, "ms", "<= 13"),
    ]


def _silent_leader(agent: Path) -> list[Figure]:
    """Of four electors one never proposes: what all lose by it, on the same mesh."""
    loads = (("log entries", _entry, LOG_CALLERS), ("decisions", _decision, DECISION_CALLERS))
    figures = []
    with replicated_mesh(4, [str(agent)]) as (folder, _):

        def rates(ask: Ask, callers: int, half: float = 0.0) -> tuple[float, float]:
            """At saturation, and at half of what it is without a liar."""
            most = trio.run(_rate, folder, ask, callers, LIED_S)
            return most, trio.run(_rate, folder, ask, callers, LIED_S, half or most / 2)

        honest = [rates(ask, callers) for _, ask, callers in loads]
        mesh("kill", "peer-4", folder=folder)
        mesh("up", "--detach", folder=folder, bent="silent-leader")
        for (what, ask, callers), (most, half) in zip(loads, honest, strict=True):
            lied, lied_half = rates(ask, callers, most / 2)
            name = f"{what} lost to a silent leader, n = 4"
            figures += [
                Figure(f"{name}, half load", 100 * (1 - lied_half / half), "%", "<= 10"),
                Figure(f"{name}, at saturation", 100 * (1 - lied / most), "%", "<= 40"),
            ]
        taken = _decisions(folder, agent)
    return [*figures, *_taken("one of four leaders silent", taken)]


async def _entry(client: AsyncClient, caller: str, count: int) -> None:
    """A compare-and-set of the caller's own key."""
    known = count - 1 if count else None
    assert await client.board.strong.compare_and_set(caller, known, count)


async def _decision(client: AsyncClient, caller: str, count: int) -> None:
    decision = await client.decide("judge", {"text": f"question {count} of {caller}"})
    assert decision.status == "certified", decision


async def _rate(folder: Path, ask: Ask, callers: int, seconds: float, rate: float = 0.0) -> float:
    """Answers a second to many callers at once, who ask so many a second; 0: all they can."""
    done: list[int] = []
    begun = time.perf_counter()

    async def caller(client: AsyncClient, number: int) -> None:
        count = 0
        while True:
            # Whoever was held up catches up.
            due = begun + (count * callers + number) / rate if rate else begun
            now = time.perf_counter()
            if max(due, now) >= begun + seconds:
                break
            await trio.sleep(max(0.0, due - now))
            await ask(client, f"{begun}-{number}", count)
            count += 1
        done.append(count)

    async with AsyncClient(dir=folder) as client:
        async with trio.open_nursery() as nursery:
            for number in range(callers):
                nursery.start_soon(caller, client, number)
        return sum(done) / (time.perf_counter() - begun)
