"""A mesh in the test's process. Scans run on made-up peers, and the swarm in a `LocalMesh`."""

import random
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from mesh.agent.process.loading import load_agents
from mesh.demo.face import AGENTS_BY_PEER
from mesh.local.errors import TaskFailed
from mesh.local.ipc.codec import encode_value
from mesh.testing import LocalMesh


class Ended(NamedTuple):
    """How one task ended."""

    task: str
    state: str
    value: Any
    error: Any
    attempts: int
    producer: str | None


def swarm_of(placed: dict[str, list[Path]], seed: int = 1) -> LocalMesh:
    """The demo's agents on simulated peers."""
    agents = {
        peer: [each for file in files for each in load_agents(str(file), own_process=False)]
        for peer, files in placed.items()
    }
    return LocalMesh(peers=len(agents), agents=agents, seed=seed)


class Rehearsal:
    """Runs each skill where a peer that hosts it is alive, in a shuffled order."""

    def __init__(self, swarm: LocalMesh, seed: int = 1, failing: Iterable[str] = ()) -> None:
        self.swarm = swarm
        self.rng = random.Random(seed)
        self.failing = set(failing)
        self.killed: list[str] = []
        self.called: list[str] = []
        self.attempts: Iterator[int] = iter(())
        """How many attempts the first scans take. All scans may end before the kill is made."""
        self.pause_s = 0.0
        """The virtual time that the swarm gets after each post."""
        self._hosted: dict[str, list[str]] = {}
        self._skills: dict[str, Any] = {}
        for peer, files in AGENTS_BY_PEER.items():
            for file in files:
                for agent in load_agents(str(file), own_process=False):
                    for (name, _), skill in agent.skills.items():
                        self._skills[name] = skill
                        self._hosted.setdefault(name, []).append(peer)

    def connect(self) -> "RehearsedClient":
        return RehearsedClient(self)

    def kill(self, peer: str) -> None:
        self.killed.append(peer)

    def root_public(self) -> bytes:
        return b"root"

    def run(self, skill: str, inputs: dict[str, Any]) -> Ended:
        """One task, through the very encodings that a worker uses."""
        self.called.append(skill)
        if skill == "post_findings":
            posted = self.swarm.client.call(skill, **inputs)
            self.swarm.run(self.pause_s)
            return Ended("t", "done", posted, None, 1, None)
        signature = self._skills[skill].signature
        hosts = [peer for peer in self._hosted[skill] if peer not in self.killed]
        assert hosts, f"nobody is left for {skill}"
        if str(inputs.get("path")) in self.failing:
            error = TaskFailed("t", "dead", "Crash", "the worker died", 4)
            return Ended("t", "dead", None, error, 4, None)
        attempts = next(self.attempts, 1) if skill.startswith("scan_") else 1
        handler_inputs = signature.read_input(encode_value(inputs))
        value = signature.write_output(self._skills[skill].function(**handler_inputs))
        plain = msgspec.msgpack.decode(value)
        return Ended("t", "done", plain, None, attempts, self.rng.choice(hosts))


class RehearsedClient:
    """What `mesh.Client` is to the demo."""

    def __init__(self, mesh: Rehearsal) -> None:
        self._mesh = mesh

    @property
    def home(self) -> str:
        return next(name for name in AGENTS_BY_PEER if name not in self._mesh.killed)

    def map_unordered(
        self, skill: str, inputs: Iterable[dict[str, Any]]
    ) -> Iterator[tuple[int, Ended]]:
        numbered = list(enumerate(inputs))
        random.Random(self._mesh.rng.random()).shuffle(numbered)
        for index, each in numbered:
            yield index, self._mesh.run(skill, each)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._mesh.swarm.client, name)

    def reactions(self) -> list[dict[str, Any]]:
        """The demo asks for these once in each poll, so virtual time passes here."""
        self._mesh.swarm.run(0.25)
        return self._mesh.swarm.client.reactions()

    def peers(self) -> list[dict[str, Any]]:
        return [
            {
                "name": name,
                "skills": [file.stem for file in AGENTS_BY_PEER[name]],
                "state": "dead" if name in self._mesh.killed else "alive",
            }
            for name in AGENTS_BY_PEER
        ]

    def close(self) -> None:
        pass
