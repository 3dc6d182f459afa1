"""Answers SQL, similarity and event queries at a simulated peer, with production code.

It uses no threads, and answers a query at one instant of virtual time. A query's timeout is in real
time, because nothing else could end a query that never finishes.
"""

import time
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec

from mesh.core.peer import PeerCore
from mesh.runtime.driver import CommandSink
from mesh.runtime.event_log import EventLog
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.query.all_tasks import AllTasks
from mesh.runtime.local_server.query.queries import (
    BoardFollower,
    Replica,
    SearchAsked,
    SqlAsked,
    events_after,
    events_asked,
    names_of,
    nearest,
    rows_of,
    shown_hits,
    shown_rows,
    vectors_of,
)
from mesh.runtime.local_server.query.sql import Question, SideDatabase
from mesh.runtime.local_server.query.vectors import VectorIndex
from mesh.runtime.local_server.views.core_views import Views
from mesh.runtime.local_server.waits import Waits
from mesh.storage.event_reader import EventReader
from protocols.blackboard.events import EntriesChanged
from protocols.identity import text_id
from protocols.machine import MILLISECOND_NS, Now
from simulations.world.peer import SimulatedPeer


class EventFiles:
    """The temporary event files of all simulated peers, which last as long as their mesh."""

    def __init__(self) -> None:
        self._folder: TemporaryDirectory[str] | None = None
        self._logs: dict[str, EventLog] = {}
        self._databases: list[SideDatabase] = []

    def path(self, peer: SimulatedPeer) -> Path:
        """Returns the path of a peer's event file."""
        if self._folder is None:
            self._folder = TemporaryDirectory(prefix="local-mesh-")
        return Path(self._folder.name, f"{peer.name}.jsonl")

    def log(self, peer: SimulatedPeer) -> EventLog:
        """Returns the writer of a peer's event file, which lasts across the peer's restarts."""
        if peer.name not in self._logs:
            path = self.path(peer)
            self._logs[peer.name] = EventLog(path, peer.name, lambda: peer.clock().wall_ns)
        return self._logs[peer.name]

    def database(self, peer: SimulatedPeer) -> SideDatabase:
        """Creates the SQL database for one process lifetime of a peer."""
        database = SideDatabase(self.path(peer), text_id(peer.peer))
        self._databases.append(database)
        return database

    def close(self) -> None:
        """Closes all databases and event files, and deletes their folder."""
        for database in self._databases:
            database.close()
        for log in self._logs.values():
            log.close()
        if self._folder is not None:
            self._folder.cleanup()


class VirtualQueries:
    """Answers ``board.sql``, ``board.search`` and ``board.events`` at one running peer."""

    def __init__(
        self,
        core: PeerCore,
        peer: SimulatedPeer,
        views: Views,
        files: EventFiles,
        waits: Waits,
        driver: CommandSink,
    ) -> None:
        """Takes the core, its peer and its views, where events are, how to wait, and the driver."""
        self._core = core
        self._views = views
        self._now: Callable[[], Now] = peer.clock
        self._waits = waits
        self._log = files.log(peer)
        self._database = files.database(peer)
        self._index = VectorIndex()
        self._reader = EventReader(files.path(peer))
        board = Replica(core)
        self._for_sql = BoardFollower(board, self._wall_ms)
        self._for_search = BoardFollower(board, self._wall_ms)
        self._noted = waits.event()
        self._all = AllTasks(driver, views.name_of, waits)

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Returns the method that answers each query command of the local protocol, by its name."""
        return {"board.sql": self.sql, "board.search": self.search, "board.events": self.events}

    def notify(self, event: msgspec.Struct) -> None:
        """Logs an event of the peer's core, and wakes the queries that wait for one."""
        if isinstance(event, EntriesChanged):
            self._for_sql.changed(event)
            self._for_search.changed(event)
        self._all.notify(event)
        self._log.note(event)
        self._noted.set()
        self._noted = self._waits.event()

    async def sql(self, arguments: Any) -> dict[str, Any]:
        """Runs a SQL query and returns its rows."""
        asked = checked(arguments, SqlAsked)
        told = await self._all.told() if asked.everywhere else None
        for changes in self._for_sql.changes():
            self._database.take_entries(rows_of(changes))
        self._log.write_noted()
        self._database.take_events(names_of(self._views))
        ends = time.monotonic() + asked.seconds
        question = Question(asked.sql, asked.params, asked.limit, ends)
        if told is None:
            return shown_rows(self._database.answer(question))
        tasks, attempts, missing = told
        return {**shown_rows(self._database.answer_of_all(question, tasks, attempts)), **missing}

    def search(self, arguments: Any) -> list[dict[str, Any]]:
        """The entries whose embeddings are nearest to a vector."""
        asked = checked(arguments, SearchAsked)
        for changes in self._for_search.changes():
            self._index.take(vectors_of(changes))
        return shown_hits(nearest(self._index, asked), self._core, self._views, self._wall_ms())

    async def events(self, arguments: Any) -> dict[str, Any]:
        """The events of this peer after a cursor, waiting for one where there is none."""
        asked, cursor = events_asked(arguments)
        self._log.write_noted()
        if asked.from_end:
            cursor = self._reader.end()
        ends = self._waits.time() + asked.wait_ms / 1000
        while True:
            noted = self._noted
            self._log.write_noted()
            found = events_after(self._reader, cursor, asked)
            cursor = found.cursor
            left = ends - self._waits.time()
            if found.events or found.is_gap or left <= 0:
                break
            if found.is_end:
                await self._waits.at_most(noted, left)
        more = not found.is_end
        return {
            "events": found.events, "cursor": str(cursor), "gap": found.is_gap, "more": more
        }  # fmt: skip

    def _wall_ms(self) -> int:
        return self._now().wall_ns // MILLISECOND_NS
