"""Whatever happens to an archiver, the files hold each run once."""

import json
import os

import pytest

from mesh.archive import live
from mesh.archive.archiver import Archiver
from mesh.archive.errors import ArchiveError, StoreUnavailable
from mesh.archive.files import Archive
from mesh.archive.stores import Folder
from mesh.local.values.sensitive import MASK
from tests.support.storage.scripted_archive import ScriptedMesh, plainly, run

SECRET = b'{"properties":{"password":{"sensitive":true}}}'


@pytest.fixture
def mesh():
    return ScriptedMesh()


def archiver(folder, **fields):
    return Archiver(Archive(str(folder)), **fields)


def test_a_new_archiver_reads_only_what_is_new_and_writes_nothing_in_vain(mesh, tmp_path):
    mesh.end(*"abcde")
    mesh.end("f", partition=1)
    assert mesh.archive(archiver(tmp_path, file_runs=4)).runs == 6
    mesh.end("g")
    assert [mesh.archive(archiver(tmp_path)).files for _ in range(2)] == [1, 0]
    assert (plainly(tmp_path / "runs"), mesh.told) == (list("abcdefg"), 7)
    assert (len(os.listdir(tmp_path / "runs")), plainly(tmp_path / "redriven")) == (3, [])


def test_an_archiver_that_is_overtaken_goes_on_from_the_file_of_the_other(mesh, tmp_path):
    mesh.end(*"abcde")
    rivals = [archiver(tmp_path)]

    def overtake(count):
        if rivals:
            mesh.archive(rivals.pop())
            mesh.end("f", partition=1)

    assert mesh.archive(archiver(tmp_path), overtake).runs == 1
    assert plainly(tmp_path / "runs") == list("abcdef")


@pytest.mark.parametrize("is_stored", [False, True])
def test_a_write_that_fails_may_or_may_not_have_been_stored(mesh, tmp_path, monkeypatch, is_stored):
    one, create = archiver(tmp_path), Folder.create
    mesh.archive(one)
    mesh.end("a", "b")

    def fail(self, name, source):
        if is_stored:
            create(self, name, source)
        raise StoreUnavailable("timed out")

    with monkeypatch.context() as patched:
        patched.setattr(Folder, "create", fail)
        with pytest.raises(StoreUnavailable):
            mesh.archive(one)
    mesh.end("c")
    mesh.archive(one)
    assert plainly(tmp_path / "runs") == list("abc")


def test_nothing_is_written_while_the_folder_is_not_mounted(mesh, tmp_path):
    one = archiver(tmp_path / "here")
    mesh.archive(one)
    mesh.end("a")
    (tmp_path / "here").rename(tmp_path / "away")
    with pytest.raises(StoreUnavailable, match="mounted"):
        mesh.archive(one)
    (tmp_path / "away").rename(tmp_path / "here")
    assert mesh.archive(one).runs == 1


def test_a_partition_without_a_leader_holds_up_no_other(mesh, tmp_path, monkeypatch):
    monkeypatch.setattr(live, "ELECTION_S", 0)
    mesh.end("a")
    mesh.end("b", partition=1)
    mesh.away = {0}
    assert mesh.archive(archiver(tmp_path)).unavailable == [0]
    assert plainly(tmp_path / "runs") == ["b"]
    mesh.away = set()
    mesh.archive(archiver(tmp_path))
    assert plainly(tmp_path / "runs") == ["a", "b"]


def test_runs_that_the_mesh_has_deleted_are_counted_once(mesh, tmp_path):
    mesh.end(None, "a", None, None)
    mesh.end(None, feed=1)
    assert [mesh.archive(archiver(tmp_path)).missed for _ in range(2)] == [3, 0]
    mesh.end(None)
    assert [mesh.archive(archiver(tmp_path)).missed for _ in range(2)] == [1, 0]


def test_old_files_and_abandoned_ones_can_go(mesh, tmp_path):
    for task in "ab":
        mesh.end(task)
        mesh.archive(archiver(tmp_path))
    (tmp_path / "runs" / "0000000001.parquet").unlink()
    (tmp_path / ".staging" / "half").touch()
    os.utime(tmp_path / ".staging" / "half", (0, 0))
    mesh.end("c")
    mesh.archive(archiver(tmp_path))
    assert (plainly(tmp_path / "runs"), os.listdir(tmp_path / ".staging")) == (["b", "c"], [])


def test_an_archive_that_cannot_be_continued_safely_is_refused(mesh, tmp_path, monkeypatch):
    mesh.end("a")
    mesh.archive(archiver(tmp_path))
    with pytest.raises(ArchiveError, match="another mesh"):
        ScriptedMesh("two").archive(archiver(tmp_path))
    with pytest.raises(ArchiveError, match="older state"):
        ScriptedMesh().archive(archiver(tmp_path))
    (tmp_path / "runs" / "0000000001.parquet").write_bytes(b"damaged")
    with pytest.raises(ArchiveError, match=r"runs/0000000001\.parquet .* cannot be read"):
        mesh.archive(archiver(tmp_path))
    monkeypatch.setattr(Folder, "create", lambda *_: True)
    with pytest.raises(ArchiveError, match="conditional writes"):
        mesh.archive(archiver(tmp_path))
    with pytest.raises(ArchiveError, match="give a folder or s3"):
        archiver("ftp://127.0.0.1/runs")


def test_sensitive_values_are_masked_wherever_they_appear(mesh, tmp_path):
    error = {"kind": "Oops", "message": "not hunter22"}
    given = {"user": "ann", "password": "hunter22"}
    mesh.end(
        run("a", input=given, input_schema=SECRET, result=["it was hunter22"], error=error),
        run("b", input_schema=SECRET, result="hunter22", error=error),
        run("c", input=1, result=given, result_schema=SECRET),
    )
    mesh.archive(archiver(tmp_path))
    masked = json.dumps(given | {"password": MASK}, separators=(",", ":"))
    assert plainly(tmp_path / "runs", "task, input, result, error_message") == [
        ("a", masked, f'["it was {MASK}"]', f"not {MASK}"),
        ("b", None, f'"{MASK}"', MASK),
        ("c", "1", masked, None),
    ]


def test_values_that_json_has_no_words_for_do_not_stop_the_archive(mesh, tmp_path):
    odd = run("c") | {"result": b"\xc1"}
    mesh.end(run("a", result=[float("nan"), b"\0"]), run("b", result={(1, 2): 3}), odd)
    mesh.archive(archiver(tmp_path))
    assert list(map(json.loads, plainly(tmp_path / "runs", "result"))) == [
        "{(1, 2): 3}",
        ["NaN", "AA=="],
        {"malformed": True, "bytes": 1},
    ]
