"""CRDTs: how the live ops of a key read as one value, the same wherever the same are live.

A register, a set's element and a map's field are there while any put of them is live, and
the put with the greatest stamp is read: a removal ends what it knew of and hides nothing
else, so that it makes no difference who has dropped it already. Counters and pheromones
add up what each writer has said of its own. What a value should not be (only a peer that
lies writes it) reads as absent.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from operator import attrgetter

import msgspec

from protocols.blackboard.keys import (
    COUNTER,
    LOG,
    MAP,
    MULTIVALUE,
    PHEROMONE,
    REGISTER,
    SET,
    TYPES,
)
from protocols.blackboard.log.ops import PUT, Op
from protocols.blackboard.values.pheromones import Deposit, deposit_of, left_of
from protocols.blackboard.values.receipts import TALLY_BYTES, Receipt, correction_in
from protocols.blackboard.values.resets import (
    RESET_SUFFIX,
    WRITER_FIELD_BYTES,
    Reset,
    furthest,
    is_reset,
    reset_in,
)
from protocols.errors import Malformed
from protocols.wire import CountField

COUNT_LIMIT = 2**62
ENTRY_BYTES = 100
"""About what an entry takes beside its value, embedding and key."""

Cells = Mapping[bytes, Iterable[Op]]
"""The live ops of one type, by field."""
Deductions = dict[bytes, list[tuple[int, int, int]]]
"""What a tally holds in surplus, by its field: the number of each op, its amount and its time."""

Trace = tuple[Deposit, list[tuple[int, int]]]
"""One writer's part of a pheromone, and the amounts in it that do not count, with their times."""

_order, _stamp, _end = attrgetter("order"), attrgetter("stamp"), attrgetter("expires_ms")
_encoder = msgspec.msgpack.Encoder()
_count_decoder: msgspec.msgpack.Decoder[int | tuple[int, CountField]] = msgspec.msgpack.Decoder(
    int | tuple[int, CountField]
)


class Entry(msgspec.Struct, frozen=True, gc=False):
    """What a key reads as.

    Attributes:
        key: in full.
        type: see `keys.TYPES`.
        value: MessagePack of the plain value: that of a register; of a multivalue register
            the list of all that are in conflict; a whole number of a counter; a list of a
            set or a log; a map; micro-units of a pheromone.
        writer: whose op is the newest.
        stamp_ms: when that was, by the writer's wall clock.
        expires_ms: when the newest ends; 0 for never.
        conflicts: how many values of a register were written at once, less one.
        embedding: of the newest.
        position: counts the changes at this peer; the last of this key.
        half_life_ms: of the newest deposit; 0 for other types.
        cause: of the newest; see `ops.cause_of`.
        part_ends: when each item, element, field or concurrent value ends, in the order of
            `value`. Except in a multivalue, it is empty if they all end together.
        traces: of a pheromone, from which `level_of` gives it at other times of the shared clock.
    """

    key: str
    type: str
    value: bytes
    writer: bytes
    stamp_ms: int
    expires_ms: int = 0
    conflicts: int = 0
    embedding: bytes = b""
    position: int = 0
    half_life_ms: int = 0
    cause: bytes = b""
    part_ends: tuple[int, ...] = ()
    traces: tuple[Trace, ...] = ()

    @property
    def size(self) -> int:
        """About how many bytes it takes where it travels."""
        return len(self.value) + len(self.embedding) + len(self.key) + ENTRY_BYTES


class Reading(msgspec.Struct, frozen=True, gc=False):
    """A value, and the newest op that it comes from."""

    value: bytes
    newest: Op
    conflicts: int = 0
    part_ends: tuple[int, ...] = ()
    traces: tuple[Trace, ...] = ()


def read(
    type_: str, cells: Cells, wall_ms: int, surplus: Collection[Receipt] = ()
) -> Reading | None:
    """What cells of one type read as at a time; None where nothing is there.

    `surplus` are the tries in those cells that do not count (`receipts`).
    """
    if type_ in _SUMS:
        return _SUMS[type_](cells, wall_ms, _deductions(cells, wall_ms, surplus))
    if surplus and type_ == LOG:
        repeated = {each.field for each in surplus}
        cells = {field: ops for field, ops in cells.items() if field not in repeated}
    reader = _READERS.get(type_)
    return reader(cells, wall_ms) if reader is not None else None


