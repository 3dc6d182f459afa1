"""Questions about what is known: SQL, and the stream of events.

Reading the blackboard happens on the loop, in slices; everything else in threads, so that
questions wait for each other and never the peer for them. A question in SQL that is not
answered soon makes room for others, and is begun anew where the long ones wait their turn.
"""

import sqlite3
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Protocol

import msgspec
import trio

from mesh.core.peer import PeerCore
from mesh.limits import UNDECODABLE
from mesh.runtime.driver import CommandSink
from mesh.runtime.event_kinds import check_kind
from mesh.runtime.event_log import EventLog
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.query.all_tasks import AllTasks
from mesh.runtime.local_server.query.sql import (
    NotYetAnswered,
    Question,
    Rows,
    SideDatabase,
    too_late,
)
from mesh.runtime.local_server.views.core_views import Views
from mesh.storage.event_reader import Cursor, CursorRefused, EventReader
from protocols.blackboard.events import EntriesChanged
from protocols.blackboard.keys import PHEROMONE
from protocols.blackboard.values.crdts import Entry
from protocols.errors import Refused
from protocols.identity import text_id
from protocols.machine import MILLISECOND_NS, Now

CHANGED_LIMIT = 100_000
"""Changed keys that are noted; with more, all keys are read at the next look."""
SLICE = 256
"""Keys that are read between two turns of the loop."""

Change = tuple[str, Entry | None]
"""A key, and what it reads as; None where it is absent."""
ROWS_LIMIT = 100_000
ROWS = 10_000
SECONDS_LIMIT = 20.0
"""Below what a client waits for any answer."""
SECONDS = 5.0
SOON, LATER, OF_ALL = range(3)
"""Which reader of the side database answers at first, and which what takes longer."""
SOON_S = 0.25
WAITING_LIMIT = 16
"""Questions of a kind that wait their turn; a further one is told to come again."""
RETRY_NS = 500_000_000
EVENTS_LIMIT = 1_000
EVENTS_BYTES_LIMIT = 4 * 1024 * 1024
LOOKED_LIMIT = 20_000
"""Events looked at for one answer, fitting or not."""
WAIT_LIMIT_MS = 20_000


class Board(Protocol):
    """What is asked of the blackboard."""

    def keys(self) -> Iterator[str]:
        """The keys that have live ops."""

    def read(self, key: str, wall_ms: int) -> Entry | None:
        """What a key reads as."""

    def is_passing(self, key: str) -> bool:
        """Whether what it reads as changes with time alone."""


class BoardFollower:
    """What changed on the blackboard since one reader last looked.

    Nothing is kept until the first look. Then the keys that changed are noted, each
    once; what evaporates or ends reads differently with time alone, and is read anew
    at every look.
    """

    def __init__(self, board: Board, wall_ms: Callable[[], int]) -> None:
        """Takes the blackboard, which is only read, and the wall clock."""
        self._board = board
        self._wall_ms = wall_ms
        self._changed: dict[str, None] | None = None
        self._known: dict[str, None] = {}
        self._passing: dict[str, None] = {}

    def changed(self, event: EntriesChanged) -> None:
        """Takes the core's word of what changed."""
        if self._changed is None:
            return
        if event.is_partial or len(self._changed) + len(event.keys) > CHANGED_LIMIT:
            self._changed = None
        else:
            self._changed.update(dict.fromkeys(event.keys))

    def changes(self) -> Iterator[list[Change]]:
        """All that had changed when this began, in slices; all there is, the first time.

        Each slice is read when it is asked for, so that the caller can let others have
        their turn in between.
        What changes while it is read is read now or at the next look, and never missed.
        """
        if self._changed is None:
            # Keys that were known and are gone by now have changed too.
            every = self._board.keys()
            keys = [*self._known, *(key for key in every if key not in self._known)]
        else:
            keys = list(self._changed | self._passing)
        self._changed = {}
        for start in range(0, len(keys), SLICE):
            wall_ms = self._wall_ms()
            yield [self._look(key, wall_ms) for key in keys[start : start + SLICE]]

    def forget(self) -> None:
        """Begins anew: the reader has not taken in what it was given."""
        self._changed = None

    def _look(self, key: str, wall_ms: int) -> Change:
        entry = self._board.read(key, wall_ms)
        if entry is None:
            self._known.pop(key, None)
        else:
            self._known[key] = None
        if entry is not None and self._board.is_passing(key):
            self._passing[key] = None
        else:
            self._passing.pop(key, None)
        return key, entry


class SqlAsked(msgspec.Struct, frozen=True):
    """The arguments of the verb ``board.sql``; `params` as of `sql.Parameters`."""

    sql: str
    params: list[Any] | dict[str, Any] = []
    limit: Annotated[int, msgspec.Meta(ge=1, le=ROWS_LIMIT)] = ROWS
    seconds: Annotated[float, msgspec.Meta(gt=0, le=SECONDS_LIMIT)] = SECONDS
    everywhere: bool = False
    """`tasks` and `attempts` are those of all peers."""


