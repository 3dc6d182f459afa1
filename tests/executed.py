"""What the tests execute, as `make coverage` has recorded it in ``executed.json``.

`tests/executed_lines.py` works the record out, and the tiers and `make test-changed` read it. It
may be out of date: a test that it lacks is in the second tier, and is selected by its imports.
"""

import json
import zlib
from base64 import b64decode, b64encode
from functools import cache
from typing import NamedTuple

from tests.support.paths import ROOT

FILE = ROOT / "tests/executed.json"


class Executed(NamedTuple):
    """The record. Files and modules are named by their paths."""

    first_tier: set[str]
    """The test modules whose quick tests execute the most lines in the first tier's time."""
    spare: set[str]
    """The long test functions that execute no line that the other tests do not."""
    modules_by_file: dict[str, set[str]]
    """The test modules that run a function of each file."""


@cache
def recorded(file=FILE):
    """Read the record."""
    record = json.loads(file.read_text())
    modules_by_file = {}
    for path, text in record["files"].items():
        flags = zip(record["modules"], zlib.decompress(b64decode(text)), strict=True)
        modules_by_file[path] = {module for module, runs_it in flags if runs_it}
    return Executed(set(record["first_tier"]), set(record["spare"]), modules_by_file)


def write(executed, file=FILE):
    """Replace the record. Lists of names would take 20 MB, so each file has compressed flags."""
    modules = sorted(set().union(*executed.modules_by_file.values()))
    files = {
        path: b64encode(zlib.compress(bytes(each in found for each in modules), 9)).decode()
        for path, found in sorted(executed.modules_by_file.items())
    }
    lists = {"first_tier": sorted(executed.first_tier), "spare": sorted(executed.spare)}
    file.write_text(json.dumps({**lists, "modules": modules, "files": files}, indent=0) + "\n")
