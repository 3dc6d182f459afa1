"""The limits of retiring a worker, with real workers and a short grace period."""

import time
from functools import partial

import pytest

from mesh.client import Client
from mesh.runtime.workers import replacing, retiring
from mesh.runtime.workers.host import WorkerHost
from tests.support.clients.fake_peer import running_peer
from tests.support.processes.gates import PATIENCE_S, TENANTS, Call

GRACE_S = 0.2


@pytest.fixture
def call(tmp_path):
    with (
        running_peer(tmp_path, files=[TENANTS], grace_s=GRACE_S) as peer,
        Client(address=peer.socket) as client,
    ):
        yield partial(Call, client, tmp_path)


def kind_of(call):
    return call.handle.outcome(PATIENCE_S).error.kind


@pytest.mark.parametrize("skill", ["in_thread", "ignores_cancel"])
def test_a_worker_that_cannot_retire_frees_a_limited_number_of_slots(call, monkeypatch, skill):
    monkeypatch.setattr(replacing, "RETIRING_LIMIT", 0)
    monkeypatch.setattr(retiring, "ABANDONED_LIMIT", 2)
    other = call("leaves_thread").begun()
    stuck = [call(skill).cancelled() for _ in range(3)]
    assert {each.pid for each in stuck} == {other.pid}
    time.sleep(3 * GRACE_S)
    other.finish()
    assert list(map(kind_of, stuck)) == ["NotStopped", "NotStopped", "Killed"]
    assert call(skill).finish() != other.pid


@pytest.mark.slow
def test_a_loop_that_stays_blocked_is_killed_after_the_threads_have_finished(call):
    thread, coroutine = call("in_thread").begun(), call("leaves_thread").begun()
    assert kind_of(call("blocks_loop").cancelled()) == "NotStopped"
    outlast_the_silence()
    thread.finish()
    coroutine.until_killed()


@pytest.mark.slow
def test_a_handler_that_blocks_the_loop_is_not_killed_for_anothers_cancel(call):
    coroutine, blocking = call("leaves_thread").begun(), call("blocks_loop").begun()
    assert kind_of(coroutine.cancelled()) == "NotStopped"
    outlast_the_silence()
    blocking.finish()


@pytest.mark.slow
def test_handlers_that_only_wait_do_not_keep_an_exclusive_one_alive_for_ever(tmp_path, monkeypatch):
    monkeypatch.setattr(retiring, "DEADLOCK_LOOKS", 8)
    monkeypatch.setitem(WorkerHost.__init__.__kwdefaults__, "has_lease", lambda *_: True)
    with (
        running_peer(tmp_path, files=[TENANTS], grace_s=GRACE_S) as peer,
        Client(address=peer.socket) as client,
    ):
        stuck = Call(client.options(exclusive="k"), tmp_path, "in_thread").begun()
        Call(client, tmp_path, "awaits_child")
        stuck.cancelled().until_killed()


def outlast_the_silence():
    time.sleep(1.5 * GRACE_S * retiring.SILENT_LOOKS / retiring.LOOKS_PER_GRACE)
