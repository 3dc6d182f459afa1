"""A large run that was handled in portions survives going back to commit cc0032d2."""

import pytest

from mesh import Client
from tests.compatibility.released.flows import PATIENCE_S
from tests.support.processes.rig import until
from tests.support.releases.release import PROGRAMS, THIRD, at_hand, mesh_folder

pytestmark = [pytest.mark.slow, pytest.mark.processes]
COUNT = 1300


def test_a_large_run_goes_back_before_the_upgrade_is_finalised():
    with mesh_folder() as folder:
        older, newer, log = THIRD.at(folder), at_hand(folder), folder / "log"
        up = ("up", "--agents", str(PROGRAMS / "fan_out.py"), "--detach")
        older.mesh(*up, "--peers", "1")
        older.stop("down")
        newer.mesh(*up)
        with Client(dir=folder / "mesh") as client:
            task = client.submit("fan_out", log=str(log), count=COUNT).id
            until(lambda: log.with_suffix(".done").exists(), "the children", PATIENCE_S)
        newer.stop("kill -9")
        newer.mesh(*up)
        assert newer.mesh("upgrade", "status", "--wait").rows[0]["mesh_version"] == 8
        newer.mesh("task", task)
        newer.stop("kill -9")
        older.mesh(*up)
        older.mesh("send", task, "go", "1")
        with Client(dir=folder / "mesh") as client:
            until(lambda: client.task(task)["state"] == "done", "the run", PATIENCE_S)
            assert client.task(task)["result"] == sum(range(COUNT))
        assert sorted(map(int, log.read_text().split())) == list(range(COUNT))
