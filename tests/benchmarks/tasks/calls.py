"""A call, a submit and a map of no-op tasks, in the worker processes of three peers."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

from mesh.client import Client
from tests.benchmarks.figures import REPLICAS, Figure, median, replicated_mesh
from tests.benchmarks.tasks import turns
from tests.benchmarks.tasks.replication import NO_OPS

ROWS = (
    ("call", turns.called, "ms"),
    ("submit", turns.submitted, "ms"),
    ("map", turns.mapped, "/s"),
)


def run(rounds: int = 7) -> Iterator[Figure]:
    """Yield the medians of so many rounds, after one that warms up."""
    with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch:
        agent = Path(scratch) / "no_ops.py"
        agent.write_text(NO_OPS)
        with replicated_mesh(REPLICAS, [str(agent)]) as (folder, _), Client(dir=folder) as client:
            for name, measure, unit in ROWS:
                yield Figure(name, median([measure(client) for _ in range(rounds + 1)][1:]), unit)
