"""Peers without readers get every write of a busy mesh, while peers die, pause and are cut off."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.namespaces.faults import (
    PATIENCE_S,
    cut_off,
    killed,
    name_of,
    named_hosts,
    paused,
)
from tests.support.namespaces.lan_mesh import all_see_all
from tests.support.paths import ROOT
from tests.support.processes.rig import until
from tests.system.namespaces.five_hosts import NAMES

pytestmark = [pytest.mark.slow, pytest.mark.namespaces]

BURST, THREADS = 150, 16
SITE = """
from pathlib import Path
from protocols.blackboard.writes import pushes

def send_batch(self, send=pushes.Pushes.send_batch):
    if self.due is not None:
        Path(__file__).with_name("batched").touch()
    send(self)

pushes.BUSY_RATE, pushes.Pushes.send_batch = 2, send_batch
"""
"""Makes the mesh count as busy on a slow machine too, and leaves a sign of the batches."""


def test_every_acknowledged_write_reaches_every_peer(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(SITE)
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{ROOT}")
    numbers, written = itertools.count(), []

    def write_at(host):
        keys = [f"load/{number}" for number in itertools.islice(numbers, BURST)]
        with host.mesh.client(name_of(host)) as client, ThreadPoolExecutor(THREADS) as threads:
            list(threads.map(lambda key: client.board.put(key, 1), keys))
        written.extend(keys)

    with named_hosts(tmp_path / "lan", NAMES, founding=("--partitions", "1")) as network:
        home, *others = network.hosts
        for fault, host in zip((killed, paused, cut_off), others[-3:], strict=True):
            write_at(host)
            with fault(host):  # It has just written, so it may still hold a batch.
                write_at(home)
            until(lambda: all_see_all(network), "all to see all again", PATIENCE_S)
        assert (tmp_path / "batched").exists()
        for host in network.hosts:
            with host.mesh.client(name_of(host)) as client:
                until(
                    lambda client=client: all(map(client.board.get, written)),
                    "every write",
                    PATIENCE_S,
                )
