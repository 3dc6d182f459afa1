"""Commits, failovers and idling of 16 partitions on three real peers, each with a synced replica.

python -m tests.benchmarks.partitions
"""

import contextlib
import os
import signal
import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import psutil

from tests.benchmarks.figures import Figure, median
from tests.support.processes.partitioned import SETTLE_S, PartitionedMesh, partitioned_mesh
from tests.support.processes.rig import LocalMesh, until

PEERS, PARTITIONS = 3, 16
VALUE_BYTES = 200
LOAD_S = 5.0
IDLE_S = 20.0
IN_FLIGHT = 256
FAILOVERS = 3


def run() -> Iterator[Figure]:
    with (
        tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch,
        partitioned_mesh(Path(scratch) / "mesh", PEERS, PARTITIONS) as mesh,
    ):
        yield idling(mesh)
        yield from commits(mesh, "one after another", in_flight=1)
        yield from commits(mesh, f"{IN_FLIGHT} in flight", IN_FLIGHT)
        for fault in (signal.SIGKILL, signal.SIGSTOP):
            took = [failover_s(mesh, fault) for _ in range(FAILOVERS)]
            note = ", ".join(f"{each:.2f}" for each in took)
            yield Figure(f"from {fault.name} until commits go on", median(took), "s", note=note)


def idling(mesh: LocalMesh) -> Figure:
    time.sleep(IDLE_S)  # until the leaderships are balanced
    before = processor_s(mesh)
    time.sleep(IDLE_S)
    share = (processor_s(mesh) - before) / PEERS / IDLE_S
    return Figure("processor time of an idle peer", 100 * share, "% of a core")


def commits(mesh: PartitionedMesh, name: str, in_flight: int) -> Iterator[Figure]:
    """Commit from inside the peer that leads most partitions, so that no client is measured."""
    leader = mesh.busiest()
    before = processor_s(mesh)
    load = [mesh.led_by(leader), in_flight, LOAD_S, VALUE_BYTES]
    took = mesh.ask(leader, "load", load, SETTLE_S)
    used = processor_s(mesh) - before
    assert took, "the leader changed during the measurement; run it again on a quiet machine"
    percentiles = statistics.quantiles(took, n=100)
    note = ", ".join(f"p{each} {1000 * percentiles[each - 1]:.2f}" for each in (1, 10, 99))
    yield Figure(f"{name}: latency", 1000 * median(took), "ms", note=note)
    yield Figure(f"{name}: rate", len(took) / LOAD_S, "commits/s")
    yield Figure(f"{name}: processor time of all peers", 1e6 * used / len(took), "µs a commit")


def failover_s(mesh: PartitionedMesh, fault: signal.Signals) -> float:
    """Return the time until all partitions that a peer led have committed again."""
    leader = mesh.busiest()
    led = mesh.led_by(leader)
    mesh.paused.add(leader)
    began = time.monotonic()
    mesh.signal(leader, fault)
    for partition in led:
        mesh.commit(partition, b"key", b"value")
    took = time.monotonic() - began
    mesh.paused.clear()
    if fault == signal.SIGKILL:
        until(lambda: not mesh.pid(leader), "the leader to be gone")
        mesh.start(leader)
    else:
        mesh.signal(leader, signal.SIGCONT)
    mesh.converge([leader])
    mesh.wait_replicated()
    return took


def processor_s(mesh: LocalMesh) -> float:
    """Return the time that all threads of a mesh's peers have run, finer than in clock ticks."""
    total_ns = 0
    for name in mesh.names():
        process = psutil.Process(mesh.pid(name))
        for thread in process.threads():
            with contextlib.suppress(FileNotFoundError):
                times = Path(f"/proc/{process.pid}/task/{thread.id}/schedstat").read_text()
                total_ns += int(times.split()[0])
    return total_ns / 1e9


if __name__ == "__main__":
    for figure in run():
        load = f"load {os.getloadavg()[0]:.1f}"
        print(
            f"{figure.name}: {figure.value:.2f} {figure.unit} ({figure.note}; {load})", flush=True
        )
