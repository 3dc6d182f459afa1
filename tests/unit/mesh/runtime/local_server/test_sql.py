"""Questions in SQL: what they read, and what they cannot do."""

import json
import threading
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from mesh.runtime.local_server.query import sql, sql_tables
from mesh.runtime.local_server.query.sql import (
    NotYetAnswered,
    Parameters,
    Question,
    Rows,
    SideDatabase,
)
from mesh.runtime.local_server.query.sql_tables import Sources
from mesh.runtime.local_server.search.index import Change, SearchIndex
from mesh.runtime.local_server.search.tables import Damaged
from protocols.blackboard.keys import PHEROMONE, REGISTER, SET
from protocols.blackboard.values.crdts import Entry
from protocols.errors import Refused
from protocols.identity import text_id

OWN = "me"
WRITER = bytes(32)
NAMES = {text_id(WRITER): "peer-2", "me": "peer-1", "other": "peer-2"}
ENDLESS = "with recursive r(x) as (select 1 union all select x+1 from r) select count(*) from r"


def write(folder: Path, *events: dict[str, Any]) -> None:
    with (folder / "events.jsonl").open("a") as file:
        file.write("".join(json.dumps({"peer": "peer-1", **event}) + "\n" for event in events))


@pytest.fixture
def database(tmp_path: Path) -> Iterator[SideDatabase]:
    made = SideDatabase(tmp_path / "events.jsonl", OWN)
    yield made
    made.close()


def life_of(task: str, peer: str, time: float, *, ok: bool = True) -> list[dict[str, Any]]:
    """The leader's events of a task with one attempt."""
    state = "done" if ok else "failed"
    settled = {"task": task, "state": state, "attempts": 1, "bytes": 3, "elapsed_us": 1500}
    failed = {
        "task": task, "attempt": 1, "status": "failed", "message": "no luck", "retried": False,
    }  # fmt: skip
    return [
        {"time": time, "event": "tasks.accepted", "skill": "s", "trace": "t", "tasks": [task]},
        {"time": time, "event": "tasks.attempts-started", "peer": peer, "lot": "l", "skill": "s",
         "tasks": [task], "attempts": [1]},
        *([] if ok else [{"time": time + 1, "event": "tasks.attempts-failed", "peer": peer,
                          "attempts": [failed]}]),
        {"time": time + 1, "event": "tasks.settled", "tasks": [settled]},
    ]  # fmt: skip


@pytest.fixture
def index(tmp_path: Path) -> Iterator[SearchIndex]:
    made = SearchIndex(tmp_path / "search?#")
    made.open()
    yield made
    made.close()


def ask(
    database: SideDatabase,
    sql: str,
    limit: int = 100,
    seconds: float = 5,
    params: Parameters = (),
    **sources: Any,
) -> Rows:
    question = Question(sql, params, limit, time.monotonic() + seconds)
    database.take_events(NAMES)
    database.begin(question, Sources(names=NAMES, **sources))
    try:
        return database.answer(question)
    finally:
        database.finish()


def test_the_success_rate_of_each_peer_by_minute_is_one_statement(
    database: SideDatabase, tmp_path: Path
) -> None:
    write(
        tmp_path,
        *life_of("a", "me", 60), *life_of("b", "me", 61, ok=False), *life_of("c", "other", 62),
        *life_of("d", "other", 130),
    )  # fmt: skip
    rows = ask(
        database,
        "select peer, cast(ended / 60 as integer) * 60 as minute, avg(status = 'ok') as rate "
        "from attempts where ended is not null group by peer, minute order by peer, minute",
    )
    assert rows.columns == ["peer", "minute", "rate"]
    assert rows.rows == [["peer-1", 60, 0.5], ["peer-2", 60, 1.0], ["peer-2", 120, 1.0]]


def test_each_question_takes_in_what_has_come_since(database: SideDatabase, tmp_path: Path) -> None:
    assert ask(database, "select count(*) from tasks").rows == [[0]]
    write(tmp_path, *life_of("a", "me", 1)[:1])
    assert ask(database, "select task, state from tasks").rows == [["a", "accepted"]]
    write(tmp_path, *life_of("a", "me", 1)[1:])
    assert ask(database, "select task, state, elapsed_ms from tasks").rows == [["a", "done", 1.5]]


