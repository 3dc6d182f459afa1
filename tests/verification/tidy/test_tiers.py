"""Which tests the tiers and `make test-changed` run, and what `.ci/run` reports."""

import subprocess
from collections import Counter

import pytest

from tests.changed import touched
from tests.durations import Cases, Module, recorded
from tests.support.paths import ROOT
from tests.support.tree import modules
from tests.tiers import ALWAYS_FIRST, Tiers, area_of


def test_the_first_tier_covers_every_area_of_behaviour_and_every_package():
    tiers = Tiers(recorded(), 1)
    paths = [path for path, _ in modules("tests") if "/test_" in path]
    wanted = {area_of(it) for it in paths if it.startswith(("tests/behaviour/", "tests/unit/"))}
    covered = {area_of(path) for path in paths if tiers.has_first_tier(path)}
    assert wanted - covered == set(), "run `make durations PYTEST_ARGS=FOLDER` for these"
    assert all((ROOT / path).exists() for path in ALWAYS_FIRST)


DURATIONS = {
    "tests/unit/test_a.py": Module(Cases(50, 2.0), {"many": Cases(4, 3.0), "long": Cases(4, 90.0)}),
    "tests/unit/test_b.py": Module(Cases(5, 2.0), {}),
    "tests/unit/test_c.py": Module(Cases(0, 0.0), {"long": Cases(4, 90.0)}),
    "tests/compatibility/test_d.py": Module(Cases(1, 0.1), {"long": Cases(4, 90.0)}),
}


@pytest.mark.parametrize(
    ("test", "counts"),
    [
        ("unit/test_a.py::quick", {1: 4}),
        ("unit/test_a.py::many", {2: 2, 3: 2}),
        ("unit/test_a.py::long", {3: 4}),
        ("unit/test_b.py::quick", {2: 4}),
        ("unit/test_c.py::long", {2: 1, 3: 3}),
        ("compatibility/test_d.py::long", {2: 4}),
        ("unit/test_new.py::any", {2: 4}),
    ],
)
def test_each_case_has_one_tier(test, counts):
    cases = [f"tests/{test}[{number}]" for number in range(4)]
    assert Counter(Tiers(DURATIONS, 1).of_cases(cases).values()) == counts


SOURCES = {
    "tests/support/rig.py": "from mesh.shop import (\n    till,\n)",
    "tests/system/test_rig.py": "from tests.support.rig import Rig",
    "tests/system/test_file.py": 'AGENT = AGENTS / "crew.py"',
    "tests/unit/mesh/shop/test_unit.py": "",
    "tests/behaviour/test_till.py": "",
    "tests/behaviour/test_other.py": "import mesh.other",
}


@pytest.mark.parametrize(
    ("changed", "names"),
    [
        ("mesh/shop/till.py", {"rig", "unit", "till"}),
        ("tests/support/agents/crew.py", {"file"}),
        ("tests/system/conftest.py", {"rig", "file"}),
        ("tests/behaviour/test_other.py", {"other"}),
    ],
)
def test_a_change_selects_the_tests_that_it_touches(changed, names):
    assert {path.rpartition("test_")[2][:-3] for path in touched([changed], SOURCES)} == names


def test_continuous_integration_goes_on_after_a_failed_stage():
    command = ["bash", ROOT / ".ci/run", "no-such-stage", "help"]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    report = [line.split()[:2] for line in ran.stdout.splitlines()[-2:]]
    assert (ran.returncode, report) == (1, [["no-such-stage", "FAILED"], ["help", "passed"]])
