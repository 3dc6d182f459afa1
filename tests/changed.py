"""Prints the test modules that a change touches. `make test-changed` runs them.

A changed file selects the tests that have run one of its functions (`tests/executed.py`). If it has
none on record, because it is new or only declares things, the files that import it stand in. New
tests and tests of real peers are not on record, so it also selects the tests that import it
directly or through their rigs, the unit tests of its folder, and the tests that are named after it
or its folder. The checks of the repository always run.
"""

import argparse
import ast
import json
import re
import subprocess
from pathlib import PurePosixPath

from tests import executed
from tests.support.paths import ROOT
from tests.support.tree import PACKAGES, name_of

ALWAYS = "tests/verification/tidy"
IMPORT = re.compile(
    r"^ *((?:from|import) (?:mesh|protocols|simulations|tests)\b[\w., ]*(?:\([^)]*\))?)", re.M
)


def changed_since(base):
    """Return the files that differ from a commit, including those that git does not track yet."""
    commands = (["diff", "--name-only", base, "--"], ["ls-files", "--others", "--exclude-standard"])
    outputs = [subprocess.check_output(["git", *each], cwd=ROOT, text=True) for each in commands]
    return "".join(outputs).splitlines()


def touched(changed, texts, modules_by_file):
    """Return the test modules that some files touch, given the text of all Python files."""
    imports = {path: _imports(text) for path, text in texts.items()}
    unknown = {_module_name(path) for path in changed if path not in modules_by_file}
    running = {*changed, *(path for path in modules_by_file if unknown & imports.get(path, set()))}
    sources = {path: text for path, text in texts.items() if not path.startswith(PACKAGES)}
    reached, new = set(), set(changed)
    while new:
        reached |= new
        names = {_module_name(path) for path in new}
        # Agents and sample data are named by their files.
        files = [PurePosixPath(path).name for path in new if path.startswith(("tests/", "docs/"))]
        new = {
            path
            for path in sources.keys() - reached
            if imports[path] & names or any(f'{file}"' in sources[path] for file in files)
        }
    folders = {ALWAYS}.union(*(modules_by_file.get(path, ()) for path in running))
    folders |= {path.removesuffix("/conftest.py") for path in reached}
    if any(path.endswith(".md") or path.startswith("docs/") for path in changed):
        folders.add("tests/system/docs")
    product = [path for path in map(PurePosixPath, changed) if path.parts[0] in PACKAGES]
    mirrors = {"tests/unit" / path.parent for path in product}
    subjects = {name for path in product for name in (path.stem, path.parent.name)}
    return [
        str(test)
        for test in map(PurePosixPath, sorted(sources))
        if test.name.startswith("test_")
        and (
            folders & {str(test), *map(str, test.parents)}
            or test.parent in mirrors
            or subjects & {test.stem.removeprefix("test_"), test.parent.name}
        )
    ]


def _module_name(path):
    return path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def _imports(text):
    names = set()
    for node in ast.parse("\n".join(IMPORT.findall(text))).body:
        package = getattr(node, "module", "")
        names |= {package, *(f"{package}.{alias.name}".lstrip(".") for alias in node.names)}
    return names


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("base", nargs="?", default="HEAD", help="the commit to compare with")
    parser.add_argument("--json", action="store_true", help="print a JSON list")
    arguments = parser.parse_args()
    try:
        files = changed_since(arguments.base)
    except subprocess.CalledProcessError:
        parser.error(f"git cannot compare with {arguments.base!r}: name a commit or a branch")
    paths = [
        it for top in (*PACKAGES, "tests", "docs/examples") for it in ROOT.glob(f"{top}/**/*.py")
    ]
    python = {name_of(path): path.read_text() for path in paths}
    tests = touched(files, python, executed.recorded().modules_by_file)
    print(json.dumps(tests) if arguments.json else "\n".join(tests))
