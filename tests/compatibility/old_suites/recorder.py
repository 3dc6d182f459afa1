"""A pytest plugin that appends what becomes of each test to `outcomes.jsonl`, beside this file.

It is copied into a release's tree, and so it imports nothing from today's tests.
"""

import json
from pathlib import Path

import pytest

TREE = Path(__file__).resolve().parent


def record(test, outcome, message=""):
    with open(TREE / "outcomes.jsonl", "ab", buffering=0) as file:
        file.write(f"{json.dumps([test, outcome, message])}\n".encode())


def record_report(report):
    lines = report.longreprtext.splitlines() or [""]
    errors = [line[1:].strip() for line in lines if line.startswith("E ")]
    record(report.nodeid, report.outcome, errors[0] if errors else lines[-1])


@pytest.hookimpl(wrapper=True)
def pytest_load_initial_conftests(args):
    try:
        return (yield)
    except Exception as error:
        record(args[-1], "failed", repr(error.__cause__ or error))
        raise


def pytest_sessionstart():
    for name in ("mesh", "protocols", "simulations", "tests"):
        if (found := Path(__import__(name).__file__).resolve().parent) != TREE / name:
            raise pytest.UsageError(f"{name} was imported from {found}, and not from {TREE}")


def pytest_collectreport(report):
    if not report.passed:
        record_report(report)


def pytest_deselected(items):
    for item in items:
        record(item.nodeid, "deselected")


def pytest_collection_finish(session):
    for item in session.items:
        record(item.nodeid, "unfinished")


def pytest_runtest_logreport(report):
    if report.when == "call" or not report.passed:
        record_report(report)
