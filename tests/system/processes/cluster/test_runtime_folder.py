"""The folder of the sockets is the system's, and goes while peers run."""

import shutil
from pathlib import Path

import pytest

from mesh.local.ipc.discovery import running_meshes
from tests.support.processes.rig import local_mesh, until


@pytest.mark.slow
def test_a_peer_whose_runtime_folder_is_cleaned_away_is_found_and_works_again(
    tmp_path: Path,
) -> None:
    with local_mesh(tmp_path, 1) as mesh:
        with mesh.client() as client:
            client.call("hang", seconds=0.0)  # its worker runs from now on
        shutil.rmtree(mesh.folder.runtime_dir())
        until(lambda: mesh.status("peer-1"), "the peer to answer again")
        assert mesh.path in running_meshes()
        (worker,) = mesh.workers("peer-1")
        worker.kill()
        with mesh.client() as client:
            assert client.call("hang", seconds=0.0) == 0.0
