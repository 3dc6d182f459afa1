"""The manual's lines for trackers, and a team's week against a real Gitea."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes.apart import APART, run_apart
from tests.system.processes.crew import tracker_lines

GITEA = os.environ.get("MESH_GITEA") or shutil.which("gitea")


@pytest.mark.slow
@pytest.mark.parametrize("tracker", ["gitea", "gh issue", "gh api", "glab api"])
def test_the_manuals_line_lists_exactly_the_wanted_issues_or_fails(tracker, tmp_path, monkeypatch):
    if GITEA:
        monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{Path(GITEA).parent}")

    seen = run_apart(
        tracker_lines, tracker, needs=[tracker.split()[0], "jq", "curl"], home=tmp_path
    )

    items = {"1": [], "2": [], "3": [], "4": ["1", "2", "3"], "7": []}
    assert seen["all"] == [items, ["issue 6"], []]
    assert seen["unknown"] == [{}, [], []]
    assert set(seen["failing"]) == {None}


@pytest.mark.slow
@pytest.mark.skipif(
    not (GITEA and all(map(shutil.which, ("unshare", "ip", "jq", "curl")))),
    reason="it needs Gitea, on the PATH or in MESH_GITEA, and unshare, ip, jq and curl",
)
def test_a_teams_week(tmp_path):
    week = (sys.executable, "-m", "tests.system.processes.crew.forge_week", GITEA, str(tmp_path))
    ran = subprocess.run(
        [*APART, "sh", "-c", 'ip link set lo up && "$@"', "sh", *week],
        cwd=Path(__file__).parents[4], capture_output=True, text=True, check=False,
    )  # fmt: skip

    assert (ran.returncode, ran.stdout.split()[-1:]) == (0, ["Friday"]), ran.stdout + ran.stderr
