"""Which peer leads a task, on how many disks it is, and how it ends, asked at any peer."""

import shutil
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from mesh.client import Client, MeshError
from protocols.identity import peer_of_text
from protocols.machine import SECOND_NS
from protocols.partitions.membership.placement import leader_order
from protocols.partitions.parameters import PartitionParameters
from tests.support.processes.rig import AGENTS, LocalMesh, until

KEPT = str(AGENTS / "kept.py")
COPIES = 3
TAKEN_S = 60.0
"""A busy machine takes its time to elect another leader."""
REPLACED_S = PartitionParameters().replace_ns / SECOND_NS
"""A replica that is lost is replaced only after this long."""

Connect = Callable[[], Client]


def lose(mesh: LocalMesh, name: str) -> None:
    """SIGKILL, and the peer's disk is gone, too."""
    mesh.kill(name)
    shutil.rmtree(mesh.folder.peer_folder(name).path)


def row(connect: Connect, task: str) -> dict[str, Any]:
    """A task as a peer that answers knows it; nothing where none does now."""
    try:
        with connect() as client:
            return client.task(task)
    except MeshError:
        return {}


def until_kept(connect: Connect, task: str, not_by: Sequence[str] = ()) -> str:
    """Waits until a task is on three disks, and gives the name of the peer that leads it."""
    found: dict[str, Any] = {}

    def is_kept() -> bool:
        found.update(row(connect, task))
        return found.get("copies") == COPIES and found["custodian"] not in not_by

    until(is_kept, f"{COPIES} copies of {task}", TAKEN_S + REPLACED_S * bool(not_by))
    return str(found["custodian"])


def until_copying(client: Client) -> None:
    """Wait until every partition has a leader, and three replicas that answer."""

    def is_replicated() -> bool:
        rows = client.ask("partitions")
        return bool(rows) and all(row["healthy"] and len(row["replicas"]) == COPIES for row in rows)

    until(is_replicated, f"{COPIES} replicas of every partition", TAKEN_S)


def until_balanced(mesh: LocalMesh) -> None:
    """Wait until every partition of a mesh of three is healthy and has the leader that it prefers.

    Until then a handover may come at any moment, and the new leader reports a follower as silent
    until that one has answered.
    """
    names = {peer_of_text(entry.id): entry.name for entry in mesh.folder.peers()}

    def is_at_rest(row: dict[str, Any]) -> bool:
        return row["healthy"] and row["leader"] == names[leader_order(row["partition"], names)[0]]

    with mesh.client() as client:
        until(lambda: all(map(is_at_rest, client.ask("partitions"))), "balanced leaders", TAKEN_S)


def until_ended(connect: Connect, task: str) -> Any:
    """Waits until a task is done, and gives its result."""
    until(lambda: row(connect, task).get("state") == "done", f"{task} to be done", TAKEN_S)
    return row(connect, task)["result"]


def marks(path: Path) -> list[str]:
    """What handlers of `agents/kept.py` wrote, a line each."""
    return path.read_text(encoding="utf-8").split("\n")[:-1] if path.exists() else []


def assert_pages_ran_once(path: Path, count: int) -> None:
    """So many steps and children of the workflow `chapters` ran, and none of them twice."""
    ran = Counter(mark for mark in marks(path) if mark.startswith("page"))
    assert ran == {f"page {page}": 1 for page in range(count)}
    children = Counter(mark.split()[0] for mark in marks(path) if mark[0].isdigit())
    assert children == {str(page): 1 for page in range(count)}


def assert_ran_once(path: Path, count: int, lost: str) -> None:
    """So many tasks `numbered` ran; twice only what had begun at the peer that was lost.

    Nobody knows how that ended.
    """
    began: dict[int, list[str]] = {}
    for mark in marks(path):
        number, peer = mark.split()
        began.setdefault(int(number), []).append(peer)
    assert sorted(began) == list(range(count))
    again = {number: peers for number, peers in began.items() if len(peers) > 1}
    assert {number: peers for number, peers in again.items() if peers[:-1] != [lost]} == {}
