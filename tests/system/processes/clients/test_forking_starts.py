"""An embedded mesh where `subprocess` runs the hooks for forks, as it does under gevent."""

import subprocess
from functools import partial

import pytest

import mesh

pytestmark = pytest.mark.processes


def test_a_mesh_starts_although_starting_a_program_closes_inherited_locks(tmp_path, monkeypatch):
    monkeypatch.setattr(subprocess, "Popen", partial(subprocess.Popen, preexec_fn=lambda: None))
    with mesh.embedded(dir=tmp_path / "state") as client:
        assert client.ask("status")["state"] == "alive"
