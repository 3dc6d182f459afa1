"""Agents that call agents, whose peers are all killed: one of each goes on, and none is left."""

import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import psutil
import pytest

from protocols.machine import SECOND_NS
from protocols.tasks.parameters import TaskParameters
from tests.support.processes.rig import AGENTS, LocalMesh, local_mesh, until, until_done

TREE = str(AGENTS / "tree.py")
ONE_OF_EACH = {"root": 1, "middle": 1, "leaf": 1}
POISON_S = TaskParameters().poison_ns / SECOND_NS


class Marks:
    """What the handlers of a run said of themselves."""

    def __init__(self, folder: Path) -> None:
        self.path, self.gate = folder / "marks", folder / "gate"

    @property
    def inputs(self) -> dict[str, str]:
        return {"path": str(self.path), "gate": str(self.gate)}

    @property
    def running(self) -> dict[str, int]:
        """How many handlers of each name run now, in processes that are alive."""
        lines = self.path.read_text().splitlines() if self.path.exists() else []
        count: Counter[tuple[str, str]] = Counter()
        for line in lines:
            what, name, pid = line.split()
            count[name, pid] += 1 if what == "begin" else -1
        names: Counter[str] = Counter()
        for (name, pid), running in count.items():
            if psutil.pid_exists(int(pid)):
                names[name] += running
        return {name: running for name, running in names.items() if running}

    def begun(self, name: str) -> int:
        return self.path.read_text().count(f"begin {name} ")


def kill_all_at_once(mesh: LocalMesh) -> None:
    mesh.kill_all()
    mesh.up()


def is_above_suspicion(mesh: LocalMesh) -> bool:
    """Return whether all attempts are too old to be blamed for the end of their peers.

    A task is poison if two peers in a row end just after it has begun there.
    """
    with mesh.client() as client:
        stories = [client.why(row["task"]) for row in client.tasks()]
    begun = [each["history"][-1]["started"] for each in stories if each["state"] == "running"]
    return len(begun) == len(ONE_OF_EACH) and max(begun) < time.time() - POISON_S


def kill_one_after_the_other(mesh: LocalMesh) -> None:
    for name in mesh.names():
        until(lambda: is_above_suspicion(mesh), "one of each to have run for a while")
        mesh.kill(name)
        mesh.up()


@pytest.mark.parametrize(
    ("kill", "rounds", "ends"),
    [(kill_all_at_once, 3, "cancelled"), (kill_one_after_the_other, 1, "by itself")],
    ids=["all-at-once", "one-after-the-other"],
)
def test_one_of_each_level_goes_on_after_every_peer_was_killed(
    tmp_path: Path, kill: Callable[[LocalMesh], None], rounds: int, ends: str
) -> None:
    marks = Marks(tmp_path)
    with local_mesh(tmp_path, 4, [TREE]) as mesh:
        with mesh.client() as client:
            run = client.submit("root", **marks.inputs).id
        for _ in range(rounds):
            until(lambda: marks.running == ONE_OF_EACH, "one of each to run")
            kill(mesh)
        until(lambda: marks.running == ONE_OF_EACH, "one of each to run")
        assert marks.begun("paid") == 1, "what had finished is not done again"
        if ends == "cancelled":
            assert mesh.cli("cancel", run).row["state"] == "cancelled"
        else:
            marks.gate.touch()
            with mesh.client() as client:
                assert until_done(client, run)["result"] == 8
        until(lambda: marks.running == {}, "all to end")
        assert marks.begun("paid") == 1
