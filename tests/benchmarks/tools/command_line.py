"""How long short verbs take as whole processes, beside a Python that does nothing."""

import os
import subprocess
import sys
import time
from pathlib import Path

from tests.benchmarks.figures import Figure, local_mesh, median

RUNS = 21
MESH = str(Path(sys.executable).with_name("mesh"))
BARE = "python -c pass"
COMMANDS = {
    BARE: ([sys.executable, "-c", "pass"], ""),
    "mesh --help": ([MESH, "--help"], "<= 0.12 s, or 8 x bare Python"),
    "mesh call echo text=hello": (
        [MESH, "call", "echo", "text=hello"],
        "<= 0.1 s, or 6.7 x bare Python",
    ),
    "from mesh import Client": ([sys.executable, "-c", "from mesh import Client"], ""),
}
"""The words of each, and what it is to reach."""


def run() -> list[Figure]:
    """Medians of runs in turns, after one round that leaves bytecode on disk."""
    seconds: dict[str, list[float]] = {name: [] for name in COMMANDS}
    with local_mesh(1) as (folder, _):
        environment = os.environ | {"MESH_DIR": str(folder)}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        for _ in range(1 + RUNS):
            for name, (words, _) in COMMANDS.items():
                begin = time.perf_counter()
                subprocess.run(words, env=environment, stdout=subprocess.DEVNULL, check=True)
                seconds[name].append(time.perf_counter() - begin)
    took = {name: median(each[1:]) for name, each in seconds.items()}
    return [
        Figure(name, took[name], "s", reach, f"{took[name] / took[BARE]:.1f} x bare Python")
        for name, (_, reach) in COMMANDS.items()
    ]
