"""The tasks of a release's shards move into partitions: in one folder, and from several hosts."""

import contextlib
import json
import shutil
import subprocess
import sys

import msgspec
import pytest

from mesh import Client, Refused
from mesh.core.records import decode_entries
from mesh.storage.folder import MeshFolder
from mesh.storage.journal import Journal
from mesh.storage.keys import load_key
from protocols.identity import peer_of_text
from protocols.wire import encode
from tests.compatibility.released.flows import (
    AGENT,
    PATIENCE_S,
    QUESTION,
    await_replicas,
    open_question,
    result_of,
)
from tests.support.paths import ROOT
from tests.support.processes.rig import until
from tests.support.releases.old_mesh import mark_as_old
from tests.support.releases.release import LAST_WITH_SHARDS, SECOND, at_hand, mesh_folder, socket_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]
HOSTS = ("anna", "bert", "carl")
USAGE = 2


def client_at(folder, name="peer-1"):
    return Client(address=socket_of(folder, name))


def ask(folder, name, text):
    """Leaves a question at a peer, and gives its task."""
    with client_at(folder, name) as client:
        return client.submit("mesh.people", text=text).id


def answer(client, task, text):
    question = open_question(client, text)
    assert question["task"] == task
    client.answer(question["id"], "yes")
    assert result_of(client, task) == "yes"


def go_back(folder):
    """Run the manual's commands for going back, and return their exit status."""
    section = (ROOT / "docs/operate/upgrade.md").read_text().partition("### Going back")[2]
    commands = section.split("```")[1].removeprefix("sh").replace(".mesh", "mesh")
    script = f'mesh() {{ "{sys.executable}" -P -m mesh.cli "$@"; }}{commands}'
    return subprocess.run(["sh", "-c", script], cwd=folder, check=False).returncode


def test_a_mesh_that_has_grown_goes_back_as_the_manual_says_and_migrates_again():
    with mesh_folder() as folder:
        older, newer, path = SECOND.at(folder), at_hand(folder), folder / "mesh"
        older.mesh("up", "--peers", "1", "--detach")
        first = ask(folder, "peer-1", "Before?")
        older.stop("down")
        newer.mesh("up", "--peers", "2", "--detach")
        newer.mesh("electors", "add", "peer-2")
        assert go_back(folder) == 0
        older.mesh("up", "--detach")
        assert older.mesh("board", "strong", "lease", "printer").rows[0]["token"]
        with client_at(folder) as client:
            answer(client, first, "Before?")
        second = ask(folder, "peer-2", "Again?")
        older.stop("down")
        newer.mesh("up", "--detach")
        with client_at(folder) as client:
            answer(client, second, "Again?")
        shutil.rmtree(path / "before-partitions")
        assert go_back(folder) != 0
        assert len(list(path.glob("peers/*/partitions.db"))) == 2


def test_a_killed_migration_is_finished_and_its_backup_takes_the_release_back():
    with mesh_folder() as folder:
        older, newer = LAST_WITH_SHARDS.at(folder), at_hand(folder)
        older.mesh("up", "--peers", "3", "--detach")
        await_replicas(older, 3)
        task = ask(folder, "peer-2", "Upgrade?")
        older.stop("down")
        with newer.running("-m", "mesh.cli", "migrate", stderr=subprocess.PIPE) as process:
            assert any("rewriting the journal of peer-2" in line for line in process.stderr)
        newer.mesh("up", "--detach")
        with client_at(folder) as client:
            answer(client, task, "Upgrade?")
        assert newer.mesh("migrate").rows[0]["migrated"] is False
        newer.mesh("down")

        assert go_back(folder) == 0
        older.mesh("up", "--detach")
        with client_at(folder) as client:
            assert open_question(client, "Upgrade?")["task"] == task


def test_a_lone_peer_migrates_its_folder_when_it_is_served():
    with mesh_folder() as folder:
        older = SECOND.at(folder)
        older.mesh("up", "--peers", "1", "--detach")
        task = ask(folder, "peer-1", "Alone?")
        older.stop("kill -9")
        with at_hand(folder).running("-m", "mesh.cli", "serve") as process:
            assert json.loads(process.stdout.readline())["name"] == "peer-1"
            with client_at(folder) as client:
                answer(client, task, "Alone?")


def test_a_key_that_two_peers_accepted_is_one_task_and_a_dead_letter():
    with mesh_folder() as folder:
        older, newer, log = SECOND.at(folder), at_hand(folder), folder / "log"
        older.mesh("up", "--peers", "3", "--agents", AGENT, "--detach")
        await_replicas(older, 3)
        with client_at(folder, "peer-1") as one, client_at(folder, "peer-2") as other:
            task = one.options(key="twice").submit("question", log=str(log)).id
            one.answer(open_question(one, "Continue")["id"], "yes")
            assert result_of(one, task) == QUESTION
            assert other.options(key="twice").submit("question", log=str(log)).id == task
            until(lambda: other.task(task)["state"] == "waiting", "the second run", PATIENCE_S)
        older.stop("down")
        assert log.read_text().split() == ["before", "after", "before"]

        (duplicate,) = newer.mesh("migrate").rows[0]["duplicates"]
        assert (duplicate["task"], duplicate["peer"], duplicate["state"]) == (
            task,
            "peer-2",
            "dead",
        )
        newer.mesh("up", "--detach")
        with client_at(folder, "peer-2") as client:
            assert client.options(key="twice").call("question", log=str(log)) == QUESTION
            assert client.task(duplicate["renamed"])["state"] == "dead"
            assert client.questions() == []
            assert client.redrive(duplicate["renamed"])["redriven"] == [duplicate["renamed"]]
            client.answer(open_question(client, "Continue")["id"], "yes")
            assert result_of(client, duplicate["renamed"]) == QUESTION
        assert log.read_text().split() == ["before", "after", "before", "after"]


