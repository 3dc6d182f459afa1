"""Measures each test module's processor time, with that of all processes that its tests start.

`make durations` keeps the result in ``durations.json``, against which the parts' budgets are
checked. Peers detach from whoever starts them, so pytest runs below this module as a program, which
adopts them (``PR_SET_CHILD_SUBREAPER``). As a plugin, this module then adds up the time of that
whole tree of processes. That needs Linux.
"""

import contextlib
import ctypes
import json
import os
import sys
from collections import defaultdict
from pathlib import Path

import psutil
import pytest

from tests.support.paths import ROOT
from tests.tiers import TIER, function_of

FILE = ROOT / "tests/durations.json"
PR_SET_CHILD_SUBREAPER = 36


def recorded():
    """Return the seconds of each module's first and second tier, by its path."""
    return json.loads(FILE.read_text())


def record(measured):
    """Replace the times of some modules, and drop those of modules that are gone."""
    modules = sorted((recorded() | measured).items())
    lines = [f"{json.dumps(path)}: {times}" for path, times in modules if (ROOT / path).exists()]
    FILE.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def measuring(pytest_command, file):
    """Return a command that runs pytest, and writes the times of its modules to a file."""
    plugin = ["-p", "tests.durations", f"--times-to={file}"]
    return [sys.executable, "-m", "tests.durations", *pytest_command, *plugin]


def pytest_addoption(parser):
    parser.addoption("--times-to", metavar="FILE", required=True, help="see tests/durations.py")


def pytest_configure(config):
    config.pluginmanager.register(_Stopwatch(Path(config.getoption("times_to"))))


class _Stopwatch:
    """Collecting a module counts for its second tier, and pytest's start for the first module."""

    def __init__(self, file):
        self._file, self._adopter = file, psutil.Process().parent()
        self._times = defaultdict(lambda: [0.0, 0.0])
        self._counted_s = 0.0

    def _count_for(self, module, tier):
        total_s = 0.0
        for process in (self._adopter, *self._adopter.children(recursive=True)):
            with contextlib.suppress(psutil.NoSuchProcess):
                total_s += sum(process.cpu_times()[:4])  # Its own, and its ended children's.
        self._times[module][tier - 1] += max(0.0, total_s - self._counted_s)
        self._counted_s = max(total_s, self._counted_s)

    def pytest_collectreport(self, report):
        if Path(report.nodeid).match("test_*.py"):
            self._count_for(report.nodeid, 2)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item, nextitem):
        result = yield
        if nextitem is None or _place_of(nextitem) != _place_of(item):
            self._count_for(*_place_of(item))
        return result

    def pytest_sessionfinish(self, exitstatus):
        if exitstatus != pytest.ExitCode.INTERRUPTED:
            times = {path: [round(it, 1) for it in each] for path, each in self._times.items()}
            self._file.write_text(json.dumps(times))


def _place_of(item):
    return function_of(item.nodeid)[0], item.stash[TIER]


def adopt_orphans_of(command):
    """Run a command, reap the processes that it leaves meanwhile, and return its status."""
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        sys.exit("The tests cannot be timed, because this system does not let us adopt orphans.")
    child = os.posix_spawn(command[0], command, os.environ)
    while (ended := os.wait())[0] != child:
        pass
    return os.waitstatus_to_exitcode(ended[1])


if __name__ == "__main__":
    sys.exit(adopt_orphans_of(sys.argv[1:]))
