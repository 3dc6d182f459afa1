"""Migrations that are interrupted or meet unusual shards. `test_stored.py` has the usual ones."""

import contextlib
import json
import subprocess

import msgspec
import pytest

from mesh import Client
from mesh.core.records import decode_entries
from mesh.storage.folder import MeshFolder
from mesh.storage.journal import Journal
from mesh.storage.keys import load_key
from protocols.identity import peer_of_text
from protocols.wire import encode
from tests.compatibility.released.forms import export, found_mesh
from tests.compatibility.released.work.contents import Contents
from tests.compatibility.released.work.flows import (
    AGENT,
    QUESTION,
    await_replicas,
    open_question,
    result_of,
)
from tests.compatibility.released.work.in_flight import InFlight
from tests.compatibility.released.work.keeper import Keeper
from tests.compatibility.released.work.whole import Work, agents_of, parts_of
from tests.support.releases.old_mesh import mark_as_old
from tests.support.releases.release import (
    EIGHTH,
    LAST_WITH_SHARDS,
    LATEST,
    NINTH,
    SECOND,
    SEVENTH,
    THIRD,
    at_hand,
    mesh_folder,
    socket_of,
)

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def client_at(folder, name="peer-1"):
    return Client(address=socket_of(folder, name))


def ask(version, name, text):
    """Leaves a question at a peer, and gives its task."""
    return version.program("ask.py", socket_of(version.folder, name), text)


def answer(client, task, text):
    question = open_question(client, text)
    assert question["task"] == task
    client.answer(question["id"], "yes")
    assert result_of(client, task) == "yes"


def begin(version, release):
    """Leave all that a release can do half-way, and return it with what the version shows."""
    work = Work(version, parts_of(release))
    contents = Contents(version, work[Keeper].left)
    version.stop("down")
    work[InFlight].let_interrupted_steps_end()
    return work, contents


def finish(version, work, contents):
    version.mesh("up", "--detach")
    version.mesh("upgrade", "status", "--wait")
    assert contents.differences(version) == []
    with client_at(version.folder) as client:
        work.finish(client, version)


def test_a_killed_migration_is_finished_by_the_next_start():
    with mesh_folder() as folder:
        older, newer = LAST_WITH_SHARDS.at(folder), at_hand(folder)
        older.mesh("up", "--peers", "3", *agents_of(parts_of(SECOND)), "--detach")
        await_replicas(older)
        left = begin(older, SECOND)
        with newer.running("-m", "mesh.cli", "migrate", stderr=subprocess.PIPE) as process:
            assert any("rewriting the journal of peer-2" in line for line in process.stderr)
        finish(newer, *left)
        assert newer.mesh("migrate").rows[0]["migrated"] is False


@pytest.mark.parametrize(
    ("first", "second", "version"),
    [(SECOND, THIRD, 7), (SEVENTH, EIGHTH, 12), (EIGHTH, NINTH, 13), (NINTH, LATEST, 14)],
    ids=["version 7", "version 12", "version 13", "version 14"],
)
def test_a_folder_whose_last_upgrade_was_never_finalised_opens_whole(first, second, version):
    with mesh_folder() as folder:
        older, between = first.at(folder), second.at(folder)
        older.mesh("up", "--peers", "1", *agents_of(parts_of(first)), "--detach")
        left = begin(older, first)
        between.mesh("up", "--detach")
        assert between.mesh("upgrade", "status", "--wait").rows[0]["mesh_version"] == version
        between.stop("down")
        finish(at_hand(folder), *left)


def test_a_lone_peer_migrates_its_folder_when_it_is_served():
    with mesh_folder() as folder:
        older = SECOND.at(folder)
        older.mesh("up", "--peers", "1", "--detach")
        task = ask(older, "peer-1", "Alone?")
        older.stop("kill -9")
        with at_hand(folder).running("-m", "mesh.cli", "serve") as process:
            assert json.loads(process.stdout.readline())["name"] == "peer-1"
            with client_at(folder) as client:
                answer(client, task, "Alone?")


def test_a_key_that_two_peers_accepted_is_one_task_and_a_dead_letter():
    with mesh_folder() as folder:
        older, newer, log = SECOND.at(folder), at_hand(folder), folder / "log"
        older.mesh("up", "--peers", "3", "--agents", AGENT, "--detach")
        await_replicas(older)
        sockets = [socket_of(folder, name) for name in ("peer-1", "peer-2")]
        task = older.program("accept_twice.py", *sockets, str(log))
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
        await_replicas(older)
        tasks = {name: ask(older, name, f"At {name}?") for name in ("peer-1", "peer-2")}
        older.stop("kill -9")
        add_learners(folder / "mesh")
        if was_restarted:
            older.mesh("up", "--detach")
            assert older.mesh("task", tasks["peer-1"], expect=None).status != 0
            older.stop("down")
            assert list(folder.glob("mesh/peers/*/set-aside/*.json"))
        newer.mesh("up", "--detach")
        with client_at(folder) as client:
            for name, task in tasks.items():
                answer(client, task, f"At {name}?")


def test_the_replicated_tasks_of_a_lost_host_are_migrated_without_it():
    with mesh_folder() as anna, mesh_folder() as bert, mesh_folder() as cleo:
        hosts = {"anna": SECOND.at(anna), "bert": SECOND.at(bert), "cleo": SECOND.at(cleo)}
        found_mesh(hosts, [], SECOND)
        task = ask(hosts["anna"], "anna", "At anna?")
        for host in hosts.values():
            host.stop("down")
        newer = at_hand(cleo)
        (report,) = newer.mesh("migrate", export(at_hand(bert)), "--without", "anna").rows
        assert (report["without"], report["without_majority"]) == (["anna"], [])
        newer.mesh("up", "--detach")
        with client_at(cleo, "cleo") as client:
            answer(client, task, "At anna?")
