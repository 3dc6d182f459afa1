"""`mesh demo` on real peers, as the manual describes it."""

import json
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.slow
@pytest.mark.processes
def test_the_demo_shows_every_part_at_work_and_its_certificate_verifies(tmp_path):
    def mesh(*words):
        command = [sys.executable, "-m", "mesh.cli", *words]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done

    done = mesh("demo", str(Path(json.__file__).parent), "--verify", "--json")
    outcome = json.loads(done.stdout)
    assert (outcome["verified"], len(outcome["peers_killed"])) == (True, 1)
    for part in ("gossip", "auction", "blackboard", "vote", "fault"):
        assert f" s  {part} " in done.stderr
    assert "against: peer-7 (the liar)" in done.stderr
    mesh("verify", "mesh-demo/certificates/01.cert", "--mesh", "mesh-demo/certificates/root.pub")
