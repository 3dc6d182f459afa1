"""Records how long the tests take, in ``durations.json``, from which `tiers` are chosen.

`make durations` runs this plugin. It replaces the records of the modules that have run, and drops
those of modules that are gone.
"""

import json
from collections import defaultdict
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.paths import ROOT

FILE = ROOT / "tests/durations.json"
SCHEDULER_STATISTICS = Path("/proc/self/schedstat")
LONG_S = 1.0
"""A test function is recorded by name if all its cases together take at least this long."""


class Cases(NamedTuple):
    """A number of test cases, and how long they take together."""

    count: int
    seconds: float

    @property
    def each_s(self):
        return self.seconds / self.count


class Module(NamedTuple):
    """The durations of a test module. Its slowest set-up counts as `quick`, since it is shared."""

    quick: Cases
    long: dict[str, Cases]


@cache
def recorded():
    """Return the durations of the modules that exist, by their paths."""
    return {
        path: Module(Cases(*tests.pop("")), {name: Cases(*each) for name, each in tests.items()})
        for path, tests in json.loads(FILE.read_text()).items()
        if (ROOT / path).exists()
    }


def function_of(nodeid):
    """Return the module and the function of a test case."""
    module, _, name = nodeid.partition("::")
    return module, name.partition("[")[0]


def queued_s():
    """How long this process has waited for a processor, so that a busy machine matters less."""
    if not SCHEDULER_STATISTICS.exists():
        return 0.0
    return int(SCHEDULER_STATISTICS.read_text().split()[1]) / 1e9


class Recorder:
    """Times each phase of a test where it runs, and writes the file in the main process."""

    def __init__(self):
        self._queued_s = 0.0
        self._reports = defaultdict(list)

    def pytest_runtest_logstart(self):
        self._queued_s = queued_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        before, self._queued_s = self._queued_s, queued_s()
        report.seconds = max(0.0, report.duration - (self._queued_s - before))
        return report

    def pytest_runtest_logreport(self, report):
        self._reports[function_of(report.nodeid)[0]].append(report)

    def pytest_sessionfinish(self, session):
        if hasattr(session.config, "workerinput") or session.exitstatus > 1:
            return
        modules = recorded() | {path: summary(each) for path, each in self._reports.items()}
        lines = [
            f"{json.dumps(path)}: {json.dumps({'': each.quick, **each.long}, sort_keys=True)}"
            for path, each in sorted(modules.items())
        ]
        FILE.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def summary(reports):
    """Return a module's durations. A skipped case counts like the others of its function."""
    shared = max((each for each in reports if each.when == "setup"), key=lambda it: it.seconds)
    functions = defaultdict(list)
    for report in reports:
        functions[function_of(report.nodeid)[1]].append(report)
    quick, long = Cases(0, round(shared.seconds, 2)), {}
    for name, phases in functions.items():
        count = sum(each.when == "setup" for each in phases)
        ran = max(1, count - sum(each.skipped for each in phases))
        seconds = sum(each.seconds for each in phases if each is not shared) * count / ran
        if seconds >= LONG_S:
            long[name] = Cases(count, round(seconds, 1))
        else:
            quick = Cases(quick.count + count, round(quick.seconds + seconds, 3))
    return Module(quick, long)
