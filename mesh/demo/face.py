"""What the demo needs of a mesh: a few calls, and a way to kill a peer.

The command line gives the real mesh; tests give one that lives in their process.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Protocol

from mesh.demo.findings import Finding
from mesh.local.generated.board import Board

AGENTS = Path(__file__).parent / "agents"

_HOSTED = {
    "peer-1": ("planner", "merger", "security", "evidence", "juror"),
    "peer-2": ("lint", "exposure", "clerk", "juror"),
    "peer-3": ("security", "complexity", "idiom", "juror"),
    "peer-4": ("security", "complexity", "evidence", "clerk", "juror"),
    "peer-5": ("planner", "merger", "lint", "exposure", "idiom", "juror"),
}
LIAR = "peer-7"
_MORE = {"peer-6": ("juror",), LIAR: ("liar",)}
"""With a liar there are seven peers: a peer is killed besides, and f = 2 of them may fail."""

AGENTS_BY_PEER: dict[str, list[Path]] = {
    peer: [AGENTS / f"{name}.py" for name in names] for peer, names in _HOSTED.items()
}
"""The agent files of each of the five peers. Every agent has two peers at least, so
that any one may die; the three specialists share no peer with all of their kind."""


def placed(liar: bool) -> dict[str, list[Path]]:
    """The agent files of each peer, with a juror that lies where one is wanted."""
    more = {peer: [AGENTS / f"{name}.py" for name in names] for peer, names in _MORE.items()}
    return {**AGENTS_BY_PEER, **(more if liar else {})}


class Outcome(Protocol):
    """How one task ended. `producer` is the peer that did it, by name or id."""

    @property
    def task(self) -> str:
        """Its id."""

    @property
    def state(self) -> str:
        """``done``, or another word for not."""

    @property
    def value(self) -> Any:
        """What its handler returned, as plain values."""

    @property
    def error(self) -> Any:
        """What went wrong, where it did."""

    @property
    def attempts(self) -> int:
        """How many attempts were made."""

    @property
    def producer(self) -> str | None:
        """The peer whose attempt counts."""


class DemoClient(Protocol):
    """The part of `mesh.Client` that the demo uses."""

    @property
    def home(self) -> str:
        """The name of the peer that keeps its tasks."""

    def map_unordered(
        self, skill: str, inputs: Iterable[dict[str, Any]]
    ) -> Iterator[tuple[int, Outcome]]:
        """One task per input; each with its index as it ends."""

    @property
    def board(self) -> Board:
        """The blackboard."""

    def reactions(self) -> list[dict[str, Any]]:
        """How many tasks of each reaction are pending, and how many have failed."""

    def why(self, task: str, /) -> dict[str, Any]:
        """A task's attempts, with the auction of each."""

    def tasks(self, *states: str, skill: str) -> list[dict[str, Any]]:
        """The newest tasks of a skill in these states."""

    def peers(self) -> list[dict[str, Any]]:
        """Every peer as the mesh sees it: at least ``name``, ``state`` and ``skills``."""

    def close(self) -> None:
        """Lets go of the connection."""


class DemoMesh(Protocol):
    """A mesh of the peers of `AGENTS_BY_PEER`, up and converged."""

    def connect(self) -> DemoClient:
        """A client of its own for whoever asks: each thread of the demo does."""

    def kill(self, peer: str) -> None:
        """SIGKILL for a peer, by name; its disk is gone, too."""

    def root_public(self) -> bytes:
        """The file with the mesh's public root key."""


class Explainer(Protocol):
    """Explains a finding to people. A language model may stand behind it."""

    def explain(self, finding: Finding, source: str) -> str | None:
        """A paragraph of Markdown, or None for nothing to say.

        Args:
            finding: what to explain.
            source: the lines around it.
        """
