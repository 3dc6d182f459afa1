"""How fast `submit_many` fills a queue on three real peers, for several kinds of inputs."""

import itertools
import random
import time
from collections.abc import Iterator

from mesh.client import Client
from tests.benchmarks.figures import Figure, local_mesh
from tests.benchmarks.tasks.backlog import PAYLOAD, PEERS

CHUNK = 20_000


def run(tasks: int = 100_000) -> Iterator[Figure]:
    """Submit this many delayed tasks of 1 KiB to a new mesh, for each kind."""
    rng = random.Random(1)
    same = [{"text": PAYLOAD}] * CHUNK
    noise = [{"text": rng.randbytes(len(PAYLOAD) // 2).hex()} for _ in range(CHUNK)]
    for name, inputs, has_keys in (
        ("one repeated letter", same, False),
        ("random text", noise, False),
        ("random text and callers' keys", noise, True),
    ):
        with local_mesh(PEERS) as (folder, _), Client(dir=folder) as client:
            later, keys = client.options(delay=86400), map(str, itertools.count())
            later.submit("echo", text="")
            began = time.monotonic()
            for done in range(0, tasks, CHUNK):
                later.submit_many("echo", inputs[: tasks - done], keys=keys if has_keys else None)
            rate = tasks / (time.monotonic() - began)
        yield Figure(f"{tasks:,} accepted in batches, with {name}", rate, "/s")
