"""Folders stay small, and tests of different folders share code only through `tests.support`."""

import ast
import re
from collections import Counter
from functools import cache
from pathlib import PurePosixPath

import pytest

from tests.support.paths import ROOT
from tests.support.tree import PACKAGES, modules, texts

FOLDER_LIMIT = 30
KINDS = {"unit", "behaviour", "system", "compatibility", "verification", "benchmarks"}
# Parsing only these statements is much quicker than parsing all tests.
IMPORT = re.compile(r"^ *((?:from|import) tests\b[^(\n]*(?:\([^)]*\))?)", re.MULTILINE)


def imported_files(source):
    """The modules of the tests that a source imports, as paths from the root."""
    for node in ast.parse("\n".join(IMPORT.findall(source))).body:
        for alias in node.names:
            path = PurePosixPath(*getattr(node, "module", "").split("."), *alias.name.split("."))
            choices = (
                f"{each}{end}" for each in (path, path.parent) for end in (".py", "/__init__.py")
            )
            found = next((each for each in choices if (ROOT / each).is_file()), None)
            assert found, f"no module has {path}"
            yield PurePosixPath(found)


@cache
def imports():
    return sorted(
        {
            (PurePosixPath(name), file)
            for name, text in modules("tests")
            for file in imported_files(text)
        }
    )


def may_import(user, rig):
    if rig.is_relative_to("tests/support") or rig.parent.name == "tests":
        return True
    # The benchmarks are one program.
    home = "tests/benchmarks" if user.is_relative_to("tests/benchmarks") else user.parent
    return rig.is_relative_to(home)


@pytest.mark.parametrize("top", [*PACKAGES, "tests"])
def test_no_folder_has_thirty_modules(top):
    sizes = Counter(name.rpartition("/")[0] for name, _ in modules(top))
    assert {folder: size for folder, size in sizes.items() if size >= FOLDER_LIMIT} == {}


def test_every_test_is_in_a_package_of_one_of_the_kinds():
    files = [PurePosixPath(name) for name, _ in modules("tests") if "/test_" in name]
    assert {file.parts[1] for file in files} <= KINDS
    # Without an __init__.py above it, pytest would take tests/unit/mesh for the package `mesh`.
    folders = {folder for file in files for folder in file.parents[:-1]}
    assert {str(each) for each in folders if not (ROOT / each / "__init__.py").exists()} == set()


def test_no_test_module_is_imported():
    found = [
        f"{user}: {rig}" for user, rig in imports() if rig.name.startswith(("test_", "conftest"))
    ]
    assert found == []


def test_rigs_that_several_folders_use_are_in_support():
    assert [f"{user}: {rig}" for user, rig in imports() if not may_import(user, rig)] == []


@pytest.mark.parametrize(
    "source",
    [
        "import tests.benchmarks.figures",
        "from tests.benchmarks import figures as renamed",
        "def late():\n    from tests.benchmarks.figures import (\n        Figure,\n    )",
    ],
)
def test_an_import_from_another_folder_would_be_found(source):
    [rig] = imported_files(source)
    assert str(rig) == "tests/benchmarks/figures.py"
    assert not may_import(PurePosixPath("tests/support/paths.py"), rig)


def test_every_module_of_the_tests_that_a_command_runs_exists():
    named = {
        each for _, text in texts() for each in re.findall(r'-m(?: |", ")(tests(?:\.\w+)+)', text)
    }
    assert "tests.verification.torture.run" in named
    for name in sorted(named):
        path = ROOT.joinpath(*name.split("."))
        assert path.with_suffix(".py").exists() or (path / "__main__.py").exists(), name
