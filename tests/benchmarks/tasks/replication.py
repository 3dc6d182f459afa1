"""What replication costs beside another version, and how soon tasks of a lost peer go on."""

import contextlib
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import psutil

from mesh.client import Client
from tests.benchmarks.figures import Figure, environment_of, local_mesh, median

PEERS = 3
TURNS = Path(__file__).with_name("turns.py")
COSTS = (
    ("mapped", "no-op tasks through map", "/s"),
    ("called", "an awaited call", "ms"),
    ("quoted", "a call with quotes", "ms"),
    ("submitted", "a submit until it is acknowledged", "ms"),
    ("step", "a step of a workflow, one after the other", "ms"),
    ("steps", "steps of ten workflows at once", "/s"),
    ("turn", "a call of an actor", "ms"),
    ("written", "a write to the blackboard", "ms"),
    ("reacted", "reactions to a batch of writes", "/s"),
    ("idle", "an idle peer's processor time", "% of a core"),
)
"""A turn, what it measures, and its unit."""
IDLE_S = 4.0
NO_OPS = '''"""A task and steps that do nothing."""
from mesh import Agent, Bid, Context

agent = Agent("no-ops")


@agent.skill(slots=8)
async def echo(n: int) -> dict[str, int]:
    """Returns its input."""
    return {"n": n}


@agent.skill(slots=8)
async def priced(n: int) -> int:
    """Returns its input, after a quote."""
    return n


@agent.quote("priced")
async def quote(n: int) -> Bid:
    return Bid(cost=n)


@agent.on("news/")
async def react(key: str) -> None:
    """Does nothing."""


async def next_number(number: int) -> int:
    return number + 1


@agent.workflow(slots=16)
async def count(ctx: Context, steps: int) -> int:
    """Counts, with one step for each number."""
    number = 0
    while number < steps:
        number = await ctx.step(next_number, number)
    return number


@agent.actor("counter", key="name").handler
async def add(ctx: Context, name: str) -> None:
    """Reads a value, and writes it back."""
    await ctx.memory.set("n", await ctx.memory.get("n", 0) + 1)
'''
TASKS = 120
APART_S = 0.02
"""The tasks of a takeover are due this far apart, which is the resolution of its figure."""
LEAD_S = 1.0
"""The first of them is due this long after it is submitted."""
BEGUN = 20
"""So many have begun when their leader is lost."""
LOST_S = 60.0
AGENT = '''"""Says when it begins, by the clock that all processes of a machine share."""
import time

from mesh import Agent

agent = Agent("starts")


@agent.skill(slots=1, retries=5)
def start(path: str, number: int) -> int:
    """Notes its start."""
    with open(path, "a") as file:
        file.write(f"{number} {time.monotonic()}\\n")
    return number
'''


def run(beside: Path | None = None, rounds: int = 5, takeovers: int = 5) -> list[Figure]:
    """Costs of this version, in turns with the one in another checkout; then leaders are lost.

    Args:
        beside: that checkout, of a242b26d or later, with a .venv; None measures this version alone.
        rounds: turns of each version.
        takeovers: how many leaders are killed, and how many stopped.
    """
    figures = _costs(beside, rounds) if rounds else []
    for number, what, reach in (
        (signal.SIGKILL, "killed", "<= 1.5"),
        (signal.SIGSTOP, "stopped", "<= 5"),
    ):
        if takeovers:
            took = [_taken_over(number) for _ in range(takeovers)]
            name = f"from a leader that is {what} until its tasks go on"
            figures.append(Figure(name, median(took), "s", reach))
            figures.append(Figure(f"the longest, {what}", round(max(took), 4), "s", "<= 10"))
    return figures


class Turn(NamedTuple):
    """What a turn measured, and the processor time of all peers meanwhile."""

    value: float
    used_s: float


