"""Has a system's client put load on it, and measures what each operation costs."""

import json
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from tests.benchmarks.figures import environment_of, median, replicated_mesh
from tests.benchmarks.swarms.usage import families, work_of

HERE = Path(__file__).parent
AGENTS = str(HERE / "agents.py")
PEERS, IN_FLIGHT = 4, 50
WARM_UP_S = 5
SETTLE_S = 1
"""Work that a system puts off for up to this long counts towards its cost."""
INDEX_S = 3
"""The same after large writes, which peers index once the writes pause."""


class Turn(NamedTuple):
    """A time under load. The last three figures are for one operation."""

    operations: float
    rate: float
    median_ms: float
    processor_ms: float
    written_kb: float


class Driver:
    """A running system, and a client process that serves a `Load`."""

    def __init__(self, client: subprocess.Popen[str], pids: Sequence[int]) -> None:
        self._client = client
        self._pids = [client.pid, *pids]

    def turn(
        self,
        operation: str,
        callers: int,
        seconds: float = 0,
        least: int = 1,
        settle_s: float = SETTLE_S,
    ) -> Turn:
        """Start operations for a time, and at least so many. Wait for them all, and check them."""
        spent, written = work_of(self._pids)
        count, took, each = self._ask(operation, callers, seconds, least)
        time.sleep(settle_s)
        after = work_of(self._pids)
        self._ask()
        costs = (after[0] - spent) * 1000 / count, (after[1] - written) / 1000 / count
        return Turn(count, count / took, each * 1000, *costs)

    def _ask(self, *command: object) -> list[float]:
        print(json.dumps(command), file=self._client.stdin, flush=True)
        if not (line := self._client.stdout.readline()):
            raise RuntimeError("the client has failed; its error is above")
        return json.loads(line)


def medians(turns: Sequence[Turn]) -> Turn:
    """Return the median of each figure."""
    return Turn(*map(median, zip(*turns, strict=True)))


@contextmanager
def driving(
    python: str, program: str, arguments: Sequence[str], pids: Sequence[int]
) -> Iterator[Driver]:
    """Run a client from this folder, for the system that has these processes."""
    command, pipe = [python, HERE / program, *arguments], subprocess.PIPE
    with subprocess.Popen(
        command, stdin=pipe, stdout=pipe, text=True, env=environment_of(python)
    ) as client:
        try:
            yield Driver(client, pids)
        finally:
            for each in families([client.pid]):
                with suppress(psutil.NoSuchProcess):
                    each.kill()


@contextmanager
def driven_mesh(
    python: str = sys.executable, warm_up_s: float = WARM_UP_S
) -> Iterator[tuple[Driver, Path]]:
    """Start and warm up four peers of the release that a Python has. Yield their folder too."""
    with replicated_mesh(PEERS, [AGENTS], python=python) as (folder, up):
        pids = [peer["pid"] for peer in up["peers"]]
        with driving(python, "mesh_client.py", [str(folder)], pids) as driver:
            driver.turn("swarm", 2, warm_up_s)
            yield driver, folder
