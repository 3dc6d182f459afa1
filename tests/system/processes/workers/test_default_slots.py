"""How many attempts run at once in a peer's worker and in a `mesh worker`."""

import os
import signal
from contextlib import ExitStack

import pytest

from tests.support.processes.fleet import first_line, invite, started
from tests.support.processes.gates import PATIENCE_S
from tests.support.processes.rig import AGENTS, local_mesh, until

CROWDS = str(AGENTS / "crowds.py")
COUNT = 100


@pytest.fixture(scope="module", params=["own", "remote"])
def mesh(request, tmp_path_factory):
    folder, is_own = tmp_path_factory.mktemp("crowds"), request.param == "own"
    with ExitStack() as stack:
        mesh = stack.enter_context(local_mesh(folder, 1, [CROWDS] * is_own))
        if not is_own:
            first_line(stack.enter_context(started(invite(mesh), agents=CROWDS)))
        yield mesh


def marks(path, count):
    path.touch()
    until(lambda: len(path.read_text().split()) >= count, f"{count} in {path.name}", PATIENCE_S)
    return path.read_text().split()


def findings(mesh):
    return [(row["check"], row["subject"]) for row in mesh.cli("doctor", expect=None).rows]


def finish(folder, handles):
    (folder / "model.open").touch()
    (folder / "tool.open").touch()
    for handle in handles:
        handle.result(PATIENCE_S)


def test_all_runs_await_models_at_once_but_only_16_use_threads(mesh, tmp_path):
    with mesh.client() as client:
        inputs = [{"folder": str(tmp_path), "in_executor": n % 2 == 0} for n in range(COUNT)]
        handles = list(client.submit_many("usual", inputs))
        marks(tmp_path / "model", COUNT)
        (tmp_path / "model.open").touch()
        marks(tmp_path / "between", COUNT)
        assert len(marks(tmp_path / "tool", 16)) == 16
        finish(tmp_path, handles)


def test_the_slots_of_an_agent_that_quotes_grow_too(mesh, tmp_path):
    with mesh.client() as client:
        handles = list(client.submit_many("quoted", [{"folder": str(tmp_path)}] * COUNT))
        marks(tmp_path / "model", COUNT)
        finish(tmp_path, handles)


def test_a_run_whose_timeout_passes_while_it_waits_for_a_thread_does_not_fail(mesh, tmp_path):
    with mesh.client() as client:
        handles = list(client.submit_many("usual", [{"folder": str(tmp_path)}] * 16))
        late, waiting = tmp_path / "late", tmp_path / "waiting"
        for folder in (late, waiting):
            folder.mkdir()
        spare = list(client.submit_many("usual", [{"folder": str(waiting)}] * 60))
        marks(waiting / "model", 60)
        (tmp_path / "model.open").touch()
        marks(tmp_path / "tool", 16)
        for name in ("model.open", "tool.open"):
            (late / name).touch()
        handles.append(client.options(timeout=3, retries=0).submit("usual", folder=str(late)))
        marks(late / "between", 2)
        finish(tmp_path, handles)
        finish(waiting, spare)


def test_stated_slots_get_a_thread_each_and_doctor_reports_the_queue(mesh, tmp_path):
    with mesh.client() as client:
        handles = list(client.submit_many("stated", [{"folder": str(tmp_path)}] * COUNT))
        marks(tmp_path / "tool", 60)
        until(lambda: ("slots", "stated") in findings(mesh), "doctor", PATIENCE_S)
        assert len(marks(tmp_path / "tool", 60)) == 60
        finish(tmp_path, handles)


def test_the_runs_of_a_killed_worker_do_not_resume_one_at_a_time(mesh, tmp_path):
    with mesh.client() as client:
        handles = list(client.submit_many("usual", [{"folder": str(tmp_path)}] * COUNT))
        os.kill(int(marks(tmp_path / "model", COUNT)[0]), signal.SIGKILL)
        marks(tmp_path / "model", 2 * COUNT - 16)
        finish(tmp_path, handles)
