"""Workflows end in a simulated mesh as they do at real peers."""

import re
from pathlib import Path

import pytest

from mesh.client import Client, Refused
from mesh.testing import LocalMesh
from tests.support.processes import rig
from tests.verification.parity import flows

ID = re.compile(r"task \w+")


def ends(client: Client) -> dict[str, object]:
    """What a caller sees of each end, but for ids and places."""
    found: dict[str, object] = {}
    for skill in ("steps", "failures", "spent", "in_a_step", "goes_on"):
        end = client.submit(skill).outcome(rig.PATIENCE_S)
        assert not isinstance(end.error, Refused)
        message = "" if end.error is None else end.error.message.partition("\n")[0]
        kind = "" if end.error is None else end.error.kind
        found[skill] = (end.state, end.value, kind, ID.sub("task", message))
    return found


@pytest.mark.processes
def test_workflows_end_here_as_at_real_peers(tmp_path: Path) -> None:
    with rig.local_mesh(tmp_path, 1, [flows.__file__]) as mesh, mesh.client() as client:
        real = ends(client)
    assert real["steps"][0] == "done"
    with LocalMesh(peers=1, agents=flows.agent) as mesh:
        assert ends(mesh.client) == real
