"""Only the rows of `rivals` for one peer with four workers, which need no Ray."""

from pathlib import Path

from tests.benchmarks.figures import Figure
from tests.benchmarks.other_systems.rivals import (
    JETSTREAM,
    ROUNDS,
    WORKERS,
    measured,
    workers_figures,
)


def run(rivals: Path = Path(), rounds: int = ROUNDS) -> list[Figure]:
    """Return the medians of this many rounds."""
    return workers_figures(measured(rivals, rounds, (WORKERS, JETSTREAM), "A A1 B F E4"))
