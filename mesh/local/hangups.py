"""Keeps a server running after its terminal has closed, or the reader of its log has gone."""

import contextlib
import io
import signal
import sys
from typing import Any


class _LossyFile(io.FileIO):
    """A file that drops data if a write fails. It keeps trying, as a pipe's reader may return."""

    def write(self, data: Any) -> int:
        with contextlib.suppress(OSError):
            if written := super().write(data):
                return written
        return memoryview(data).nbytes


def outlast_hangups() -> None:
    """Ignore SIGHUP, in children too, and never fail on a write to stdout or stderr."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is not None and stream is getattr(sys, f"__{name}__"):
            file = io.BufferedWriter(_LossyFile(stream.fileno(), "w", closefd=False))
            lossy = io.TextIOWrapper(file, "utf-8", "backslashreplace", line_buffering=True)
            setattr(sys, name, lossy)
