"""Chooses the cases of a sweep that its tier runs. `make check` runs all of them.

A sweep is one test over many seeds, scenarios or moments of a fault. It is marked with
``@pytest.mark.sweep(N)``. The run's seed chooses N of its cases, and the others become slow tests.
"""

import random
from collections import defaultdict

import pytest


def sample_sweeps(items, seed):
    sweeps = defaultdict(list)
    for item in items:
        marker = item.get_closest_marker("sweep")
        if marker is not None and item.get_closest_marker("slow") is None:
            sweeps[item.nodeid.partition("[")[0], marker.args[0]].append(item)
    for (name, quick), cases in sweeps.items():
        random.Random(f"{seed}/{name}").shuffle(cases)
        for case in cases[quick:]:
            case.add_marker(pytest.mark.slow)
