"""Carries out `board.update`, whose function runs in the caller between two requests.

    begin    take the key's lease, finish any update that its peer has left, and read the entry
    commit   stage the new value, have the electors swap the key's head, publish the value, and
             swap the head again to say so

The lease only saves callers from computing in vain. Safety rests on the head
(`protocols/blackboard/update_order.py`), so a holder may be paused or lost at any point. A commit
may be repeated at any peer, and gives the same answer. docs/design/blackboard.md#updates has the
reasons.
"""

from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NamedTuple, Protocol

import msgspec

from mesh.runtime.local_server.data.strong import StrongService
from mesh.runtime.local_server.sessions import SESSION
from mesh.runtime.local_server.vector_waits import VectorWaits
from mesh.runtime.local_server.waits import Happening, Slots, Waits
from protocols.blackboard.commands import FinishUpdate, StageUpdate, WriteBoard
from protocols.blackboard.events import BoardWritten
from protocols.blackboard.key_versions import KeyVersions
from protocols.blackboard.update_order import Head, head_in, head_name, lease_name, vector_until
from protocols.blackboard.update_view import UpdateView
from protocols.blackboard.values.receipts import REMEMBERED_MS
from protocols.blackboard.values.staged_updates import STAGED_MS, Place, StagedUpdate
from protocols.board_view import Extent, KeyVersion
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import MISSED_FOR_MS
from protocols.voting.ledger import Acquire, Release, Transact
from protocols.voting.orders import UNKNOWN
from protocols.wire import CountField

FIRST_HOLD_MS, HOLD_LIMIT_MS = 2_000, 24_000
"""How long a caller has the key to itself. That doubles each time that it was too late."""
WAIT_S = 5.0
"""How long a request waits for the key, before its sender is told to come again."""
LEAST_PAUSE_S, PAUSE_LIMIT_S = 0.002, 0.5
RETRY_NS = 10 * MILLISECOND_NS
SHORT_MEMORY_MS = 2 * STAGED_MS
"""How long the receipt of an update lasts, unless a workflow may ask for it after a long pause."""
PASSING = ("NoQuorum", "NoElectorate", "OutcomeUnknown", "WritesMissing", "Busy")
"""The refusals after which a commit cannot tell what has become of an earlier try."""


class Ticket(msgspec.Struct, frozen=True, array_like=True):
    """What a caller has read, which it sends back with its new value.

    Attributes:
        token: That of the key's lease. No other read has the same.
        number: The number of the key's head.
        version: The digest of the entry.
    """

    token: CountField
    number: CountField
    version: str
    read_ms: CountField


class Board(Protocol):
    """The part of the blackboard's interface that `UpdateService` uses."""

    @property
    def key_versions(self) -> KeyVersions:
        """The reader of single keys' versions."""

    @property
    def updates(self) -> UpdateView:
        """The reader of staged updates and their receipts."""


class _Read(NamedTuple):
    """A head, with the bytes that a compare-and-set has to expect."""

    value: bytes | None
    head: Head

    @classmethod
    def of(cls, value: bytes | None) -> "_Read":
        return cls(value, head_in(value))


class _Hold(NamedTuple):
    """A lease that this peer has taken for a caller, with the head that the caller has read."""

    token: int
    ends: float
    released: Happening
    read: _Read


class _Commit:
    """One try of a commit.

    Attributes:
        place: Where it has staged its value, if it has.
        may_count: Whether the electors may have taken that.
    """

    def __init__(self, key: str, ticket: Ticket, write: WriteBoard) -> None:
        self.key, self.ticket, self.write = key, ticket, write
        self.id = write.once.id if write.once else f"{key}@{ticket.token}"
        self.remembered_ms = REMEMBERED_MS if write.once else SHORT_MEMORY_MS
        self.place: Place | None = None
        self.may_count = False
        self.is_released = False


