"""Runs other systems' programs in a network namespace that has only loopback."""

import json
import os
import shutil
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

APART = ("unshare", "-rnp", "--fork", "--kill-child", "--mount-proc")


def run_apart(module, *words, needs, home):
    """Run a module in a namespace with loopback only, and return the JSON that it prints."""
    if missing := [name for name in (*needs, "ip", APART[0]) if not shutil.which(name)]:
        pytest.skip(f"it needs {', '.join(missing)} on the PATH")
    # The agents get none of this user's accounts and settings.
    env = {"PATH": os.environ["PATH"], "HOME": str(home), "PYTHONPATH": str(ROOT)}
    command = [*APART, sys.executable, "-m", module.__name__, *words, str(home)]
    ran = subprocess.run(command, env=env, cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert ran.returncode == 0, ran.stderr
    return json.loads(ran.stdout)
