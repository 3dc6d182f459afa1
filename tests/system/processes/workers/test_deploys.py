"""Running work survives the restart of its worker or its peer."""

import signal

import psutil
import pytest

from mesh.local.ipc.codec import pack
from mesh.local.messages import Ended, JobEnd
from mesh.runtime.remote.handlers import HandlerProcess
from tests.support.processes.fleet import first_line, invite, started
from tests.support.processes.rig import AGENTS, PATIENCE_S, finish, local_mesh, until

MOVERS = str(AGENTS / "movers.py")


def until_begun(folder, *names):
    until(lambda: all((folder / name).exists() for name in names), f"{names} to begin")


def starts(folder, *names):
    return {len((folder / name).read_text().split()) for name in names}


@pytest.fixture
def handlers():
    process = HandlerProcess([MOVERS], [], may_fork=False)
    yield process
    process.kill()


def test_a_stopping_worker_starts_nothing_that_a_new_peer_sends_it(handlers):
    handlers.hand_over()
    answer = handlers.give(pack({"type": "run", "jobs": [{"job": 1}]}))
    assert handlers.is_idle
    assert answer == pack(Ended(ends=[JobEnd(job=1, status="returned")]))


@pytest.mark.parametrize("late", [{"type": "run", "jobs": [{"job": -1}]}, {"type": "replay"}])
def test_a_late_quote_or_replay_does_not_undo_a_move(handlers, late):
    handlers.give(pack(late), is_moving=True)
    assert handlers.is_idle


def test_a_stopping_worker_finishes_its_step_and_begins_no_other(tmp_path):
    with local_mesh(tmp_path, 1) as mesh, mesh.client("peer-1") as client:
        token = invite(mesh)
        with started(token, agents=MOVERS) as old:
            first_line(old)
            run = client.submit("pay", folder=str(tmp_path))
            until_begun(tmp_path, "first")
            old.terminate()
            with started(token, agents=MOVERS) as new:
                first_line(new)
                (tmp_path / "go").touch()
                assert len(set(run.result(PATIENCE_S))) == 2
            assert (finish(old).status, starts(tmp_path, "first", "second")) == (0, {1})


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_workers_attempts_outlive_its_peer(tmp_path, number):
    folder, names = str(tmp_path), ("child", "first", "words", "exclusive", "quoted")
    (tmp_path / "later").mkdir()
    with local_mesh(tmp_path, 4) as mesh, started(invite(mesh), agents=MOVERS) as worker:
        home = first_line(worker)["peer"]
        with mesh.client("peer-2" if home == "peer-1" else "peer-1") as client:
            until(lambda: "pay" in str(client.peers()), "the skills")
            parent, run = (client.submit(name, folder=folder) for name in ("parent", "pay"))
            alone = client.options(exclusive="key").submit("hold", folder=folder, name="exclusive")
            quoted = client.submit("advise", folder=folder, name="quoted")
            words = iter(client.stream("words", folder=folder))
            assert next(words) == "before"
            until_begun(tmp_path, *names)
            mesh.signal(home, number)
            assert "left" in worker.stderr.readline()
            client.call("draw")
            (tmp_path / "go").touch()
            assert next(words) == "after"
            assert parent.result(PATIENCE_S) == [1, 2]
            assert set(run.result(PATIENCE_S)) == {alone.result(PATIENCE_S)}
            assert quoted.result(PATIENCE_S) == client.call("advise", folder=folder, name="next")
            assert starts(tmp_path, *names) == {1}


@pytest.mark.slow
def test_a_stopping_peer_hands_its_own_workflows_over(tmp_path):
    with local_mesh(tmp_path, 3, [MOVERS]) as mesh:
        with mesh.client("peer-1") as client:
            run = client.submit("pay", folder=str(tmp_path)).id
        until(lambda: (tmp_path / "first").exists() and starts(tmp_path, "first") == {1}, "a step")
        peer = psutil.Process(int((tmp_path / "first").read_text())).parent()
        home = next(row["name"] for row in mesh.cli("peers").rows if row["pid"] == peer.pid)
        peer.terminate()
        with mesh.client("peer-2" if home == "peer-1" else "peer-1") as client:
            client.call("draw")
            mesh.cli("peers")  # The peer answers this only after it has taken the signal.
            (tmp_path / "go").touch()
            until(lambda: client.task(run)["state"] == "done", "the run")
        assert (tmp_path / "first").read_text() != (tmp_path / "second").read_text()
        assert starts(tmp_path, "first", "second") == {1}


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_attempts_that_cannot_move_take_no_others_with_them(tmp_path, number):
    folder = str(tmp_path)
    with local_mesh(tmp_path, 4) as mesh, started(invite(mesh), agents=MOVERS) as worker:
        home = first_line(worker)["peer"]
        with mesh.client("peer-2" if home == "peer-1" else "peer-1") as client:
            until(lambda: "pay" in str(client.peers()), "the skills")
            run = client.submit("pay", folder=folder)
            writer = client.options(exclusive="key").submit("write", folder=folder)
            client.options(to=home).submit("hold", folder=folder, name="pinned")
            until_begun(tmp_path, "first", "writer", "pinned")
            mesh.signal(home, number)
            said = worker.stderr.readline()
            client.call("draw")
            (tmp_path / "go").touch()
            assert len(set(run.result(PATIENCE_S))) == 1
            if number == signal.SIGTERM:
                assert (writer.result(PATIENCE_S), starts(tmp_path, "writer")) == (1, {1})
            else:
                assert f"cannot move: task {writer.id} is exclusive" in said


@pytest.mark.slow
def test_the_logs_say_why_a_worker_could_not_move(tmp_path):
    with local_mesh(tmp_path, 1) as mesh, started(invite(mesh), agents=MOVERS) as worker:
        first_line(worker)
        with mesh.client("peer-1") as client:
            client.submit("pay", folder=str(tmp_path))
        until_begun(tmp_path, "first")
        mesh.signal("peer-1", signal.SIGTERM)
        assert "left peer-1" in worker.stderr.readline()
        assert "no other peer is ready" in worker.stderr.readline()
        [log] = tmp_path.rglob("peer.log")
        until(lambda: "worker-detached" in log.read_text(), "the end of the link")
        assert "worker-cannot-move" in log.read_text()
        assert "the peer is stopping" in log.read_text()


@pytest.mark.slow
@pytest.mark.parametrize("is_draining", [False, True])
def test_attempts_outlive_both_peers_of_their_worker(tmp_path, is_draining):
    with (
        local_mesh(tmp_path, 5, replicas=5) as mesh,
        started(invite(mesh), agents=MOVERS) as worker,
    ):
        home, process = first_line(worker)["peer"], psutil.Process(worker.pid)
        peers = {row["name"]: psutil.Process(row["pid"]) for row in mesh.cli("peers").rows}

        def linked():
            ends = {it.laddr for it in process.net_connections()}
            return {n for n, p in peers.items() for it in p.net_connections() if it.raddr in ends}

        until(lambda: len(linked()) == 2, "a standby")
        (standby,) = linked() - {home}
        with mesh.client(min(peers.keys() - {home, standby})) as client:
            until(lambda: "pay" in str(client.peers()), "the skills")
            task = client.submit("hold", folder=str(tmp_path), name="held")
            until_begun(tmp_path, "held")
            if is_draining:
                worker.terminate()
            peers[standby].kill()
            peers[home].kill()
            assert "left" in worker.stderr.readline()
            (tmp_path / "go").touch()
            task.result(PATIENCE_S)
            assert starts(tmp_path, "held") == {1}
