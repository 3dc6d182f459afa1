"""The daily comparison, and what the metrics and `mesh doctor` make of a peer's disk."""

from types import SimpleNamespace

import trio
import trio.testing

from mesh.cli.doctor import disks
from mesh.runtime import disk_health, ticks
from mesh.runtime.disk_health import SCRUB_S, SETTLE_S, DiskHealth
from mesh.telemetry.health_metrics import of_peer
from protocols.errors import Refused
from protocols.partitions.events import ReplicaRetired
from protocols.partitions.replica.repair import FAULTY


def shown(health):
    status = {"disk": health.status()}
    checks = [each.check for each in disks.look([SimpleNamespace(name="anna", status=status)])]
    return checks, [name for name, _, value in of_peer(status, {}, {}) if value]


def test_slow_syncs_are_exported():
    assert shown(DiskHealth(None, None, lambda: 2.0, ())) == ([], ["mesh_disk_sync_seconds"])


def test_only_a_faulty_replica_counts_as_damage():
    health = DiskHealth(None, None, lambda: None, ())
    health.notify(ReplicaRetired(3, "the partition was recovered"))
    assert shown(health) == ([], [])
    health.notify(ReplicaRetired(3, FAULTY))
    assert shown(health) == (["disk-damage"], ["mesh_disk_damage_timestamp_seconds"])


def test_every_partition_has_one_turn_in_a_day(monkeypatch):
    clock = SimpleNamespace(time=trio.current_time, time_ns=lambda: int(trio.current_time() * 1e9))
    for module in (disk_health, ticks):
        monkeypatch.setattr(module, "time", clock)
    turns = []

    def submit(command):
        turns.append(command.partition)
        raise Refused("NotLeader", "another peer leads it")

    async def day():
        health = DiskHealth(SimpleNamespace(submit=submit), SimpleNamespace(count=16), None, ())
        with trio.move_on_after(SETTLE_S + SCRUB_S):
            await health.run()

    trio.run(day, clock=trio.testing.MockClock(autojump_threshold=0))
    assert sorted(turns) == list(range(16))
