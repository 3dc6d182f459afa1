"""Calls of the handlers in `agents/tenants.py`, which run until a test opens their gate."""

import tempfile
from pathlib import Path

import psutil

from tests.support.processes.rig import AGENTS, until

TENANTS = str(AGENTS / "tenants.py")
PATIENCE_S = 90


class Call:
    def __init__(self, client, folder, skill):
        self.gate = Path(tempfile.mkdtemp(dir=folder), "gate")
        self.handle = client.submit(skill, gate=str(self.gate))

    def pids(self):
        marks = self.gate.with_suffix(".pid")
        return list(map(int, marks.read_text().split())) if marks.exists() else []

    def begun(self):
        until(self.pids, "the handler to begin", PATIENCE_S)
        self.pid = self.pids()[0]
        return self

    def cancelled(self):
        self.begun().handle.cancel()
        return self

    def finish(self):
        """Let it end, check that it ran once, and return its process."""
        self.gate.touch()
        assert [self.handle.result(PATIENCE_S)] == self.pids()
        return self.pids()[0]

    def until_killed(self):
        until(lambda: not psutil.pid_exists(self.pid), "its worker to end", PATIENCE_S)
