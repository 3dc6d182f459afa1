"""A peer that has just restarted does not deny the skills of members that it has yet to meet."""

import signal
from concurrent.futures import ThreadPoolExecutor, wait
from types import SimpleNamespace

import pytest
import trio

from mesh.runtime.process import launcher
from mesh.runtime.upgrades.rejoining import REJOIN_S, Rejoining
from tests.support.processes.rig import STARTING_S, local_mesh, until
from tests.support.releases.rolling_work import SOURCE


async def test_a_member_that_stays_away_is_expected_only_for_a_while(autojump_clock):
    gossip = SimpleNamespace(record_of={}.get, remembered_names=lambda: {b"id": "bert"})
    rejoining = Rejoining(gossip)
    assert not rejoining.is_over
    await trio.sleep(REJOIN_S)
    assert rejoining.is_over


@pytest.mark.slow
@pytest.mark.processes
def test_a_call_waits_until_its_restarted_peer_has_met_the_others(tmp_path):
    (source := tmp_path / "shop.py").write_text(SOURCE)
    with local_mesh(tmp_path, 2, [str(source)]) as mesh, ThreadPoolExecutor(1) as threads:
        mesh.kill("peer-2")
        mesh.folder.update_peer("peer-2", agents=[])
        mesh.signal("peer-1", signal.SIGSTOP)
        launcher.start(mesh.folder, ["peer-2"])
        until(lambda: mesh.status("peer-2"), "the restart", STARTING_S)
        with mesh.client("peer-2") as client:
            call = threads.submit(client.call, "price", n=2)
            wait([call], timeout=1)
            mesh.signal("peer-1", signal.SIGCONT)
            assert call.result(STARTING_S) == 4