def add_learners(path):
    """Gives every group in a folder's journals the four learners that addc65ee cannot read back."""

    def changed(entry):
        record = msgspec.msgpack.decode(entry.record)
        if entry.machine != "custody" or record[0] != "group":
            return entry
        record[-1][1] = [bytes([number]) * 32 for number in range(4)]
        return entry.machine, record

    folder = MeshFolder.open(path)
    mesh = load_key(folder.root_public, "root-public")
    for peer in folder.peers():
        file = folder.peer_folder(peer.name).journal
        with contextlib.closing(Journal(file, mesh, peer_of_text(peer.id), is_old=True)) as journal:
            entries = [entry for data in journal.read() for entry in decode_entries(data)]
            journal.checkpoint([encode([changed(entry)]) for entry in entries])
        mark_as_old(file)


@pytest.mark.parametrize("was_restarted", [True, False])
def test_tasks_in_records_that_the_release_cannot_read_back_are_there(was_restarted):
    with mesh_folder() as folder:
        older, newer = SECOND.at(folder), at_hand(folder)
        older.mesh("up", "--peers", "3", "--detach")
        await_replicas(older, 3)
        tasks = {name: ask(folder, name, f"At {name}?") for name in ("peer-1", "peer-2")}
        older.stop("kill -9")
        add_learners(folder / "mesh")
        if was_restarted:
            older.mesh("up", "--detach")
            with client_at(folder) as client, pytest.raises(Refused):
                client.task(tasks["peer-1"])
            older.stop("down")
            assert list(folder.glob("mesh/peers/*/set-aside/*.json"))
        newer.mesh("up", "--detach")
        with client_at(folder) as client:
            for name, task in tasks.items():
                answer(client, task, f"At {name}?")


@pytest.fixture
def hosts():
    """Three stopped hosts of the release by name, and the task that each has accepted."""
    with contextlib.ExitStack() as stack:
        folders = {name: stack.enter_context(mesh_folder()) for name in HOSTS}
        first = SECOND.at(folders["anna"])
        first.mesh("init", "--name", "anna")
        first.mesh("up", "--detach")
        for name in HOSTS[1:]:
            older = SECOND.at(folders[name])
            older.mesh("join", first.mesh("invite").rows[0]["token"], "--name", name)
            older.mesh("up", "--detach")
        await_replicas(first, 3)
        tasks = {name: ask(folder, name, f"At {name}?") for name, folder in folders.items()}
        for folder in folders.values():
            SECOND.at(folder).stop("down")
        yield {name: at_hand(folder) for name, folder in folders.items()}, tasks


def export(host):
    return host.mesh("migrate", "--export", str(host.folder / "state")).rows[0]["export"]


def test_three_hosts_are_migrated_on_one_and_the_others_join(hosts):
    newer, tasks = hosts
    assert "mesh migrate --export" in newer["anna"].mesh("up", "--detach", expect=USAGE).err
    assert "mesh migrate --export" in newer["carl"].run("-m", "mesh.cli", "serve").err
    files = [export(newer[name]) for name in ("anna", "carl")]
    assert "--without carl" in newer["bert"].mesh("migrate", files[0], expect=USAGE).err
    (report,) = newer["bert"].mesh("migrate", *files).rows
    assert (report["tasks"], report["founders"], report["without"]) == (3, ["bert"], [])
    for host in newer.values():
        host.mesh("up", "--detach")

    def is_replicated():
        return all(row["healthy"] and len(row["replicas"]) == 3 for row in partitions())

    def partitions():
        return newer["bert"].mesh("partitions", expect=None).rows

    until(is_replicated, "three replicas", PATIENCE_S)
    newer["bert"].stop("down")
    with client_at(newer["carl"].folder, "carl") as client:
        for name, task in tasks.items():
            answer(client, task, f"At {name}?")


def test_the_replicated_tasks_of_a_lost_host_are_migrated_without_it(hosts):
    newer, tasks = hosts
    (report,) = newer["carl"].mesh("migrate", export(newer["bert"]), "--without", "anna").rows
    assert (report["without"], report["without_majority"]) == (["anna"], [])
    newer["carl"].mesh("up", "--detach")
    with client_at(newer["carl"].folder, "carl") as client:
        answer(client, tasks["anna"], "At anna?")
