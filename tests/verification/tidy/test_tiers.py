"""The first tier of the tests stays complete when modules and packages are added or moved."""

import re

from tests.tiers import FIRST_TIER_EXCEPT, FIRST_TIER_ONLY, TESTS, tier_of


def test_the_tiers_name_only_folders_and_modules_that_exist():
    for folder, names in (*FIRST_TIER_EXCEPT.items(), *FIRST_TIER_ONLY.items()):
        found = {file.stem.removeprefix("test_") for file in (TESTS / folder).rglob("test_*.py")}
        assert found, folder
        assert set(names.split()) - found == set(), folder


def test_the_first_tier_imports_every_package():
    first = "".join(file.read_text() for file in TESTS.rglob("test_*.py") if tier_of(file) == 1)
    packages = {
        f"{top}.{file.parent.name}"
        for top in ("mesh", "protocols")
        for file in (TESTS.parent / top).glob("*/__init__.py")
    }
    imported = set(re.findall(r"^(?:from|import) (\w+\.\w+)", first, re.MULTILINE))
    assert (packages | {"simulations.world"}) - imported == set()
