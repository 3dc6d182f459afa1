"""Workflows: what a step takes, one that is killed, and ten thousand that wait for people."""

import os
import signal
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil

from mesh.client import Client
from mesh.local.ipc.discovery import sockets
from mesh.local.ipc.one_shot_request import ask
from tests.benchmarks.figures import Figure, check_replicated, median, mesh, replicated_mesh

STEPS = 200
AT_ONCE = 10
SHORT_STEPS = 10
RUNS = 5
WAITING = 10_000
READY_S = 600
AGENT = f'''"""Steps that do next to nothing, and questions that nobody answers."""
import os
from pathlib import Path

from mesh import Agent, Context

agent = Agent("flows")


def noop(log: str, number: int) -> int:
    """Leaves a line in a file."""
    with open(log, "a") as file:
        file.write(f"{{number}}\\n")
    return number


@agent.workflow(slots={AT_ONCE})
async def flow(ctx: Context, log: str, steps: int) -> int:
    """One step after the other."""
    Path(log + ".peer").write_text(str(os.getppid()))
    for number in range(steps):
        await ctx.step(noop, log, number)
    return steps


@agent.workflow(slots=64)
async def wait(ctx: Context, number: int) -> str:
    """Waits for a person."""
    return await ctx.ask(f"Is {{number}} a good number?", options=["yes", "no"])
'''


def run() -> list[Figure]:
    """Steps on four peers; a kill half-way; then what waits, on three."""
    with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch:
        agent = Path(scratch) / "flows.py"
        agent.write_text(AGENT)
        return [*_steps(agent), *_killed(agent), *_waiting(agent)]


def _steps(agent: Path) -> list[Figure]:
    log = str(agent.with_suffix(".log"))
    with replicated_mesh(4, [str(agent)]) as (folder, _), Client(dir=folder) as client:
        client.call("flow", log=log, steps=3)
        one = []
        for _ in range(RUNS):
            begin = time.perf_counter()
            client.call("flow", log=log, steps=STEPS)
            one.append((time.perf_counter() - begin) / STEPS * 1000)
        many = []
        for steps, flows in ((SHORT_STEPS, STEPS), (STEPS, AT_ONCE)):
            with ThreadPoolExecutor(AT_ONCE) as pool:
                begin = time.perf_counter()
                for each in [
                    pool.submit(client.call, "flow", log=log, steps=steps) for _ in range(flows)
                ]:
                    each.result()
                many.append(flows * steps / (time.perf_counter() - begin))
        check_replicated(client, 1 + RUNS + STEPS + AT_ONCE)
    return [
        Figure("a step of a workflow, one after the other", median(one), "ms", "<= 1.7"),
        Figure("steps of 200 short workflows, ten at once", many[0], "/s", ">= 1200"),
        Figure("steps of ten long workflows at once", many[1], "/s", ">= 1200"),
    ]


def _killed(agent: Path) -> list[Figure]:
    took, twice = [], 0
    for number in range(RUNS):
        log = agent.with_suffix(f".{number}")
        with replicated_mesh(4, [str(agent)]) as (folder, _), Client(dir=folder) as client:
            client.call("flow", log=f"{log}.warm", steps=3)
            handle = client.submit("flow", log=str(log), steps=STEPS)
            assert handle.copies > 1, "the workflow was accepted on one disk"
            while not log.exists() or len(log.read_text().splitlines()) < STEPS // 2:
                time.sleep(0.0005)
            os.kill(int(Path(f"{log}.peer").read_text()), signal.SIGKILL)
            begin = time.perf_counter()
            with ThreadPoolExecutor(1) as pool:
                pool.submit(mesh, "up", "--detach", folder=folder)
                assert handle.result(120) == STEPS
                took.append(time.perf_counter() - begin)
            done = log.read_text().splitlines()
            twice += len(done) - len(set(done))
    return [
        Figure("from a kill of its peer half-way to its end", median(took), "s", "<= 1.4"),
        Figure(f"steps that ran twice, of {RUNS} kills", twice, "", f"<= {RUNS}"),
    ]


def _waiting(agent: Path) -> list[Figure]:
    with replicated_mesh(3, [str(agent)]) as (folder, up), Client(dir=folder) as client:
        idle = sum(_tree_bytes(peer["pid"]) for peer in up["peers"])
        begin = time.perf_counter()
        for number in range(WAITING):
            handle = client.submit("wait", number=number)
            assert handle.copies > 1, "a workflow was accepted on one disk"
        while _waiting_at(folder) < WAITING:
            assert time.perf_counter() - begin < READY_S, "they do not come to wait"
            time.sleep(0.5)
        asked_s = time.perf_counter() - begin
        time.sleep(5)
        held = sum(_tree_bytes(peer["pid"]) for peer in up["peers"])
        for peer in up["peers"]:
            os.kill(peer["pid"], signal.SIGKILL)
        begin = time.perf_counter()
        mesh("up", "--detach", folder=folder)
        up_s = time.perf_counter() - begin
        assert _waiting_at(folder) == WAITING, "some were lost"
    return [
        Figure("10,000 workflows until all wait for a person", asked_s, "s"),
        Figure("memory of three peers and their workers before", idle / 1e6, "MB"),
        Figure("the same with the 10,000 that wait", held / 1e6, "MB", "<= 300"),
        Figure("all three killed: until they are back", up_s, "s", "<= 5"),
    ]


def _waiting_at(folder: Path) -> int:
    """How many tasks have not ended, where none of them has an attempt out."""
    work = [ask(path, "status", timeout_s=30)["work"] for _, path in sockets(folder)]
    if any(each["running"] + each["waiting"] for each in work):
        return 0
    return sum(each["open"] for each in work)


def _tree_bytes(pid: int) -> int:
    process = psutil.Process(pid)
    tree = [process, *process.children(recursive=True)]
    return sum(each.memory_info().rss for each in tree)
