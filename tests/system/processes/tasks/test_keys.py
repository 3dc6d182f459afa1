"""One key is one task at any peer, and work without a key goes on where no partition does."""

import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from mesh.client import Client, Refused
from tests.support.processes.keepers import KEPT, lose, marks, row, until_kept
from tests.support.processes.rig import AGENTS, PATIENCE_S, LocalMesh, local_mesh, until

POST = str(AGENTS / "workflows/post.py")


def is_unavailable(client: Client, task: str) -> bool:
    try:
        client.task(task)
    except Refused as refused:
        kind = refused.kind
    else:
        return False
    assert kind == "Unavailable", "an acknowledged task is never unknown"
    return True


def until_cut_off(client: Client) -> None:
    """Waits until the client's home has noticed that it reaches no leader."""

    def leaders() -> list[str]:
        return [each["leader"] for each in client.ask("partitions") if each["leader"]]

    def others() -> list[str]:
        members = client.ask("status")["members"]
        return [each["name"] for each in members if each["state"] != "dead"]

    # The list shows no leader a moment before the home steps down, and work sent then would wait.
    until(lambda: not others(), "the other peers to be taken for dead")
    until(lambda: not leaders(), "no partition to have a leader")


def assert_only_unkeyed_work_goes_on(client: Client, before: str, path: Path) -> str:
    """Returns the id of a task that was accepted in the home peer's local store."""
    until_cut_off(client)
    assert client.call("numbered", path=str(path), number=1) == 1
    handle = client.submit("numbered", path=str(path), number=2)
    assert (handle.copies, handle.result(PATIENCE_S)) == (1, 2)
    assert client.call("chapters", path=f"{path}.book", gates=[], count=1) == [0, 0]
    with pytest.raises(Refused) as refused:
        client.options(key="order-3", patience=1).submit("numbered", path=str(path), number=3)
    assert refused.value.kind == "Unavailable"
    assert refused.value.retry_after
    assert is_unavailable(client, before)
    return handle.id


def numbers(path: Path) -> list[int]:
    """The numbers of the tasks that began, once for each time."""
    return sorted(int(mark.split()[0]) for mark in marks(path))


def test_one_key_at_three_peers_runs_once_also_across_a_failover(tmp_path: Path) -> None:
    path, gate = tmp_path / "marks", tmp_path / "gate"

    def submit(mesh: LocalMesh, name: str, worker: str) -> str:
        with mesh.client(name) as client:
            keyed = client.options(key="order-7", to=worker)
            return keyed.submit("numbered", path=str(path), number=7, gate=str(gate)).id

    with local_mesh(tmp_path, 3, [KEPT]) as mesh, ThreadPoolExecutor(3) as pool:
        names = mesh.names()
        (task,) = set(pool.map(lambda name: submit(mesh, name, "peer-1"), names))
        until(lambda: marks(path), "the handler to begin")
        leader = until_kept(mesh.client, task)
        others = [name for name in names if name != leader]
        if leader == "peer-1":  # The attempt would die with its leader, and rightly be repeated.
            gate.touch()
            until(lambda: row(mesh.client, task).get("state") == "done", "the task to be done")
        mesh.kill(leader)
        assert set(pool.map(lambda name: submit(mesh, name, "peer-1"), others)) == {task}
        gate.touch()
        for name in others:
            with mesh.client(name) as client:
                assert client.handle(task).result(PATIENCE_S) == 7
        mesh.up()
        assert submit(mesh, leader, "peer-1") == task
    assert numbers(path) == [7]


def test_a_peer_that_is_lost_with_its_disk_right_after_the_start_takes_nothing_with_it(
    tmp_path: Path,
) -> None:
    path, gate = tmp_path / "marks", tmp_path / "gate"
    with local_mesh(tmp_path, 3, [KEPT]) as mesh:
        with mesh.client("peer-1") as client:
            blob = client.blobs.put(b"put at the home peer")
            handles = [
                client.options(key=f"order-{number}" if number % 2 else None).submit(
                    "numbered", path=str(path), number=number, gate=str(gate)
                )
                for number in range(10)
            ]
        with mesh.client("peer-3") as client:
            assert client.blobs.get(blob) == b"put at the home peer"
        lose(mesh, "peer-1")
        assert all(handle.copies > 1 for handle in handles)
        gate.touch()
        with mesh.client("peer-2") as client:
            results = [client.handle(handle.id).result(PATIENCE_S) for handle in handles]
        assert results == list(range(10))


@pytest.mark.slow
def test_a_peer_that_is_cut_off_takes_unkeyed_work_and_replicates_it_later(tmp_path: Path) -> None:
    path = tmp_path / "marks"
    with local_mesh(tmp_path, 3, [KEPT]) as mesh:
        with mesh.client("peer-3") as client:
            before = client.options(key="order-0").submit("numbered", path=str(path), number=0)
            before.result(PATIENCE_S)
            for name in ("peer-1", "peer-2"):
                mesh.signal(name, signal.SIGSTOP)
            task = assert_only_unkeyed_work_goes_on(client, before.id, path)
            for name in ("peer-1", "peer-2"):
                mesh.signal(name, signal.SIGCONT)
        until_kept(lambda: mesh.client("peer-1"), task)
        lose(mesh, "peer-3")
        with mesh.client("peer-1") as client:
            assert client.handle(task).result(PATIENCE_S) == 2
    assert numbers(path) == [0, 1, 2]


@pytest.mark.slow
def test_a_message_that_no_leader_confirms_is_safe_to_send_again(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 3, [POST]) as mesh, mesh.client("peer-1") as client:
        handle = client.submit("inbox")
        for name in ("peer-2", "peer-3"):
            mesh.signal(name, signal.SIGSTOP)
        with pytest.raises(Refused, match="the outcome is unknown") as refused:
            client.send(handle.id, "mail", "pay 5")
        for name in ("peer-2", "peer-3"):
            mesh.signal(name, signal.SIGCONT)
        client.send(handle.id, "mail", "pay 5")
        client.options(key=refused.value.message.split("'")[1]).send(handle.id, "mail", "pay 5")
        client.send(handle.id, "mail", "end")
        assert handle.result(PATIENCE_S) == ["pay 5", "end"]


@pytest.mark.slow
def test_in_a_mesh_of_two_only_keyed_work_needs_the_voter(tmp_path: Path) -> None:
    path = tmp_path / "marks"
    with local_mesh(tmp_path, 2, [KEPT]) as mesh, mesh.client("peer-2") as client:
        before = client.options(key="order-0").submit("numbered", path=str(path), number=0)
        before.result(PATIENCE_S)
        assert client.task(before.id)["custodian"] == "peer-1"
        mesh.kill("peer-1")
        task = assert_only_unkeyed_work_goes_on(client, before.id, path)
        with ThreadPoolExecutor(1) as pool:
            keyed = client.options(key="order-4", deadline=2 * PATIENCE_S)
            waiting = pool.submit(keyed.call, "numbered", path=str(path), number=4)
            mesh.up()
            assert waiting.result() == 4
        until(lambda: row(mesh.client, task).get("custodian") == "peer-1", "it to be replicated")
        mesh.kill("peer-2")
        with mesh.client("peer-1") as voter:
            assert voter.handle(task).result(PATIENCE_S) == 2
            assert voter.options(key="order-5").call("numbered", path=str(path), number=5) == 5
    assert numbers(path) == [0, 1, 2, 4, 5]
