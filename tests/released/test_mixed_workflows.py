"""Workflows run where the worker and the client of commit addc65ee use a peer at hand."""

import pytest

from mesh import Client
from tests.processes.rig import until
from tests.released.flows import AGENT, EXPECTED, PATIENCE_S, Runs
from tests.released.release import SECOND, at_hand, mesh_folder, socket_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def finish_all(runs, address):
    with Client(address=address) as client:
        for name in EXPECTED:
            runs.resume(client, name)
        for name in EXPECTED:
            runs.check(client, name)


def test_a_worker_and_a_client_of_the_release_use_a_peer_at_hand():
    with mesh_folder() as folder:
        at_hand(folder).mesh("up", "--peers", "1", "--detach")
        older, address = SECOND.at(folder), socket_of(folder, "peer-1")
        with older.running("-m", "mesh.agent.worker", "--socket", address, AGENT):
            with Client(address=address) as client:
                until(lambda: "overdrawn" in str(client.ask("skills")), "the worker", PATIENCE_S)
            finish_all(Runs(older, address, folder / "logs", EXPECTED), address)
