"""What waits for the second disk: the outbox of one custodian. See docs/protocols/custody.md.

The records of *copied* tasks go out as `RecordsWritten`, and count once a majority has them on
disk; those of tasks that are kept *alone* go to this peer's own disk, as `Persist`. Each step of
the custodian that writes copied records, or says what rests on earlier ones, is held until these
count: all that it sends, and tells clients and people.

Invariants:
    nothing-early: what rests on a copied record leaves after that counts, in the order in which it
        was said.
"""

from collections import deque
from collections.abc import Iterable, Iterator

import msgspec

from protocols.effects import Broadcast, Effect, Emit, Persist, Send
from protocols.signals import (
    CapacityChanged,
    CompletionObserved,
    LoadChanged,
    PeerBarred,
    RecordsWritten,
    ShardShown,
    SlotsRecalled,
    SlotsReturned,
    SlotsWanted,
    WorkObserved,
)
from protocols.tasks.events import LeaseAsked, LoadObserved, OfferPosted, PlacesClaimed
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.records import CopiedRecord
from protocols.wire import encode

WRITTEN_BYTES = 4 * 1024 * 1024
"""Of records in one `RecordsWritten`, unless a single one is longer."""
HELD_LIMIT = 65_536
HELD_BYTES = 64 * 1024 * 1024
"""Effects that are held, and bytes of records that do not count yet, above which nothing more is
accepted: the second disk is slow."""
PLUMBING = frozenset(
    (
        SlotsWanted, SlotsReturned, SlotsRecalled, WorkObserved, PeerBarred, CapacityChanged,
        CompletionObserved, LoadChanged, LoadObserved, OfferPosted, PlacesClaimed, LeaseAsked,
    )
)  # fmt: skip
"""Events between machines that rest on no record."""
_list_decoder = msgspec.msgpack.Decoder(list[msgspec.Raw])
_record_decoder = msgspec.msgpack.Decoder(CopiedRecord)


