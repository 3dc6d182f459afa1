"""A pytest plugin that appends each test's outcome to a file, and leaves out those that it has.

It is also copied into a release's tree, and so it imports nothing from today's tests.
"""

import json
from pathlib import Path

import pytest

OUTCOMES = ("deselected", "unfinished", "skipped", "passed", "failed")
"""If several are recorded for a test, the last of these counts."""
DONE = ("skipped", "passed")


def read_outcomes(file):
    """Return each test's outcome and message. A line that a crash has cut short does not count."""
    rows = [json.loads(line) for line in Path(file).read_text().split("\n")[:-1]]
    rows.sort(key=lambda row: OUTCOMES.index(row[1]))
    return {test: (outcome, message) for test, outcome, message in rows}


def record(file, test, outcome, message=""):
    with open(file, "ab", buffering=0) as appending:
        appending.write(f"{json.dumps([test, outcome, message])}\n".encode())


def pytest_addoption(parser):
    parser.addoption("--outcomes", metavar="FILE", required=True, help="see tests/support/resuming")


@pytest.hookimpl(wrapper=True)
def pytest_load_initial_conftests(early_config, args):
    try:
        return (yield)
    except Exception as error:
        file = early_config.known_args_namespace.outcomes
        record(file, args[-1], "failed", repr(error.__cause__ or error))
        raise


def pytest_configure(config):
    config.pluginmanager.register(_Recorder(config.getoption("outcomes")))


class _Recorder:
    def __init__(self, file):
        self._file = file
        known = read_outcomes(file).items()
        self._done = {test for test, (outcome, _) in known if outcome in DONE}
        self._called = {}

    def _record_report(self, report):
        lines = report.longreprtext.splitlines() or [""]
        errors = [line[1:].strip() for line in lines if line.startswith("E ")]
        record(self._file, report.nodeid, report.outcome, errors[0] if errors else lines[-1])

    def pytest_sessionstart(self, session):
        tree = session.config.rootpath.resolve()
        for name in ("mesh", "protocols", "simulations", "tests"):
            if (found := Path(__import__(name).__file__).resolve().parent) != tree / name:
                raise pytest.UsageError(f"{name} was imported from {found}, and not from {tree}")

    def pytest_collectreport(self, report):
        if not report.passed:
            self._record_report(report)

    def pytest_deselected(self, items):
        for item in items:
            record(self._file, item.nodeid, "deselected")

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        items[:] = [item for item in items if item.nodeid not in self._done]

    def pytest_collection_finish(self, session):
        for item in session.items:
            record(self._file, item.nodeid, "unfinished")

    def pytest_runtest_logreport(self, report):
        """A test has passed only once its fixtures have been torn down."""
        if not report.passed:
            self._record_report(report)
        elif report.when == "call":
            self._called[report.nodeid] = report
        elif report.nodeid in self._called:
            self._record_report(self._called.pop(report.nodeid))
