"""The mesh beside NATS JetStream and Ray's actors: the same work, in turns, in one run.

The harness is kept apart from this repository, and so from its environment: `--rivals` names its
folder, which has `setup.sh` and `run.py`. The first installs the others, for which it needs root.
"""

import json
import os
import shutil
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
ADAPTER = "rivals_adapter.py"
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
    lines = measured(rivals, rounds, (MESH, WORKERS, JETSTREAM, RAY), "A A1 B C F E4 E8 E16")
    figures = []
    for name, workload, figure, unit, reach in ROWS:
        ours, jetstream, ray = (
            median_of(lines, rival, workload, figure) for rival in (MESH, JETSTREAM, RAY)
        )
        note = f"JetStream {jetstream:,.2f}: {ours / jetstream:.2f} x; Ray {ray:,.2f}"
        figures.append(Figure(name, ours, unit, reach, note))
    return figures + workers_figures(lines)


def workers_figures(lines: list[Line]) -> list[Figure]:
    """Return the figures of one peer with four workers."""
    figures = []
    for name, workload, figure, unit, reach in WORKERS_ROWS:
        ours, jetstream = (
            median_of(lines, each, workload, figure) for each in (WORKERS, JETSTREAM)
        )
        note = f"JetStream {jetstream:,.2f}: {ours / jetstream:.2f} x"
        figures.append(Figure(f"one peer, four workers: {name}", ours, unit, reach, note))
    return figures


def measured(harness: Path, rounds: int, systems: tuple[str, ...], workloads: str) -> list[Line]:
    """Run a temporary copy of the harness, to which our adapter is added, and return its lines."""
    if not (harness / "run.py").is_file():
        raise SystemExit(f"{harness} has no run.py: --rivals names the folder of the harness")
    kept = Path(os.environ.get("BENCH_VENVS") or Path(tempfile.gettempdir()) / "bench_venvs")
    environment = os.environ | {"BENCH_VENVS": str(kept)}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)

    def launch(*words: object) -> None:
        subprocess.run(list(map(str, words)), env=environment, stdout=sys.stderr, check=True)

    launch(harness.resolve() / "setup.sh", "nats", *(["ray"] if RAY in systems else []))
    (kept / MESH).unlink(missing_ok=True)
    (kept / MESH).symlink_to(sys.prefix)
    with tempfile.TemporaryDirectory() as scratch:
        out = Path(scratch) / "lines.jsonl"
        _copy_with_adapter(harness, Path(scratch))
        launch(
            sys.executable, Path(scratch) / "run.py", "--reps", rounds, "--out", out,
            "--only", *systems, "--work", *workloads.split(),
        )  # fmt: skip
        return [json.loads(line) for line in out.read_text().splitlines()]


def _copy_with_adapter(harness: Path, copy: Path) -> None:
    (copy / "rivals").mkdir()
    for file in (*harness.glob("*.py"), *harness.glob("rivals/*.py")):
        shutil.copyfile(file, copy / file.relative_to(harness))
    shutil.copyfile(Path(__file__).with_name(ADAPTER), copy / "rivals" / ADAPTER)
    groups = [["A", "A1", "B", "F"], ["E4"]]
    ours = (WORKERS, MESH, f"rivals/{ADAPTER}", {"PYTHONPATH": str(copy)}, groups)
    with (copy / "configs.py").open("a") as configs:
        configs.write(f"\nTASKS.append({ours!r})\n")
        # The harness itself starts JetStream only with 8 and 16 workers.
        configs.write(f"TASKS += [(*t[:4], [['E4']]) for t in TASKS if t[0] == {JETSTREAM!r}]\n")


def median_of(
    lines: list[Line], rival: str, workload: str, figure: Callable[[Line], float]
) -> float:
    """Return the median of a figure, of the undisturbed runs if there are any."""
    mine = [line for line in lines if line["rival"] == rival]
    good = [line for line in mine if line["workload"] == workload and "error" not in line]
    if not good:
        errors = sorted({line["error"] for line in mine if "error" in line})
        raise SystemExit(f"{rival} has no figure of workload {workload}: {'; '.join(errors)}")
    return statistics.median(map(figure, [x for x in good if x["others"] <= DISTURBED] or good))
