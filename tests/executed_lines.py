"""Turns the lines that `tests/measuring.py` has measured into the record of `tests/executed.py`.

A set of lines is an integer with one bit for each line of each file, which keeps the unions of
10,000 test functions quick.
"""

import argparse
import ast
import heapq
import json
import re
import sqlite3
from collections import defaultdict
from contextlib import closing
from functools import reduce
from itertools import accumulate
from operator import or_
from pathlib import Path
from typing import NamedTuple

from tests import durations
from tests.executed import Executed, write
from tests.measuring import FOLDER, measured
from tests.support.paths import ROOT
from tests.support.tree import PACKAGES, name_of
from tests.tiers import IMPORT_S, area_of

FIRST_TIER_S = 180.0
"""The first tier's time for measured tests, at the speed of the recorded durations."""
PROMISES = ("docs/guarantees.md", "docs/design/simulation.md")
"""The test modules that these pages name have no spare tests."""
KILLS = ("kill", "crash")
"""A test that runs a function with one of these names kills a peer, and is never spare."""


class Function(NamedTuple):
    """A test function, with the lines of the product that it executes."""

    name: str
    lines: int
    seconds: float
    may_be_spare: bool

    @property
    def module(self):
        return durations.function_of(self.name)[0]


def union(sets):
    """Return the lines that are in any of some sets."""
    return reduce(or_, sets, 0)


def spare(functions):
    """Return the functions that can all go without losing a line. Each module keeps one."""
    candidates = sorted((it for it in functions if it.may_be_spare), key=lambda it: -it.seconds)
    kept = union(it.lines for it in functions if not it.may_be_spare)
    left = defaultdict(int)
    for function in functions:
        left[function.module] += 1
    # The longest go first, so they count on the shorter ones, which are decided later.
    shorter = list(accumulate((it.lines for it in reversed(candidates)), or_, initial=0))
    found = set()
    for function, later in zip(candidates, reversed(shorter[:-1]), strict=True):
        if function.lines & ~(kept | later) or left[function.module] == 1:
            kept |= function.lines
        else:
            found.add(function.name)
            left[function.module] -= 1
    return found


def first_tier(modules, seconds):
    """Return the modules that add the most lines per second, and the cheapest of any other area.

    Args:
        modules: The lines and the duration of each module's quick tests, by its path.
        seconds: The time to spend, apart from those cheapest modules.
    """
    chosen, covered = set(), 0
    best = [(-lines.bit_count() / cost, path) for path, (lines, cost) in modules.items()]
    heapq.heapify(best)
    while best:
        _, path = heapq.heappop(best)
        lines, cost = modules[path]
        gain = (lines & ~covered).bit_count() / cost
        if best and -gain > best[0][0]:
            heapq.heappush(best, (-gain, path))  # Others have covered some of its lines since.
        elif gain and cost <= seconds:
            chosen.add(path)
            covered, seconds = covered | lines, seconds - cost
    areas = {area_of(path) for path in chosen}
    for path in sorted(modules, key=lambda path: (modules[path][1], path)):
        if area_of(path) not in areas:
            areas.add(area_of(path))
            chosen.add(path)
    return chosen


class _Files:
    """Gives the lines of each measured file their bits."""

    def __init__(self):
        self.bodies = {}
        """By file, the lines of its functions. Its other lines run in whichever test imports it."""
        self.kills = self.product = self._end = 0
        self._starts = {}

    def start_of(self, path):
        if path not in self._starts:
            text, start = Path(path).read_text(), self._end
            self._starts[path], self._end = start, start + text.count("\n") // 8 + 1
            name, bodies = name_of(Path(path)), 0
            for node in ast.walk(ast.parse(text)):
                if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                    body = (2 << node.end_lineno) - (1 << node.body[0].lineno) << 8 * start
                    bodies |= body
                    self.kills |= body if node.name in KILLS else 0
            self.bodies[name] = bodies
            if name.startswith(PACKAGES):
                self.product |= (1 << 8 * self._end) - (1 << 8 * start)
        return self._starts[path]

    def lines_by_test(self, data_file):
        """Read one of coverage.py's databases, whose schema is documented."""
        with closing(sqlite3.connect(data_file)) as data:
            starts = {key: self.start_of(path) for key, path in data.execute("SELECT * FROM file")}
            found = defaultdict(lambda: bytearray(self._end))
            for name, key, bits in data.execute(
                "SELECT context, file_id, numbits FROM line_bits JOIN context ON id = context_id"
            ):
                found[name][starts[key] : starts[key] + len(bits)] = bits
        return {name: int.from_bytes(bits, "little") for name, bits in found.items()}


def work_out():
    """Return the record, and some figures about it."""
    files, lines, tests, timed = _Files(), {}, measured(), durations.recorded()
    for data_file in sorted(FOLDER.glob("*.coverage")):
        lines |= files.lines_by_test(data_file)
    pages = "".join((ROOT / page).read_text() for page in PROMISES)
    promised = tuple(re.findall(r"tests/[\w/]+\.py", pages))
    functions, by_module = [], defaultdict(list)
    for name, (seconds, is_whole) in tests.items():
        ran = lines.get(name, 0)
        must_stay = not is_whole or ran & files.kills or name.startswith(promised)
        may_be_spare = seconds >= durations.LONG_S and not must_stay
        functions.append(Function(name, ran & files.product, seconds, may_be_spare))
        by_module[functions[-1].module].append(functions[-1])
    found, bodies = spare(functions), union(files.bodies.values())
    quick = {}
    for path, module in timed.items():
        if module.quick.count and path.startswith("tests/") and path in by_module:
            left_out = found | {f"{path}::{name}" for name in module.long}
            ran = union(it.lines for it in by_module[path] if it.name not in left_out)
            quick[path] = (ran & bodies, module.quick.seconds + IMPORT_S)
    first = first_tier(quick, FIRST_TIER_S)
    whole = {path: union(lines.get(it.name, 0) for it in each) for path, each in by_module.items()}
    modules_by_file = {
        file: modules
        for file, body in files.bodies.items()
        if (modules := {path for path, ran in whole.items() if ran & body})
    }
    return Executed(first, found, modules_by_file), {
        "functions": len(functions),
        "seconds": round(sum(it.seconds for it in functions)),
        "spare_functions": len(found),
        "spare_seconds": round(sum(it.seconds for it in functions if it.name in found)),
        "lines": union(it.lines for it in functions).bit_count(),
        "lines_without_spare": union(
            it.lines for it in functions if it.name not in found
        ).bit_count(),
        "lines_in_functions": (union(it.lines for it in functions) & bodies).bit_count(),
        "lines_in_functions_of_first_tier": union(quick[it][0] for it in first).bit_count(),
    }


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true", help="print the figures as JSON")
    is_json = parser.parse_args().json
    if not measured():
        parser.error(f"{name_of(FOLDER)} has no measurements: run `make coverage`")
    record, figures = work_out()
    write(record)
    rows = (f"{name.replace('_', ' ')}: {figure}" for name, figure in figures.items())
    print(json.dumps(figures) if is_json else "\n".join(rows))