def test_an_attempt_that_ran_here_for_another_is_this_peers(
    database: SideDatabase, tmp_path: Path
) -> None:
    ran = {
        "time": 5, "event": "tasks.attempts-ran", "peer": "other", "skill": "s", "trace": "",
        "tasks": ["x"], "attempts": [2], "statuses": ["ok"], "waited_us": [1000],
        "held_us": [2000], "elapsed_us": [500],
    }  # fmt: skip
    write(tmp_path, ran)
    rows = ask(
        database,
        "select task, attempt, peer, status, waited_ms, elapsed_ms from attempts",
    )
    assert rows.rows == [["x", 2, "peer-1", "ok", 1.0, 0.5]]


def test_lines_that_are_no_events_are_passed_over(database: SideDatabase, tmp_path: Path) -> None:
    (tmp_path / "events.jsonl").write_text(
        '{"event": "no time"}\nhalf a li\n{"time": 1, "event": "tasks.settled", "tasks": 5}\n[]\n'
    )
    write(tmp_path, *life_of("a", "me", 1))
    assert ask(database, "select count(*) from tasks").rows == [[1]]


@pytest.mark.parametrize(
    "sql",
    [
        "delete from _tasks",
        "insert into _tasks (task) values ('x')",
        "drop view tasks",
        "create table mine (x)",
        "pragma query_only = 0",
        "attach 'elsewhere' as x",
        "vacuum into 'elsewhere'",
        "begin",
        "commit",
        "select 1; delete from _tasks",
        "select load_extension('x')",
        "select randomblob(1000000000)",
        "select * from pragma_database_list",
        "selec",
        "",
        "select \x00",
    ],
)
def test_a_question_can_only_read(database: SideDatabase, tmp_path: Path, sql: str) -> None:
    write(tmp_path, *life_of("a", "me", 1))
    with pytest.raises(Refused) as refusal:
        ask(database, sql)
    assert refusal.value.kind == "InvalidSql"
    assert ask(database, "select count(*) from tasks").rows == [[1]]
    assert not (tmp_path / "elsewhere").exists()


@pytest.mark.parametrize(
    ("sql", "says"),
    [
        ("select * from entrys", "no such table: entrys; the available views are entries, tasks, "),
        ("select :key", "of the parameters with `params` in a program, or `--param NAME=TEXT` on"),
        ("select name from entries", r"no such column: name; to see .* for \* with limit 1"),
        (
            "select key from entries, json_each('[1]')",
            "ambiguous column name: key: qualify it with its table, such",
        ),
        ("select json_extract('tea', '$.a')", "malformed JSON: pass the column json to JSON"),
    ],
)
def test_a_wrong_name_is_answered_with_where_the_right_ones_are(
    database: SideDatabase, sql: str, says: str
) -> None:
    with pytest.raises(Refused, match=says):
        ask(database, sql)


def test_a_question_ends_at_its_time_limit(database: SideDatabase, tmp_path: Path) -> None:
    with pytest.raises(Refused) as refusal:
        ask(database, ENDLESS, seconds=0.01)
    assert refusal.value.kind == "TimedOut"
    assert ask(database, "select 1").rows == [[1]]


def test_a_peer_that_ends_gives_up_what_is_being_answered(
    database: SideDatabase, tmp_path: Path
) -> None:
    database.end()
    with pytest.raises(Refused):
        ask(database, ENDLESS, seconds=60)


def test_an_answer_is_cut_at_its_limit_of_rows_and_says_so(
    database: SideDatabase, tmp_path: Path
) -> None:
    three = "select 1 as x union select 2 union select 3"
    assert ask(database, three, limit=2) == Rows(["x"], [[1], [2]], True, "")
    assert ask(database, three, limit=3) == Rows(["x"], [[1], [2], [3]], False, "")


def test_an_answer_of_too_many_bytes_is_refused(
    database: SideDatabase, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sql, "ANSWER_BYTES_LIMIT", 10)
    with pytest.raises(Refused, match="TooLarge"):
        ask(database, "select 'more than ten bytes'")


def test_a_value_that_a_question_makes_has_a_limit(database: SideDatabase, tmp_path: Path) -> None:
    with pytest.raises(Refused, match="InvalidSql"):
        ask(database, "select replace(printf('%.*c', 4000000, 'x'), 'x', 'yyyy')")


