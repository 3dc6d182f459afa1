"""Answers questions in SQL from tables beside the peer, in threads beside its loop.

The database is a file without a name, which no other process can open and which is gone
with the peer: nothing in it is worth keeping, all of it comes from the events' file and the
blackboard. Nothing is done until the first question; from then on each question first takes
in what has come since the last one. One thread at a time writes, and others read meanwhile.

A question can read and nothing else: SQLite's authorizer refuses everything but
reading tables and calling functions. It is ended at its time limit, or when nobody waits
for it; its answer is cut at its row limit and refused above its limit of bytes.
"""

import sqlite3
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec

from mesh.local.values.json_values import json_bytes
from mesh.runtime.local_server.query import sql_tables
from mesh.storage.event_reader import Cursor, EventReader
from protocols.blackboard.values.crdts import Entry
from protocols.errors import Refused

LINES_PER_TURN = 2_000
"""Events taken in between two looks at whether the peer ends."""
STEPS_PER_LOOK = 2_000
"""Instructions of SQLite's machine between two looks at the clock."""
SQL_BYTES_LIMIT = 64 * 1024
VALUE_BYTES_LIMIT = 4 * 1024 * 1024
"""Bytes of one value that a question makes."""
PATTERN_BYTES_LIMIT = 200
"""Of `like` and `glob`, whose time grows with pattern times text and is not interrupted."""
ANSWER_BYTES_LIMIT = 16 * 1024 * 1024
COLUMNS_LIMIT = 200
CACHE_KIB = 8 * 1024
"""Memory for pages, of each connection; what does not fit is in the file."""
PARAMETERS_LIMIT = 1000

READS = frozenset(
    {
        sqlite3.SQLITE_SELECT,
        sqlite3.SQLITE_READ,
        sqlite3.SQLITE_FUNCTION,
        sqlite3.SQLITE_RECURSIVE,
    }
)
VIEWS = "entries, tasks, attempts, awards, events"
BANNED_FUNCTIONS = frozenset({"load_extension", "fts3_tokenizer", "randomblob", "zeroblob"})

Change = tuple[str, Entry | None, str]
"""A key, what it reads as, and its writer's text id."""


class Rows(msgspec.Struct, frozen=True):
    """An answer. `is_cut` where there were more rows than the limit."""

    columns: list[str]
    rows: list[list[Any]]
    is_cut: bool
    cursor: str
    """Up to where this peer's events are in it."""


Parameters = Sequence[Any] | Mapping[str, Any]
"""Of a question: for each ``?``, or by name for ``:name``."""


class Question:
    """A question in SQL.

    Attributes:
        limit: rows of its answer.
        ends: by `time.monotonic`, when its time is up.
    """

    def __init__(self, sql: str, parameters: Parameters, limit: int, ends: float) -> None:
        """Takes one statement that reads.

        Raises:
            Refused: InvalidSql: it is too long, or has too many parameters.
        """
        if len(sql.encode(errors="replace")) > SQL_BYTES_LIMIT:
            raise Refused("InvalidSql", f"a SQL statement may have at most {SQL_BYTES_LIMIT} bytes")
        if len(parameters) > PARAMETERS_LIMIT:
            raise Refused(
                "InvalidSql", f"a SQL statement may have at most {PARAMETERS_LIMIT} parameters"
            )
        self.sql = sql
        self.parameters: Parameters = (
            {name: _bound(value) for name, value in parameters.items()}
            if isinstance(parameters, Mapping)
            else [_bound(value) for value in parameters]
        )
        self.limit = limit
        self.ends = ends


class NotYetAnswered(Exception):
    """A question took longer than it may at first."""


