"""Answers ``board.search``, and lends the index to SQL queries.

Every search first waits until the index has all that this peer has applied under its prefixes, and
then reads a snapshot. So that the wait is short, a peer with a large blackboard also updates the
index in the background, and slows down bulk writers that outrun it.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from functools import partial
from os.path import commonprefix
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import msgspec
import trio

from mesh.runtime.local_server.search.follower import SLICES, Follower
from mesh.runtime.local_server.search.index import SearchIndex
from mesh.runtime.local_server.search.query import Query, query_of
from mesh.runtime.local_server.search.scrub import scrub
from mesh.runtime.local_server.search.snapshots import Closed, Hit, Snapshot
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

SIDE_BY_SIDE = 8
"""How many searches run at a time."""
WAITING_LIMIT = 64
WAIT_S = 8.0
"""How long a request waits for the index before it is told to come again."""
RETRY_NS = 100 * MILLISECOND_NS
LARGE_BYTES = 16 * 1024 * 1024
"""A smaller blackboard has no index until its first query, which can build one quickly."""
GATHER_S, GATHERINGS = 1.0, 10
"""Changes are cheaper together, and a key that is written again is indexed only once. So they are
gathered until the writes pause for this long, but at most so many times."""
LAG_LIMIT = 1024
"""With more changes than this to take in, the index is *far behind*, and gathers no more."""
BULK_EDITS, PACE_S, LOOK_S = 16, 1.0, 0.01
"""Meanwhile the answer to a write of this many edits waits, at most so long, in such steps."""
FAULT_S = 30.0
"""How long the background work rests after a fault."""

log = get_logger()


class _Arrival(NamedTuple):
    """The number of a request, and when it stops waiting."""

    number: int
    deadline: float


class InlineSearch:
    """Answers searches of the blackboard without threads or waiting, for simulated peers."""

    def __init__(
        self,
        board: Blackboard,
        folder: Path,
        now: Callable[[], Now],
        name_of: Callable[[bytes], str],
    ) -> None:
        self._board = board
        self._name_of = name_of
        self._index = SearchIndex(folder)
        self._wall_ms: Callable[[], int] = lambda: now().wall_ns // MILLISECOND_NS
        self._follower = Follower(board, self._index, self._wall_ms, self)
        self._is_damaged = self._is_updating = False

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Returns the method that answers each request, by its name."""
        return {"board.search": self.search}

    async def search(self, arguments: Any) -> list[dict[str, Any]]:
        """Answer ``board.search`` with the best matching blackboard entries and their scores.

        Raises:
            Refused: InvalidInput, BadVector, TimedOut, Busy or DiskFault.
        """
        query = self.with_policy(query_of(arguments))
        hits = await self._hits(query)
        return [
            {
                "key": hit.key, "score": hit.score, "type": hit.type,
                "value": decoded(msgspec.Raw(hit.value)),
                "writer": self._name_of(peer_of_text(hit.writer)),
                **({"rank": rank} if query.offset else {}),
            }
            for rank, hit in enumerate(hits, query.offset + 1)
        ]  # fmt: skip

    def with_policy(self, query: Query) -> Query:
        """Return the query with the embedding model and length that its prefix's policy states."""
        folder = commonprefix(query.prefixes).rpartition("/")[0]  # noqa: RUF071  # keys
        policy = self._board.policy_for(folder, self._wall_ms()) if query.vector else None
        return query if policy is None else msgspec.structs.replace(query, stated=policy.embedding)

    @asynccontextmanager
    async def settled(self) -> AsyncIterator[SearchIndex]:
        """Bring the index up to date with the blackboard, and keep it unchanged during the block.

        Raises:
            Refused: DiskFault, or Busy if the index is behind or turns out to be damaged.
        """
        async with self._turn(self._arrival()):
            with self._repairing():
                await self._settle()
                yield self._index

    @property
    def partial_group(self) -> Group | None:
        """A group of edits that were written together and are only partly indexed, or None."""
        return self._follower.partial_group

    def discard(self, reason: str = "a query could not read it") -> None:
        """Has the index rebuilt before it is used again."""
        self._is_damaged = True

    def close(self) -> None:
        """Closes the index, which nobody may be using."""
        self._index.close()

    async def run(self, job: Callable[[], T]) -> T:
        """Run a blocking job on the index in the calling thread, and return its result."""
        return job()

    async def pause(self) -> None:
        """Do nothing, because an inline search never yields to other work."""

    def _arrival(self) -> _Arrival:
        return _Arrival(0, 0)

    @asynccontextmanager
    async def _turn(self, arrival: _Arrival) -> AsyncIterator[None]:
        yield

    @asynccontextmanager
    async def _thread(self, arrival: _Arrival) -> AsyncIterator[None]:
        yield

    async def _hits(self, query: Query) -> list[Hit]:
        arrival = self._arrival()
        async with self._thread(arrival):
            with self._repairing(), closing(await self._snapshot(query, arrival)) as snapshot:
                return await self.run(partial(snapshot.search, query))

    async def _snapshot(self, query: Query, arrival: _Arrival) -> Snapshot:
        if self._is_current(query):
            return self._index.snapshot()
        async with self._turn(arrival):
            if not self._is_current(query):
                await self._settle()
            return self._index.snapshot()

    def _is_current(self, query: Query) -> bool:
        is_usable = not (self._is_updating or self._is_damaged)
        return is_usable and self._follower.has_all_under(query.prefixes)

    @contextmanager
    def _repairing(self) -> Iterator[None]:
        try:
            yield
        except (Damaged, Closed) as error:
            if isinstance(error, Damaged):
                self.discard(str(error))
            raise _busy("is being rebuilt") from None

    @contextmanager
    def _updating(self) -> Iterator[None]:
        self._is_updating = True
        try:
            yield
        finally:
            self._is_updating = False

    async def _settle(self) -> None:
        with self._updating():
            await self._settle_or_rebuild()

    async def _settle_or_rebuild(self) -> None:
        if not self._is_damaged:
            try:
                return await self._follower.settle()
            except Damaged as error:
                self.discard(str(error))
        await self._delete_if_damaged()
        try:
            return await self._follower.settle()
        except Damaged as error:
            self.discard(str(error))
            text = f"cannot build the search index ({error}): check this peer's disk and its log"
            raise Refused("DiskFault", text) from None

    async def _delete_if_damaged(self) -> None:
        if self._is_damaged:
            await self.run(self._index.delete)
            self._is_damaged = False


