import importlib
import re
from pathlib import PurePosixPath

from tests.support.paths import ROOT
from tests.support.tree import PACKAGES, modules

BANNED_NAMES = {"utils", "util", "helpers", "helper", "common", "misc", "manager", "managers"}


def test_a_module_is_named_after_what_it_holds() -> None:
    found = [
        name
        for name, _ in modules(*PACKAGES, "tests")
        if BANNED_NAMES & {part.strip("_") for part in PurePosixPath(name).with_suffix("").parts}
    ]
    assert found == []


def test_no_loose_module_is_added_to_the_top_package() -> None:
    loose = {file.stem for file in (ROOT / "mesh").glob("*.py")}
    assert loose == {"__init__", "embedded_mesh", "topic_format"}


def test_agents_import_no_package_above_them_by_name() -> None:
    # The import rules cannot see such imports. `mesh.packages.extensions` is the way to do it.
    by_name = re.compile(r"(import_module|resolve_name|__import__)\(\s*f?.mesh\b")
    assert [
        name for name, text in modules("mesh") if "/agent/" in name and by_name.search(text)
    ] == []


def test_the_tree_is_seen_at_all() -> None:
    names = {name for name, _ in modules(*PACKAGES)}
    assert {"mesh/__init__.py", "protocols/machine.py", "simulations/__init__.py"} <= names


def test_classes_that_docs_name_are_where_they_say() -> None:
    named = {
        found
        for page in (ROOT / "docs").rglob("*.md")
        for found in re.findall(r"`(mesh(?:\.[a-z_]+)+)\.([A-Z]\w+)`", page.read_text("utf-8"))
    }
    assert ("mesh.core.settings", "CoreSettings") in named
    for module, name in sorted(named):
        assert hasattr(importlib.import_module(module), name), f"{module}.{name}"
