"""`mesh backup` with real peers. `test_restoring.py` brings meshes up from what it writes."""

import itertools
import json
import random
import re
import zlib
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import datetime
from pathlib import Path

import msgspec
import pytest

from mesh.backup.format import part_name
from mesh.backup.live import LiveCut
from mesh.backup.reader import Backup, backup_ids, backup_store, open_backup
from mesh.backup.taking import take_backup
from mesh.client import Refused
from mesh.runtime.backups.source import SPOOLS_LIMIT
from mesh.telemetry.health_metrics import of_backups
from protocols.backups import PIECE_BYTES
from protocols.tasks.channels import INCOMING, OUTGOING
from tests.support.processes.rig import AGENTS, LocalMesh, local_mesh, until
from tests.support.storage.backup_files import new_key
from tests.system.processes.storage.object_store import MINIO, minio

CLERK = str(AGENTS / "clerk.py")
DEPOSITOR = str(AGENTS / "workflows/depositor.py")


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalMesh]:
    with local_mesh(tmp_path_factory.mktemp("backups"), 3, [CLERK]) as running:
        yield running


def text_of(backup: Backup, prefix: str = "") -> bytes:
    names = [name for name in backup.manifest.sections if name.startswith(prefix)]
    return b"".join(row.key + row.value for name in names for row in backup.section(name))


def until_spools_are_gone(mesh: LocalMesh) -> None:
    until(lambda: not list(mesh.path.glob("peers/*/backup-spool/*")), "the spools to be deleted")


def test_a_backup_has_what_each_peer_acknowledged_and_no_key(mesh, tmp_path: Path) -> None:
    target, large = tmp_path / "backups", random.Random(0).randbytes(PIECE_BYTES + 1)
    tasks = []
    for name in mesh.names():
        with mesh.client(name) as client:
            tasks += [client.submit("await_word").id for _ in range(5)]
            for at in range(20):  # Together they are too much to capture without a fork.
                client.board.put(f"{name}/{at}", random.Random(name + str(at)).randbytes(30_000))
            client.board.put(f"note/{name}", 1)
            client.board.strong.compare_and_set(f"strong/{name}", None, 1)
            client.blobs.put(large + name.encode())
            client.blobs.put(b"shared")
    row = mesh.cli("backup", str(target)).row
    assert (row["peers"], row["absent"]) == (mesh.names(), [])
    assert mesh.cli("backup", str(target), "--verify").row["backup"] == row["backup"]
    backup = open_backup(str(target))
    rows, contents = text_of(backup, "partition/"), [each.value for each in backup.blobs()]
    assert [task for task in tasks if task.encode() not in rows] == []
    assert contents.count(b"shared") == 1
    for name in map(str.encode, mesh.names()):
        assert b"note/" + name in text_of(backup, "board/")
        assert b"strong/" + name in backup.ledger()
        assert large + name in contents
    everything = text_of(backup)
    for file in mesh.path.rglob("*.key"):
        secret = msgspec.convert(file.read_text().split()[-1], bytes)
        assert secret[:32] not in everything
        assert secret[-32:] not in everything
    assert not any(path.stat().st_mode & 0o077 for path in [target, *target.rglob("*")])
    until_spools_are_gone(mesh)


def test_what_changes_after_the_cut_is_not_in_the_backup(mesh, tmp_path: Path) -> None:
    late = []
    with mesh.client() as client:

        def ask(verb, arguments):
            answer = client.ask(verb, arguments)
            if verb == "backup.cut":
                late.append(client.submit("await_word").id)
            return answer

        take_backup(ask, backup_store(str(tmp_path)), 60, print)
    assert late[-1].encode() not in text_of(open_backup(str(tmp_path)))


def test_an_interrupted_backup_leaves_nothing_and_lost_replies_do_no_harm(mesh, tmp_path) -> None:
    store, reads = backup_store(str(tmp_path)), itertools.count()
    with mesh.client() as client:
        client.blobs.put(b"read after the partitions")

        def ask(verb, arguments):
            if verb == "backup.read" and next(reads) % 2:
                raise Refused("NoAnswer", "it was lost")
            if verb == "backup.read" and store.names("data"):
                raise KeyboardInterrupt
            return client.ask(verb, arguments)

        with pytest.raises(KeyboardInterrupt):
            take_backup(ask, store, 20, print)
    assert (backup_ids(store), store.names("data")) == ([], [])
    until_spools_are_gone(mesh)


