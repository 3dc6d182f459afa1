"""Divides the tests into four fixed parts, and those into areas.

An area is a folder that one process of pytest collects and runs, and whose pass is remembered as a
whole. A part is what one machine of continuous integration can run alone.
"""

from collections import defaultdict
from pathlib import PurePosixPath
from typing import NamedTuple

DIVIDED = (
    "tests/system/processes",
    "tests/unit/mesh",
    "tests/unit/mesh/integrations",
    "tests/unit/mesh/integrations/frameworks",
    "tests/unit/protocols",
)
"""These folders are too long for one process, so each of their subfolders is an area."""


class Part(NamedTuple):
    folders: tuple[str, ...]
    budget_s: int
    """The processor time that its second tier may have on record."""


PARTS = {
    "protocols": Part(("tests/unit", "tests/verification"), 1400),
    "behaviour": Part(("tests/behaviour",), 1600),
    "units": Part(("tests/unit/mesh",), 1200),
    "peers": Part(("docs/examples", "tests/compatibility", "tests/system"), 1100),
}
FIRST_TIER_BUDGET_S = 220


def is_below(path, folder):
    return f"{path}/".startswith(f"{folder.rstrip('/')}/")


def part_of(path):
    """Return the name of the part that has the innermost folder around a module or an area."""
    around = [
        (folder, name)
        for name, part in PARTS.items()
        for folder in part.folders
        if is_below(path, folder)
    ]
    assert around, f"{path} is in none of the folders that tests/parts.py lists"
    return max(around)[1]


def area_of(module):
    """Return a folder such as ``tests/behaviour/actors`` or ``tests/unit/mesh/cli``."""
    depth = 3 + sum(is_below(module, folder) for folder in DIVIDED)
    return "/".join(module.split("/")[:-1][:depth])


def areas_among(files):
    """Return the test modules among some files of the checkout, by their areas."""
    areas = defaultdict(list)
    for name in sorted(files):
        if name.startswith(("tests/", "docs/examples/")) and PurePosixPath(name).match("test_*.py"):
            areas[area_of(name)].append(name)
    return dict(areas)
