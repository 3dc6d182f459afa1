"""Partitions on real peers, with real sockets and disks."""

import contextlib
import itertools
import random
import shutil
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

from mesh.runtime.process import launcher
from simulations.reexecute import reexecute
from tests.support.processes.partitioned import SETTLE_S, PartitionedMesh, partitioned_mesh
from tests.support.processes.rig import until

pytestmark = pytest.mark.slow

RETIRED = "partitions.replica-retired"
WRITERS = 2
PAUSE_S = 0.01


class Stream:
    """Commits new rows to one partition after another, and knows which were acknowledged."""

    def __init__(self, mesh: PartitionedMesh) -> None:
        self._mesh = mesh
        self._numbers = itertools.count()
        self.stopped = threading.Event()
        self.acknowledged: list[dict[bytes, bytes]] = [{} for _ in mesh.partitions]

    def run(self) -> None:
        while not self.stopped.wait(PAUSE_S):
            number = next(self._numbers)
            partition, key = number % len(self.acknowledged), b"%d" % number
            value = random.Random(number).randbytes(1_000_000 if number % 201 == 50 else 200)
            self._mesh.commit(partition, key, value)
            self.acknowledged[partition][key] = value

    def wait_for_progress(self) -> None:
        """Wait until every partition has acknowledged a commit that began after this call."""
        before = [len(rows) for rows in self.acknowledged]
        until(
            lambda: all(
                len(rows) >= count + 2
                for rows, count in zip(self.acknowledged, before, strict=True)
            ),
            "commits in all partitions",
            SETTLE_S,
        )


@contextlib.contextmanager
def streaming(mesh: PartitionedMesh) -> Iterator[Stream]:
    stream = Stream(mesh)
    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(stream.run) for _ in range(WRITERS)]
        try:
            stream.wait_for_progress()
            yield stream
        finally:
            stream.stopped.set()
        for writer in writers:
            writer.result()


def replicas_at(mesh: PartitionedMesh, name: str) -> set[bytes]:
    return {each["replica"] for each in mesh.replicas()[name] if not each["is_retired"]}


def assert_replicas_agree(mesh: PartitionedMesh, partition: int) -> None:
    def have_three_answered() -> bool:
        checksums = dict(mesh.ask_leader(partition, "compare", partition))
        assert len(set(checksums.values())) <= 1, f"partition {partition}: {checksums}"
        return len(checksums) >= 3

    until(have_three_answered, f"three checksums of partition {partition}", SETTLE_S)


def test_nothing_acknowledged_is_lost_under_faults(tmp_path: Path) -> None:
    with partitioned_mesh(tmp_path, 5, 16) as mesh:
        names = mesh.names()
        with streaming(mesh) as stream:
            killed = mesh.busiest()
            mesh.kill(killed)
            backup = shutil.copytree(mesh.store(killed).parent, tmp_path / "backup")
            stream.wait_for_progress()
            mesh.start(killed)
            mesh.wait_replicated()

            paused = mesh.busiest()
            mesh.paused.add(paused)
            mesh.signal(paused, signal.SIGSTOP)
            stream.wait_for_progress()
            mesh.signal(paused, signal.SIGCONT)
            mesh.paused.clear()
            mesh.wait_replicated()

            for name in names:
                mesh.signal(name, signal.SIGKILL)
            until(lambda: not launcher.running(mesh.folder), "all peers to be gone")
            mesh.start(*names)
            stream.wait_for_progress()
            mesh.wait_replicated()
            assert [event for name in names for event in mesh.events(name, RETIRED)] == []

            # The backup is older than votes and entries that this peer has acknowledged since.
            before = replicas_at(mesh, killed)
            mesh.kill(killed)
            shutil.rmtree(mesh.store(killed).parent)
            shutil.copytree(backup, mesh.store(killed).parent)
            mesh.start(killed)
            stream.wait_for_progress()
            mesh.wait_replicated()
            until(lambda: mesh.events(killed, RETIRED), "the copy's replicas to retire")
            assert all("older copy" in each["reason"] for each in mesh.events(killed, RETIRED))
            assert not before & replicas_at(mesh, killed)

            wiped = mesh.busiest()
            mesh.kill(wiped)
            for file in mesh.store(wiped).parent.glob("partitions.db*"):
                file.unlink()
            mesh.store(wiped).touch()
            mesh.start(wiped)
            stream.wait_for_progress()
            mesh.wait_replicated()

        for partition in mesh.partitions:
            assert mesh.rows(partition) == stream.acknowledged[partition]
            assert_replicas_agree(mesh, partition)
        assert [event for name in names for event in mesh.events(name, "core.blamed")] == []


def test_a_peer_that_stops_hands_over_and_its_recording_replays(tmp_path: Path) -> None:
    with partitioned_mesh(tmp_path, 3, 4) as mesh:
        with streaming(mesh):
            assert_replicas_agree(mesh, 0)
        leader = mesh.busiest()
        led = mesh.led_by(leader)
        ended = len(mesh.events(leader, "partitions.leadership-ended"))
        assert mesh.rows(led[0])
        assert launcher.stop(mesh.folder, [leader]) == []
        handed = mesh.events(leader, "partitions.leadership-ended")[ended:]
        assert {each["partition"] for each in handed} >= set(led)
        assert not mesh.events(leader, "partitions.committed")
        assert not mesh.store(leader).with_name("partitions.db-wal").exists()
        assert reexecute(mesh.folder.peer_folder(leader).recording).ending == "closed"


def test_a_damaged_row_stops_the_peer_even_if_a_query_finds_it(tmp_path: Path) -> None:
    with partitioned_mesh(tmp_path, 1, 1) as mesh:
        mesh.commit(0, b"key", b"a sound value")
        mesh.ask_leader(0, "compare", 0)  # which waits until the row is applied
        launcher.stop(mesh.folder, ["peer-1"])
        store = mesh.store("peer-1")
        # The log holds the value too, but behind other bytes than the row does.
        sound = store.read_bytes()
        at = [i for i in range(len(sound)) if sound.startswith(b"a sound value", i)]
        (row,) = [i for i in at if sound[i - 2 : i] != b"\xc4\x0d"]
        store.write_bytes(sound[:row] + b"A" + sound[row + 1 :])
        mesh.start("peer-1")
        until(lambda: mesh.ask("peer-1", "rows", 0) or not mesh.pid("peer-1"), "the peer to stop")
        assert f"peer-1 stops: the partition store {store} is damaged" in mesh.log("peer-1")
        assert "Traceback" not in mesh.log("peer-1")


def test_a_write_that_fails_stops_the_peer_and_is_not_acknowledged(tmp_path: Path) -> None:
    with partitioned_mesh(tmp_path, 1, 1) as mesh:
        mesh.commit(0, b"small", b"1")
        psutil.Process(mesh.pid("peer-1")).rlimit(psutil.RLIMIT_FSIZE, (2_000_000, 2_000_000))
        large = random.Random(1).randbytes(3_000_000)
        assert mesh.ask("peer-1", "commit", [0, [[b"large", large]]]) is None
        until(lambda: not mesh.pid("peer-1"), "the peer to stop")
        assert "peer-1 stops: cannot write to the partition store" in mesh.log("peer-1")
        mesh.start("peer-1")
        assert mesh.rows(0) == {b"small": b"1"}