def test_the_spool_of_a_killed_backup_makes_room(mesh) -> None:
    with mesh.client() as client:
        abandoned, *later = [LiveCut(client.ask) for _ in range(SPOOLS_LIMIT + 1)]
        with pytest.raises(Refused, match="given up this backup"):
            abandoned.wait_until_spooled()
        for live in later:
            with closing(live):
                live.wait_until_spooled()
    until_spools_are_gone(mesh)


def test_a_damaged_blob_is_taken_from_another_peer_or_reported(mesh, tmp_path: Path) -> None:
    first, second = mesh.names()[:2]
    with mesh.client(first) as client, mesh.client(second) as other:
        lost = client.blobs.put(b"rots here")
        client.blobs.put(b"rots at one")
        other.blobs.put(b"rots at one")
        files = {each.read_bytes(): each for each in mesh.folder.peer_folder(first).blobs.iterdir()}
        files[b"rots at one"].write_bytes(b"ROTS AT ONE")
        for copy in mesh.path.glob(f"peers/*/blobs/{lost.blob}"):
            copy.write_bytes(b"ROTS HERE")
        manifest = take_backup(client.ask, backup_store(str(tmp_path)), 60, print)
        client.blobs.rm(lost)
    assert manifest.missing_blobs == [files[b"rots here"].name]
    assert b"rots at one" in [row.value for row in open_backup(str(tmp_path)).blobs()]
    assert "lacks 1 blob" in mesh.cli("backup", str(tmp_path), "--verify").err


def test_a_schedule_outlasts_a_broken_target_and_deletes_old_backups(mesh, tmp_path: Path) -> None:
    target = tmp_path / "backups"
    target.write_text("not a folder")
    with mesh.start_cli("backup", str(target), "--every", "1s", "--keep", "1") as running:
        try:
            assert any("will be repeated" in line for line in running.stderr)
            target.unlink()
            first, second = (json.loads(running.stdout.readline()) for _ in range(2))
        finally:
            running.terminate()
    assert second["deleted"] == [first["backup"]]
    assert of_backups(mesh.path)[2] >= datetime.fromisoformat(second["taken"]).timestamp()
    assert of_backups(tmp_path)[2] == 0


def files_with(marker: bytes, folder: Path) -> list[Path]:
    """Compression alone would hide a marker, so the files are also unpacked."""
    found = []
    for file in filter(Path.is_file, folder.rglob("*")):
        data = file.read_bytes()
        with suppress(zlib.error):
            data += zlib.decompress(data)
        found += [file] * (marker in data)
    return found


def test_a_marker_is_in_no_file_of_an_encrypted_backup_which_restores_whole(tmp_path: Path) -> None:
    marker, key, wrong = "card-4111-marker", tmp_path / "key", tmp_path / "wrong"
    clear, target, new = tmp_path / "clear", tmp_path / "encrypted", LocalMesh(tmp_path / "new")
    schedule = "--every", "1s", "--keep", "1", "--recipient", new_key(key)
    with local_mesh(tmp_path, 1) as old, old.client() as client:
        task = client.submit("echo", text=marker)
        result, blob = task.result(), client.blobs.put(marker.encode())
        client.board.put(f"notes/{marker}", marker)
        client.board.strong.compare_and_set(marker, None, marker)
        take_backup(client.ask, backup_store(str(clear)), 60, print)
        with old.start_cli("backup", str(target), *schedule) as running:
            try:
                first, second = (json.loads(running.stdout.readline()) for _ in range(2))
            finally:
                running.terminate()
    assert (second["deleted"], second["checked"]) == ([first["backup"]], "contents")
    assert len(files_with(marker.encode(), clear)) >= 4
    assert files_with(marker.encode(), target) == []

    new_key(wrong)
    restore = "restore", str(target), "--name", "peer-1", "--identity"
    assert "not encrypted to the key" in new.cli(*restore, str(wrong), expect=1).err
    assert not new.path.exists()
    manifest = open_backup(str(target)).manifest
    part = target / part_name(manifest.backup, manifest.sections["contents"][0].number)
    good = part.read_bytes()
    part.write_bytes(good[:-1] + bytes([good[-1] ^ 1]))
    assert "has a wrong hash" in new.cli(*restore, str(key), expect=1).err
    assert {file.name for file in new.path.iterdir()} <= {"lock"}
    part.write_bytes(good)
    new.cli(*restore, str(key))
    try:
        new.up()
        with new.client() as client:
            assert client.task(task.id)["result"] == result
            assert client.board.get(f"notes/{marker}") == client.board.strong.get(marker) == marker
            assert client.blobs.get(blob) == marker.encode()
    finally:
        new.down()


