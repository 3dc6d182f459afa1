"""A handler that does not stop harms nobody else, in a peer's worker or in a `mesh worker`."""

import os
import shutil
import signal
import time
from contextlib import ExitStack
from functools import partial

import psutil
import pytest

from mesh.agent.jobs.leaked_threads import LEFT_LIMIT
from mesh.agent.workflow.workflow_run import CHILD_GRACE_S
from mesh.local.workers.worker_command import RETIRING_LIMIT
from protocols.tasks.parameters import LEASE_TTL_MS
from tests.support.processes.fleet import first_line, invite, started
from tests.support.processes.gates import PATIENCE_S, TENANTS, Call
from tests.support.processes.rig import finish, local_mesh, until


@pytest.fixture(params=["own", "remote"])
def client(request, tmp_path):
    file, is_own = shutil.copy(TENANTS, tmp_path), request.param == "own"
    with ExitStack() as stack:
        mesh = stack.enter_context(local_mesh(tmp_path, 1, [file] * is_own))
        if not is_own:
            first_line(stack.enter_context(started(invite(mesh), agents=file)))
        yield stack.enter_context(mesh.client())


@pytest.fixture
def call(client, tmp_path):
    return partial(Call, client, tmp_path)


def test_a_worker_finishes_its_other_attempts_before_it_is_killed(client, call, tmp_path):
    other = call("buy").begun()
    stuck = Call(client.options(timeout=1), tmp_path, "in_thread")
    assert stuck.handle.outcome(PATIENCE_S).state == "failed"
    assert call("in_thread").finish() != other.pid
    other.finish()
    other.until_killed()


@pytest.mark.slow
def test_at_the_limit_a_worker_stays_in_service_until_there_is_room(call):
    others = []
    for _ in range(RETIRING_LIMIT + 3):
        others.append(call("buy").begun())
        call("in_thread").cancelled()
        call("in_thread").finish()
    assert len({each.pid for each in others}) == RETIRING_LIMIT + 1
    for each in others:
        each.finish()
    for each in others:
        each.until_killed()


@pytest.mark.slow
def test_a_worker_whose_file_no_longer_loads_stays_in_service(call, tmp_path):
    (tmp_path / "tenants.py").write_text("1 / 0")
    stuck = call("in_thread").cancelled()
    assert call("in_thread").finish() == stuck.pid


@pytest.mark.slow
def test_an_exclusive_handler_keeps_its_key_while_its_worker_retires(client, call, tmp_path):
    exclusive = partial(Call, client.options(exclusive="k"), tmp_path, "in_thread")
    other, stuck, following = call("buy").begun(), exclusive().cancelled(), exclusive()
    call("in_thread").finish()
    time.sleep(1.5 * LEASE_TTL_MS / 1000)
    assert not following.pids()
    other.finish()
    following.finish()
    stuck.until_killed()


@pytest.mark.slow
@pytest.mark.parametrize("how", ["cancel", "timeout"])
def test_undo_steps_wait_for_a_child_that_does_not_stop(call, how):
    other, run = call("buy").begun(), call(f"undoes_after_{how}").begun()
    if how == "cancel":
        run.handle.cancel()
    call("in_thread").finish()
    time.sleep(2 * CHILD_GRACE_S)
    assert len(run.pids()) == 1
    run.gate.touch()
    run.handle.outcome(PATIENCE_S)
    assert len(run.pids()) == 2
    other.finish()


@pytest.mark.slow
def test_an_exclusive_handler_is_killed_when_its_lease_cannot_be_renewed(tmp_path):
    with local_mesh(tmp_path, 3, [TENANTS]) as mesh, mesh.client("peer-1") as client:
        here = client.options(to="peer-1")
        Call(here, tmp_path, "buy").begun()
        stuck = Call(here.options(exclusive="k"), tmp_path, "in_thread").cancelled()
        Call(here, tmp_path, "in_thread").finish()
        assert psutil.pid_exists(stuck.pid)
        mesh.kill("peer-2")
        mesh.kill("peer-3")
        stuck.until_killed()


@pytest.mark.slow
def test_a_stopping_peer_waits_for_its_retiring_worker_and_then_kills_it(tmp_path):
    with local_mesh(tmp_path, 1, [TENANTS]) as mesh, mesh.client() as client:
        call = partial(Call, client, tmp_path)
        other = call("buy").begun()
        call("in_thread").cancelled()
        call("in_thread").finish()
        psutil.Process(other.pid).parent().terminate()
        time.sleep(1)
        other.finish()
        other.until_killed()


@pytest.mark.slow
def test_a_worker_is_replaced_before_cancelled_steps_use_up_its_threads(call):
    other = call("buy").begun()
    for each in [call(skill) for skill in ("buy", "leaves_thread") * (LEFT_LIMIT // 2)]:
        each.cancelled()
    until(lambda: call("in_thread").finish() != other.pid, "a new worker", PATIENCE_S)
    other.finish()
    other.until_killed()


@pytest.mark.slow
def test_a_retiring_worker_may_be_frozen_and_killed_without_harm_to_the_new_one(call):
    old = call("buy").begun()
    call("in_thread").cancelled()
    new = call("in_thread").begun()
    os.kill(old.pid, signal.SIGSTOP)
    call("buy").finish()
    os.kill(old.pid, signal.SIGKILL)
    assert old.handle.outcome(PATIENCE_S).error.kind == "WorkerCrashed"
    new.finish()


@pytest.mark.slow
def test_a_stopping_mesh_worker_waits_for_its_retiring_process(tmp_path):
    with (
        local_mesh(tmp_path, 1) as mesh,
        mesh.client() as client,
        started(invite(mesh), agents=TENANTS) as worker,
    ):
        first_line(worker)
        call = partial(Call, client, tmp_path)
        other = call("buy").begun()
        call("in_thread").cancelled()
        call("in_thread").finish()
        worker.terminate()
        time.sleep(2)
        other.finish()
        assert finish(worker).status == 0
        assert not psutil.pid_exists(other.pid)


@pytest.mark.slow
def test_retiring_workers_do_not_prevent_a_reload(tmp_path):
    with local_mesh(tmp_path, 1, [TENANTS]) as mesh, mesh.client() as client:
        call, others = partial(Call, client, tmp_path), []
        for _ in range(RETIRING_LIMIT):
            others.append(call("buy").begun())
            call("in_thread").cancelled()
            call("in_thread").finish()
        assert mesh.cli("reload", "--all").row["replaced"]
        for each in others:
            each.finish()
