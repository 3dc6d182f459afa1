"""Answers ``board.search``, and lends the index to SQL queries.

Every search first waits until the index has all that this peer has applied. So that this is
little, a peer with a large blackboard also updates the index in the background.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import msgspec
import trio

from mesh.runtime.local_server.search.follower import SLICES, Follower
from mesh.runtime.local_server.search.index import SearchIndex
from mesh.runtime.local_server.search.query import query_of
from mesh.runtime.local_server.search.tables import Damaged
from mesh.runtime.local_server.views.step_masks import decoded
from mesh.runtime.log import get_logger
from protocols.blackboard.blackboard import Blackboard
from protocols.blackboard.events import EntriesChanged
from protocols.blackboard.log.partial_groups import Group
from protocols.errors import Refused
from protocols.identity import peer_of_text
from protocols.machine import MILLISECOND_NS, Now

T = TypeVar("T")

WAITING_LIMIT = 64
WAIT_S = 8.0
"""How long a request waits for the index before it is told to come again."""
RETRY_NS = 100 * MILLISECOND_NS
LARGE_BYTES = 16 * 1024 * 1024
"""A smaller blackboard has no index until its first query, which can build one quickly."""
GATHER_S = 1.0
"""Changes are gathered for this long, because they are cheaper together."""
REST_FACTOR = 7
"""While writes arrive, the background work rests this many times as long as it has worked."""
FAULT_S = 30.0
"""How long the background work rests after a fault."""

log = get_logger()


class InlineSearch:
    """Searches without threads or waiting, as a simulated peer does."""

    def __init__(
        self,
        board: Blackboard,
        folder: Path,
        now: Callable[[], Now],
        name_of: Callable[[bytes], str],
    ) -> None:
        """Takes the blackboard, which it only reads, a folder, a clock and peers' names."""
        self._board = board
        self._name_of = name_of
        self._index = SearchIndex(folder)
        self._follower = Follower(board, self._index, lambda: now().wall_ns // MILLISECOND_NS, self)
        self._is_damaged = False

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Returns the method that answers each request, by its name."""
        return {"board.search": self.search}

    async def search(self, arguments: Any) -> list[dict[str, Any]]:
        """Returns the entries that match best.

        Raises:
            Refused: InvalidInput, BadVector, NotInstalled, TimedOut, Busy or DiskFault.
        """
        query = query_of(arguments)
        async with self.settled() as index:
            hits = await self.run(partial(index.search, query))
        return [
            {
                "key": hit.key, "score": hit.score, "type": hit.type,
                "value": decoded(msgspec.Raw(hit.value)),
                "writer": self._name_of(peer_of_text(hit.writer)),
            }
            for hit in hits
        ]  # fmt: skip

    @asynccontextmanager
    async def settled(self, pheromones: bool = False) -> AsyncIterator[SearchIndex]:
        """Holds the index at one instant of the blackboard, which is after this call began.

        Args:
            pheromones: Whether their levels must be current too, which costs a read of each.

        Raises:
            Refused: DiskFault, or Busy if the index is behind or turns out to be damaged.
        """
        async with self._turn():
            try:
                await self._settle(pheromones)
                yield self._index
            except Damaged as error:
                self.discard(str(error))
                raise _busy("is being rebuilt") from None

    @property
    def partial_group(self) -> Group | None:
        """A group of edits of which the settled index has only a part, if there is one."""
        return self._follower.partial_group

    def discard(self, reason: str = "a query could not read it") -> None:
        """Has the index rebuilt before it is used again."""
        self._is_damaged = True

    def close(self) -> None:
        """Closes the index, which nobody may be using."""
        self._index.close()

    async def run(self, job: Callable[[], T]) -> T:
        """Returns the result of a job on the index."""
        return job()

    async def pause(self) -> None:
        """Gives the rest of the peer a turn."""

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        yield

    async def _settle(self, pheromones: bool) -> None:
        if not self._is_damaged:
            try:
                return await self._follower.settle(pheromones)
            except Damaged as error:
                self.discard(str(error))
        await self._delete_if_damaged()
        try:
            return await self._follower.settle(pheromones)
        except Damaged as error:
            self.discard(str(error))
            text = f"cannot build the search index ({error}): check this peer's disk and its log"
            raise Refused("DiskFault", text) from None

    async def _delete_if_damaged(self) -> None:
        if self._is_damaged:
            await self.run(self._index.delete)
            self._is_damaged = False


class SearchService(InlineSearch):
    """Searches in a thread, one request at a time, and updates the index in between."""

    hears = (EntriesChanged,)

    def __init__(
        self,
        board: Blackboard,
        folder: Path,
        now: Callable[[], Now],
        name_of: Callable[[bytes], str],
    ) -> None:
        super().__init__(board, folder, now, name_of)
        self._lock = trio.Lock()
        self._deadline = 0.0
        self._is_behind = trio.Event()

    def notify(self, event: msgspec.Struct) -> None:
        """Takes the news that entries have changed."""
        self._is_behind.set()

    async def keep_current(self) -> None:
        """Updates the index in the background until it is cancelled. An idle peer sets no timer."""
        exists = await self.run(self._index.path.exists)
        while True:
            self._is_behind = trio.Event()
            if exists or self._index.generation or self._board.replica.bytes >= LARGE_BYTES:
                await self._catch_up()
            await self._is_behind.wait()
            await trio.sleep(GATHER_S)

    def discard(self, reason: str = "a query could not read it") -> None:
        """Has the index rebuilt."""
        log.warning("the search index is damaged, and will be rebuilt", reason=reason)
        super().discard(reason)
        self._is_behind.set()

    async def run(self, job: Callable[[], T]) -> T:
        """Returns the result of a job, which runs in a thread."""
        return await trio.to_thread.run_sync(job)

    async def pause(self) -> None:
        """Gives the rest of the peer a turn."""
        await trio.lowlevel.checkpoint()

    async def _catch_up(self) -> None:
        is_complete = False
        while not is_complete:
            try:
                async with self._lock:
                    begun, position = trio.current_time(), self._board.replica.position
                    await self._delete_if_damaged()
                    await self.run(self._index.open)
                    is_complete = await self._follower.advance(SLICES // 4)
            except Damaged as error:
                self.discard(str(error))
                await trio.sleep(FAULT_S)
            except Refused as error:
                log.warning("the search index cannot be updated", reason=error.message)
                await trio.sleep(FAULT_S)
            else:
                if self._board.replica.position != position:
                    await trio.sleep(REST_FACTOR * (trio.current_time() - begun))

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        if self._lock.statistics().tasks_waiting >= WAITING_LIMIT:
            raise _busy(f"already has {WAITING_LIMIT} queries waiting")
        with trio.move_on_after(WAIT_S) as waiting:
            await self._lock.acquire()
        if waiting.cancelled_caught:
            raise _busy("is catching up, or answering other queries")
        self._deadline = waiting.deadline
        try:
            yield
        finally:
            self._lock.release()

    async def _settle(self, pheromones: bool) -> None:
        with trio.move_on_at(self._deadline):
            return await super()._settle(pheromones)
        self._is_behind.set()
        raise _busy("is still catching up with the blackboard")


def _busy(state: str) -> Refused:
    return Refused("Busy", f"this peer's search index {state}: try again shortly", RETRY_NS)