def test_a_pattern_is_short_as_a_comparison_with_it_is_not_interrupted(
    database: SideDatabase,
) -> None:
    letters = "select printf('%.*c', 100000, 'a') like '%{}b%' as found"
    assert ask(database, letters.format("a" * 100)).rows == [[0]]
    with pytest.raises(Refused, match="pattern too complex: a pattern may have at most 200 bytes"):
        ask(database, letters.format("a" * 1000))


def test_the_oldest_rows_make_room(
    database: SideDatabase, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sql_tables, "ROWS_LIMIT", 2)
    write(tmp_path, *(event for task in "abc" for event in life_of(task, "me", 1)))
    assert ask(database, "select task from tasks order by task").rows == [["b"], ["c"]]
    assert ask(database, "select count(*) from events").rows == [[2]]


def entry(key: str, value: Any, type: str = REGISTER) -> Entry:
    return Entry(key, type, msgspec.msgpack.encode(value), WRITER, 2000)


def test_entries_are_text_numbers_and_json(database: SideDatabase, index: SearchIndex) -> None:
    put = [
        entry("default/text", "words"),
        entry("default/number", 7),
        entry("default/map", {"a": [1, 2]}),
        entry("default/set", ["x", "y"], SET),
        entry("default/marks", 1_500_000, PHEROMONE),
        entry("default/none", None),
        entry("default/large", 2**63),
        Entry("default/torn", REGISTER, b"\xc1", WRITER, 0),
    ]
    index.take([Change(each.key, each) for each in put])
    found = dict(ask(database, "select substr(key, 9), value from entries", index=index.path).rows)
    assert found == {
        "text": "words", "number": 7, "map": '{"a":[1,2]}', "set": '["x","y"]', "marks": 1.5,
        "none": None, "large": "9223372036854775808", "torn": None,
    }  # fmt: skip
    assert ask(
        database,
        "select writer, updated, json_extract(value, '$.a[1]') from entries where key like '%map'",
        index=index.path,
    ).rows == [["peer-2", 2.0, 2]]
    index.take([Change("default/text", None), Change("default/absent", None)])
    assert ask(
        database, "select count(*) from entries where key = 'default/text'", index=index.path
    ).rows == [[0]]


def test_a_row_of_many_large_values_is_refused_before_it_is_made(database: SideDatabase) -> None:
    def lengths(columns: int) -> Rows:
        each = ", ".join(f"length(text || {n})" for n in range(columns))
        return ask(
            database,
            f"/**/; select {each} from (select printf('%s%s', ?1, ?1) as text limit 1)",
            params=["x" * 1_500_000],
        )

    with pytest.raises(Refused, match="fewer columns") as refused:
        lengths(100)
    assert refused.value.kind == "TooLarge"
    assert lengths(2).rows == [[3_000_001] * 2]


@pytest.fixture
def entries(database: SideDatabase, index: SearchIndex):
    """A text, a map, a set and a truth."""
    values = [(REGISTER, "O'Brien"), (REGISTER, {"a": [1, 2]}), (SET, ["x", "y"]), (REGISTER, True)]
    index.take(
        [
            Change(f"e/{at}", entry(f"e/{at}", value, type_))
            for at, (type_, value) in reversed(list(enumerate(values)))
        ]
    )
    return partial(ask, database, index=index.path)


def test_a_statement_sees_the_entries_as_they_were_when_it_began(database, index, entries) -> None:
    question = Question("select count(*) from entries", (), 1, time.monotonic() + 60)
    database.begin(question, Sources(index.path))
    index.take([Change("e/0", None)])
    assert database.answer(question).rows == [[4]]
    database.finish()
    assert entries(question.sql).rows == [[3]]


def test_entries_may_be_named_with_their_schema(entries) -> None:
    found = entries("""select 'main.entries', count(*) /* it's */ from "main".entries where '1'""")
    assert found.rows == [["main.entries", 4]]


