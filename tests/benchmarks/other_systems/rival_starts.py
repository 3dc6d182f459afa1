"""The time until eight new peers take work, beside JetStream's eight workers: a row of `rivals`."""

import subprocess
from pathlib import Path

from tests.benchmarks.figures import Figure
from tests.benchmarks.other_systems.rivals import JETSTREAM, MESH, ROUNDS, measured, median_of


def run(rivals: Path | None = None, rounds: int = ROUNDS) -> list[Figure]:
    """Return the median of so many rounds."""
    if rivals is None:
        raise SystemExit("--rivals must name the folder of the harness")
    lines = measured(rivals, rounds, (MESH, JETSTREAM), "E8")
    ours, theirs = (median_of(lines, it, "E8", lambda x: x["usable_s"]) for it in (MESH, JETSTREAM))
    version = subprocess.check_output(["nats-server", "--version"], text=True).split()[-1]
    others = {f"NATS JetStream {version.removeprefix('v')}": theirs}
    return [Figure("8 workers usable", ours, "s", "<= 2 x JetStream", others=others)]
