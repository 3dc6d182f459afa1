"""Whether small meshes start promptly, every time: the slowest of many starts over their median.

All fifty starts of each size: ``python -m tests.benchmarks.small_starts --starts 50`` (about
ten minutes on two quiet cores).
"""

import argparse
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.benchmarks.figures import Figure, local_mesh, median
from tests.benchmarks.tasks.mixed_durations import AGENT

SIZES = (3, 5, 8, 12)
STARTS = 5


def run() -> list[Figure]:
    """One figure a size."""
    return list(measured(STARTS))


def measured(starts: int) -> Iterator[Figure]:
    """The same, each as soon as it is known."""
    with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch:
        agent = Path(scratch) / "naps.py"
        agent.write_text(AGENT)
        for peers in SIZES:
            yield _slowest(peers, str(agent), starts)


def _slowest(peers: int, agent: str, starts: int) -> Figure:
    seconds = []
    for _ in range(starts):
        with local_mesh(peers, [agent]) as (_, up):
            assert up["converged"], up
            seconds.append(float(up["seconds"]))
    middle = median(seconds)
    note = f"median {middle:.2f} s, slowest {max(seconds):.2f} s"
    name = f"{starts} starts of {peers} peers with an agent file: slowest over median"
    return Figure(name, max(seconds) / middle, "x", "<= 2", note)


def main() -> None:
    """See the module."""
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.small_starts")
    parser.add_argument("--starts", type=int, default=STARTS, help="of each size")
    for figure in measured(parser.parse_args().starts):
        print(f"{figure.name:72} {figure.value:6.2f} {figure.unit}  [{figure.note}]", flush=True)


if __name__ == "__main__":
    main()