class SideDatabase:
    """The tables of one peer: filled by one thread at a time, and read by one for each reader.

    None of them is the loop's.
    """

    def __init__(self, events: Path, own: str, readers: int = 1) -> None:
        """Takes the peer's events, its text id, and how many questions are answered at once."""
        self._events = EventReader(events)
        self._folder = events.parent
        self._own = own
        self._cursor = Cursor()
        self._writer: sqlite3.Connection | None = None
        self._readers: list[sqlite3.Connection] = []
        self._count = readers
        self._teller: sqlite3.Connection | None = None
        """Reads the same, but for the tasks and attempts that all peers have told."""
        self._ends = False

    def take_entries(self, changes: list[Change]) -> None:
        """Takes in what keys of the blackboard read as now."""
        with self._open() as connection:
            sql_tables.take_entries(connection, changes)

    def take_events(self, names: dict[str, str]) -> None:
        """Takes in the events up to now, and what peers are called, by their text ids."""
        connection = self._open()
        with connection:
            sql_tables.name_peers(connection, names)
        while not self._ends:
            batch = self._events.read(self._cursor, LINES_PER_TURN)
            with connection:
                sql_tables.take_events(connection, batch.lines, self._own)
            self._cursor = batch.cursor
            if batch.is_end:
                break

    def answer_of_all(
        self,
        question: Question,
        tasks: Sequence[tuple[Any, ...]],
        attempts: Sequence[tuple[Any, ...]],
        given_up: threading.Event | None = None,
    ) -> Rows:
        """Answers a question in which `tasks` and `attempts` are what all peers have told.

        Raises:
            Refused: as `answer`.
            NotYetAnswered: it was given up.
        """
        self._open()
        assert self._teller is not None, "it is opened with the others"
        _fill(self._teller, tasks, attempts)
        try:
            return self._answered(self._teller, question, question.ends, given_up)
        finally:
            _fill(self._teller, (), ())

    def answer(
        self,
        question: Question,
        reader: int = 0,
        seconds: float | None = None,
        given_up: threading.Event | None = None,
    ) -> Rows:
        """Answers a question from what was taken in.

        Args:
            question: see there.
            reader: which one answers; each does one at a time.
            seconds: how long it may take now, where it is to be asked again later.
            given_up: set when nobody waits for the answer any more.

        Raises:
            Refused: InvalidSql, TimedOut, TooLarge.
            NotYetAnswered: it takes longer than `seconds`, or was given up.
        """
        self._open()
        now = time.monotonic()
        ends = question.ends if seconds is None else min(question.ends, now + seconds)
        return self._answered(self._readers[reader], question, ends, given_up)

    def _answered(
        self,
        connection: sqlite3.Connection,
        question: Question,
        ends: float,
        given_up: threading.Event | None,
    ) -> Rows:
        cursor_then = str(self._cursor)
        given_up = given_up or threading.Event()
        connection.set_progress_handler(
            lambda: int(self._ends or given_up.is_set() or time.monotonic() > ends), STEPS_PER_LOOK
        )
        try:
            cursor = connection.execute(question.sql, question.parameters)
            if cursor.description is None:
                raise Refused("InvalidSql", "a query must be one statement: select …")
            columns = [each[0] for each in cursor.description]
            rows, is_cut = _fetch(cursor, question.limit)
        except (sqlite3.Error, sqlite3.Warning, OverflowError, UnicodeError) as error:
            if time.monotonic() > question.ends:
                raise too_late() from None
            if given_up.is_set() or time.monotonic() > ends:
                raise NotYetAnswered from None
            raise Refused("InvalidSql", _explained(str(error))) from None
        finally:
            connection.set_progress_handler(None, 0)
        return Rows(columns, rows, is_cut, cursor_then)

    def end(self) -> None:
        """The peer ends: what is being answered is given up. From any thread."""
        self._ends = True

    def close(self) -> None:
        """Lets the file go."""
        for connection in (*self._readers, self._teller, self._writer):
            if connection is not None:
                connection.close()
        self._writer, self._teller, self._readers = None, None, []

    def _open(self) -> sqlite3.Connection:
        if self._writer is None:
            with TemporaryDirectory(prefix="questions-", dir=self._folder) as folder:
                path = Path(folder, "tables")
                writer = _connected(path)
                writer.execute("pragma journal_mode = wal")
                sql_tables.make(writer)
                teller, *readers = [_connected(path) for _ in range(self._count + 1)]
                teller.execute("pragma temp_store = memory")
                teller.executescript(sql_tables.TOLD_SCHEMA)
                for reader in (teller, *readers):
                    # Its tables are known from here on, and those that are functions too: to make
                    # them is more than a question may do.
                    reader.execute("select * from entries, json_each('[]'), json_tree('[]')")
                    reader.set_authorizer(_authorise)
            self._writer, self._teller, self._readers = writer, teller, readers
        return self._writer


