"""Divides the tests that are not marked ``slow`` into three tiers, as ``tiers.toml`` lists them.

1. `make test` runs the quick tests of some modules from every area of behaviour and every package.
2. `make test-more` runs all that is in neither of the other tiers, including every new test.
3. `make test-long` runs the longest tests, and the further cases of those that have many.

No measurement moves a test. It leaves continuous integration only if somebody lists it.
"""

import random
import tomllib
from collections import defaultdict
from functools import cache
from typing import NamedTuple

import pytest

from tests.support.paths import ROOT

TIER = pytest.StashKey[int]()


class Tiers(NamedTuple):
    first: dict[str, list[str]]
    """The modules of the first tier, each with the functions that it leaves to the second."""
    third: dict[str, dict[str, int]]
    """The functions of the third tier by module, each with how many cases stay in the second."""

    def of_cases(self, cases, seed):
        """Return the tier of each case of one test function. The seed chooses among the cases."""
        path, name = function_of(cases[0])
        if (kept := self.third.get(path, {}).get(name)) is not None:
            shuffled = random.Random(f"{seed}/{name}").sample(cases, len(cases))
            return {case: 2 if place < kept else 3 for place, case in enumerate(shuffled)}
        return dict.fromkeys(cases, 1 if path in self.first and name not in self.first[path] else 2)

    def select(self, items, wanted, seed):
        """Return those of pytest's items that are in one of some tiers, and note their tiers."""
        functions = defaultdict(list)
        for item in items:
            if not item.get_closest_marker("slow"):
                functions[function_of(item.nodeid)].append(item)
        for cases in functions.values():
            tiers = self.of_cases([case.nodeid for case in cases], seed)
            for case in cases:
                case.stash[TIER] = tiers[case.nodeid]
        return [item for item in items if item.stash.get(TIER, None) in wanted]


@cache
def listed():
    """Read the lists."""
    return Tiers(**tomllib.loads((ROOT / "tests/tiers.toml").read_text()))


def function_of(nodeid):
    """Return the module and the function of a test case."""
    module, _, name = nodeid.partition("::")
    return module, name.partition("[")[0]