class EventsAsked(msgspec.Struct, frozen=True):
    """The arguments of the verb ``board.events``."""

    cursor: str = ""
    from_end: bool = False
    kinds: tuple[str, ...] = ()
    task: str = ""
    limit: Annotated[int, msgspec.Meta(ge=1, le=EVENTS_LIMIT)] = EVENTS_LIMIT
    wait_ms: Annotated[int, msgspec.Meta(ge=0, le=WAIT_LIMIT_MS)] = 0


class _Turns:
    """Lets one question of a kind be answered at a time, and a few wait."""

    def __init__(self) -> None:
        self._lock = trio.Lock()

    async def __aenter__(self) -> None:
        if self._lock.statistics().tasks_waiting >= WAITING_LIMIT:
            text = f"{WAITING_LIMIT} queries of this kind are already waiting: try again later"
            raise Refused("Busy", text, RETRY_NS)
        await self._lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()


class Replica:
    """The blackboard as followers read it."""

    def __init__(self, core: PeerCore) -> None:
        self._board, self._replica = core.board, core.board.replica

    def keys(self) -> Iterator[str]:
        """The keys that have live ops."""
        return self._replica.keys()

    def read(self, key: str, wall_ms: int) -> Entry | None:
        """What a key reads as."""
        return self._board.read(key, wall_ms)

    def is_passing(self, key: str) -> bool:
        """Whether what it reads as changes with time alone."""
        state = self._replica.state(key)
        return state is not None and any(
            op.expires_ms or op.type == PHEROMONE for op, _ in state.live()
        )


class QueryService:
    """Answers the verbs ``board.sql`` and ``board.events``."""

    hears = (EntriesChanged, *AllTasks.hears)

    def __init__(
        self,
        core: PeerCore,
        views: Views,
        log: EventLog,
        events: Path,
        now: Callable[[], Now],
        driver: CommandSink,
    ) -> None:
        """Takes the core and its views, which are only read, the log of events, and the driver."""
        self._views = views
        self._core = core
        self._log = log
        self._now = now
        self._database = SideDatabase(events, text_id(core.peer), readers=2)
        self._reader = EventReader(events)
        board = Replica(core)
        self._for_sql = BoardFollower(board, self._wall_ms)
        self._filling = _Turns()
        self._all = AllTasks(driver, views.name_of)
        self._sql_turns = {SOON: _Turns(), LATER: _Turns(), OF_ALL: _Turns()}

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """What it answers, by verb."""
        return {"board.sql": self.sql, "board.events": self.events}

    def notify(self, event: msgspec.Struct) -> None:
        """Takes an event of the core."""
        if isinstance(event, EntriesChanged):
            self._for_sql.changed(event)
        self._all.notify(event)

    def end(self) -> None:
        """The peer ends: what is being answered is given up."""
        self._database.end()

    async def sql(self, arguments: Any) -> dict[str, Any]:
        """Answers a question in SQL.

        Raises:
            Refused: InvalidInput, InvalidSql, TimedOut, TooLarge, Busy, DiskFault.
        """
        asked = checked(arguments, SqlAsked)
        ends = time.monotonic() + asked.seconds
        question = Question(asked.sql, asked.params, asked.limit, ends)
        with trio.move_on_after(asked.seconds) as waiting:
            if asked.everywhere:
                return await self._answered_of_all(question, waiting)
            return shown_rows(await self._answered(question, waiting))
        raise too_late()

    async def _answered_of_all(
        self, question: Question, waiting: trio.CancelScope
    ) -> dict[str, Any]:
        """Asks the other peers first: their silence takes nothing of the question's time."""
        async with self._sql_turns[OF_ALL]:
            before = time.monotonic()
            waiting.deadline += SECONDS_LIMIT
            tasks, attempts, missing = await self._all.told()
            await self._take_in()
            question.ends += time.monotonic() - before
            waiting.deadline += time.monotonic() - before - SECONDS_LIMIT
            answer = partial(self._database.answer_of_all, question, tasks, attempts)
            return {**shown_rows(await self._in_thread(answer)), **missing}

    async def _answered(self, question: Question, waiting: trio.CancelScope) -> Rows:
        # That is no fault of whoever asks first.
        took = await self._take_in()
        question.ends += took
        waiting.deadline += took
        try:
            async with self._sql_turns[SOON]:
                return await self._read(question, SOON, SOON_S)
        except NotYetAnswered:
            async with self._sql_turns[LATER]:
                return await self._read(question, LATER, None)

    async def _take_in(self) -> float:
        """Takes in what is new; returns how many seconds that took."""
        async with self._filling:
            before = time.monotonic()
            with trio.CancelScope(shield=True):  # what is taken in serves whoever asks next
                await self._fill()
            return time.monotonic() - before

    async def _fill(self) -> None:
        """Takes in what is new, for questions in SQL."""
        try:
            for changes in self._for_sql.changes():
                await trio.to_thread.run_sync(self._database.take_entries, rows_of(changes))
            self._log.write_noted()
            await trio.to_thread.run_sync(self._database.take_events, names_of(self._views))
        except BaseException as error:
            self._for_sql.forget()
            if isinstance(error, sqlite3.Error | OSError):
                text = f"cannot write the tables that SQL queries read: {error}"
                raise Refused("DiskFault", text) from None
            raise

    async def _read(self, question: Question, reader: int, seconds: float | None) -> Rows:
        return await self._in_thread(partial(self._database.answer, question, reader, seconds))

    async def _in_thread(self, answer: Callable[[threading.Event], Rows]) -> Rows:
        """Has a thread answer, which stops soon when nobody waits for it any more."""
        found: Rows | Exception
        given_up = threading.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_set_when_cancelled, given_up)
            try:
                found = await trio.to_thread.run_sync(answer, given_up)
            except Exception as error:  # noqa: BLE001  # raised below, and not as one of a group
                found = error
            nursery.cancel_scope.cancel()
        if isinstance(found, Exception):
            raise found
        return found

    async def events(self, arguments: Any) -> dict[str, Any]:
        """The events of this peer after a cursor, waiting for one where there is none.

        Raises:
            Refused: InvalidInput.
        """
        asked, cursor = events_asked(arguments)
        self._log.write_noted()
        if asked.from_end:
            cursor = self._reader.end()
        end = trio.current_time() + asked.wait_ms / 1000
        is_gap = False
        while True:
            appended = self._log.appended
            found = await trio.to_thread.run_sync(events_after, self._reader, cursor, asked)
            cursor, is_gap = found.cursor, is_gap or found.is_gap
            left = end - trio.current_time()
            if found.events or is_gap or left <= 0:
                break
            if found.is_end and self._log.appended == appended:
                with trio.move_on_after(left):
                    await self._log.grown()
        more = not found.is_end
        return {"events": found.events, "cursor": str(cursor), "gap": is_gap, "more": more}

    def _wall_ms(self) -> int:
        return self._now().wall_ns // MILLISECOND_NS


