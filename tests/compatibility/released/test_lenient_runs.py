"""A run that began without `strict` in release 0.6 stays lenient, and a new one is strict."""

from functools import partial

import pytest

from mesh import Client
from tests.compatibility.released.forms import upgraded
from tests.compatibility.released.work.flows import PATIENCE_S, result_of
from tests.support.processes.rig import until
from tests.support.releases.release import EIGHTH, PROGRAMS, at_hand, mesh_folder, socket_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def suspended(name, version):
    task = version.mesh("submit", "order", f"path={version.folder / name}").rows[0]["task"]

    def is_suspended():
        return version.mesh("task", task).rows[0]["state"] == "waiting"

    until(is_suspended, "the run to be suspended", PATIENCE_S)
    return task


def test_a_run_that_logs_the_time_goes_on_by_its_own_rules():
    with mesh_folder() as folder:
        agents = [PROGRAMS / "open_runs/logbook.py"]
        old = upgraded(EIGHTH, folder, agents, partial(suspended, "old"))
        new = suspended("new", at_hand(folder))
        with Client(address=socket_of(folder, "peer-1")) as client:
            client.send(old, "go", "gone")
            client.send(new, "go", "gone")
            assert result_of(client, old) == "gone"
            assert "it was given the recorded outcome" in client.task(old)["warnings"][0]
            until(lambda: client.task(new)["state"] == "dead", "the new run to stop", PATIENCE_S)
            assert client.task(new)["error"]["kind"] == "WorkflowChanged"
        assert len((folder / "old").read_text().splitlines()) == 1
