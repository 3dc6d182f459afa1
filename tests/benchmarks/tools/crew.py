"""What `mesh crew` adds to the time of its agents and tests, and how it takes a long backlog."""

import contextlib
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tests.benchmarks.figures import Figure, median
from tests.support.crews.project import WRITES, Project, until

ITEMS, AGENTS, AGENT_S, LONG = 20, 4, 10, 1000


@contextlib.contextmanager
def _project(items: int, agents: dict[str, str], *, is_chain: bool = False) -> Iterator[Project]:
    with (
        tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch,
        Project(Path(scratch)) as shop,
    ):
        shop.configure(agents, test="true")
        after = [
            f"after: item-{number - 1}\n" * (is_chain and number > 0) for number in range(items)
        ]
        shop.backlog(
            *(f"Item {number}\n{it}Write file {number}." for number, it in enumerate(after))
        )
        yield shop


def _whole_run(shop: Project) -> float:
    began = time.monotonic()
    shop.run().ends()
    seconds = time.monotonic() - began
    assert len(shop.landed()) == len(shop.attempts) == ITEMS
    return seconds


def _show(shop: Project) -> float:
    times = []
    for _ in range(3):
        began = time.monotonic()
        shown = shop.start("show", "--json")
        until(lambda: shown.stdout.endswith("\n"), "the list")  # noqa: B023
        times.append(time.monotonic() - began)
        assert len(shown.ends().events[0]["items"]) == LONG
    return median(times)


def run() -> list[Figure]:
    """Time whole commands in a small repository, including the start of a new mesh."""
    with _project(ITEMS, {"ann": WRITES}, is_chain=True) as shop:
        at_once = _whole_run(shop) / ITEMS
    slow = {f"agent-{number}": f"sleep {AGENT_S}; {WRITES}" for number in range(AGENTS)}
    with _project(ITEMS, slow) as shop:
        ratio = _whole_run(shop) / (ITEMS * AGENT_S / AGENTS)
    with _project(LONG, {"ann": "sleep 600"}) as shop:
        began, going = time.monotonic(), shop.run()
        until(lambda: shop.attempts, "the first attempt")
        start, during = time.monotonic() - began, _show(shop)
        for _ in range(2):
            going.process.terminate()
            until(lambda: "letting" in going.stderr, "the stop")
        going.process.wait()
        afterwards = _show(shop)
    return [
        Figure("an item, if agents and tests answer at once", at_once, "s", "<= 0.5"),
        Figure("20 items of 10 s on four agents, over the ideal 50 s", ratio, "x", "<= 1.15"),
        Figure("1,000 items, until the first agent starts", start, "s", "<= 10"),
        Figure("show of 1,000 items, during a run", during, "s", "<= 1"),
        Figure("show of 1,000 items, while its mesh is stopped", afterwards, "s", "<= 1"),
    ]
