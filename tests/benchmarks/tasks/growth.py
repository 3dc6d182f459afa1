"""Time and memory at the usual size and at ten times that: they should grow with the work.

`blackboard` measures the same of entries.
"""

import time
from pathlib import Path

import psutil

from mesh.client import Client
from tests.benchmarks.figures import Figure, local_mesh, replicated_mesh

PEERS = 4
TASKS = (10_000, 100_000)
WAITING = (9_000, 90_000)
"""At 100,000 a peer is full."""
INPUT_BYTES = (700_000, 7_000_000)
INPUTS = 20
MESHES = (5, 50)
MEGABYTE = 1e6


def run():
    """Pairs of figures; the second of each says how many times the first it is."""
    yield from _pairs("tasks through map", TASKS, _mapped)
    yield from _pairs("tasks waiting at one peer", WAITING, _waiting)
    yield from _pairs(f"bytes in each of {INPUTS} inputs and results", INPUT_BYTES, _large)
    yield from _pairs("peers started", MESHES, _started)


def _pairs(what, sizes, measure):
    """What each size costs, and the second beside the first."""
    first = {}
    for size in sizes:
        for figure, (value, unit) in measure(size).items():
            before = first.setdefault(figure, value)
            note = f"{value / before:.1f} times" if size != sizes[0] else ""
            yield Figure(f"{size:,} {what}: {figure}", value, unit, note=note)


def _mapped(count):
    with replicated_mesh(PEERS) as (folder, up), Client(dir=folder) as client:
        list(client.map("echo", ({"n": n} for n in range(1000))))
        begin, own = time.perf_counter(), Peak()
        ended = sum(1 for _ in client.map("echo", ({"n": n} for n in range(count))))
        assert ended == count
        return {
            "time": (time.perf_counter() - begin, "s"),
            "the client's memory on top": (own.grown(), "MB"),
            "the fullest peer's memory": (_fullest(up), "MB"),
        }


def _waiting(count):
    with local_mesh(1) as (folder, up), Client(dir=folder) as client:
        begin = time.perf_counter()
        for _ in range(count):
            client.submit("sleep", seconds=1000.0)
        client.tasks()
        submitted = time.perf_counter() - begin
        begin = time.perf_counter()
        client.options(priority=1, deadline=0.2).submit("echo").outcome()
        return {
            "time to submit them": (submitted, "s"),
            "time of one more, with a deadline of 0.2 s": (time.perf_counter() - begin, "s"),
            "the peer's memory": (_fullest(up), "MB"),
        }


def _large(size):
    with replicated_mesh(PEERS) as (folder, up), Client(dir=folder) as client:
        text = "x" * size
        client.call("echo", text=text)
        begin, own = time.perf_counter(), Peak()
        assert all(
            len(value["text"]) == size
            for value in client.map("echo", ({"text": text} for _ in range(INPUTS)))
        )
        return {
            "time": (time.perf_counter() - begin, "s"),
            "the client's memory on top": (own.grown(), "MB"),
            "the fullest peer's memory": (_fullest(up), "MB"),
        }


def _started(count):
    with local_mesh(count) as (_, up):
        assert up["converged"], up
        return {
            "time until all see all": (float(up["seconds"]), "s"),
            "the fullest peer's memory": (_fullest(up), "MB"),
        }


def _fullest(up):
    return max(psutil.Process(peer["pid"]).memory_info().rss for peer in up["peers"]) / MEGABYTE


class Peak:
    """How much more memory this process held at most, since it was made. Linux only."""

    def __init__(self):
        Path("/proc/self/clear_refs").write_text("5")
        self._before = self._most()

    def grown(self):
        """Megabytes on top of what it held."""
        return max(self._most() - self._before, 0.1)

    def _most(self):
        (line,) = (
            line
            for line in Path("/proc/self/status").read_text().splitlines()
            if line.startswith("VmHWM:")
        )
        return int(line.split()[1]) * 1024 / MEGABYTE