def _costs(beside: Path | None, rounds: int) -> list[Figure]:
    pythons = [sys.executable, *([str(beside / ".venv/bin/python")] if beside else [])]
    took: dict[str, list[list[Turn]]] = {turn: [] for turn, *_ in COSTS}
    with contextlib.ExitStack() as ends:
        scratch = ends.enter_context(tempfile.TemporaryDirectory(prefix="stigmesh-bench-"))
        agent = Path(scratch) / "no_ops.py"
        agent.write_text(NO_OPS)
        measures = [ends.enter_context(_measuring(python, agent)) for python in pythons]
        disks = [measure("copied").value for measure in measures]
        for measure in measures:
            for turn in took:
                measure(turn)  # the first of each is slower
        versions = range(len(measures))
        for number in range(rounds):
            for turn in took:
                # Each goes first in every other turn.
                order = versions if number % 2 else reversed(versions)
                turns = {each: measures[each](turn) for each in order}
                took[turn].append([turns[each] for each in versions])
    figures = []
    for turn, what, unit in COSTS:
        ours = [each[0].value for each in took[turn]]
        figures.append(Figure(what, median(ours), unit, note=f"on {disks[0]:.0f} disks"))
        if beside:
            others = [each[1].value for each in took[turn]]
            figures.append(Figure("the same of the other version", median(others), unit))
            ratios = [one.value / other.value for one, other in took[turn]]
            low, _, high = statistics.quantiles(ratios, n=4)
            note = f"half of the turns: {low:.3f} to {high:.3f}"
            figures.append(Figure("this version's over that", median(ratios), "", note=note))
            used = [sum(each[version].used_s for each in took[turn]) for version in versions]
            figures.append(Figure("processor time of all peers over that", used[0] / used[1], ""))
    return figures


@contextlib.contextmanager
def _measuring(python: str, agent: Path) -> Iterator[Callable[[str], Turn]]:
    """A mesh of one version, and a function that has its client take a turn."""
    with (
        local_mesh(PEERS, [str(agent)], python=python) as (folder, up),
        subprocess.Popen(
            [python, "-P", str(TURNS), str(folder)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=environment_of(python),
        ) as program,
    ):
        peers = [psutil.Process(peer["pid"]) for peer in up["peers"]]

        def used_s() -> float:
            return sum(sum(peer.cpu_times()[:2]) for peer in peers)

        def take(turn: str) -> Turn:
            assert program.stdin is not None
            assert program.stdout is not None
            if turn == "idle":
                time.sleep(1)  # The work of the turn before is still being applied.
                before = used_s()
                time.sleep(IDLE_S)
                used = used_s() - before
                return Turn(used / PEERS / IDLE_S * 100, used)
            before = used_s()
            program.stdin.write(f"{turn}\n")
            program.stdin.flush()
            value = float(program.stdout.readline())
            return Turn(value, used_s() - before)

        yield take


def _taken_over(number: signal.Signals) -> float:
    """Seconds from a signal to the peer that leads submitted tasks until they go on elsewhere.

    Whoever submitted them is gone by then, so nobody submits them again. The tasks are due one
    after the other, so none is sent ahead to a worker, and the one that begins latest after its
    time shows for how long there was no leader.
    """
    with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch:
        agent, path = Path(scratch) / "starts.py", Path(scratch) / "begun"
        agent.write_text(AGENT)
        with local_mesh(PEERS, [str(agent)]) as (folder, up):
            with Client(dir=folder) as client:
                (home,) = [peer["pid"] for peer in up["peers"] if peer["name"] == client.home]
                _until_copied(client, str(path))
                path.write_text("")
                first = time.monotonic() + LEAD_S
                dues = [first + each * APART_S for each in range(TASKS)]
                for each, due in enumerate(dues):
                    later = client.options(delay=max(due - time.monotonic(), 0))
                    later.submit("start", path=str(path), number=each)
            _until(lambda: len(_begun(path)) >= BEGUN, "the first tasks to begin")
            lost = time.monotonic()
            if lost > dues[TASKS // 2]:
                raise RuntimeError("most tasks were due before the failure; use a quieter machine")
            os.kill(home, number)
            try:
                _until(lambda: len(dict(_begun(path))) == TASKS, "all tasks to begin")
            finally:
                if number == signal.SIGSTOP:
                    os.kill(home, signal.SIGCONT)
        return max(moment - max(lost, dues[int(each)]) for each, moment in _begun(path))


def _begun(path: Path) -> list[tuple[str, float]]:
    """The numbers of tasks that began, and when."""
    lines = (line.split() for line in path.read_text().splitlines())
    return [(number, float(moment)) for number, moment in lines]


def _until_copied(client: Client, path: str) -> None:
    """Waits until what is submitted now is on three disks."""

    def is_copied() -> bool:
        task = client.submit("start", path=path, number=0)
        task.result(LOST_S)
        return int(client.task(task.id).get("copies", 1)) == 3

    _until(is_copied, "three copies of a task")


def _until(holds: Callable[[], bool], what: str) -> None:
    ends = time.monotonic() + LOST_S
    while not holds():
        assert time.monotonic() < ends, f"waited {LOST_S:g} s for {what}"
        time.sleep(0.005)