def _deductions(cells: Cells, wall_ms: int, surplus: Collection[Receipt]) -> Deductions:
    """Each surplus counts once, however many receipts and corrections state it."""
    stated = [(each.effect, (each.amount, each.at_ms)) for each in surplus]
    for field, ops in cells.items():
        corrections = (correction_in(op) for op in ops if is_there(op, wall_ms))
        stated += [(field, each) for each in corrections if each is not None]
    found: Deductions = {}
    for effect, deduction in dict(sorted(stated)).items():
        sequence = int.from_bytes(effect[TALLY_BYTES:])
        found.setdefault(effect[:TALLY_BYTES], []).append((sequence, *deduction))
    return found


def _taken_from(op: Op, series: int, cells: Cells, deductions: Deductions) -> list[tuple[int, int]]:
    """The amounts in a sum's op that do not count, each with its time."""
    resets = cells.get(op.field + RESET_SUFFIX)
    reset = furthest(resets, series) if resets else None
    taken = [] if reset is None else [(reset.amount, reset.at_ms)]
    for sequence, amount, at_ms in deductions.get(op.field, ()):
        if reset is None or sequence > reset.sequence:
            taken.append((amount, at_ms))
    return taken


def reset_of(op: Op) -> Reset | None:
    """The reset that takes all of a sum's op away; None if the op adds nothing."""
    if op.action == PUT and op.type == COUNTER and (count := count_in(op)) is not None:
        return Reset(op.sequence, count[1], count[0], 0)
    if op.action == PUT and op.type == PHEROMONE and (deposit := deposit_in(op)) is not None:
        return Reset(op.sequence, deposit.series, deposit.amount, deposit.at_ms)
    return None


def counts_from(op: Op, resets: Iterable[Op]) -> int:
    """The number of the first op of a sum's series that can still count after its resets."""
    series = whole.series if (whole := reset_of(op)) is not None else 0
    reset = furthest(resets, series)
    first = max(1, series, int.from_bytes(op.field[WRITER_FIELD_BYTES:TALLY_BYTES]))
    return min(op.sequence, first if reset is None else max(first, reset.sequence + 1))


def resets_to_restate(sums: Iterable[Op], resets: Collection[Op]) -> list[Op]:
    """Of a cell's resets, the tombstones that have to last, or else the puts that need not."""
    needed = {furthest(resets, each.series) for each in map(reset_of, sums) if each is not None}
    needed.discard(None)
    lasting = [op for op in resets if op.is_lasting]
    if not needed:
        return lasting
    needed.difference_update(map(reset_in, lasting))
    return [op for op in resets if reset_in(op) in needed]


def is_correction(op: Op) -> bool:
    """Whether an op only takes something out of a sum: a surplus, or what was deleted."""
    return op.type in _SUMS and (is_reset(op) or correction_in(op) is not None)


def is_there(op: Op, wall_ms: int) -> bool:
    """Whether an op puts something, and its time has not run out."""
    return op.action == PUT and not 0 < op.expires_ms <= wall_ms


def deciding(cell: Collection[Op], wall_ms: int) -> Op | None:
    """The put that a register's cell reads as, or else its newest op."""
    return _newest([op for op in cell if is_there(op, wall_ms)] or cell)


def count_in(op: Op) -> tuple[int, int] | None:
    """What an op counts, and its series; None for a correction, or where a liar wrote it."""
    try:
        count = _count_decoder.decode(op.value)
    except (msgspec.MsgspecError, RecursionError):
        return None
    if isinstance(count, int):
        return count, 0
    return count if len(op.field) == WRITER_FIELD_BYTES else None


def deposit_in(op: Op) -> Deposit | None:
    """What an op deposits; None where a liar wrote it."""
    try:
        return None if is_reset(op) else deposit_of(msgspec.msgpack.decode(op.value))
    except (Malformed, msgspec.MsgspecError, ValueError, RecursionError):
        return None


def _newest(ops: Collection[Op]) -> Op | None:
    last = max(map(_stamp, ops), default=0)
    return max((op for op in ops if op.stamp == last), key=_order, default=None)


