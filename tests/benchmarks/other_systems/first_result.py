"""From the start of a script to its first workflow's result: `mesh.embedded` and DBOS on SQLite.

Both keep one copy of their data.
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.benchmarks.figures import Figure, median
from tests.benchmarks.other_systems import installation

MESH = """
import mesh

agent = mesh.Agent("first")

def double(n):
    return 2 * n

@agent.workflow
async def flow(ctx: mesh.Context, n: int) -> int:
    return await ctx.step(double, n)

with mesh.embedded(agent, dir="state") as client:
    print(client.call("flow", n=21), flush=True)
"""
DBOS = """
from dbos import DBOS

DBOS(config={"name": "first", "system_database_url": "sqlite:///state.db", "log_level": "ERROR"})

@DBOS.step()
def double(n):
    return 2 * n

@DBOS.workflow()
def flow(n):
    return double(n)

DBOS.launch()
print(flow(21), flush=True)
DBOS.destroy()
"""
VERSION = "from importlib.metadata import version; print(version('dbos'))"
CASES = ("new folder", "second run")


def run(rounds: int = 5) -> list[Figure]:
    """Return medians of rounds in turns, after one round that compiles the modules."""
    dbos = installation.python()
    systems = [(sys.executable, MESH), (dbos, DBOS)]
    times = [[_twice(*system) for system in systems] for _ in range(rounds + 1)][1:]
    version = subprocess.check_output([dbos, "-c", VERSION], text=True).strip()
    figures = []
    for case, name in enumerate(CASES):
        ours, other = (median([it[case] for it in each]) for each in zip(*times, strict=True))
        theirs = {f"DBOS {version}": other}
        figures.append(
            Figure(f"script to first result, {name}", ours, "s", "<= 2 x DBOS", others=theirs)
        )
    return figures


def _twice(python: str, source: str) -> list[float]:
    with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as folder:
        Path(folder, "app.py").write_text(source)
        return [_seconds(python, folder) for _ in CASES]


def _seconds(python: str, folder: str) -> float:
    env, began = os.environ | {"PYTHONDONTWRITEBYTECODE": ""}, time.monotonic()
    with subprocess.Popen([python, "app.py"], cwd=folder, env=env, stdout=subprocess.PIPE) as app:
        if app.stdout.readline() != b"42\n":
            raise RuntimeError(f"the script for {python} printed no result")
        return time.monotonic() - began
