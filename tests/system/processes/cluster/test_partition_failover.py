"""Leaders are killed for good, or paused, and other replicas go on with what was committed."""

import shutil
import signal
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.support.processes.keepers import (
    KEPT,
    TAKEN_S,
    assert_pages_ran_once,
    assert_ran_once,
    lose,
    marks,
    row,
    until_ended,
    until_kept,
)
from tests.support.processes.rig import PATIENCE_S, LocalMesh, local_mesh, until

PAGES = 4
TASKS = 1_000
HELD = 12
ELECTIONS_S = 8
DECIDED = ("state", "result", "producer", "attempts", "settled")


@pytest.fixture
def five(tmp_path: Path) -> Iterator[LocalMesh]:
    """Whoever loses two peers for good has three left."""
    with local_mesh(tmp_path / "five", 5, [KEPT]) as mesh:
        yield mesh


def replace(mesh: LocalMesh, name: str) -> None:
    """Lose a peer for good, and wait until others have its replicas."""
    lose(mesh, name)
    mesh.cli("remove", name, "--force")


def begin(mesh: LocalMesh, path: Path, gates: list[Path]) -> str:
    """A workflow that peer-1 accepts, and that waits at each of some gates."""
    with mesh.client("peer-1") as client:
        inputs = {"path": str(path), "gates": [str(gate) for gate in gates], "count": PAGES}
        return client.submit("chapters", **inputs).id


@pytest.mark.parametrize("losses", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_a_workflow_goes_on_when_its_leader_is_lost_and_then_its_successor(
    five: LocalMesh, tmp_path: Path, losses: int
) -> None:
    path = tmp_path / "marks"
    gates = [tmp_path / f"gate-{number}" for number in range(losses)]
    task = begin(five, path, gates)
    lost: list[str] = []
    for gate in gates:
        until(lambda: f"at {gate.name}" in marks(path), "it to wait", TAKEN_S)  # noqa: B023
        lost.append(until_kept(five.client, task, not_by=lost))
        replace(five, lost[-1])
        gate.touch()
    pages = PAGES * (losses + 1)
    written = [number for page in range(pages) for number in (page, page)]
    assert until_ended(five.client, task) == written
    assert_pages_ran_once(path, pages)


@pytest.mark.slow
def test_all_submitted_tasks_end_once_though_their_leader_is_lost_half_way(
    five: LocalMesh, tmp_path: Path
) -> None:
    path = tmp_path / "marks"
    with five.client("peer-1") as client:
        inputs = ({"path": str(path), "number": number, "seconds": 0.02} for number in range(TASKS))
        tasks = [client.submit("numbered", **each).id for each in inputs]
        until(lambda: len(marks(path)) >= TASKS // 2, "half of them to begin")
        lose(five, "peer-1")
    assert [until_ended(five.client, task) for task in tasks] == list(range(TASKS))
    assert_ran_once(path, TASKS, lost="peer-1")


@pytest.mark.slow
def test_a_leader_that_was_paused_changes_nothing_when_it_wakes(
    five: LocalMesh, tmp_path: Path
) -> None:
    path, gate = tmp_path / "marks", tmp_path / "gate"
    with five.client("peer-1") as client:
        inputs = {"path": str(path), "gate": str(gate)}
        tasks = [client.submit("numbered", number=each, **inputs).id for each in range(HELD)]
    paused = until_kept(five.client, tasks[0])
    others = partial(five.client, *(name for name in five.names() if name != paused))
    five.signal(paused, signal.SIGSTOP)
    until(lambda: row(others, tasks[0]).get("custodian", paused) != paused, "a failover", TAKEN_S)
    gate.touch()
    assert [until_ended(others, task) for task in tasks] == list(range(HELD))
    decided = [row(others, task) for task in tasks]
    five.signal(paused, signal.SIGCONT)
    five.converge()
    with five.client(paused) as client:
        for before, task in zip(decided, tasks, strict=True):
            now = client.task(task)
            assert {key: now[key] for key in DECIDED} == {key: before[key] for key in DECIDED}
        assert client.submit("numbered", path=str(path), number=7).result(PATIENCE_S) == 7


@pytest.mark.slow
def test_a_workflow_goes_on_where_it_was_after_a_failover_and_the_death_of_all(
    five: LocalMesh, tmp_path: Path
) -> None:
    path, gate = tmp_path / "marks", tmp_path / "gate"
    task = begin(five, path, [gate])
    until(lambda: "at gate" in marks(path), "it to wait")
    lost = until_kept(five.client, task)
    lose(five, lost)
    until(lambda: row(five.client, task).get("custodian", lost) != lost, "a failover", TAKEN_S)
    others = [name for name in five.names() if name != lost]
    for name in others:
        five.signal(name, signal.SIGKILL)
    until(lambda: not any(map(five.pid, others)), "all to be gone")
    gate.touch()
    five.start(others)
    assert len(until_ended(five.client, task)) == 4 * PAGES
    assert_pages_ran_once(path, 2 * PAGES)


def test_whoever_submitted_at_a_lost_peer_has_the_results_by_way_of_another(
    five: LocalMesh, tmp_path: Path
) -> None:
    path, gate = tmp_path / "marks", tmp_path / "gate"
    inputs = {"path": str(path), "gate": str(gate)}
    with five.client("peer-1", "peer-2") as client:
        # Neither runs at the peer that is to be lost.
        plain = client.options(to="peer-4").submit("numbered", number=1, **inputs)
        keyed = client.options(to="peer-5", key="once").submit("numbered", number=2, **inputs)
        until(lambda: len(marks(path)) == 2, "both to begin")
        for task in (plain, keyed):
            until_kept(five.client, task.id)
        lose(five, "peer-1")
        gate.touch()
        assert (plain.result(TAKEN_S), keyed.result(TAKEN_S)) == (1, 2)
        assert [until_ended(five.client, task.id) for task in (plain, keyed)] == [1, 2]
    assert sorted(marks(path)) == ["1 peer-4", "2 peer-5"]


@pytest.mark.slow
def test_an_older_copy_of_a_folder_outvotes_nobody(tmp_path: Path) -> None:
    def kill(*names: str) -> None:
        for name in names:
            mesh.signal(name, signal.SIGKILL)
        until(lambda: not any(map(mesh.pid, names)), "them to be gone")

    path, gate = tmp_path / "marks", tmp_path / "gate"
    inputs = {"path": str(path), "gate": str(gate), "number": 7}
    with local_mesh(tmp_path / "three", 3, [KEPT]) as mesh:
        folder = mesh.folder.peer_folder("peer-2").path
        with mesh.client("peer-1") as client:
            first = client.submit("numbered", **inputs).id
            until_kept(mesh.client, first)
            kill("peer-2", "peer-3")
            shutil.copytree(folder, tmp_path / "backup")
            mesh.start(["peer-2"])
            mesh.converge(["peer-2"])
            task = client.options(key="after the backup").submit("numbered", **inputs).id
        kill("peer-1", "peer-2")
        shutil.copytree(tmp_path / "backup", folder, dirs_exist_ok=True)
        mesh.start(["peer-2", "peer-3"])
        with pytest.raises(AssertionError, match="a leader"):
            until(lambda: row(mesh.client, first), "a leader", ELECTIONS_S)
        mesh.start(["peer-1"])
        gate.touch()
        assert until_ended(mesh.client, task) == 7
