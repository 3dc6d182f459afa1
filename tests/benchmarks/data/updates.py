"""`board.update` of one key on four real peers, by writers that are spread over them."""

import contextlib
import time
from pathlib import Path

import trio

from mesh.client import AsyncClient
from mesh.storage.folder import MeshFolder
from tests.benchmarks.figures import Figure, median, replicated_mesh

PEERS = 4
WARM_UP_S, MEASURED_S = 2.0, 10.0


def run() -> list[Figure]:
    """One writer, and then those that compete."""
    with replicated_mesh(PEERS) as (folder, _):
        trio.run(_measure, folder, "warm-up", 3, WARM_UP_S)
        return [
            figure
            for writers in (1, 3, 30)
            for figure in trio.run(_measure, folder, f"count-{writers}", writers, MEASURED_S)
        ]


async def _measure(folder: Path, key: str, writers: int, seconds: float) -> list[Figure]:
    took, counts, calls = list[float](), list[int](), list[int | None]()

    def add_one(count: int | None) -> int:
        calls.append(count)
        return (count or 0) + 1

    async def write(client: AsyncClient) -> None:
        while (asked := time.perf_counter()) < begun + seconds:
            counts.append(await client.board.update(key, add_one))
            took.append((time.perf_counter() - asked) * 1000)

    async with contextlib.AsyncExitStack() as stack:
        mesh = MeshFolder.open(folder)
        sockets = [mesh.peer(f"peer-{number + 1}").socket for number in range(PEERS)]
        clients = [await stack.enter_async_context(AsyncClient(address=it)) for it in sockets]
        begun = time.perf_counter()
        async with trio.open_nursery() as nursery:
            for number in range(writers):
                nursery.start_soon(write, clients[number % PEERS])
        elapsed = time.perf_counter() - begun
    assert sorted(counts) == list(range(1, len(counts) + 1)), "an update was lost or repeated"
    return [
        Figure(f"updates, {writers} writers", len(counts) / elapsed, "/s"),
        Figure(f"an update, {writers} writers: p50", median(took), "ms"),
        Figure(f"an update, {writers} writers: the longest", max(took), "ms"),
        Figure(
            f"calls of the function for each update, {writers} writers",
            len(calls) / len(counts),
            "x",
        ),
    ]