def _fill(
    teller: sqlite3.Connection,
    tasks: Sequence[tuple[Any, ...]],
    attempts: Sequence[tuple[Any, ...]],
) -> None:
    teller.set_authorizer(None)
    with teller:
        sql_tables.tell(teller, tasks, attempts)
    teller.set_authorizer(_authorise)


def too_late() -> Refused:
    """What a question is told whose time is up."""
    text = (
        "the query timed out (time spent waiting for other queries counts too); ask for less "
        "data, or allow more time"
    )
    return Refused("TimedOut", text)


def _connected(path: Path) -> sqlite3.Connection:
    connection = sqlite3.connect(path, check_same_thread=False, cached_statements=32)
    connection.execute("pragma synchronous = off")
    connection.execute(f"pragma cache_size = -{CACHE_KIB}")
    connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, VALUE_BYTES_LIMIT)
    connection.setlimit(sqlite3.SQLITE_LIMIT_LIKE_PATTERN_LENGTH, PATTERN_BYTES_LIMIT)
    connection.setlimit(sqlite3.SQLITE_LIMIT_COLUMN, COLUMNS_LIMIT)
    connection.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0)
    return connection


def _bound(value: Any) -> Any:
    """A parameter as SQL has it: lists and objects as JSON text, for `json_each`."""
    return json_bytes(value).decode() if isinstance(value, list | dict) else value


def _authorise(
    action: int, first: str | None, second: str | None, database: str | None, view: str | None
) -> int:
    if action == sqlite3.SQLITE_FUNCTION and second in BANNED_FUNCTIONS:
        return sqlite3.SQLITE_DENY
    return sqlite3.SQLITE_OK if action in READS else sqlite3.SQLITE_DENY


def _fetch(cursor: sqlite3.Cursor, limit: int) -> tuple[list[list[Any]], bool]:
    rows: list[list[Any]] = []
    size = 0
    for row in cursor:
        if len(rows) >= limit:
            return rows, True
        size += sum(len(each) if isinstance(each, str | bytes) else 8 for each in row)
        if size > ANSWER_BYTES_LIMIT:
            text = f"the answer has more than {ANSWER_BYTES_LIMIT} bytes; ask for fewer columns"
            raise Refused("TooLarge", text)
        rows.append(list(row))
    return rows, False


def _explained(error: str) -> str:
    if "not authorized" in error or "prohibited" in error:
        return f"{error}: a query can only read the views {VIEWS}"
    if "one statement at a time" in error:
        return "a query must be one statement"
    if "no such table" in error:
        return f"{error}; the available views are {VIEWS}"
    if "pattern too complex" in error:
        return f"{error}: a pattern may have at most {PATTERN_BYTES_LIMIT} bytes"
    if "no such column" in error:
        return f"{error}; to see the columns of a view, query it for * with limit 1"
    if "binding" in error:
        how = "`params` in a program, or `--param NAME=TEXT` on the command line"
        return f"{error.rstrip('.')}: pass the values of the parameters with {how}"
    if "malformed JSON" in error:
        return (
            f"{error}: pass the column json to JSON functions, because the column value may be "
            "plain text"
        )
    if "ambiguous column name" in error:
        column = error.rpartition(" ")[2]
        return (
            f"{error}: qualify it with its table, such as entries.{column} (json_each also has "
            "key, value and type)"
        )
    return error