class UpdateService:
    """Orders the updates of entries with the electors, and publishes them."""

    def __init__(
        self,
        board: Board,
        strong: StrongService,
        vectors: VectorWaits,
        waits: Waits,
        write: Callable[[WriteBoard], Awaitable[BoardWritten]],
        now_ms: Callable[[], int],
    ) -> None:
        """`write` numbers a write and waits for it. `now_ms` first applies all accepted writes."""
        self._board = board
        self._strong = strong
        self._vectors = vectors
        self._waits = waits
        self._write = write
        self._now_ms = now_ms
        self._lines: dict[str, Slots] = {}
        """The callers that wait for each key. Only the first of them asks the electors."""
        self._waiting = Counter[str]()
        self._holds: dict[str, _Hold] = {}
        self._missed: dict[str, tuple[bytes, float]] = {}
        """For each head, the writes that this peer has waited for in vain, and since when."""

    # Reading.

    async def begin(self, key: str, conflicts: int) -> Ticket:
        """Return once this copy has all committed updates of a key, which the caller then reads.

        Raises:
            Refused: Busy, WritesMissing, Full, or as the strong board does.
        """
        ends = self._waits.time() + WAIT_S
        hold_ms = min(FIRST_HOLD_MS << min(conflicts, 8), HOLD_LIMIT_MS)
        line = self._lines.setdefault(key, Slots(1, self._waits))
        self._waiting[key] += 1
        try:
            async with line:
                hold = await self._acquire(key, hold_ms, ends)
        finally:
            self._waiting[key] -= 1
            if not self._waiting[key]:
                del self._waiting[key], self._lines[key]
        try:
            read = await self._settled(key, hold.read)
        except Refused:
            await self.release(key, hold.token)
            raise
        if self._holds.get(key) is hold:
            self._holds[key] = hold._replace(read=read)
        now_ms = self._now_ms()
        version = self._board.key_versions.version(key, Extent(), now_ms)
        return Ticket(hold.token, read.head.number, version.digest.hex(), now_ms)

    async def _acquire(self, key: str, hold_ms: int, ends: float) -> _Hold:
        waits = self._waits
        actions = Acquire(lease_name(key), "update", hold_ms), Transact(reads=(head_name(key),))
        while (now := waits.time()) < ends:
            if (hold := self._holds.get(key)) is not None and hold.ends > now:
                await waits.at_most(hold.released, max(LEAST_PAUSE_S, min(hold.ends, ends) - now))
                continue
            try:
                lease, read = (await self._strong.commit(actions)).results
            except Refused as refused:
                if refused.kind != "OutcomeUnknown":
                    raise
                text = "no quorum of the electors has answered, and nothing has changed"
                raise Refused("NoQuorum", f"{text}; `mesh peers` shows who is alive") from None
            if lease.is_done:
                now = waits.time()
                self._holds = {name: it for name, it in self._holds.items() if it.ends > now}
                hold = self._holds[key] = _Hold(
                    lease.version, now + hold_ms / 1000, waits.event(), _Read.of(read.values[0][1])
                )
                return hold
            if lease.reason == "full":
                raise _full()
            # The holder needs three commits, which would queue behind more frequent questions.
            await waits.sleep(min(max(3 * (waits.time() - now), LEAST_PAUSE_S), PAUSE_LIMIT_S))
        raise Refused("Busy", f"other updates of {key} are under way: try again", RETRY_NS)

    async def release(self, key: str, token: int) -> None:
        """Let the next update of a key begin. Without a quorum, the lease expires instead."""
        with suppress(Refused):
            await self._strong.commit((Release(lease_name(key), token),))
        self._forget(key, token)

    def _forget(self, key: str, token: int) -> None:
        if (hold := self._holds.get(key)) is not None and hold.token == token:
            self._holds.pop(key).released.set()

    # Committing.

    async def commit(self, key: str, ticket: Ticket, write: WriteBoard, keeps_expiry: bool) -> bool:
        """Make the put in `write`, unless the entry has changed since `ticket`. Return whether.

        Raises:
            Refused: As for a put, or OutcomeUnknown until the electors answer. Unknown, if the
                receipt of an earlier try would have expired.
        """
        commit = _Commit(key, ticket, write)
        try:
            await self._decide(commit, keeps_expiry)
        except Refused as refused:
            if not commit.may_count:
                await self._clean_up(commit, releases=refused.kind not in PASSING)
            if not (commit.may_count or refused.kind in PASSING):
                raise
            text = f"the update of {key} may or may not take effect, because {refused.message}"
            raise Refused("OutcomeUnknown", text, SECOND_NS) from None
        receipt = self._board.updates.receipt(key, commit.id, self._now_ms())
        await self._clean_up(commit, releases=True)
        if receipt is not None:
            SESSION.get().add_write(BoardWritten(0, *receipt.dot, 1, True), is_put=False)
        elif self._now_ms() >= ticket.read_ms + commit.remembered_ms:
            raise Refused(
                "Unknown",
                f"this update of {key} began too long ago for the blackboard to know whether it "
                "was applied then: read the value before you repeat it",
            )
        return receipt is not None

    async def _decide(self, commit: _Commit, keeps_expiry: bool) -> None:
        """Return once no try of the commit can count any more, other than a published one."""
        key, ticket, updates = commit.key, commit.ticket, self._board.updates
        hold = self._holds.get(key)
        read = hold.read if hold and hold.token == ticket.token else await self._load(key)
        while True:
            read = await self._settled(key, read, commit)
            head = read.head
            # A number from the future is left over from a log whose end the electors have lost.
            is_late = not head.last(key) <= ticket.number <= head.number
            if is_late or updates.receipt(key, commit.id, self._now_ms()) is not None:
                return
            version, place = self._version(key), commit.place
            if version.digest.hex() != ticket.version:
                place = None  # A try at a peer that lacks this plain write must be too late too.
            elif place is None:
                await self._stage(commit, version, keeps_expiry)
                continue  # A plain write may have arrived meanwhile.
            head = head.requiring(version.needs, vector_until([place.last] if place else []))
            head = head.committed(key, place, updates.last_number(key), self._now_ms())
            try:
                swapped = await self._swap(key, read, head)
            except Refused as refused:
                commit.may_count |= refused.kind == "OutcomeUnknown"
                raise
            commit.may_count |= swapped is None or swapped.head == head
            read = swapped or await self._load(key)

    async def _stage(self, commit: _Commit, version: KeyVersion, keeps_expiry: bool) -> None:
        SESSION.get().admit_put(only_removes=False)
        write = commit.write
        staged = StagedUpdate(
            commit.key, commit.id, write.once.settled if write.once else "", commit.remembered_ms,
            version.digest, cause=write.cause, turn=write.turn,
        )  # fmt: skip
        update = StageUpdate(staged, keeps_expiry)
        done = await self._write(
            WriteBoard(0, write.edits, "disk", cause=write.cause, update=update)
        )
        commit.place = Place(done.writer, done.generation, done.first, done.count)

    async def _clean_up(self, commit: _Commit, releases: bool) -> None:
        """Delete a staged value that no head names, and pass the key on."""
        key, place = commit.key, commit.place
        if commit.is_released:
            self._forget(key, commit.ticket.token)
        elif releases:
            await self.release(key, commit.ticket.token)
        if place is not None and self._board.updates.to_publish(place, key, self._now_ms()):
            with suppress(Refused):  # It expires then.
                await self._write(WriteBoard(0, (), update=FinishUpdate(place)))

    # Heads.

    async def _settled(self, key: str, read: _Read, commit: _Commit | None = None) -> _Read:
        """Return a head whose writes this copy has, and in which no update of `key` waits."""
        while True:
            read = await self._reached(key, read)
            if (mark := read.head.mark(key)).place is None:
                return read
            published = await self._publish(key, mark.place, mark.number)
            head = read.head.published(key).requiring(self._version(key).needs, published)
            # Whoever's update this was, it decides the commit, whose lease can therefore end.
            ending = None if commit is None or commit.is_released else commit
            read = await self._swap(key, read, head, ending) or await self._load(key)

    async def _publish(self, key: str, place: Place, number: int) -> bytes:
        """Publish a committed update unless that has been done, and return that write's vector."""
        updates = self._board.updates
        if (staged := updates.to_publish(place, key, self._now_ms())) is not None:
            update = FinishUpdate(place, staged, number)
            try:
                await self._write(WriteBoard(0, (), "disk", cause=staged.cause, update=update))
            except Refused as refused:
                if refused.kind not in ("BadValue", "TooLarge"):  # Only a liar stages those.
                    raise
        vector = vector_until(op.dot for op in updates.ops_at(place) if op.is_tombstone)
        if not await self._vectors.reach(vector):
            raise _missing(key)
        return vector

    async def _reached(self, key: str, read: _Read) -> _Read:
        """Wait for a head's writes. They are lost after ten minutes in which no peer is away."""
        name, vector = head_name(key), read.head.vector
        if await self._vectors.reach(vector):
            return read
        lacking, now = self._vectors.copy.awaited(vector), self._waits.time()
        if lacking and self._board.updates.is_anyone_away(self._now_ms()):
            self._missed.pop(name, None)
            raise _missing(key)
        if self._missed.get(name, (None,))[0] != lacking:
            self._missed[name] = lacking, now
        if lacking and now < self._missed[name][1] + MISSED_FOR_MS / 1000:
            raise _missing(key)
        return _Read(read.value, read.head.without(lacking))

    async def _load(self, key: str) -> _Read:
        while True:
            (result,) = (await self._strong.commit((Transact(reads=(head_name(key),)),))).results
            if result.reason != UNKNOWN:
                return _Read.of(result.values[0][1])

    async def _swap(
        self, key: str, read: _Read, head: Head, ending: _Commit | None = None
    ) -> _Read | None:
        """Replace a head unless it has changed. Return the present one, or None if nobody knows.

        The same request releases the lease of a commit that is `ending`.
        """
        name, value = head_name(key), head.encoded()
        swap = Transact(checks=((name, read.value),), writes=((name, value),))
        release = (Release(lease_name(key), ending.ticket.token),) if ending else ()
        result = (await self._strong.commit((swap, *release))).results[0]
        if ending is not None:
            ending.is_released = True
        if result.is_done:
            return _Read(value, head)
        if result.reason == "full":
            raise _full()
        return None if result.reason == UNKNOWN else _Read.of(result.values[0][1])

    def _version(self, key: str) -> KeyVersion:
        return self._board.key_versions.version(key, Extent(), self._now_ms())


def _full() -> Refused:
    text = "the strong board, which orders updates, is full: delete keys or release leases there"
    return Refused("Full", text)


def _missing(key: str) -> Refused:
    return Refused(
        "WritesMissing",
        f"this peer lacks writes that an update of {key} has to see: try again, or at another "
        "peer. A peer that is down may have them, so start it, or use `mesh revoke` if it is gone "
        "for good. They count as lost after ten minutes in which no peer is down",
        SECOND_NS,
    )
