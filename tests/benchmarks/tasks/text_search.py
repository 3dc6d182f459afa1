"""What a text index costs and gains, on three real peers.

Two skills do the same work in a mesh each, and one of them has an index. Each run has about 1 KB of
text, in words whose frequencies follow Zipf's law. A search looks for the oldest run's ticket.
"""

import itertools
import random
import sqlite3
import string
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psutil

from mesh.client import Client
from tests.benchmarks.figures import Figure, mesh, replicated_mesh

PEERS = 3
QUIET_S = 0.15
"""Peers that use less processor time than this in two seconds have nothing left to do."""
AGENT = '''"""The same work, without and with an index."""
from mesh import Agent

agent = Agent("desk")


async def reply(ticket: str, text: str) -> int:
    return len(text)


agent.skill(reply, name="scanned", slots=64)
agent.skill(reply, name="indexed", slots=64, index_text=True)
'''


def run(tasks: int = 100_000) -> Iterator[Figure]:
    """Run this many tasks of each skill, and search for the first of them."""
    with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch:
        agent = Path(scratch) / "desk_agent.py"
        agent.write_text(AGENT)
        for skill in ("scanned", "indexed"):
            with replicated_mesh(PEERS, [str(agent)]) as (folder, up):
                peers = [psutil.Process(peer["pid"]) for peer in up["peers"]]
                with Client(dir=folder) as client:
                    yield _filled(client, skill, tasks, peers)
                    yield from _search(client, skill, peers)
                mesh("down", folder=folder)
                yield Figure(f"{skill}: rows at one replica", _rows(folder) / tasks, "B a task")


def _filled(client: Client, skill: str, tasks: int, peers: list[psutil.Process]) -> Figure:
    before_s = _processor_s(peers)
    for handle in client.submit_many(skill, _inputs(tasks)):
        handle.result()
    _wait_until_quiet(peers)
    used_us = (_processor_s(peers) - before_s) * 1e6
    return Figure(f"{skill}: processor time of all peers", used_us / tasks, "µs a task")


def _inputs(count: int) -> Iterator[dict[str, str]]:
    rng = random.Random(1)
    letters = string.ascii_lowercase
    words = ["".join(rng.choices(letters, k=rng.randint(2, 9))) for _ in range(20_000)]
    weights = list(itertools.accumulate(1 / rank for rank in range(1, len(words) + 1)))
    for number in range(count):
        text = " ".join(rng.choices(words, cum_weights=weights, k=150))
        yield {"ticket": f"T-{7_301_942 + number * 37}", "text": text}


def _search(client: Client, skill: str, peers: list[psutil.Process]) -> Iterator[Figure]:
    began, used_s = time.monotonic(), _processor_s(peers)
    page = client.tasks(skill=skill, text="T-7301942")
    found = len(page)
    while page.next:
        page = client.tasks(skill=skill, text="T-7301942", before=page.next)
        found += len(page)
    assert found == 1, found
    yield Figure(f"{skill}: search of all runs", time.monotonic() - began, "s")
    yield Figure(f"{skill}: its processor time", _processor_s(peers) - used_s, "s")


def _processor_s(peers: list[psutil.Process]) -> float:
    return sum(sum(peer.cpu_times()[:2]) for peer in peers)


def _wait_until_quiet(peers: list[psutil.Process]) -> None:
    before = 0.0
    while (used_s := _processor_s(peers)) - before > QUIET_S:
        before = used_s
        time.sleep(2)


def _rows(folder: Path) -> int:
    """Return the bytes of the keys and values at one replica, which has to be stopped."""
    with closing(sqlite3.connect(next(folder.glob("peers/*/partitions.db")))) as store:
        query = "SELECT total(length(key) + length(value)) FROM rows"
        return int(store.execute(query).fetchone()[0])
