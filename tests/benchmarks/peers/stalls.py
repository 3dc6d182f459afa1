"""How long a checkpoint and a recording's image hold up the event loop when the state is large."""

import contextlib
import gc
import tempfile
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from unittest import mock

import trio

from mesh.core.image import freeze
from mesh.runtime.checkpoints import Checkpoints
from mesh.runtime.process.prefork import calm_collector
from mesh.storage.journal import Journal
from mesh.storage.recorder import Recorder
from tests.benchmarks.figures import Figure
from tests.support.core.flight import LARGE, Flight
from tests.support.core.large_states import fill_board, fill_local_store, settle

STATES = {
    "100,000 keys of 1 kB": partial(fill_board, keys=100_000, size=1000),
    "100,000 keys put singly": partial(fill_board, keys=100_000, size=100, together=1),
    "100,000 local calls of 1 kB": partial(fill_local_store, tasks=100_000, size=1000),
}
PAUSE_S = 0.001


def run() -> list[Figure]:
    """The longest pause of an otherwise idle event loop."""
    figures = []
    calm_collector()  # As a peer does at its start.
    for name, fill in STATES.items():
        with tempfile.TemporaryDirectory() as folder:
            flight = Flight(Path(folder), limit=1)  # It is too small to record anything.
            gc.collect()  # Freeing the previous state would count as part of a pause.
            settle(flight)
            fill(flight)
            figures += trio.run(_measure, name, flight, Path(folder))
    return figures


async def _measure(name: str, flight: Flight, folder: Path) -> list[Figure]:
    async def collect() -> None:
        gc.collect()

    async def image() -> None:
        recorder.begin("000001-000001", b"", partial(freeze, flight.inner))
        await trio.to_thread.run_sync(recorder.close)
        assert not recorder.failure

    recorder = Recorder(folder / "recording", LARGE)
    with contextlib.closing(Journal(folder / "journal.db", b"m" * 32, b"p" * 32)) as journal:
        checkpoints = Checkpoints(flight.inner, journal, mock.Mock())
        await checkpoints.write()  # The one that is measured has to replace another.
        works = {"full collection": collect, "checkpoint": checkpoints.write, "image": image}
        with mock.patch("mesh.storage.recorder.CLOSE_S", None):
            return [await _longest_pause(f"{name}: {each}", work) for each, work in works.items()]


async def _longest_pause(name: str, work: Callable[[], Awaitable[object]]) -> Figure:
    async def do() -> None:
        await work()
        done.set()

    done, longest_s, busiest_s, began = trio.Event(), 0.0, 0.0, time.perf_counter()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(do)
        while not done.is_set():
            before, worked = time.perf_counter(), time.thread_time()
            await trio.sleep(PAUSE_S)
            longest_s = max(longest_s, time.perf_counter() - before)
            busiest_s = max(busiest_s, time.thread_time() - worked)
    note = (
        f"{busiest_s * 1000:.0f} ms of processor time; {time.perf_counter() - began:.1f} s in all"
    )
    return Figure(name, longest_s * 1000, "ms", reach="under 100", note=note)
