"""Workflows with asyncio's timeouts, task groups, sets and many threads, on a real peer."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from mesh.agent.jobs.step_threads import ACTIVE_LIMIT
from mesh.client import Client, TaskFailed
from tests.support.processes.keepers import marks
from tests.support.processes.rig import AGENTS, PATIENCE_S, LocalMesh, local_mesh, until, until_done

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalMesh]:
    with local_mesh(
        tmp_path_factory.mktemp("habits"), 1, [str(AGENTS / "workflows/habits.py")]
    ) as mesh:
        yield mesh


def question_of(client: Client, task: str) -> dict[str, Any]:
    found: list[dict[str, Any]] = []

    def is_asked() -> bool:
        found.extend(each for each in client.questions() if task in str(each))
        return bool(found)

    until(is_asked, f"a question of {task}")
    return found[0]


@pytest.mark.parametrize(("how", "seconds"), [("wait_for", 0.2), ("timeout", 0.2), ("timeout", 6)])
def test_a_timeout_around_receive_fires_and_swallows_no_message(client, how, seconds) -> None:
    run = client.submit("impatient", how=how, seconds=seconds)
    question = question_of(client, run.id)
    client.send(run.id, "news", "here")
    client.answer(question["id"], "yes")
    assert run.result(PATIENCE_S) == "late here"
    assert "ctx.first" in client.why(run.id)["warnings"][0]


def test_a_run_that_a_timeout_ended_asks_its_question_again_after_a_redrive(client) -> None:
    run = client.submit("hurried")
    with pytest.raises(TaskFailed, match="TimeoutError"):
        run.result(PATIENCE_S)
    assert client.redrive(run.id)["redriven"] == [run.id]
    client.answer(question_of(client, run.id)["id"], "yes")
    assert until_done(client, run.id)["result"] == "yes"


def test_what_a_task_group_cancelled_comes_back_after_a_redrive(client, tmp_path: Path) -> None:
    run = client.submit("grouped", path=str(tmp_path / "file"))
    with pytest.raises(TaskFailed):
        run.result(PATIENCE_S)
    (tmp_path / "file").touch()
    assert client.redrive(run.id)["redriven"] == [run.id]
    client.answer(question_of(client, run.id)["id"], "yes")
    assert until_done(client, run.id)["result"] == ["yes", "checked"]


def test_no_step_starts_after_a_cancel_and_running_ones_end_first(client, tmp_path: Path) -> None:
    path = tmp_path / "sent"
    run = client.submit("mailing", path=str(path), count=20 * ACTIVE_LIMIT)
    until(lambda: len(marks(path)) >= ACTIVE_LIMIT, "all threads to be taken")
    assert run.cancel() == "compensating"
    Path(f"{path}.open").touch()
    with pytest.raises(TaskFailed, match="cancelled"):
        run.result(PATIENCE_S)
    *sent, last = marks(path)
    assert (last, len(set(sent))) == ("undo", len(sent))
    assert len(sent) < 20 * ACTIVE_LIMIT


def test_sets_have_the_same_order_under_another_hash_seed(mesh, monkeypatch) -> None:
    with mesh.client() as client:
        task = client.submit("billing", files=[f"f{number}" for number in range(200)]).id
        question = question_of(client, task)
    monkeypatch.setenv("PYTHONHASHSEED", "4711")
    mesh.kill("peer-1")
    mesh.up()
    with mesh.client() as client:
        client.answer(question_of(client, task)["id"], "yes")
        made = until_done(client, task)["result"]
    assert made.pop(question["question"].removeprefix("Delete ").removesuffix("?")) == "yes"
    assert [name.upper() for name in made] == list(made.values())
