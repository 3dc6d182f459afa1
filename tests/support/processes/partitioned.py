"""A mesh of real peers with partitions, and a client that commits to them."""

import contextlib
import json
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
from mesh.runtime.process import launcher
from mesh.storage.founding import FoundingSettings
from tests.support.paths import ROOT
from tests.support.processes.rig import PATIENCE_S, POLL_S, RUNNING, LocalMesh, until

ANSWER_S = 5.0
SETTLE_S = 4 * PATIENCE_S


class PartitionedMesh(LocalMesh):
    """Peers that `partition_peers.py` starts.

    Attributes:
        paused: The peers that are not asked, because they would not answer.
    """

    program = "tests.support.processes.partition_peers"

    def found(self, peers: int, partitions: int) -> None:
        launcher.prepare(self.path, peers, [], founding=FoundingSettings(partitions))
        self.partitions = range(partitions)
        self.paused: set[str] = set()
        self._voters = min(3, peers if peers % 2 else peers - 1)
        self._leaders: dict[int, str] = {}

    def store(self, name: str) -> Path:
        return self.folder.peer_folder(name).store

    def start(self, *names: str) -> None:
        command = [sys.executable, "-m", self.program, str(self.path), *names]
        subprocess.run(command, cwd=ROOT, check=True, timeout=SETTLE_S)

    def ask(self, name: str, verb: str, arguments: Any = None, timeout_s: float = ANSWER_S) -> Any:
        """Return a peer's answer, or None if it refuses or does not answer."""
        if name in self.paused:
            return None
        try:
            return ask(self.socket(name), verb, arguments, timeout_s)
        except (NoAnswer, QuestionRefused):
            return None

    def ask_leader(self, partition: int, verb: str, arguments: Any) -> Any:
        """Ask one peer after another until the partition's leader has answered."""
        ends = time.monotonic() + SETTLE_S
        while time.monotonic() < ends:
            for name in sorted(self.names(), key=lambda each: each != self._leaders.get(partition)):
                if (answer := self.ask(name, verb, arguments)) is not None:
                    self._leaders[partition] = name
                    return answer
            time.sleep(POLL_S)
        raise AssertionError(f"partition {partition} has no leader: {self.replicas()}")

    def commit(self, partition: int, key: bytes, value: bytes) -> None:
        self.ask_leader(partition, "commit", [partition, [[key, value]]])

    def rows(self, partition: int) -> dict[bytes, bytes]:
        return dict(self.ask_leader(partition, "rows", partition))

    def replicas(self) -> dict[str, list[dict[str, Any]]]:
        return {name: self.ask(name, "replicas") or [] for name in self.names()}

    def led_by(self, name: str) -> list[int]:
        replicas = self.ask(name, "replicas") or []
        return [each["partition"] for each in replicas if each["role"] == "leader"]

    def busiest(self) -> str:
        """Return the peer that leads most partitions."""
        return max(self.names(), key=lambda name: len(self.led_by(name)))

    def wait_replicated(self) -> None:
        """Wait until every partition has a leader, and all its voters run and are complete."""

        def is_replicated() -> bool:
            time.sleep(10 * POLL_S)
            replicas = [each for held in self.replicas().values() for each in held]
            sound = {e["replica"] for e in replicas if e["is_complete"] and not e["is_retired"]}
            return set(self.partitions) == {
                each["partition"]
                for each in replicas
                if each["role"] == "leader"
                and len(each["voters"]) == self._voters
                and sound.issuperset(each["voters"])
            }

        until(is_replicated, "all partitions to have their voters", SETTLE_S)

    def events(self, name: str, kind: str) -> list[dict[str, Any]]:
        lines = self.folder.peer_folder(name).events.read_text().splitlines()
        return [json.loads(line) for line in lines if f'"{kind}"' in line]


@contextlib.contextmanager
def partitioned_mesh(path: Path, peers: int, partitions: int) -> Iterator[PartitionedMesh]:
    """A running mesh whose peers are all founders. It is stopped at the end."""
    mesh = PartitionedMesh(path / ".mesh")
    RUNNING.append(mesh)
    try:
        mesh.found(peers, partitions)
        mesh.start(*mesh.names())
        mesh.wait_replicated()
        yield mesh
    finally:
        try:
            mesh.down()
        finally:
            RUNNING.remove(mesh)
