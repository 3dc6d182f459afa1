"""Only `placement/transitions.py` begins and ends attempts, and keeps the pools' counters."""

import re

from tests.support.paths import ROOT

PROTOCOLS = ROOT / "protocols"
BY_HAND = re.compile(r"pool\.(running|parked|delayed|aside) [-+]?= |\.(take_off|land)\(")


def test_one_module_keeps_the_counters_of_the_pools():
    owners = {path for path in PROTOCOLS.rglob("*.py") if BY_HAND.search(path.read_text())}
    assert owners == {PROTOCOLS / "tasks/placement/transitions.py"}
