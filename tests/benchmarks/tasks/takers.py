"""What waiting takers cost three peers, in turns with another installation.

Each installation gets a new mesh for each round. Processor time is that of the peers alone.
"""

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from mesh.storage.folder import MeshFolder
from tests.benchmarks.figures import Figure, environment_of, median, replicated_mesh
from tests.benchmarks.swarms.usage import work_of

PEERS, TAKERS, BURST = 3, 1000, 20
IDLE_S = 20
"""Each taker repeats its request once in this time."""
SETTLE_S = 3
ROWS = (
    ("Processor time of the three idle peers", "% of a core"),
    (f"The same with {TAKERS:,} waiting takers", "% of a core"),
    (f"Processor time for each task of a burst of {BURST}", "ms"),
    ("From a lone task's submission until a taker has it", "ms"),
)


def run(beside: Path | None = None, rounds: int = 1) -> Iterator[Figure]:
    """Yield the medians of so many rounds."""
    pythons = [sys.executable, *([str(beside.resolve() / ".venv/bin/python")] if beside else [])]
    measured = [[_measure(python) for python in pythons] for _ in range(rounds)]
    for place, (name, unit) in enumerate(ROWS):
        ours, *others = (median([it[place] for it in each]) for each in zip(*measured, strict=True))
        yield Figure(name, ours, unit, others={"beside": others[0]} if others else {})


def _measure(python: str) -> list[float]:
    with replicated_mesh(PEERS, python=python) as (folder, up):
        pids = [peer["pid"] for peer in up["peers"]]
        command = [python, Path(__file__).with_name("takers_client.py")]
        with subprocess.Popen(
            [*command, *[peer.socket for peer in MeshFolder.open(folder).peers()]],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment_of(python),
        ) as client:  # fmt: skip

            def ask(*words: object) -> float:
                print(json.dumps(words), file=client.stdin, flush=True)
                return json.loads(client.stdout.readline())

            def idle_percent(seconds: float) -> float:
                time.sleep(SETTLE_S)
                before = work_of(pids)[0]
                time.sleep(seconds)
                return 100 * (work_of(pids)[0] - before) / seconds

            alone = idle_percent(IDLE_S / 4)
            ask("wait", TAKERS)
            waiting, before = idle_percent(IDLE_S), work_of(pids)[0]
            ask("submit", BURST)
            time.sleep(1)  # The takers that have finished are back in their lines by then.
            burst_ms = (work_of(pids)[0] - before) * 1000 / BURST
            return [alone, waiting, burst_ms, 1000 * median([ask("submit", 1) for _ in range(5)])]