def test_a_left_join_looks_entries_up_by_key_or_else_indexes_them(entries, monkeypatch) -> None:
    copies, materialise = [], sql_tables.materialise_entries
    monkeypatch.setattr(
        sql_tables, "materialise_entries", lambda it: copies.append(materialise(it))
    )
    joined = "select b.key from entries a left join entries b using ({}) limit 1"
    assert (entries(joined.format("key")).rows, len(copies)) == ([["e/0"]], 0)
    assert (entries(joined.format("value")).rows, len(copies)) == ([["e/0"]], 1)


def test_an_index_that_cannot_be_read_is_reported_as_damaged(database, tmp_path) -> None:
    (tmp_path / "index").write_bytes(b"x" * 4096)
    with pytest.raises(Damaged):
        ask(database, "select * from entries", index=tmp_path / "index")


def test_sets_logs_and_arrays_can_be_taken_apart(entries) -> None:
    sql = "select e.key, j.value from entries e, json_each(e.json) j where e.type = 'set'"
    assert entries(sql).rows == [["e/2", "x"], ["e/2", "y"]]
    assert entries("select max(fullkey) from json_tree('[[7]]')").rows == [["$[0][0]"]]


def test_every_value_has_its_json(entries) -> None:
    rows = entries("select value, json, json_extract(json, '$.a[1]') from entries").rows
    assert rows == [
        ["O'Brien", '"O\'Brien"', None],
        ['{"a":[1,2]}', '{"a":[1,2]}', 2],
        ['["x","y"]', '["x","y"]', None],
        [1, "true", None],
    ]


@pytest.mark.parametrize(
    ("where", "params"),
    [
        ("value = ?", ["O'Brien"]),
        ("value = :who", {"who": "O'Brien"}),
        ("key in (select value from json_each(?))", [["e/0", "e/9"]]),
    ],
)
def test_values_are_given_beside_the_question(entries, where: str, params: Parameters) -> None:
    assert entries(f"select key from entries where {where}", params=params).rows == [["e/0"]]


def test_a_question_without_its_parameters_is_refused(entries) -> None:
    with pytest.raises(Refused, match="InvalidSql"):
        entries("select ?")


def test_a_short_question_is_answered_beside_a_long_one_that_is_then_given_up(
    tmp_path: Path,
) -> None:
    database = SideDatabase(tmp_path / "events.jsonl", OWN, readers=2)
    database.take_events(NAMES)
    ends = time.monotonic() + 3600
    given_up, ended = threading.Event(), []

    def ask_for_ever() -> None:
        with pytest.raises(NotYetAnswered):
            database.answer(Question(ENDLESS, (), 1, ends), 0, None, given_up)
        ended.append(True)

    thread = threading.Thread(target=ask_for_ever)
    thread.start()
    write(tmp_path, *life_of("a", "me", 1))
    database.take_events(NAMES)
    assert database.answer(Question("select task from tasks", (), 1, ends), 1).rows == [["a"]]
    with pytest.raises(NotYetAnswered):
        database.answer(Question(ENDLESS, (), 1, ends), 1, seconds=0.01)
    assert not ended
    given_up.set()
    thread.join()
    assert ended
    database.close()
    assert [each.name for each in tmp_path.iterdir()] == ["events.jsonl"]


def test_tasks_and_attempts_may_be_those_that_all_peers_have_told(
    database: SideDatabase, tmp_path: Path
) -> None:
    write(tmp_path, *life_of("mine", "me", 5.0))
    tasks = [
        (name, "s", "", None, 1.0, None, "running", 1, None, None, None, peer)
        for name, peer in (("a", "peer-1"), ("b", "peer-2"))
    ]
    attempts = [("b", 1, "peer-3", None, "s", 1.0, None, "running", *(None,) * 5, "peer-2")]

    def asked(sql: str) -> Rows:
        return ask(database, sql, told=(tasks, attempts))

    database.take_events(NAMES)
    joined = "select custodian, peer from tasks left join attempts using (task, custodian)"
    assert asked(joined).rows == [["peer-1", None], ["peer-2", "peer-3"]]
    assert asked("select count(*) from events").rows == [[3]]
    for change in ("delete from tasks", "drop table temp.tasks", "create temp table x(y)"):
        with pytest.raises(Refused, match="InvalidSql"):
            asked(change)
    assert ask(database, "select task from tasks").rows == [["mine"]]
    assert asked("select count(*) from attempts").rows == [[1]], "each time as it was told"
