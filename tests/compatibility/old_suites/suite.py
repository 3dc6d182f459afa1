"""A release's own tests and examples, in a tree whose packages are copies of today's.

The release's packages are never exported, and the tree has an environment of its own. So no process
of a test can import the release's code or today's tests, and edits during a run do not affect it.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.releases.environments import inherited_variables, make_environment
from tests.support.tree import PACKAGES

EARLY_AREAS = ("tests/testing", "tests/bounds", "tests/access", "tests/tokens")
"""Where the behaviour tests were before there was `tests/behaviour`."""
OUTCOMES = ("deselected", "unfinished", "skipped", "passed", "failed")
"""If several are recorded for a test, the last of these counts."""
PASSING = (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED)
FAILING = (pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.USAGE_ERROR)


class CannotRunError(Exception):
    """The tests could not be run, so there is no verdict."""


class Suite:
    def __init__(self, release, folder, rigs=()):
        """Export a release into a folder, with today's version of the files in `rigs`."""
        if not release.is_in_history():
            raise CannotRunError(f"this checkout lacks {release.commit}: fetch the whole history")
        self.tree = folder / "tree"
        release.export(self.tree, without=PACKAGES)
        for package in PACKAGES:
            shutil.copytree(ROOT / package, self.tree / package)
        for rig in rigs:
            shutil.copy(ROOT / rig, self.tree / rig)
        shutil.copy(Path(__file__).with_name("recorder.py"), self.tree / "outcome_recorder.py")
        self.python = make_environment(folder / "environment", self.tree, ROOT)

    def areas(self):
        """Return the folders of its behaviour tests and examples, by their names."""
        folders = sorted(self.tree.glob("tests/behaviour/[!_]*"))
        folders += [self.tree / each for each in (*EARLY_AREAS, "docs/examples")]
        return {it.name: str(it.relative_to(self.tree)) for it in folders if it.is_dir()}

    def paths(self, wanted):
        """Return the path of each wanted area, file or test, or those of all areas."""
        areas = self.areas()
        paths = [areas.get(each, each.rstrip("/")) for each in wanted or areas]
        for path in paths:
            file = (self.tree / path.partition("::")[0]).resolve()
            if not (file.exists() and file.is_relative_to(self.tree.resolve())):
                raise CannotRunError(
                    f"the release has no area or file {path}. Its areas are {', '.join(areas)}"
                )
        return paths

    def run(self, paths, options):
        """Run pytest, with its progress on stderr, and return each test's outcome and message.

        Each path gets its own run, because a `conftest.py` that cannot be imported ends a run.
        """
        outcomes = {}
        for number, path in enumerate(paths, 1):
            print(f"[{number}/{len(paths)}] {path}", file=sys.stderr, flush=True)
            outcomes |= self._run_pytest([*options, path])
        if all(outcome in ("deselected", "skipped") for outcome, _ in outcomes.values()):
            raise CannotRunError("no test has run. Slow ones need --slow")
        return outcomes

    def _run_pytest(self, arguments):
        recorded = self.tree / "outcomes.jsonl"
        recorded.write_text("")
        variables = {"MESH_SEED": "1", **inherited_variables()}
        variables = {name: it for name, it in variables.items() if not name.startswith("PYTEST_")}
        variables["PATH"] = f"{self.python.parent}{os.pathsep}{variables['PATH']}"
        command = [self.python, "-m", "pytest", "-p", "outcome_recorder", "--tb=short", "-rN"]
        command += ["--continue-on-collection-errors", *arguments]
        ended = subprocess.run(command, cwd=self.tree, env=variables, stdout=2, check=False)
        rows = [json.loads(line) for line in recorded.read_text().splitlines()]
        rows.sort(key=lambda row: OUTCOMES.index(row[1]))
        has_failed = any(outcome == "failed" for _, outcome, _ in rows)
        if ended.returncode not in (FAILING if has_failed else PASSING):
            raise CannotRunError(f"pytest ended with status {ended.returncode}; see its output")
        return {test: (outcome, message) for test, outcome, message in rows}