@pytest.mark.slow
@pytest.mark.skipif(
    MINIO is None, reason="S3 is not tested without MinIO: CONTRIBUTING.md says how to get it"
)
def test_backups_in_a_bucket(mesh, tmp_path: Path, s3_port: int) -> None:
    (tmp_path / "s3" / "vault").mkdir(parents=True)
    target = "s3://vault/mesh"
    with minio(tmp_path / "s3", s3_port):
        newest = [mesh.cli("backup", target, "--keep", "1").row["backup"] for _ in range(2)][-1]
        assert mesh.cli("backup", target, "--list").row["backup"] == newest
        assert {name.rpartition(".")[0] for name in backup_store(target).names("data")} == {newest}
    assert "Check that the server runs" in mesh.cli("backup", target, expect=1).err


def delivered_messages(backup: Backup) -> int:
    """Count the messages between partitions, and assert that both ends agree about them."""
    partitions = range(backup.manifest.partitions)
    rows = [{row.key: row.value for row in backup.rows(each)} for each in partitions]
    count = 0
    for source, target in itertools.product(partitions, repeat=2):
        outgoing = rows[source].get(OUTGOING + b"%02x" % target)
        incoming = rows[target].get(INCOMING + b"%02x" % source)
        acknowledged, sent = msgspec.msgpack.decode(outgoing) if outgoing else (0, 0)
        generation, last = msgspec.msgpack.decode(incoming) if incoming else (0, 0)
        applied = last + 1 if generation else 0
        assert acknowledged <= applied <= sent, f"from {source} to {target}"
        count += applied
    return count


@pytest.mark.slow
def test_cuts_are_consistent_under_load_and_need_only_majorities(tmp_path: Path) -> None:
    target = str(tmp_path / "backups")
    store = backup_store(target)
    with local_mesh(tmp_path, 4, [DEPOSITOR]) as mesh, mesh.client("peer-1") as client:
        for number in range(8):
            client.options(key=f"run-{number}").submit("keep_depositing", number=number)

        def take() -> Backup:
            return Backup(store, take_backup(client.ask, store, 60, print).backup)

        counts = [delivered_messages(take()) for _ in range(5)]
        assert counts[0] < counts[-1]
        mesh.kill("peer-4")
        backup = take()
        assert backup.manifest.absent == ["peer-4"]
        assert delivered_messages(backup) >= counts[-1]
        mesh.kill("peer-3")
        mesh.kill("peer-2")
        refused = mesh.cli("backup", target, "--timeout", "0", expect=None)
        assert "no backup was taken" in refused.err
        assert backup_ids(store)[-1] == backup.manifest.backup


@pytest.mark.slow
def test_a_learner_is_read_if_the_only_voter_is_damaged(tmp_path):
    with local_mesh(tmp_path / "mesh", 2) as mesh, mesh.client() as client:
        client.options(key="old").call("echo", text="MARKED")
        client.board.put("note", "MARKED")
        place = mesh.folder.peer_folder(
            max(mesh.cli("peers").rows, key=lambda r: r["leads"])["name"]
        )

        def damage(path):
            for each in path.parent.glob(f"{path.name}*"):
                with each.open("r+b") as file:
                    for found in re.finditer(b"MARKED", file.read()):
                        file.seek(found.start())
                        file.write(b"B")

        until(place.board.exists, "the blackboard's store")
        mesh.cli("backup", str(tmp_path / "before"))
        damage(place.store)
        damage(place.board)
        said, target = [], str(tmp_path / "after")
        take_backup(client.ask, backup_store(target), 60, said.append)
        assert "a follower must be read" in said[0]
        assert "cannot read its blackboard" in said[-1]
        mesh.cli("backup", target, "--verify")
        for prefix in ("partition/", "board/"):
            assert b"MARKED" in text_of(open_backup(target), prefix)
