"""Real peers with many documents: their memory, their restart, and small writes beside them.

    python -m tests.benchmarks.data.shared_memory --documents 30000 300000 --beside OTHER/bin/python

A document has 2 kB of text and an embedding of 384 numbers. One mesh grows through all the sizes.
`board_search` measures searching.
`--beside` first measures the small writes of another release, with an empty blackboard.
"""

import argparse
import contextlib
import random
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import psutil

from mesh import Client, Edits
from mesh.storage.folder import MeshFolder
from tests.benchmarks.figures import Figure, local_mesh, median, mesh

DIMENSIONS, BATCH, TEAMS = 384, 100, 100
WRITES, WATCHED = 1000, 200
AHEAD_KEYS = 2000
"""Loading waits for a peer that is this far behind."""
IDLE_SHARE, SETTLING_S = 0.06, 300
WORDS = [f"word{number:04}" for number in range(10_000)]


def run() -> list[Figure]:
    """Measure a size that takes about a minute."""
    return list(measure([10_000], 3))


def measure(sizes: Sequence[int], peers: int) -> Iterator[Figure]:
    """Yield the figures of an empty blackboard, and then those of each size."""
    with local_mesh(peers) as (folder, _):
        yield Figure("empty: private memory", _memory_mb(folder), "MB", "")
        yield from small_writes(folder, "empty")
        for loaded, size in zip([0, *sizes], sizes, strict=False):
            label, spent = f"{size} documents", _processor_s(folder)
            yield from load(folder, label, loaded, size)
            _wait_until_idle(folder)
            each_us = (_processor_s(folder) - spent) / (size - loaded) / peers * 1e6
            yield Figure(f"{label}: a peer's processor time to load one", each_us, "µs", "")
            yield from small_writes(folder, label)
            yield Figure(f"{label}: private memory", _memory_mb(folder), "MB", "<= 400")
            file = MeshFolder.open(folder).peer_folder("peer-1").board
            yield Figure(f"{label}: board.db", file.stat().st_size / 1e6, "MB", "")
            yield Figure(f"{label}: restart after kill -9", _restart_s(folder), "s", "<= 6")


@contextlib.contextmanager
def clients(folder: Path) -> Iterator[list[Client]]:
    """Connect to each peer."""
    with contextlib.ExitStack() as opened:
        peers = MeshFolder.open(folder).peers()
        yield [opened.enter_context(Client(address=peer.socket)) for peer in peers]


def load(folder: Path, label: str, first: int, end: int) -> Iterator[Figure]:
    """Write documents until every peer has them, and meanwhile time reads at the last peer."""
    rng, vectors, is_over = random.Random(first), np.random.default_rng(first), threading.Event()
    sentences = [" ".join(rng.choices(WORDS, k=22)) for _ in range(5000)]

    def longest_read_s(client: Client) -> float:
        longest = 0.0
        while not is_over.wait(0.02):
            began = time.monotonic()
            client.board.get("small/0")
            longest = max(longest, time.monotonic() - began)
        return longest

    def wait_for(number: int) -> None:
        while any(client.board.get(f"docs/{number}") is None for client in connected):
            time.sleep(0.05)

    with clients(folder) as connected, clients(folder) as readers, ThreadPoolExecutor() as threads:
        began, longest = time.monotonic(), threads.submit(longest_read_s, readers[-1])
        try:
            for start in range(first, end, BATCH):
                edits = Edits()
                for number in range(start, min(start + BATCH, end)):
                    value = {
                        "team": number % TEAMS,
                        "text": ". ".join(rng.choices(sentences, k=10)),
                    }
                    vector = vectors.standard_normal(DIMENSIONS, np.float32)
                    edits.put(f"docs/{number}", value, embedding=vector)
                connected[0].board.write(edits)
                wait_for(max(0, start - AHEAD_KEYS))
            wait_for(end - 1)
        finally:
            is_over.set()
        yield Figure(f"{label}: loaded", (end - first) / (time.monotonic() - began), "/s", "")
        yield Figure(f"{label}: longest read meanwhile", longest.result() * 1000, "ms", "")


def small_writes(folder: Path, label: str) -> Iterator[Figure]:
    """Put small values one at a time, and then watch more of them from the last peer."""
    with clients(folder) as (writer, *_), clients(folder) as (*_, watcher):
        _wait_until_idle(folder)
        writer.board.put("small/first", 0)
        spent, began = _processor_s(folder), time.monotonic()
        for number in range(WRITES):
            writer.board.put(f"small/{number}", {"n": number})
        yield Figure(f"{label}: small writes", WRITES / (time.monotonic() - began), "/s", "")
        each_us = (_processor_s(folder) - spent) / WRITES * 1e6
        yield Figure(f"{label}: all peers' processor time for one", each_us, "µs", "")
        changes = watcher.board.watch("seen/", since=watcher.ask("board.changes")["cursor"])
        delays = []
        with ThreadPoolExecutor(1) as thread:
            for number in range(WATCHED):
                seen = thread.submit(lambda: next(changes) and time.monotonic())
                time.sleep(0.002)
                began = time.monotonic()
                writer.board.put(f"seen/{number}", number)
                delays.append((seen.result() - began) * 1000)
        yield Figure(f"{label}: until a watcher sees one", median(delays), "ms", "")


def _processes(folder: Path) -> list[psutil.Process]:
    files = [folder / peer.pid_file for peer in MeshFolder.open(folder).peers()]
    return [psutil.Process(int(file.read_text())) for file in files]


def _processor_s(folder: Path) -> float:
    return sum(sum(process.cpu_times()[:4]) for process in _processes(folder))


def _wait_until_idle(folder: Path) -> None:
    """Let the peers finish starting, or indexing what has been loaded."""
    spent, ends = 0.0, time.monotonic() + SETTLING_S
    while (now := _processor_s(folder)) - spent > IDLE_SHARE and time.monotonic() < ends:
        spent = now
        time.sleep(1)


def _memory_mb(folder: Path) -> float:
    """Return the most that any peer holds, without the pages of files."""
    used = [process.memory_info() for process in _processes(folder)]
    return max(each.rss - getattr(each, "shared", 0) for each in used) / 1e6


def _restart_s(folder: Path) -> float:
    _processes(folder)[-1].kill()
    time.sleep(1)
    began = time.monotonic()
    mesh("up", "--detach", folder=folder)
    with clients(folder) as connected:
        assert connected[-1].board.get("docs/0") is not None
        return time.monotonic() - began


def _show(figures: Iterator[Figure]) -> None:
    for each in figures:
        print(f"{each.name:<60} {each.value:>9.2f} {each.unit}", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--documents", type=int, nargs="*", default=[30_000])
    parser.add_argument("--peers", type=int, default=3)
    parser.add_argument("--beside", metavar="PYTHON")
    wanted = parser.parse_args()
    if wanted.beside:
        with local_mesh(wanted.peers, python=wanted.beside) as (other, _):
            _show(small_writes(other, "the other release"))
    _show(measure(sorted(wanted.documents), wanted.peers))
