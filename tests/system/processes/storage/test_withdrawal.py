"""What operators do while one of three real peers has withdrawn for lack of disk space."""

import shutil
import sys

import pytest

from tests.support.processes.rig import local_mesh, until
from tests.support.processes.troubled_disk import TroubledDisk


@pytest.mark.slow
@pytest.mark.skipif(
    sys.platform != "linux" or not shutil.which("cc"), reason="it needs Linux and a C compiler"
)
def test_a_backup_leaves_the_peer_out_and_a_drain_names_its_vote(tmp_path):
    disk, backups = TroubledDisk(tmp_path / "disk"), str(tmp_path / "backups")
    with local_mesh(tmp_path, 3) as mesh:
        mesh.cli("down", "peer-1")
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("LD_PRELOAD", disk.environ["LD_PRELOAD"])
            mesh.cli("up", "--detach")
        with disk.being("full"), mesh.client("peer-2") as client:
            until(lambda: mesh.status("peer-2")["short_of_space"], "the others to notice")
            assert client.options(key="order-1").call("echo", a=1) == {"a": 1}
            assert mesh.cli("backup", backups).row["absent"] == ["peer-1"]
        assert mesh.cli("restore", backups, "--dry-run").row["tasks"]
        assert "mesh electors remove peer-1" in mesh.cli("drain", "peer-1").err