async def _set_when_cancelled(event: threading.Event) -> None:
    try:
        await trio.sleep_forever()
    finally:
        event.set()


def shown_rows(found: Rows) -> dict[str, Any]:
    """An answer in SQL, as clients get it."""
    return {
        "columns": found.columns, "rows": found.rows, "cut": found.is_cut, "cursor": found.cursor
    }  # fmt: skip


def rows_of(changes: list[Change]) -> list[tuple[str, Entry | None, str]]:
    """Changes as the tables of SQL take them: with who wrote them."""
    return [
        (key, entry, text_id(entry.writer) if entry is not None and entry.writer else "")
        for key, entry in changes
    ]


def names_of(views: Views) -> dict[str, str]:
    """What peers are called, by their text ids."""
    return {str(each["id"]): str(each["name"]) for each in views.peers()}


def events_asked(arguments: Any) -> tuple[EventsAsked, Cursor]:
    """Which events are asked for, and from where on.

    Raises:
        Refused: InvalidInput.
    """
    asked = checked(arguments, EventsAsked)
    for kind in asked.kinds:
        check_kind(kind)
    try:
        return asked, Cursor.parse(asked.cursor)
    except CursorRefused as error:
        raise Refused("InvalidInput", str(error)) from None


class FoundEvents(msgspec.Struct, frozen=True):
    """Events of one look, and where the next one goes on."""

    events: list[dict[str, Any]]
    cursor: Cursor
    is_gap: bool
    is_end: bool


def events_after(reader: EventReader, cursor: Cursor, asked: EventsAsked) -> FoundEvents:
    """What is asked for after a cursor; reads files."""
    batch = reader.read(cursor, LOOKED_LIMIT)
    found: deque[dict[str, Any]] = deque()
    size = 0
    for line, end in zip(batch.lines, batch.ends, strict=True):
        event = _fitting(line, asked)
        if event is None:
            continue
        size += len(line)
        if found and size > EVENTS_BYTES_LIMIT:
            break
        found.append({"cursor": str(end), **event})
        cursor = end
        if len(found) >= asked.limit:
            break
    else:
        return FoundEvents(list(found), batch.cursor, batch.is_gap, batch.is_end)
    return FoundEvents(list(found), cursor, batch.is_gap, False)


def _fitting(line: bytes, asked: EventsAsked) -> dict[str, Any] | None:
    if asked.task and asked.task.encode() not in line:
        return None
    try:
        event = msgspec.json.decode(line, type=dict[str, Any])
    except UNDECODABLE:
        return None
    kind = str(event.get("event", ""))
    fits = not asked.kinds or any(
        kind == each or kind.startswith(f"{each}.") for each in asked.kinds
    )
    return event if fits else None
