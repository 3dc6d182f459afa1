"""A measured figure beside the one to reach, and a local mesh to measure it on."""

import contextlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec
import psutil

from mesh.client import Client

BENT = Path(__file__).parent / "bent"
REPLICAS = 3
REPLICAS_TIMEOUT_S = 120


class Figure(msgspec.Struct, frozen=True):
    """One line of the report. `reach` is the figure that we want, "" for none."""

    name: str
    value: float
    unit: str
    reach: str = ""
    note: str = ""
    others: dict[str, float] = {}
    """The same figure of other systems, by their names and versions."""


def mesh(
    *words: str, folder: Path, check: bool = True, bent: str = "", python: str = sys.executable
) -> list[dict[str, Any]]:
    """Runs a verb of the command line with ``--json`` and gives the objects it printed.

    What `bent` names is wrong with the peers that it starts: see `bent/sitecustomize.py`.
    They are of the version that `python` has installed.
    """
    command = [python, "-P", "-m", "mesh.cli", *words, "--dir", str(folder), "--json"]
    environment = environment_of(python)
    if bent:
        paths = [str(BENT), environment.get("PYTHONPATH", "")]
        environment |= {"PYTHONPATH": os.pathsep.join(filter(None, paths)), "MESH_BENT": bent}
    ended = subprocess.run(command, capture_output=True, text=True, check=False, env=environment)
    if check and ended.returncode != 0:
        raise RuntimeError(f"mesh {' '.join(words)}: {ended.stderr[-2000:]}")
    return [json.loads(line) for line in ended.stdout.splitlines() if line.startswith("{")]


def environment_of(python: str) -> dict[str, str]:
    """For processes of a version; another one finds its own modules, and its checkout as it was."""
    if python == sys.executable:
        return dict(os.environ)
    kept = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    return kept | {"PYTHONDONTWRITEBYTECODE": "1"}


@contextlib.contextmanager
def local_mesh(
    peers: int,
    agents: Sequence[str] = (),
    options: Sequence[str] = (),
    bent: str = "",
    where: Path | None = None,
    python: str = sys.executable,
) -> Iterator[tuple[Path, dict[str, Any]]]:
    """A mesh of real peers in a folder of its own: the folder, and what `up` printed."""
    with tempfile.TemporaryDirectory(prefix="stigmesh-bench-", dir=where) as scratch:
        folder = Path(scratch) / ".mesh"
        words = ["up", "-n", str(peers), "--detach", *options]
        for agent in agents:
            words += ["--agents", agent]
        try:
            yield folder, mesh(*words, folder=folder, bent=bent, python=python)[-1]
        finally:
            mesh("down", folder=folder, check=False, python=python)


@contextlib.contextmanager
def replicated_mesh(
    peers: int, agents: Sequence[str] = (), **others: Any
) -> Iterator[tuple[Path, dict[str, Any]]]:
    """A `local_mesh` in which every partition has three healthy replicas.

    A replica that is still starting costs its leader less than one that keeps up. Whatever
    measures tasks on three or more peers starts its mesh with this.
    """
    with local_mesh(peers, agents, **others) as (folder, up):
        ends = time.monotonic() + REPLICAS_TIMEOUT_S
        while short := [it for it in mesh("peers", folder=folder) if it["copies"] != REPLICAS]:
            if time.monotonic() > ends:
                why = {peer["name"]: peer["copies_why"] for peer in short}
                raise RuntimeError(f"no replicas after {REPLICAS_TIMEOUT_S} s: {why}")
            time.sleep(0.1)
        yield folder, up


def check_replicated(client: Client, count: int) -> None:
    """Verifies that the mesh has `count` workflows, and that none of them is on one disk only.

    Raises:
        RuntimeError: the figures of this run are not those of replicated workflows.
    """
    copies = [row["copies"] for row in client.workflows(limit=count + 1)]
    replicated = sum(each > 1 for each in copies)
    if len(copies) != count or replicated != count:
        raise RuntimeError(
            f"expected {count} replicated workflows, but {replicated} of {len(copies)} are; "
            "a replica may have fallen behind, so run the benchmark again on a quiet machine"
        )


def percent_each(processes: Sequence[psutil.Process], seconds: float) -> float:
    """Return the mean share of a core that each process takes in the next seconds."""
    before = sum(sum(each.cpu_times()[:2]) for each in processes)
    time.sleep(seconds)
    used_s = sum(sum(each.cpu_times()[:2]) for each in processes) - before
    return 100 * used_s / seconds / len(processes)


def median(values: Sequence[float]) -> float:
    """The median, rounded to four digits after the point."""
    return round(statistics.median(values), 4)
