"""For how long one large workflow holds up three real peers, from its start until it expires."""

import contextlib
import tempfile
import time
from collections.abc import Callable, Iterator
from itertools import chain
from pathlib import Path

from mesh.client import Client, Handle
from mesh.local.errors import Refused
from tests.benchmarks.figures import Figure, local_mesh
from tests.benchmarks.pings import pinging
from tests.benchmarks.tasks.backlog import PEERS

AGENT = '''"""A workflow with many steps, and one with many children."""
from mesh import Agent, Context

agent = Agent("large")


@agent.skill(slots=32)
async def work(number: int) -> int:
    """Returns at once."""
    return number


async def double(number: int) -> int:
    return 2 * number


@agent.workflow(slots=256)
async def large(ctx: Context, steps: int = 0, children: int = 0) -> str:
    """Takes its steps and calls its children, a hundred at a time, and waits for a message."""
    if ctx.state:
        return "done"
    for _ in range(steps // 100):
        await ctx.gather(*[ctx.step(double, number) for number in range(100)])
    for _ in range(children // 100):
        await ctx.map("work", [{"number": number} for number in range(100)])
    message = await ctx.receive("go")
    return ctx.go_on("renewed") if message == "renew" else message
'''
OTHERS = 2000
"""This many small workflows push the large one out of its leader's memory."""
SUSPENDED_S = 15


def run(steps: int = 10_000) -> Iterator[Figure]:
    """Measure a workflow with this many steps, and then one with as many children."""
    with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch:
        agent = Path(scratch) / "large_agent.py"
        agent.write_text(AGENT)
        with (
            local_mesh(PEERS, [str(agent)], ["--retention", "1m"]) as (folder, _),
            Client(dir=folder) as client,
            pinging(folder) as pauses,
        ):
            for kind in ("steps", "children"):
                for phase in chain(_life(client, kind, steps), _removals(client, kind, steps)):
                    yield from pauses(f"while a run of {steps:,} {kind} {phase}")


def _life(client: Client, kind: str, count: int) -> Iterator[str]:
    """Take a workflow through its life, and yield the name of each phase at its end."""
    large = _waiting(client, kind, count)
    yield "runs"
    others = client.submit_many("large", [{}] * OTHERS)
    time.sleep(SUSPENDED_S)
    yield "is suspended"
    client.send(large.id, "go", "done")
    assert large.result() == "done"
    yield "resumes"
    for each in others:
        each.cancel()
    time.sleep(2)
    yield "is paged out"
    assert client.task(large.id)["state"] == "done"
    yield "is looked up"
    assert client.steps(large.id, client.why(large.id)["journal"][-1]["place"])
    yield "shows a step"
    time.sleep(55)
    with contextlib.suppress(Refused):
        _until(lambda: not client.task(large.id))
    time.sleep(2)
    yield "expires"


def _removals(client: Client, kind: str, count: int) -> Iterator[str]:
    """Fork and erase one workflow, let another continue as new, and yield as `_life` does."""
    erased, renewed = (_waiting(client, kind, count) for _ in range(2))
    client.send(erased.id, "go", "done")
    assert erased.result() == "done"
    time.sleep(2)
    yield "runs twice"
    client.fork(erased.id, "1", dry_run=True)
    yield "has a fork planned"
    assert client.erase(erased.id)["tasks"] == 1 + count * (kind == "children")
    time.sleep(2)
    yield "is erased"
    client.send(renewed.id, "go", "renew")
    assert renewed.result() == "done"
    time.sleep(2)
    yield "continues as new"


def _waiting(client: Client, kind: str, count: int) -> Handle:
    large = client.submit("large", **{kind: count})
    _until(lambda: client.task(large.id)["steps"] > count)
    return large


def _until(is_done: Callable[[], bool]) -> None:
    while not is_done():
        time.sleep(1)
