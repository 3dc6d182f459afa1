"""Restores of a simulated mesh's backup: the report, the refusals, and what a real peer reads."""

import shutil
import time
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from mesh.backup import format as layout
from mesh.backup import restore_journal
from mesh.backup.format import BackupError, Manifest
from mesh.backup.reader import backup_store, open_backup
from mesh.backup.restore import Restore
from mesh.backup.restore_board import OldBoard
from mesh.backup.verifying import verify
from mesh.backup.writer import BackupWriter, backup_id
from mesh.core.records import encode_entries
from mesh.core.routing import BLOBS, BOARD, TASKS
from mesh.storage import authorities
from mesh.storage.authority import create_mesh
from mesh.testing import local_mesh
from protocols.blackboard.commands import Edit, Once, WriteBoard
from protocols.blackboard.log.ops import Turn, decode_op
from protocols.blackboard.records import FloorKept, SegmentKept, WriterKnown
from protocols.errors import ConfigurationError
from protocols.identity import text_id
from protocols.partitions.storage.store import Row
from protocols.tasks.records import SnapshotsRecorded, SpecRecorded, TasksErasedRecorded
from protocols.versions import NEWEST_VERSION
from simulations.world.keyrings import real_keyrings
from simulations.world.replica_disks import image_of, replicas_in
from simulations.world.world import World
from tests.support.agents import bank
from tests.support.agents.workflows import relay
from tests.support.local_mesh.token_mesh import TokenMesh
from tests.support.processes.rig import LocalMesh, finish, start_cli, until
from tests.support.protocols.board_values import edit
from tests.support.storage.backup_files import SECTIONS, begun


def back_up(mesh, target):
    now, peers = time.time_ns(), mesh.world.peers
    name = backup_id(mesh.world.root, now)
    writer = BackupWriter(backup_store(str(target)), name)
    replicas = replicas_in(image_of(peers[0]))
    for replica in replicas:
        rows = [Row(*row) for row in sorted(replica.rows.items())]
        writer.add(layout.partition_section(replica.record.partition), rows)
    for peer in peers:
        machines = {TASKS: peer.core.tasks.snapshot(), BOARD: peer.core.board.export(), BLOBS: ()}
        for kind, records in machines.items():
            rows = [Row(b"", encode_entries([(kind, each)])) for each in records]
            writer.add(layout.machine_section(kind, text_id(peer.peer)), rows)
    writer.add(layout.LEDGER, [Row(b"", peers[0].core.log.state())])
    writer.add(layout.CONTENTS, [])
    writer.finish(
        Manifest(
            backup=name, mesh=text_id(mesh.world.root), release="0", mesh_version=NEWEST_VERSION,
            started_wall_ns=now, ended_wall_ns=now, replicas=3, generations=[1] * len(replicas),
            peers={text_id(each.peer): each.name for each in peers}, absent=[],
            sections=writer.sections,
        )
    )  # fmt: skip


def entries(client):
    return [(each.key, each.type, each.value, each.conflicts) for each in client.board.ls()]


def vote(client, folder):
    return client.decide("tick", {"file": str(folder / "votes")}, deadline=60)


