"""Workflows run where the worker and the client of a release use a peer at hand."""

import time

import pytest

from mesh import Client
from mesh.runtime.workers.host import STOP_GRACE_S
from tests.processes.fleet import first_line
from tests.processes.gates import TENANTS, Call
from tests.processes.rig import until
from tests.released.flows import AGENT, EXPECTED, PATIENCE_S, Runs
from tests.released.release import SECOND, THIRD, at_hand, mesh_folder, socket_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.mark.parametrize("release", [SECOND, THIRD], ids=lambda release: release.name)
def test_a_worker_and_a_client_of_the_release_use_a_peer_at_hand(release):
    with mesh_folder() as folder:
        at_hand(folder).mesh("up", "--peers", "1", "--detach")
        older, address = release.at(folder), socket_of(folder, "peer-1")
        with older.running("-m", "mesh.agent.worker", "--socket", address, AGENT):
            with Client(address=address) as client:
                until(lambda: "overdrawn" in str(client.ask("skills")), "the worker", PATIENCE_S)
            Runs(older, address, folder / "logs", EXPECTED).finish_all(address)


def test_a_released_mesh_worker_finishes_its_other_attempts_before_a_stuck_one_is_killed():
    with mesh_folder() as folder:
        at_hand(folder).mesh("up", "--peers", "1", "--detach")
        token = at_hand(folder).mesh("invite", "--workers").rows[0]["token"]
        words = ("-m", "mesh.cli", "worker", token, "--agents", TENANTS, "--json")
        with (
            THIRD.at(folder).running(*words) as worker,
            Client(address=socket_of(folder, "peer-1")) as client,
        ):
            first_line(worker)
            other = Call(client, folder, "buy").begun()
            stuck = Call(client, folder, "in_thread").cancelled()
            time.sleep(2 * STOP_GRACE_S)
            other.finish()
            stuck.until_killed()
