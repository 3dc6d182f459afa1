"""The tests of a release that may fail today, and the verdict on a run."""

import tomllib
from collections import Counter
from pathlib import Path
from typing import Annotated, Literal

import msgspec

LIST = Path(__file__).with_suffix(".toml")


class Difference(msgspec.Struct, forbid_unknown_fields=True):
    """An entry of `differences.toml`, which describes the fields."""

    kind: Literal["corrected", "internals", "superseded", "wording"]
    reason: Annotated[str, msgspec.Meta(min_length=1)]
    tests: tuple[str, ...] = ()
    rigs: tuple[Annotated[str, msgspec.Meta(pattern="^tests/support/")], ...] = ()


def read_differences():
    """Return the differences by commit."""
    return msgspec.convert(tomllib.loads(LIST.read_text("utf-8")), dict[str, list[Difference]])


def covers(name, test):
    """Return whether a name is that of a test, or of its function, file or folder."""
    return test == name or test.startswith((f"{name}[", f"{name}::", f"{name}/"))


def verdict(outcomes, differences, paths):
    """Compare the outcomes of the tests below some paths with the differences that are listed."""
    listed = {name: each for each in differences for name in each.tests}
    problems, excused = [], []
    for test, (outcome, message) in sorted(outcomes.items()):
        entry = next((each for name, each in listed.items() if covers(name, test)), None)
        if outcome == "failed" and entry:
            excused.append({"test": test, "kind": entry.kind, "reason": entry.reason})
        elif outcome in ("failed", "unfinished"):
            problems.append({"test": test, "problem": outcome, "message": message})
        elif outcome == "passed" and entry:
            problems.append({"test": test, "problem": "listed, but passed", "message": ""})
    problems += [
        {"test": name, "problem": "listed, but not found", "message": ""}
        for name in listed
        if any(covers(path, name) for path in paths)
        and not any(covers(name, test) or covers(test, name) for test in outcomes)
    ]
    counts = Counter(outcome for outcome, _ in outcomes.values())
    return {"ok": not problems, "counts": dict(counts), "problems": problems, "listed": excused}