class CustodianOutbox(TaskOutbox):
    """Collects the effects of a step, and holds back what rests on records that do not count yet.

    Attributes:
        shard: whose records are copied; empty while none are.
        is_open: whether copied records may be written.
        number: of the last `RecordsWritten`.
        known: the highest number that counts.
    """

    __slots__ = (
        "_alone", "_copied", "_held", "_leaving", "_rests", "_shown", "_sizes", "_uncounted",
        "is_open", "known", "number", "shard",
    )  # fmt: skip

    def __init__(self, forsaken: dict[bytes, None] | None = None) -> None:
        """Takes the peers to which nothing is said, where another outbox knows them."""
        super().__init__()
        if forsaken is not None:
            self.forsaken = forsaken
        self._copied: list[msgspec.Struct] = []
        self._shown: list[bytes] | None = None
        self._rests = False
        self._alone: list[tuple[int, int]] = []
        """What this step says of tasks that are kept alone, from one index to another."""
        self._held: deque[tuple[int, Effect]] = deque()
        self._leaving: list[Effect] = []
        """Was held, and leaves with the next step."""
        self._sizes: deque[tuple[int, int]] = deque()
        """The bytes of what does not count yet, by number."""
        self._uncounted = 0
        self._begin(b"")

    def _begin(self, shard: bytes) -> None:
        self.shard = shard
        self.is_open = bool(shard)
        self.number = self.known = 0

    def open(self, shard: bytes) -> None:
        """From now on copied records may be written, numbered from 1."""
        assert not self.is_open, "nothing-early: a shard is kept already"
        self._begin(shard)

    def close(self) -> tuple[Effect, ...]:
        """Custody was lost; returns what was held, and never leaves."""
        held = tuple(effect for _, effect in self._held)
        self._held.clear()
        self._sizes.clear()
        self._copied.clear()
        self._uncounted, self._rests, self._shown = 0, False, None
        self._begin(b"")
        return held

    # A step.

    def persist(
        self, record: msgspec.Struct, *, sync: bool = False, is_copied: bool = False
    ) -> None:
        """A durable record: of tasks that are kept alone, or of copied ones."""
        if is_copied:
            assert self.is_open, "nothing-early: a copied record, and no shard"
            self._copied.append(record)
        else:
            self._effects.append(Persist(record, sync))

    def rests_on_copies(self) -> None:
        """This step says what rests on copied records that were written before."""
        self._rests = self.known < self.number

    def mark(self) -> int:
        """Where `alone_since` begins."""
        return len(self._effects)

    def alone_since(self, mark: int) -> None:
        """What was said since then is about tasks that are kept alone: it waits for nothing."""
        if self.is_open:
            self._alone.append((mark, len(self._effects)))

    def show(self, records: Iterable[msgspec.Struct]) -> None:
        """All copied tasks as they are when this step ends: `ShardShown` follows what it wrote."""
        self._shown = list(chunks(records))

    def take(self) -> tuple[Effect, ...]:
        """Closes the step: what may leave now, first what was held before."""
        if self._copied or self._rests or self._leaving or self._shown is not None:
            return self._sort_out()
        if self._alone:
            self._alone.clear()
        return super().take()

    def _sort_out(self) -> tuple[Effect, ...]:
        leaving, self._leaving = self._leaving, []
        is_held = self._rests or bool(self._copied)
        if self._copied:
            for data in chunks(self._copied):
                self.number += 1
                self._sizes.append((self.number, len(data)))
                self._uncounted += len(data)
                leaving.append(Emit(RecordsWritten(self.shard, self.number, data)))
            self._copied.clear()
        if self._shown is not None:
            leaving.append(Emit(ShardShown(self.shard, self.number, tuple(self._shown))))
            self._shown = None
        self._rests = False
        if is_held:
            alone = bytearray(len(self._effects))
            for since, until in self._alone:
                alone[since:until] = b"\x01" * (until - since)
            for effect, is_alone in zip(self._effects, alone, strict=True):
                if is_alone or not _may_rest(effect):
                    leaving.append(effect)
                else:
                    self._held.append((self.number, effect))
        else:
            leaving += self._effects
        self._effects.clear()
        self._alone.clear()
        return tuple(leaving)

    # Records count.

    def counted(self, number: int) -> None:
        """All records up to this number count: what rests on them leaves with the next `take`."""
        self.known = max(self.known, min(number, self.number))
        while self._held and self._held[0][0] <= self.known:
            effect = self._held.popleft()[1]
            if not (type(effect) is Send and effect.to in self.forsaken):  # revoked meanwhile
                self._leaving.append(effect)
        while self._sizes and self._sizes[0][0] <= self.known:
            self._uncounted -= self._sizes.popleft()[1]

    @property
    def is_full(self) -> bool:
        """Whether so much waits for the second disk that nothing more should be accepted."""
        return len(self._held) >= HELD_LIMIT or self._uncounted >= HELD_BYTES

    def check(self) -> None:
        """Asserts what is said on top."""
        numbers = [number for number, _ in self._held]
        assert numbers == sorted(numbers), "nothing-early: held out of order"
        assert not numbers or self.known < numbers[0], "nothing-early: held for what counts"
        assert self._uncounted == sum(size for _, size in self._sizes), "nothing-early: bytes"
        assert self.is_open or not self._held, "nothing-early: held without a shard"


def _may_rest(effect: Effect) -> bool:
    """Whether an effect may say what rests on records."""
    match effect:
        case Send() | Broadcast():
            return not effect.prompt
        case Emit(LeaseAsked(verb="release")):
            return True  # given back, once the end of its attempt counts
        case Emit(event):
            return type(event) not in PLUMBING
    return False


def chunks(records: Iterable[msgspec.Struct]) -> Iterator[bytes]:
    """Records as they are copied: each chunk is what `records_of` takes."""
    part: list[msgspec.Raw] = []
    size = 0
    for record in records:
        data = encode(record)
        if part and size + len(data) > WRITTEN_BYTES:
            yield encode(part)
            part, size = [], 0
        part.append(msgspec.Raw(data))
        size += len(data)
    if part:
        yield encode(part)


def records_of(data: bytes) -> list[msgspec.Struct]:
    """The records in the data of a `RecordsWritten` or `ShardShown`.

    What does not decode is left out: a peer of a later release may have written it.
    """
    records: list[msgspec.Struct] = []
    try:
        parts = _list_decoder.decode(data)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return records
    for part in parts:
        try:
            records.append(_record_decoder.decode(part))
        except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
            continue
    return records