class SearchService(InlineSearch):
    """Answers searches of the blackboard in threads, and updates the index in the background."""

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
        """Held to change the index, or to keep it from changing."""
        self._threads = trio.CapacityLimiter(SIDE_BY_SIDE)
        self._waiting = 0
        self._deadline = 0.0
        self._is_behind = trio.Event()
        self._gathering = trio.CancelScope()
        self._is_following = False
        self._arrivals = self._served = self._settled_for = 0
        """Requests are numbered: the latest, the one being served, and the last that the index's
        present instant is late enough for."""

    def notify(self, event: msgspec.Struct) -> None:
        """Wake the background update of the index, because entries have changed."""
        self._is_behind.set()
        if self._is_far_behind():
            self._gathering.cancel()

    async def paced(self, write: Callable[[Any], Awaitable[T]], arguments: Any) -> T:
        """Perform a write, and delay the answer to a bulk write while the index is far behind.

        Only the answer waits, so writes keep their order.
        """
        answer = await write(arguments)
        if self._is_far_behind() and len(arguments["edits"]) >= BULK_EDITS:
            with trio.move_on_after(PACE_S):
                while self._is_far_behind():  # noqa: ASYNC110  # It ends within `PACE_S`.
                    await trio.sleep(LOOK_S)
        return answer

    async def keep_current(self) -> None:
        """Update the index in the background until cancelled. An idle peer sets no timer.

        A blackboard below `LARGE_BYTES` is not indexed until a query has created its index.
        """
        async with trio.open_nursery() as nursery:
            if await self.run(self._index.path.exists):
                await self._catch_up()
                nursery.start_soon(self._scrub)
            while True:
                self._is_behind = trio.Event()
                if self._index.generation or self._board.replica.bytes >= LARGE_BYTES:
                    await self._catch_up()
                await self._is_behind.wait()
                with trio.CancelScope() as self._gathering:
                    await self._gather()

    def discard(self, reason: str = "a query could not read it") -> None:
        """Log that the index is damaged, and have it rebuilt in the background."""
        log.warning("the search index is damaged, and will be rebuilt", reason=reason)
        super().discard(reason)
        self._is_behind.set()

    async def run(self, job: Callable[[], T]) -> T:
        """Returns the result of a job, which runs in a thread."""
        return await trio.to_thread.run_sync(job)

    async def pause(self) -> None:
        """Yield to the event loop, so that the peer's other work can run."""
        await trio.lowlevel.checkpoint()

    def _is_far_behind(self) -> bool:
        return self._is_following and self._follower.lag > LAG_LIMIT

    async def _gather(self) -> None:
        for _ in range(GATHERINGS):
            position = self._board.replica.position
            await trio.sleep(0 if self._is_far_behind() else GATHER_S)
            if position == self._board.replica.position:
                return

    async def _catch_up(self) -> None:
        while True:
            try:
                async with self._lock:
                    self._settled_for = 0
                    with self._updating():
                        await self._delete_if_damaged()
                        await self.run(self._index.open)
                        is_complete = await self._follower.advance(SLICES // 4)
            except Damaged as error:
                self.discard(str(error))
            except Refused as error:
                log.warning("the search index cannot be updated", reason=error.message)
            else:
                self._is_following = True
                if is_complete:
                    return
                continue
            self._is_following = False
            await trio.sleep(FAULT_S)

    async def _scrub(self) -> None:
        generation = self._index.generation
        try:
            await trio.to_thread.run_sync(scrub, self._index.path, abandon_on_cancel=True)
        except Damaged as error:
            if generation == self._index.generation:
                self.discard(str(error))

    def _arrival(self) -> _Arrival:
        if self._waiting >= WAITING_LIMIT:
            raise _busy(f"already has {WAITING_LIMIT} queries waiting")
        self._arrivals += 1
        return _Arrival(self._arrivals, trio.current_time() + WAIT_S)

    async def _acquire(self, wanted: trio.Lock | trio.CapacityLimiter, arrival: _Arrival) -> None:
        with suppress(trio.WouldBlock):
            return wanted.acquire_nowait()
        self._waiting += 1
        try:
            with trio.move_on_at(arrival.deadline):
                return await wanted.acquire()
        finally:
            self._waiting -= 1
        raise _busy("is catching up, or answering other queries")

    @asynccontextmanager
    async def _thread(self, arrival: _Arrival) -> AsyncIterator[None]:
        await self._acquire(self._threads, arrival)
        try:
            yield
        finally:
            self._threads.release()

    @asynccontextmanager
    async def _turn(self, arrival: _Arrival) -> AsyncIterator[None]:
        await self._acquire(self._lock, arrival)
        self._served, self._deadline = arrival
        try:
            yield
        except BaseException:
            self._settled_for = 0  # A fault may have closed the index.
            raise
        finally:
            self._lock.release()

    async def _settle(self) -> None:
        """Catches up once for all the requests that are waiting."""
        if self._served <= self._settled_for and not self._is_damaged:
            return
        waiting, self._settled_for = self._arrivals, 0
        with trio.move_on_at(self._deadline):
            await super()._settle()
            self._settled_for = waiting
            return
        self._is_behind.set()
        raise _busy("is still catching up with the blackboard")


def _busy(state: str) -> Refused:
    return Refused("Busy", f"this peer's search index {state}: try again shortly", RETRY_NS)
