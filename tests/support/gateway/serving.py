"""`mesh gateway` as a process beside a test."""

import contextlib
import json
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.support.processes.rig import PATIENCE_S, start_cli


class Served(NamedTuple):
    url: str
    process: subprocess.Popen


@contextlib.contextmanager
def served(folder: Path, *flags: str) -> Iterator[Served]:
    """A gateway that must log no traceback, and end in order unless the test kills it."""
    words = ("gateway", "--port", "0", "--dir", str(folder), "--json", *flags)
    with tempfile.TemporaryFile("w+") as log, start_cli(*words, stderr=log) as process:
        try:
            yield Served(json.loads(process.stdout.readline())["url"], process)
        finally:
            process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(PATIENCE_S)
            status = process.poll()
            process.kill()
            log.seek(0)
            logged = log.read()
            assert status in (0, -signal.SIGKILL), logged
            assert "timeout graceful shutdown" not in logged, logged
            assert "Traceback" not in logged, logged
