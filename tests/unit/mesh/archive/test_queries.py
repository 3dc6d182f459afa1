"""A query sees each run once, wherever it is, and can do nothing but read runs."""

import pytest

from mesh.archive.archiver import Archiver
from mesh.archive.errors import InvalidQuery
from mesh.archive.files import Archive
from mesh.archive.live import LiveRuns
from mesh.archive.queries import check_query, opened
from mesh.archive.rows import COLUMNS
from mesh.local.values.sensitive import MASK
from protocols.tasks.messages import NIL, DetailsPage, MarkedValue, StepDetail, StepTold
from protocols.tasks.skills.sensitive_schemas import ALL_MARKED
from protocols.wire import encode
from tests.support.storage.scripted_archive import ScriptedMesh, plainly, run
from tests.support.tasks.mesh import raw


def rows(query, archive=None, mesh=None, **parameters):
    check_query(query)
    with opened(archive, mesh and LiveRuns(mesh), True, lambda *_: None) as history:
        return list(history.rows(query, parameters))


def test_each_run_has_one_row_with_its_newest_state(tmp_path):
    mesh, archive = ScriptedMesh(), Archive(str(tmp_path))
    mesh.end("old", "key", run("recovered", state="failed"))
    mesh.end(*[run(task, state="dead") for task in ("twice", "again")])
    mesh.end(run("twice", state="failed", redriven=1.8e9), feed=1)
    mesh.archive(Archiver(archive))
    mesh.end("new", "racing", "recovered", run("key", accepted=1.9e9, state="cancelled"))
    mesh.end(run("twice", redriven=1.75e9), feed=1)
    mesh.unfinished = [run(task, state="running") for task in ("racing", "open")]
    mesh.unfinished.append(run("again", state="waiting", redriven=1.8e9))
    mesh.told = 0
    found = rows("SELECT task || ' ' || state AS it FROM runs ORDER BY ALL", archive, mesh)
    assert [row["it"] for row in found] == [
        "again waiting", "key cancelled", "key done", "new done", "old done", "open running",
        "racing done", "recovered done", "twice done",
    ]  # fmt: skip
    assert mesh.told == 5, "what is archived is not fetched"
    assert rows("SELECT count(*) n FROM runs; -- é;", archive) == [{"n": 5}]
    pivot = "PIVOT (SELECT state FROM runs) ON state USING count(*);"
    assert rows(pivot, archive) == [{"dead": 1, "done": 2, "failed": 2}]


def test_text_stays_text_in_a_folder_of_any_name(tmp_path):
    texts = ["007", "2026-01-01", "true", "null", "", "'); DROP VIEW runs; --", '{"a":\n1}', "\0é"]
    mesh, archive = ScriptedMesh(), Archive(str(tmp_path / "it's [a]*" / "state=odd"))
    mesh.end(*[run(str(n), key=text, tags={text: text}) for n, text in enumerate(texts)])
    query = "SELECT key, tags, state, accepted FROM runs ORDER BY task"
    same = {"state": "done", "accepted": "2023-11-14 22:13:20+00"}
    expected = [{"key": text, "tags": {text: text}} | same for text in texts]
    assert rows(query, mesh=mesh) == expected
    mesh.archive(Archiver(archive))
    assert rows(query, archive) == expected
    assert rows("SELECT task FROM runs WHERE key = $key", archive, key=texts[5]) == [{"task": "5"}]


@pytest.mark.parametrize(
    ("query", "text"),
    [
        ("SELEC 1", "not valid"),
        ("", "one SELECT"),
        ("SELECT 1; SELECT 2", "one SELECT"),
        ("COPY runs TO 'copy.csv'", "one SELECT"),
        ("INSTALL httpfs", "one SELECT"),
        ("CREATE TYPE t AS ENUM ('a'); SELECT 1", "one SELECT"),
        ("CREATE TABLE t AS PIVOT runs ON state", "one SELECT"),
        ("SELECT colour FROM runs", "colour"),
        (f"FROM read_text('{__file__}')", "disabled"),
    ],
)
def test_a_query_that_does_not_just_read_runs_is_refused(query, text):
    with pytest.raises(InvalidQuery, match=text):
        rows(query)


def test_no_extension_is_downloaded_or_loaded():
    query = "SELECT DISTINCT value FROM duckdb_settings() WHERE name LIKE 'auto%known_extensions'"
    assert rows(query) == [{"value": "false"}]


def test_steps_are_masked_and_are_read_together_with_files_that_lack_them(tmp_path, monkeypatch):
    mesh, archive = ScriptedMesh(), Archive(str(tmp_path))
    mesh.end("old")
    with monkeypatch.context() as earlier:
        earlier.delitem(COLUMNS, "steps")
        earlier.delitem(COLUMNS, "steps_cut")
        mesh.archive(Archiver(archive))
    steps = tuple(
        StepDetail(StepTold(place, "note", "judge", "done", raw(value)), 1, 2, 0, "", NIL)
        for place, value in (("1", "it is hunter22"), ("2", {(1, 2): 3}))
    )
    marked = (MarkedValue(ALL_MARKED, raw("hunter22")),)
    for task, left in (("new", 0), ("cut", 1)):
        details = encode(DetailsPage(task, steps, left, None if left else marked))
        mesh.end(run(task, step_details=details, answered_by={"2": "ann@peer-1"}))
    mesh.archive(Archiver(archive))
    query = "SELECT steps_cut, steps->>'$[*].value', steps->>'$[1].by' FROM runs ORDER BY task"
    assert [list(row.values()) for row in rows(query, archive)] == [
        [True, [MASK, MASK], "ann@peer-1"],
        [False, [f"it is {MASK}", "{(1, 2): 3}"], "ann@peer-1"],
        [None, None, None],
    ]
    assert plainly(tmp_path / "runs") == ["cut", "new", "old"]
