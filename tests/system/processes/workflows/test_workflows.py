"""Workflows of real peers, which are killed with -9: what had finished is not done again."""

from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from mesh.client import TaskFailed
from tests.support.processes.rig import AGENTS, PATIENCE_S, LocalMesh, local_mesh, until, until_done

COUNT = 5


@pytest.fixture(scope="module")
def press(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalMesh]:
    """Three peers with workflows; `all_up` starts those again that a test killed."""
    with local_mesh(
        tmp_path_factory.mktemp("press"), 3, [str(AGENTS / "workflows/flows.py")]
    ) as mesh:
        yield mesh


@pytest.fixture(autouse=True)
def all_up(press: LocalMesh) -> None:
    press.up()


def marks(path: Path) -> Counter[str]:
    return Counter(path.read_text(encoding="utf-8").split("\n")[:-1] if path.exists() else [])


def holder(path: Path) -> str:
    """The peer at which the workflow waits for its gate, once it does."""
    until(lambda: any(mark.startswith("hold") for mark in marks(path)), "the workflow to hold")
    return [mark for mark in marks(path) if mark.startswith("hold")][-1].partition(" ")[2]


def kill_its_peer(press: LocalMesh, peer: str) -> None:
    press.kill(peer)


def kill_its_worker(press: LocalMesh, peer: str) -> None:
    for worker in press.workers(peer):
        worker.kill()


def kill_all(press: LocalMesh, peer: str) -> None:
    press.kill_all()
    press.up()


@pytest.mark.parametrize("lose", [kill_its_peer, kill_its_worker, kill_all])
def test_a_workflow_goes_on_where_it_was(
    press: LocalMesh, tmp_path: Path, lose: Callable[[LocalMesh, str], None]
) -> None:
    path, gate = tmp_path / "marks", tmp_path / "gate"
    with press.client("peer-1") as client:
        task = client.options(strategy="least_loaded").submit(
            "flow", path=str(path), gate=str(gate), count=COUNT
        )
        peer = holder(path)
        lose(press, peer)
        press.up()  # should that have been the leader
        gate.touch()
    with press.client("peer-1") as client:
        assert until_done(client, task.id)["result"] == [2 * index for index in range(2 * COUNT)]
    once = {f"{kind} {index}" for kind in ("step", "child") for index in range(2 * COUNT)}
    assert {mark: count for mark, count in marks(path).items() if mark in once} == dict.fromkeys(
        once, 1
    )


@pytest.mark.slow
def test_a_workflow_that_sleeps_long_is_put_away(press: LocalMesh, tmp_path: Path) -> None:
    path = tmp_path / "marks"
    with press.client("peer-1") as client:
        attempt = client.call("naps", path=str(path), seconds=5.2)
    assert attempt == 2
    assert marks(path) == {"began": 1, "attempt": 2}


def test_an_error_below_two_callers_is_tried_as_often_as_it_says(
    press: LocalMesh, tmp_path: Path
) -> None:
    path = tmp_path / "marks"
    with press.client("peer-1") as client, pytest.raises(TaskFailed) as caught:
        client.call("calls_both", path=str(path))
    assert (caught.value.state, caught.value.kind) == ("dead", "TaskFailed")
    assert marks(path) == {"workflow": 1, "calls": 1, "fails": 3}


def test_a_handler_says_when_it_is_to_be_tried_again(press: LocalMesh) -> None:
    with press.client("peer-1") as client:
        assert client.submit("comes_back").result(PATIENCE_S) == 2


@pytest.mark.slow
def test_a_changed_workflow_is_redriven_once_its_code_is_put_right(tmp_path: Path) -> None:
    file = tmp_path / "shop.py"
    text = (AGENTS / "workflows/shop.py").read_text(encoding="utf-8")
    file.write_text(text, encoding="utf-8")
    with local_mesh(tmp_path, 1, [str(file)]) as mesh, mesh.client() as client:
        task = client.submit("order")
        until(lambda: client.task(task.id)["state"] == "waiting", "the workflow to wait")
        file.write_text(text.replace("step(tea)", "step(cake)"), encoding="utf-8")
        mesh.cli("reload", "--all")
        client.send(task.id, "go", None)
        with pytest.raises(TaskFailed, match=r"the step cake, and the step tea is on record"):
            task.result(PATIENCE_S)
        file.write_text(text, encoding="utf-8")
        mesh.cli("reload", "--all")
        client.redrive(task.id)
        assert until_done(client, task.id)["result"] == "tea"
