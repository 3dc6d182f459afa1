"""Which tests the tiers and the parts run, what they may cost, and what `.ci/run` reports."""

import re
import subprocess
from collections import Counter

import pytest

from tests.durations import recorded
from tests.parts import FIRST_TIER_BUDGET_S, PARTS, area_of, areas_among, part_of
from tests.support.paths import ROOT
from tests.support.tree import modules
from tests.tiers import Tiers, listed

ALWAYS_FIRST = {"tests/system/docs/test_readme.py", "tests/verification/costs/test_budgets.py"}
NEVER_THIRD = ("tests/compatibility/", "tests/verification/tidy/")


def all_modules():
    areas = areas_among(name for name, _ in modules("tests", "docs"))
    return {module for each in areas.values() for module in each}


def test_the_first_tier_covers_every_area_of_behaviour_and_every_package():
    wanted = [it for it in all_modules() if it.startswith(("tests/behaviour/", "tests/unit/"))]
    missing = set(map(area_of, wanted)) - set(map(area_of, listed().first))
    assert missing == set(), "list a quick module of each in tests/tiers.toml"
    assert listed().first.keys() >= ALWAYS_FIRST


def test_the_listed_tests_exist():
    sources = dict(modules("tests", "docs"))
    for tier in listed():
        assert tier.keys() - sources.keys() == set(), "correct tests/tiers.toml"
        for path, names in tier.items():
            # A class may inherit its tests, so only its own name is looked for.
            defined = set(re.findall(r"(?:def|class) (\w+)", sources[path]))
            assert {name.partition("::")[0] for name in names} <= defined, path


def test_no_check_of_compatibility_or_tidiness_is_in_the_third_tier():
    assert [path for path in listed().third if path.startswith(NEVER_THIRD)] == []


def test_every_module_has_a_recorded_processor_time():
    areas = " ".join(sorted(set(map(area_of, all_modules() ^ recorded().keys()))))
    assert not areas, f'run `make durations CHECK_ARGS="--only {areas}"`'


@pytest.mark.parametrize("part", PARTS)
def test_a_part_stays_within_its_budget(part):
    seconds = sum(second for path, (_, second) in recorded().items() if part_of(path) == part)
    assert 0 < seconds <= PARTS[part].budget_s, "make the tests of this part cheaper"


def test_the_first_tier_stays_within_its_budget():
    seconds = sum(first for first, _ in recorded().values())
    assert 0 < seconds <= FIRST_TIER_BUDGET_S, "leave some of it to the second in tests/tiers.toml"


def test_every_module_that_pytest_finds_is_in_the_part_of_its_area():
    tops = [ROOT / "tests", ROOT / "docs"]
    files = {str(file.relative_to(ROOT)) for top in tops for file in top.rglob("test_*.py")}
    areas = areas_among(files)
    assert sorted(module for each in areas.values() for module in each) == sorted(files)
    assert [it for it in files if part_of(it) != part_of(area_of(it))] == []


TIERS = Tiers(
    {"test_a.py": ["longer"]}, {"test_a.py": {"many": 1, "longest": 0}, "test_b.py": {"many": 3}}
)


@pytest.mark.parametrize(
    ("test", "counts"),
    [
        ("test_a.py::quick", {1: 4}),
        ("test_a.py::longer", {2: 4}),
        ("test_a.py::many", {2: 1, 3: 3}),
        ("test_a.py::longest", {3: 4}),
        ("test_b.py::quick", {2: 4}),
        ("test_b.py::many", {2: 3, 3: 1}),
        ("test_new.py::longest", {2: 4}),
    ],
)
def test_each_case_has_one_tier(test, counts):
    cases = [f"{test}[{number}]" for number in range(4)]
    assert Counter(TIERS.of_cases(cases, 1).values()) == counts


def test_continuous_integration_goes_on_after_a_failed_stage():
    command = ["bash", ROOT / ".ci/run", "no-such-stage", "help"]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    report = [line.split()[:2] for line in ran.stdout.splitlines()[-2:]]
    assert (ran.returncode, report) == (1, [["no-such-stage", "FAILED"], ["help", "passed"]])


@pytest.mark.parametrize("part", PARTS)
def test_each_part_is_a_target_of_make(part):
    command = ["make", "--dry-run", part]
    assert f"--only {part}" in subprocess.check_output(command, cwd=ROOT, text=True)
