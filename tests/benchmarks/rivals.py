"""The mesh beside NATS JetStream and Ray's actors: the same work, in turns, in one run.

The harness is kept apart from this repository, and so from its environment: `--rivals` names its
folder, which has `setup.sh` and `run.py`. The first installs the others, for which it needs root.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.benchmarks.figures import Figure

MESH, JETSTREAM, RAY = "stigmesh", "nats-jetstream", "ray-actors"
WORKERS = "stigmesh-workers"
ROUNDS = 5
DISTURBED = 0.25
"""Cores that others used meanwhile; the harness measures such a run again."""
Line = dict[str, Any]
ROWS: tuple[tuple[str, str, Callable[[Line], float], str, str], ...] = (
    ("5,000 no-op tasks", "A", lambda line: line["tasks_per_s"], "/s", ">= 2 x JetStream"),
    ("one task at a time, p50", "B", lambda line: line["p50_ms"], "ms", "<= Ray, then JetStream"),
    ("the same, p99", "B", lambda line: line["p99_ms"], "ms", "<= 2 x JetStream"),
    ("makespan on unequal speeds", "C", lambda line: line["ratio"], "x bound", "<= 1.10"),
    ("8 workers usable", "E8", lambda line: line["usable_s"], "s", "<= 2 x JetStream"),
    ("16 workers usable", "E16", lambda line: line["usable_s"], "s", "<= 2 x JetStream"),
    (
        "memory of four workers and all beside them",
        "F",
        lambda line: line["all_workers_pss_mb"] + line["other_pss_mb"],
        "MB",
        "<= 1.3 x JetStream",
    ),
)
"""Name, the harness's workload, the figure of one of its lines, unit, and what is to be reached."""
WORKERS_ROWS = (
    *ROWS[:2],
    ("workers usable", "E4", lambda line: line["usable_s"], "s", "<= 1.3 x JetStream"),
    ("the same with the server's start", "E4", lambda line: line["total_s"], "s", ""),
    ("memory", *ROWS[-1][1:]),
)
"""The same for one peer with four `mesh worker` processes."""


def run(rivals: Path | None = None, rounds: int = ROUNDS) -> list[Figure]:
    """Medians of so many rounds; nothing without the harness."""
    if rivals is None:
        print("left out: --rivals names the folder of their harness", file=sys.stderr)
        return []
    if not (rivals / "run.py").is_file():
        raise SystemExit(f"{rivals} has no run.py: --rivals names the folder of the harness")
    lines = _measured(rivals.resolve(), rounds)
    figures = []
    for name, workload, figure, unit, reach in ROWS:
        ours, jetstream, ray = (
            _median(lines, rival, workload, figure) for rival in (MESH, JETSTREAM, RAY)
        )
        note = f"JetStream {jetstream:,.2f}: {ours / jetstream:.2f} x; Ray {ray:,.2f}"
        figures.append(Figure(name, ours, unit, reach, note))
    for name, workload, figure, unit, reach in WORKERS_ROWS:
        ours, jetstream = (_median(lines, each, workload, figure) for each in (WORKERS, JETSTREAM))
        note = f"JetStream {jetstream:,.2f}: {ours / jetstream:.2f} x"
        figures.append(Figure(f"one peer, four workers: {name}", ours, unit, reach, note))
    return figures


def _measured(harness: Path, rounds: int) -> list[Line]:
    kept = Path(os.environ.get("BENCH_VENVS") or Path(tempfile.gettempdir()) / "bench_venvs")
    environment = os.environ | {"BENCH_VENVS": str(kept)}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)

    def launch(*words: object) -> None:
        subprocess.run(list(map(str, words)), env=environment, stdout=sys.stderr, check=True)

    launch(harness / "setup.sh", "nats", "ray")
    (kept / MESH).unlink(missing_ok=True)
    (kept / MESH).symlink_to(sys.prefix)
    with tempfile.TemporaryDirectory() as scratch:
        out = Path(scratch) / "lines.jsonl"
        launch(
            sys.executable, harness / "run.py", "--reps", rounds, "--out", out,
            "--only", MESH, WORKERS, JETSTREAM, RAY,
            "--work", "A", "A1", "B", "C", "F", "E4", "E8", "E16",
        )  # fmt: skip
        return [json.loads(line) for line in out.read_text().splitlines()]


def _median(lines: list[Line], rival: str, workload: str, figure: Callable[[Line], float]) -> float:
    mine = [line for line in lines if line["rival"] == rival]
    good = [line for line in mine if line["workload"] == workload and "error" not in line]
    if not good:
        errors = sorted({line["error"] for line in mine if "error" in line})
        raise SystemExit(f"{rival} has no figure of workload {workload}: {'; '.join(errors)}")
    return statistics.median(map(figure, [x for x in good if x["others"] <= DISTURBED] or good))
