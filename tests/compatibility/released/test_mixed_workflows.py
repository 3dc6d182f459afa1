"""Workflows run where the worker and the client of a release use a peer at hand."""

import time
from contextlib import contextmanager

import pytest

from mesh import Client
from mesh.agent.jobs.leaked_threads import LEFT_LIMIT
from mesh.runtime.workers.host import STOP_GRACE_S
from tests.compatibility.released.flows import (
    AGENT,
    EXPECTED,
    PATIENCE_S,
    Runs,
    open_question,
    result_of,
)
from tests.support.processes.fleet import first_line
from tests.support.processes.gates import TENANTS, Call
from tests.support.processes.rig import AGENTS, until
from tests.support.releases.release import (
    PROGRAMS,
    ROLLING,
    SECOND,
    THIRD,
    at_hand,
    mesh_folder,
    socket_of,
)

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.mark.parametrize("release", [SECOND, *ROLLING], ids=lambda release: release.commit)
def test_a_worker_and_a_client_of_the_release_use_a_peer_at_hand(release):
    with mesh_folder() as folder:
        at_hand(folder).mesh("up", "--peers", "1", "--detach")
        older, address = release.at(folder), socket_of(folder, "peer-1")
        with older.running("-m", "mesh.agent.worker", "--socket", address, AGENT):
            with Client(address=address) as client:
                until(lambda: "overdrawn" in str(client.ask("skills")), "the worker", PATIENCE_S)
            Runs(older, address, folder / "logs", EXPECTED).finish_all(address)


def test_a_released_mesh_worker_finishes_its_other_attempts_before_a_stuck_one_is_killed():
    with mesh_folder() as folder:
        at_hand(folder).mesh("up", "--peers", "1", "--detach")
        token = at_hand(folder).mesh("invite", "--workers").rows[0]["token"]
        words = ("-m", "mesh.cli", "worker", token, "--agents", TENANTS, "--json")
        with (
            THIRD.at(folder).running(*words) as worker,
            Client(address=socket_of(folder, "peer-1")) as client,
        ):
            first_line(worker)
            other = Call(client, folder, "buy").begun()
            stuck = Call(client, folder, "in_thread").cancelled()
            time.sleep(2 * STOP_GRACE_S)
            other.finish()
            stuck.until_killed()


def test_a_worker_with_left_threads_keeps_its_link_to_a_released_peer():
    with mesh_folder() as folder:
        THIRD.at(folder).mesh("up", "--peers", "1", "--detach")
        token = THIRD.at(folder).mesh("invite", "--workers").rows[0]["token"]
        words = ("-m", "mesh.cli", "worker", token, "--agents", TENANTS, "--json")
        with (
            at_hand(folder).running(*words) as worker,
            Client(address=socket_of(folder, "peer-1")) as client,
        ):
            first_line(worker)
            other = Call(client, folder, "buy").begun()
            for each in [Call(client, folder, "leaves_thread") for _ in range(LEFT_LIMIT)]:
                each.cancelled()
            time.sleep(2 * STOP_GRACE_S)
            other.finish()
            Call(client, folder, "in_thread").cancelled().until_killed()


def test_default_slots_grow_once_the_upgrade_is_finalised():
    with mesh_folder() as folder:
        older, newer, marks = THIRD.at(folder), at_hand(folder), folder / "model"
        older.mesh("up", "--peers", "1", "--detach")
        older.mesh("down")
        newer.mesh("up", "--agents", str(AGENTS / "crowds.py"), "--detach")
        marks.touch()
        with Client(address=socket_of(folder, "peer-1")) as client:
            list(client.submit_many("usual", [{"folder": str(folder)}] * 60))
            until(lambda: len(marks.read_text().split()) >= 16, "the first runs", PATIENCE_S)
            time.sleep(1)
            assert len(marks.read_text().split()) == 16
            newer.mesh("upgrade", "finalize")
            until(lambda: len(marks.read_text().split()) == 60, "all runs", PATIENCE_S)


def test_no_effect_is_repeated_when_runs_meet_released_and_new_workers():
    @contextmanager
    def worker(version):
        words = ("worker", token, "--agents", str(PROGRAMS / "in_a_task.py"), "--json")
        with version.running("-m", "mesh.cli", *words) as process:
            first_line(process)
            until(lambda: "order" in str(client.ask("skills")), "the worker", PATIENCE_S)
            yield

    def order(name):
        task = client.submit("order", log=str(folder / name)).id
        return task, open_question(client, task)["id"]

    def wait_for(task, text):
        until(lambda: text in str(client.task(task)), text, PATIENCE_S)

    with mesh_folder() as folder:
        older, newer = THIRD.at(folder), at_hand(folder)
        newer.mesh("up", "--peers", "1", "--detach")
        token = newer.mesh("invite", "--workers").rows[0]["token"]
        with Client(address=socket_of(folder, "peer-1")) as client:
            with worker(newer):
                new, question = order("new")
            with worker(older):
                client.answer(question, "yes")
                wait_for(new, "upgrade the workers of order")
                old, question = order("old")
                fork = client.fork(old, ":ship")["task"]
                open_question(client, fork)
                newer.mesh("cancel", fork)
                wait_for(fork, "upgrade the workers of order")
                with worker(newer):
                    assert result_of(client, new) == "yes"
                    wait_for(fork, "it skipped the undo step")
            with worker(newer):
                client.answer(question, "yes")
                assert result_of(client, old) == "yes"
        assert [(folder / name).read_text() for name in ("old", "new")] == ["charged\n"] * 2


@pytest.mark.parametrize("is_peer_older", [True, False])
@pytest.mark.parametrize("release", ROLLING[1:], ids=lambda release: release.commit)
def test_a_worker_votes_through_a_peer_of_the_other_release(release, is_peer_older):
    with mesh_folder() as folder:
        older, newer = release.at(folder), at_hand(folder)
        peer, worker = (older, newer) if is_peer_older else (newer, older)
        peer.mesh("up", "--peers", "1", "--detach")
        address = socket_of(folder, "peer-1")
        words = ("-m", "mesh.agent.worker", "--socket", address, str(AGENTS / "fleet.py"))
        with worker.running(*words), Client(address=address) as client:
            until(lambda: "ballot" in str(client.ask("skills")), "the worker", PATIENCE_S)
            assert client.submit("ballot").result(PATIENCE_S) == "aa"
            assert client.decide("double", {"text": "a"}, options=["AA", "BB"]).choice == "AA"