def _register(cells: Cells, wall_ms: int) -> Reading | None:
    ops = [op for op in cells.get(b"", ()) if is_there(op, wall_ms)]
    newest = _newest(ops)
    return Reading(newest.value, newest, len(ops) - 1) if newest is not None else None


def _multivalue(cells: Cells, wall_ms: int) -> Reading | None:
    ops = [op for op in cells.get(b"", ()) if is_there(op, wall_ms)]
    ops.sort(key=lambda op: op.order)
    if not ops:
        return None
    ends = tuple(map(_end, ops)) if len(ops) > 1 else ()
    return Reading(_listed([op.value for op in ops]), ops[-1], len(ops) - 1, ends)


def _counter(cells: Cells, wall_ms: int, deductions: Deductions) -> Reading | None:
    total, newest = 0, None
    for ops in cells.values():
        for op in ops:
            count = count_in(op) if is_there(op, wall_ms) else None
            if count is not None:
                added, series = count
                total += added - sum(each for each, _ in _taken_from(op, series, cells, deductions))
                newest = op if newest is None or op.order > newest.order else newest
    if newest is None:
        return None
    return Reading(_encoder.encode(max(-COUNT_LIMIT, min(total, COUNT_LIMIT))), newest)


def _pheromone(cells: Cells, wall_ms: int, deductions: Deductions) -> Reading | None:
    traces, newest = [], None
    for ops in cells.values():
        for op in ops:
            deposit = deposit_in(op) if is_there(op, wall_ms) else None
            if deposit is not None:
                traces.append((deposit, sorted(_taken_from(op, deposit.series, cells, deductions))))
                newest = op if newest is None or op.order > newest.order else newest
    if newest is None or not (level := level_of(traces, wall_ms)):
        return None
    # The order of a cell's ops depends on how they arrived, and all peers must read the same.
    return Reading(_encoder.encode(level), newest, traces=tuple(sorted(traces)))


def level_of(traces: Iterable[Trace], wall_ms: int) -> int:
    """The micro-units that are left of a pheromone at a time."""
    total = 0
    for deposit, taken in traces:
        left = deposit.left(wall_ms)
        for amount, at_ms in taken:
            left -= left_of(amount, max(wall_ms, deposit.at_ms) - at_ms, deposit.half_life_ms)
        total += max(0, left)
    return min(total, COUNT_LIMIT)


def _winners(cells: Cells, wall_ms: int) -> dict[bytes, Op]:
    """The newest put of each field that has one, in the order of fields."""
    found = {}
    for field in sorted(cells):
        there = [op for op in cells[field] if is_there(op, wall_ms)]
        if there:
            found[field] = there[0] if len(there) == 1 else max(there, key=_order)
    return found


def _set(cells: Cells, wall_ms: int) -> Reading | None:
    winners = _winners(cells, wall_ms)
    newest = _newest(winners.values())
    return None if newest is None else Reading(_listed(winners), newest, 0, _ends(winners.values()))


def _map(cells: Cells, wall_ms: int) -> Reading | None:
    winners = {field.decode(errors="replace"): op for field, op in _winners(cells, wall_ms).items()}
    newest = _newest(winners.values())
    if newest is None:
        return None
    value = {field: msgspec.Raw(op.value) for field, op in winners.items()}
    return Reading(_encoder.encode(value), newest, 0, _ends(winners.values()))


def _log(cells: Cells, wall_ms: int) -> Reading | None:
    ops = [op for each in cells.values() for op in each if is_there(op, wall_ms)]
    ops.sort(key=lambda op: op.order)
    return Reading(_listed([op.value for op in ops]), ops[-1], 0, _ends(ops)) if ops else None


def _ends(parts: Iterable[Op]) -> tuple[int, ...]:
    ends = tuple(map(_end, parts))
    return ends if min(ends) != max(ends) else ()


def _listed(values: Iterable[bytes]) -> bytes:
    return _encoder.encode([msgspec.Raw(value) for value in values])


_READERS: dict[str, Callable[[Cells, int], Reading | None]] = {
    REGISTER: _register,
    MULTIVALUE: _multivalue,
    SET: _set,
    MAP: _map,
    LOG: _log,
}
_SUMS = {COUNTER: _counter, PHEROMONE: _pheromone}
assert {*_READERS, *_SUMS} == set(TYPES), "each type is read"
