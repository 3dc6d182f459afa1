"""A pytest plugin that measures with coverage.py which lines each test function executes.

`make coverage` runs it on the tests that their durations put into the first two tiers. The results
go to ``build/coverage`` as each function ends, so a rerun resumes. Only the test's own process is
measured, so the tests of real peers are left out.
"""

import json
import os
import sys
import time
from typing import NamedTuple

import coverage
import pytest
from xdist.scheduler import LoadFileScheduling

from tests.durations import function_of, queued_s
from tests.support.paths import ROOT
from tests.support.tree import PACKAGES

FOLDER = ROOT / "build/coverage"
NOT_MEASURED = ("tests/system/", "tests/compatibility/", "tests/verification/tidy/")
PROCESS_EVENTS = {"subprocess.Popen", "os.fork", "os.posix_spawn", "os.system"}


class Measured(NamedTuple):
    """What is known of a test function besides its lines."""

    seconds: float
    is_whole: bool
    """Whether it passed and started no process, so that its lines are all that it covers."""


def measured():
    """Return the test functions that have been measured, by their ids."""
    found = {}
    for path in FOLDER.glob("*.jsonl"):
        for line in path.read_text().splitlines():
            for name, (seconds, is_whole) in json.loads(line).items():
                # Pytest may run other tests between the cases of a function.
                was_whole = name not in found or found[name].is_whole
                found[name] = Measured(seconds, is_whole and was_whole)
    return found


def pytest_configure(config):
    if hasattr(config, "workerinput") or not config.getoption("numprocesses", None):
        config.pluginmanager.register(Measuring())


@pytest.hookimpl(tryfirst=True, optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    """Keep the cases of a function in one process, since they are measured together."""
    return LoadFileScheduling(config, log)


class Measuring:
    """Gives each test function a context of its own in one process."""

    def __init__(self):
        FOLDER.mkdir(parents=True, exist_ok=True)
        self._path = FOLDER / f"{time.time_ns()}-{os.getpid()}"
        self._context, self._seconds, self._is_whole = "", {}, True
        self._coverage = coverage.Coverage(
            data_file=self._path.with_suffix(".coverage"),
            include=[f"{ROOT}/{folder}/*" for folder in (*PACKAGES, "tests/support")],
            config_file=False,
        )
        if hasattr(sys, "monitoring"):  # From Python 3.12 on, this costs a tenth of tracing.
            self._coverage.set_option("run:core", "sysmon")
            # It warns that a line counts only for the first context, which `_switch_to` prevents.
            self._coverage.set_option("run:disable_warnings", ["no-sysmon-context"])
        sys.addaudithook(self._audit)

    def _audit(self, event, _):
        if event in PROCESS_EVENTS:
            self._is_whole = False

    def pytest_ignore_collect(self, collection_path):
        return f"{os.path.relpath(collection_path, ROOT)}/".startswith(NOT_MEASURED) or None

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        done = measured()
        items[:] = [item for item in items if _name_of(item) not in done]

    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self):
        self._coverage.start()
        try:
            return (yield)
        finally:
            self._coverage.stop()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item, nextitem):
        name = _name_of(item)
        if name not in self._seconds:
            self._seconds[name], self._is_whole = 0.0, True
        began = time.monotonic() - queued_s()
        self._switch_to(name)
        result = yield
        self._seconds[name] += time.monotonic() - queued_s() - began
        if nextitem is None or _name_of(nextitem) != name:
            self._switch_to("")  # That stores the lines.
            with self._path.with_suffix(".jsonl").open("a") as file:
                print(
                    json.dumps({name: (round(self._seconds[name], 3), self._is_whole)}), file=file
                )
        return result

    def pytest_runtest_logreport(self, report):
        self._is_whole &= report.passed

    def _switch_to(self, context):
        if context == self._context:
            return
        self._context = context
        self._coverage.switch_context(context)
        if hasattr(sys, "monitoring"):
            sys.monitoring.restart_events()


def _name_of(item):
    return "::".join(function_of(item.nodeid))