class Saved:
    """A backup of a mesh that was split in two, and what its blackboard merged into later."""

    def __init__(self, folder):
        self.source, self.effects = folder / "backups", folder / "effects"
        file = str(self.effects)
        with TokenMesh(agents=bank.agent, takes={"tick": 60}, seed=1) as mesh:
            client, apart = mesh.connect("peer-1"), mesh.connect("peer-3")
            client.board.put("deleted", 1)
            apart.board.increment("counter", 100)
            client.board.strong.compare_and_set("owner", None, "ada")
            client.call("transfer", n=1)
            self.running = client.options(key="k", to="peer-1").submit("tick", file=file).id
            mesh.partition(["peer-1", "peer-2"], ["peer-3"])
            mesh.run(15)
            self.alone = apart.submit("tick", file=file)
            assert self.alone.copies == 1
            client.board.delete("counter")  # Only its reset keeps the 100 out of the sum.
            for number, board in enumerate((client.board, apart.board)):
                board.put("register", number)
                board.increment("counter", 5)
                board.add("set", number)
                board.set("map", f"field-{number}", number)
                board.append("log", number)
            once = Once("tried on both sides", time.time_ns() // 10**6)
            for peer in mesh.world.peers[::2]:
                edits = (
                    edit("increment", 7, key="default/once"),
                    edit("append", 7, key="default/once-log"),
                )
                assert peer.submit(WriteBoard(0, edits, once=once)) is None
            client.board.put_many({f"many/{n}": n for n in range(40)})
            apart.board.delete("deleted")
            mesh.run(2)
            back_up(mesh, self.source)
            mesh.heal()
            mesh.run(30)
            self.entries = entries(client)

    def restore(self, **changes):
        backup = open_backup(str(self.source))
        backup.manifest = replace(backup.manifest, **changes)
        return Restore(backup, is_paused=False)


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(local_mesh, "World", partial(World, keyrings=real_keyrings))
        return Saved(tmp_path_factory.mktemp("saved"))


def test_a_peer_goes_on_with_what_both_sides_of_a_split_had(saved, tmp_path, monkeypatch):
    monkeypatch.setattr("mesh.backup.restore_board.MEMORY_BYTES", 5000)
    mesh = LocalMesh(tmp_path / "new")
    report = saved.restore().into(mesh.path, "new", "anna", [bank.__file__])
    assert report == saved.restore().rehearse()
    assert (report["may_run_again"], report["for_old_peers"]) == ({"tick": 2}, 1)
    assert [row["task"] for row in report["running"]] == [saved.running, saved.alone.id]
    assert (report["actors"], report["topics"], report["board_keys"]) == (3, 1, 47)
    try:
        mesh.up()
        with mesh.client() as client:
            assert entries(client) == saved.entries
            assert (client.board.get("once"), client.board.get("once-log")) == (7, [7])
            client.board.increment("counter")
            client.board.put("register", "new")
            assert client.board.get("counter") == 11
            assert client.board.entry("register").conflicts == 0
            assert client.board.strong.get("owner") == "ada"
            assert client.call("booked", owner="auditor") == [1]
            assert client.handle(saved.alone.id).result(30) is None
            assert "1 of the 3 electors" in vote(client, tmp_path).warning
    finally:
        mesh.down()


def test_restored_work_waits_for_no_write_of_the_old_peers(tmp_path, monkeypatch):
    monkeypatch.setattr(local_mesh, "World", partial(World, keyrings=real_keyrings))
    with TokenMesh(agents=relay.agent, seed=1) as old:
        chain = old.client.board.post({"drafts/1": "text"}).id
        old.run(5)
        back_up(old, tmp_path / "backups")
    mesh = LocalMesh(tmp_path / "new")
    restore = Restore(open_backup(str(tmp_path / "backups")), is_paused=False)
    restore.into(mesh.path, "new", "anna", [relay.__file__])
    try:
        mesh.up()
        with mesh.client() as client:
            until(client.questions, "the question")
            client.answer(client.questions()[0]["id"], "yes")
            assert client.chain(chain).wait(timeout=60).is_complete
            assert client.board.get("stale") == [False, False]
    finally:
        mesh.down()


@pytest.mark.slow
def test_the_peers_that_up_adds_become_the_electors_that_votes_wait_for(saved, tmp_path):
    mesh = LocalMesh(tmp_path / "new")
    saved.restore(electors=2).into(mesh.path, "new", "peer-1", [bank.__file__])
    try:
        mesh.cli("up", "-n", "3", "--detach")
        with mesh.client() as client:
            decision = vote(client, tmp_path)
        assert (len(decision.votes), decision.warning) == (2, "")
        mesh.cli("electors", "add", "peer-2", "peer-3")  # As scripts for release 0.3.0 do.
    finally:
        mesh.down()


def test_only_what_the_old_mesh_signed_is_signed_again(saved):
    backup = open_backup(str(saved.source))
    records = list(restore_journal.records_of(backup, BOARD))
    assert OldBoard(backup).rejected == 0
    backup.manifest = replace(backup.manifest, mesh=text_id(bytes(32)))
    foreign = OldBoard(backup)
    assert foreign.count_keys() == 0
    assert foreign.rejected == sum(isinstance(r, WriterKnown | SegmentKept) for r in records)


def test_a_dry_run_says_what_may_run_again_and_writes_nothing(saved, tmp_path):
    ran = finish(start_cli("restore", str(saved.source), "--dry-run", cwd=tmp_path))
    assert ran.status == 0, ran.err
    assert "may run again, even their steps that are not repeatable" in ran.out
    assert "even with retries=0" in ran.out
    assert saved.running in ran.out
    assert not list(tmp_path.iterdir())


def test_a_damaged_backup_leaves_no_mesh_and_the_folder_can_be_used_again(saved, tmp_path):
    copy, new = shutil.copytree(saved.source, tmp_path / "copy"), tmp_path / "new"
    min((copy / layout.DATA).iterdir()).write_bytes(b"rotten")
    with pytest.raises(BackupError, match="wrong hash"):
        Restore(open_backup(str(copy)), False).rehearse()
    with pytest.raises(BackupError, match="wrong hash"):
        Restore(open_backup(str(copy)), False).into(new, "new", "anna", [])
    assert [each.name for each in new.iterdir()] == ["lock"]
    create_mesh(new / "restoring", "left by a restore that was killed")
    with pytest.raises(ConfigurationError, match="unfinished restore"):
        create_mesh(new, "an empty mesh that would be taken for the restored one")
    saved.restore().into(new, "new", "anna", [])
    assert LocalMesh(new).folder.read().name == "new"


def test_a_restore_overwrites_no_mesh_and_no_key(saved, tmp_path):
    folder = create_mesh(tmp_path / "old", "old")
    (tmp_path / "keys").mkdir()
    shutil.copy(folder.root_key, tmp_path / "keys")
    key = folder.root_key.read_bytes()
    for path in (folder.path, tmp_path / "keys"):
        with pytest.raises(ConfigurationError, match="never overwrites"):
            saved.restore().into(path, "new", "anna", [])
        assert (path / "root.key").read_bytes() == key


def test_a_backup_from_a_later_time_or_version_is_refused(saved):
    with pytest.raises(BackupError, match="fencing tokens would repeat"):
        saved.restore(ended_wall_ns=time.time_ns() + 3600 * 10**9)
    with pytest.raises(ConfigurationError, match="newer release"):
        saved.restore(mesh_version=NEWEST_VERSION + 1)


def test_only_a_limited_number_of_old_peers_is_revoked(tmp_path):
    root, limit = authorities.root(create_mesh(tmp_path, "")), restore_journal.REVOCATIONS_LIMIT
    peers = [number.to_bytes(32) for number in range(limit + 1)]
    assert len(list(restore_journal.revocations(root, peers))) == limit


@pytest.mark.parametrize("name", ["peers", "root.pub", "mesh.json"])
def test_a_restore_that_stops_while_it_moves_its_files_can_be_repeated(
    saved, tmp_path, monkeypatch, name
):
    rename = Path.rename

    def interrupted(path, target):
        if target == tmp_path / name:
            raise KeyboardInterrupt
        return rename(path, target)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", interrupted)
        with pytest.raises(KeyboardInterrupt):
            saved.restore().into(tmp_path, "first", "anna", [])
    with pytest.raises(ConfigurationError, match="unfinished restore"):
        create_mesh(tmp_path, "an empty mesh on top of the restored files")
    saved.restore().into(tmp_path, "second", "bert", [])
    assert LocalMesh(tmp_path).folder.read().name == "second"
    assert [each.name for each in (tmp_path / "peers").iterdir()] == ["bert"]
    assert not list(tmp_path.glob("restor*"))


def test_the_report_names_the_blobs_that_the_backup_lacks(saved):
    assert saved.restore(missing_blobs=["ab"]).rehearse()["missing_blobs"] == ["ab"]


@pytest.mark.slow
def test_a_stale_peer_brings_back_no_key_whose_tombstone_is_gone(tmp_path, monkeypatch):
    monkeypatch.setattr(local_mesh, "World", partial(World, keyrings=real_keyrings))
    with TokenMesh(agents=bank.agent, seed=1) as mesh:
        board, stale = mesh.connect("peer-1").board, mesh.world.peers[2].core.board
        board.put_many({"kept": 1, "deleted": 2})
        mesh.run(2)
        before = list(stale.export())
        board.delete("deleted")
        mesh.run(40)
        assert any(isinstance(each, FloorKept) for each in stale.export())
        monkeypatch.setattr(stale, "export", lambda: before)
        back_up(mesh, tmp_path)
    backup = open_backup(str(tmp_path))

    def keys(**changes):
        backup.manifest = replace(backup.manifest, **changes)
        return Restore(backup, False).rehearse()["board_keys"]

    assert keys() == 1
    assert keys(absent=list("abcd")) == 1
    assert keys(untrusted=list(backup.manifest.peers)[:2]) == 2, "two of seven may be lying"
    assert keys(absent=[]) == 1


@pytest.mark.slow
def test_a_late_put_is_not_restored_without_the_delete_that_hides_it(tmp_path, monkeypatch):
    monkeypatch.setattr(local_mesh, "World", partial(World, keyrings=real_keyrings))
    with TokenMesh(agents=bank.agent, seed=1) as mesh:
        mesh.client.board.put("kept", 1)
        for number, each in enumerate([Edit("a/b", "put", b"1"), Edit("a/b", "delete")]):
            write = WriteBoard(99, (each,), turn=Turn(b"client", number, True))
            assert mesh.world.peers[number].submit(write) is None
        back_up(mesh, tmp_path)
        assert mesh.world.peers[0].core.board.replica.state("a/b").puts == 1
    board = OldBoard(open_backup(str(tmp_path)))
    assert board.count_keys() == 1
    *_, segment = board.records_for(lambda *_: b"", bytes(32))
    assert [decode_op(op).turn for op in segment.part.ops] == [None]


def test_an_untrusted_peer_brings_only_tasks_of_its_own(saved, tmp_path):
    honest = restore_journal.LocalStores(open_backup(str(saved.source)))
    spec = next(each.spec for each in honest.records() if isinstance(each, SpecRecorded))
    task = honest.tasks[saved.alone.id]
    own = replace(task, accepted=replace(task.accepted, task="own"))
    forged = replace(task, envelope=replace(task.envelope, parent="own", depth=2**50))
    lies = [
        SpecRecorded(replace(spec, input_schema=b"{}")),
        TasksErasedRecorded((saved.alone.id,)),
        SnapshotsRecorded((own, forged)),
    ]
    liar, anna, sections = text_id(b"l" * 32), text_id(b"a" * 32), dict(SECTIONS)
    for peer, records in ((liar, lies), (anna, honest.records())):
        rows = [Row(b"", encode_entries([(TASKS, each)])) for each in records]
        sections |= {f"tasks/{peer}": rows, f"board/{peer}": [], f"blobs/{peer}": []}
    sections[f"tasks/{liar}"].append(Row(b"", b"not a record"))
    writer, manifest = begun(tmp_path, sections=sections)
    writer.finish(replace(manifest, peers={liar: "liar", anna: "anna"}, untrusted=[liar]))
    verify(backup := open_backup(str(tmp_path)))
    honest.tasks["own"] = own
    assert list(restore_journal.LocalStores(backup).records()) == list(honest.records())
