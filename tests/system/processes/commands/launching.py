"""Starts `mesh offer` and `mesh lock`, and the programs that drive real coding agents."""

import contextlib
import json
import os
import shutil
import subprocess
import sys

import pytest

from tests.support.paths import ROOT
from tests.support.processes.fleet import first_line
from tests.support.processes.rig import start_cli

APART = ("unshare", "-rnp", "--fork", "--kill-child", "--mount-proc")


@contextlib.contextmanager
def launched(verb, mesh, name, *words, command, **how):
    """Start a verb with a shell script or a list of words, and kill it at the end."""
    command = ["sh", "-c", command] if isinstance(command, str) else command
    folder = [] if mesh is None else ["--dir", str(mesh.path)]
    with start_cli(verb, name, *folder, *words, "--", *command, **how) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def offered(mesh, skill, *words, command, token="", **how):
    """Offer a command at a local peer, or as a remote worker if there is a token."""
    how["environ"] = {"MESH_WORKER_TOKEN": token, **how.get("environ", {})}
    folder = None if token else mesh
    with launched("offer", folder, skill, "--json", *words, command=command, **how) as process:
        process.peer = first_line(process)["peer"]
        yield process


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
