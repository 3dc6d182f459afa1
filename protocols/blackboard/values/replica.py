"""The replica: live ops by key and cell, which of them count, and what they read as.

Nothing is refused where it arrives, for replicas that held different things would differ
for ever. Instead every replica judges alike, from ops, policies and credentials that all
of them come to have:

    void     an op at ``mesh/policies/`` whose writer has not the role `policies`: it is kept
             and passed on as any other, but shows nowhere, and supersedes its own writer's
             ops alone; so nobody else sets, changes or deletes a policy
    masked   an op at a key whose policy names roles, when its writer has none of them: it
             shows nowhere; what it superseded is gone all the same

A role that comes later gives force to what was void (`Store.reapply`).

Invariants:
    board-live-is-not-superseded: no live op is in the cell and the context of another
        that may supersede it (`Replica.supersedes`).
    board-replica-bytes: the bytes counted are those of the live ops.
    board-meters-bounded: so are those that are counted by prefix, and these have a limit.
    board-cell-bounded: of one writer a cell has no more than `BESIDE_LIMIT` live ops.
    board-order-is-complete: every key with live ops is in the order of changes, once.
"""

import sys
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import islice, takewhile
from typing import Any

import msgspec

from protocols.blackboard.keys import COUNTER, LOG, PHEROMONE
from protocols.blackboard.log.ops import PUT, EncodedOp, Op, cause_of, names
from protocols.blackboard.values.crdts import Entry, Reading, is_there, read
from protocols.blackboard.values.pheromones import deposit_of
from protocols.blackboard.values.receipts import Receipt, Receipts, is_receipt
from protocols.credentials import ROLE_POLICIES

POLICIES_PREFIX = "mesh/policies/"

Cell = tuple[str, bytes]
"""Type and field, within a key."""
RolesOf = Callable[[bytes], tuple[str, ...]]
"""The roles of a writer, of all its credentials that are known here."""
Shown = Callable[[bytes], bool]
"""Whether what a writer wrote shows."""

SPARE_BYTES = 256 * 1024
"""What a table may take for entries that are gone."""
CHANGED_LIMIT = 1000
"""Where more keys came or went since the last look, all are sorted: that is quicker."""
METERS_LIMIT = 256
"""Prefixes whose bytes are counted; the one that was begun first makes room for another."""
BESIDE_LIMIT = 64
"""Live ops of one writer beside each other in a cell; the oldest numbers make room.

An honest writer has one for each generation that did not know of the others. A liar's may name
what they like, and each that comes is compared with all that are there.
"""


class Rights:
    """What a writer's roles let its ops do."""

    def __init__(self, roles_of: RolesOf) -> None:
        self._roles_of = roles_of

    def is_void(self, op: Op) -> bool:
        """Whether an op counts for nothing, whatever policies say."""
        return op.key.startswith(POLICIES_PREFIX) and not self.has_any(op.writer, (ROLE_POLICIES,))

    def has_any(self, writer: bytes, roles: Iterable[str]) -> bool:
        """Whether a writer has one of some roles."""
        of = self._roles_of(writer)
        return any(role in of for role in roles)

    def mask(self, roles: tuple[str, ...]) -> Shown:
        """A test of writers: whether their ops show where one of these roles is wanted."""
        return lambda writer: self.has_any(writer, roles)


def everybody(writer: bytes) -> tuple[str, ...]:
    """Roles for a replica where every writer may do everything."""
    return (ROLE_POLICIES,)


def give_back_room(table: dict[Any, Any]) -> None:
    """Frees what a table takes for entries that are gone: Python keeps it until one is added."""
    if sys.getsizeof(table) > SPARE_BYTES + 512 * len(table):
        entries = tuple(table.items())
        table.clear()
        table.update(entries)


class SortedKeys:
    """The keys of a replica in their order, for who reads page after page.

    They are sorted when somebody asks, and then only those that came or went since: a writer
    pays for a note of it, and a page costs the same however many keys there are.
    """

    def __init__(self, keys: Collection[str]) -> None:
        self._keys = keys
        self._ordered: list[str] = []
        self._changed: dict[str, None] = {}

    def changed(self, key: str) -> None:
        """A key came or went."""
        if len(self._changed) <= CHANGED_LIMIT:
            self._changed[key] = None

    def under(self, prefix: str, after: str) -> Iterator[str]:
        """The keys that begin with a prefix, from after one on; none may come or go meanwhile."""
        self._settle()
        keys = self._ordered
        start = bisect_right(keys, after) if after >= prefix else bisect_left(keys, prefix)
        for at in range(start, len(keys)):
            if not keys[at].startswith(prefix):
                return
            yield keys[at]

    def _settle(self) -> None:
        if len(self._changed) > CHANGED_LIMIT:
            self._ordered = sorted(self._keys)
        else:
            for key in self._changed:
                at = bisect_left(self._ordered, key)
                was_there = at < len(self._ordered) and self._ordered[at] == key
                if key in self._keys and not was_there:
                    self._ordered.insert(at, key)
                elif was_there and key not in self._keys:
                    del self._ordered[at]
        self._changed.clear()


class ApplyOutcome(msgspec.Struct):
    """What became of an op, and of others by it.

    `set_aside`: what is live no more though nothing supersedes it (`BESIDE_LIMIT`).
    """

    is_live: bool
    superseded: Sequence[EncodedOp] = ()
    set_aside: Sequence[EncodedOp] = ()


_ALONE = ApplyOutcome(True)


class KeyState(msgspec.Struct, eq=False, gc=False):
    """The live ops of one key.

    Nothing in it is tracked by Python's garbage collector, whose full collections would otherwise
    pause a peer for longer with every key. That is why the ops of a cell are a tuple.

    Attributes:
        cells: those of each cell.
        puts: how many of them put something.
        newest: the greatest stamp that was ever applied.
        position: of its last change, by the replica's count.
        type: of its cells; empty where they are, or once were, of several.
    """

    cells: dict[Cell, tuple[EncodedOp, ...]] = {}
    puts: int = 0
    newest: int = 0
    position: int = 0
    type: str | None = None

    def live(self) -> Iterator[EncodedOp]:
        """The live ops of all cells."""
        for stored in self.cells.values():
            yield from stored

    def putting(self) -> Iterator[Op]:
        """The ops that put something, about newest first; deletes cost nothing."""
        left = self.puts
        for stored in reversed(self.cells.values()):
            if not left:
                break
            for op, _ in stored:
                if op.action == PUT:
                    left -= 1
                    yield op


class Replica:
    """All live ops, by key and cell.

    Attributes:
        bytes: of all live ops as they were signed.
        position: how many changes there were; grows with each.
        rights: what its writer's roles let an op do.
        policies: the keys of policies that have live ops.
        receipts: finds the live receipts, which belong to no key.
    """

    def __init__(self, rights: Rights | None = None) -> None:
        self._keys: dict[str, KeyState] = {}
        self._sorted = SortedKeys(self._keys)
        self.rights = rights or Rights(everybody)
        self.receipts = Receipts()
        self._receipt_ops = KeyState()
        self.bytes = 0
        self.position = 0
        self.salt = 0
        """A random number for this boot, from which marks are made."""
        self.policies: dict[str, None] = {}
        self.mask: Callable[[str, int], Shown | None] = lambda key, wall_ms: None
        """Whose ops show at a key at a time; None for everybody's."""
        self._meters: dict[tuple[str, bytes], int] = {}
        self._order: dict[str, int] = {}
        """Every key with live ops and the position of its last change, the newest last."""
        self.changed: dict[str, None] = {}
        """Keys that changed since `take_changed`."""

    # Changing.

    def apply(self, op: Op, encoded: bytes) -> ApplyOutcome:
        """Applies an op, all of whose context is known here."""
        state = self._state_of(op)
        if state is None:
            state = self._keys[op.key] = KeyState()
            self._sorted.changed(op.key)
            if op.key.startswith(POLICIES_PREFIX):
                self.policies[op.key] = None
        if op.stamp > state.newest:
            state.newest = op.stamp
        cell = (op.type, op.field)
        rivals = state.cells.get(cell)
        if rivals is None:
            # Nothing stands beside it: by far the most common case.
            state.cells[cell] = ((op, encoded),)
            state.puts += op.action == PUT
            if state.type != op.type:
                state.type = op.type if state.type is None else ""
            self._count(op, len(encoded))
            self._changed(op.key, state)
            return _ALONE
        is_live = True
        for other, data in rivals:
            if data == encoded or self.supersedes(other, op):
                is_live = False
                break
        gone = [each for each in rivals if self.supersedes(op, each[0])] if op.context else []
        for each in gone:
            self._take_out(state, each)
        if is_live:
            state.cells[cell] = (*state.cells.get(cell, ()), (op, encoded))
            state.puts += op.action == PUT
            state.type = op.type if state.type in (None, op.type) else ""
            self._count(op, len(encoded))
        set_aside: Sequence[EncodedOp] = ()
        if is_live and len(state.cells[cell]) > BESIDE_LIMIT:
            set_aside = self._set_aside(state, cell, op.writer)
        if is_live or gone:
            self._changed(op.key, state)
        return ApplyOutcome(is_live, gone, set_aside)

    def _set_aside(self, state: KeyState, cell: Cell, writer: bytes) -> list[EncodedOp]:
        """Removes the oldest of a writer's ops in a cell that are beyond `BESIDE_LIMIT`."""
        its = [each for each in state.cells[cell] if each[0].writer == writer]
        its.sort(key=lambda each: (each[0].generation, each[0].sequence, each[1]))
        gone = its[:-BESIDE_LIMIT]
        for each in gone:
            self._take_out(state, each)
        return gone

    def supersedes(self, one: Op, other: Op) -> bool:
        """Whether an op takes the place of another of its cell.

        It does if it names that one, and all that that one names: whoever has seen an op does.
        Of its own chain an op names only what came before it. So this is a strict order,
        whatever liars name, and which ops are live depends on none in which they came.
        """
        if not one.context or not names(one.context, other):
            return False
        return one.writer == other.writer or not self.rights.is_void(one)

    def touch(self, key: str) -> None:
        """Counts a key as changed although its ops have not."""
        self._changed(key, self._keys[key])

    def touch_under(self, prefix: str) -> None:
        """Counts all keys at a prefix and below it as changed: their policy has."""
        for key in [key for key in self._order if is_under(key, prefix)]:
            self.touch(key)

    def remove(self, op: Op, encoded: bytes) -> bool:
        """Drops an op that nothing supersedes; returns whether it was live."""
        state = self._state_of(op)
        if state is None or (op, encoded) not in self._in_cell_of(state, op):
            return False
        self._take_out(state, (op, encoded))
        self._changed(op.key, state)
        return True

    def _state_of(self, op: Op) -> KeyState | None:
        return self._receipt_ops if is_receipt(op) else self._keys.get(op.key)

    def beside(self, op: Op) -> Sequence[EncodedOp]:
        """The live ops in the cell of an op."""
        state = self._state_of(op)
        return () if state is None else self._in_cell_of(state, op)

    def _in_cell_of(self, state: KeyState, op: Op) -> Sequence[EncodedOp]:
        return state.cells.get((op.type, op.field), ())

    def _take_out(self, state: KeyState, stored: EncodedOp) -> None:
        op, encoded = stored
        self._count(op, -len(encoded))
        cell = (op.type, op.field)
        ops = list(state.cells[cell])
        ops.remove(stored)
        state.puts -= op.action == PUT
        if ops:
            state.cells[cell] = tuple(ops)
        else:
            del state.cells[cell]

    def _count(self, op: Op, size: int) -> None:
        self.bytes += size
        if is_receipt(op):
            if (key := self.receipts.update(op, is_live=size > 0)) in self._keys:
                self.touch(key)
            return
        for prefix, writer in self._meters:
            if writer == op.writer and is_under(op.key, prefix):
                self._meters[prefix, writer] += size

    def _changed(self, key: str, state: KeyState) -> None:
        if state is self._receipt_ops:
            return
        self.position += 1
        state.position = self.position
        self.changed[key] = None
        self._order.pop(key, None)
        if state.cells:
            self._order[key] = self.position
        else:
            del self._keys[key]
            self._sorted.changed(key)
            self.policies.pop(key, None)

    def take_changed(self) -> list[str]:
        """The keys that changed since the last call."""
        keys = list(self.changed)
        self.changed.clear()
        return keys

    # Reading.

    def __len__(self) -> int:
        """How many keys have live ops, tombstones too."""
        return len(self._keys)

    def live(self) -> Iterator[EncodedOp]:
        """All live ops."""
        for state in self._keys.values():
            yield from state.live()
        yield from self._receipt_ops.live()

    def uncorrected(self, wall_ms: int) -> Iterator[tuple[Receipt, Op]]:
        """The surplus that only receipts keep out of a reading, each with the op that holds it."""
        for key in self.receipts.repeated:
            is_shown = self.mask(key, wall_ms)
            for each in self.receipts.surplus(key, is_shown):
                op = self._put_at(each, each.field, is_shown)
                if (
                    op is not None
                    and is_there(op, wall_ms)
                    and not self._put_at(each, each.effect, is_shown)
                ):
                    yield each, op

    def _put_at(self, receipt: Receipt, field: bytes, is_shown: Shown | None) -> Op | None:
        state = self._keys.get(receipt.key)
        if state is not None and receipt.type in (COUNTER, LOG, PHEROMONE):
            for op, _ in state.cells.get((receipt.type, field), ()):
                if op.action == PUT and (is_shown is None or is_shown(op.writer)):
                    return op
        return None

    def state(self, key: str) -> KeyState | None:
        """The live ops of a key."""
        return self._keys.get(key)

    def keys(self) -> Iterator[str]:
        """The keys that have live ops."""
        return iter(self._keys)

    def keys_under(self, prefix: str, after: str, limit: int) -> list[str]:
        """The next keys with live ops that begin with a prefix, in their order."""
        return list(islice(self._sorted.under(prefix, after), limit))

    def mark(self, key: str) -> int:
        """A number for the present state of a key, which no other state has in any boot."""
        return self.salt + self._keys[key].position

    def marks(self, after: str, limit: int) -> list[tuple[str, int]]:
        """The first keys after one, in their order, each with its mark."""
        return [(key, self.mark(key)) for key in islice(self._sorted.under("", after), limit)]

    def changed_after(self, position: int) -> Iterable[tuple[str, int]]:
        """The keys that changed after a position, in that order, each with that of its change.

        Few are looked for from the end. Nothing may change before all are taken.
        """
        order = self._order
        if 8 * (self.position - position) > len(order):
            return (each for each in order.items() if each[1] > position)
        found = list(takewhile(lambda each: each[1] > position, reversed(order.items())))
        found.reverse()
        return found

    def bytes_under(self, prefix: str, writer: bytes) -> int:
        """Bytes of a writer's live ops at a prefix and below; counted along once it was asked."""
        meter = (prefix, writer)
        if meter not in self._meters:
            if len(self._meters) >= METERS_LIMIT:
                del self._meters[next(iter(self._meters))]
            self._meters[meter] = self._sum_under(*meter)
        return self._meters[meter]

    def _sum_under(self, prefix: str, writer: bytes) -> int:
        return sum(
            len(encoded)
            for op, encoded in self.live()
            if op.writer == writer and is_under(op.key, prefix) and not is_receipt(op)
        )

    def read(self, key: str, wall_ms: int) -> Entry | None:
        """What a key reads as at a time; None where it is absent.

        Where writers that did not know of each other made it of two types, that of the
        newest op shows.
        """
        state = self._keys.get(key)
        if state is None or not state.cells:
            return None
        found: tuple[str, Reading] | None = None
        is_shown = self.mask(key, wall_ms)
        surplus = (
            list(self.receipts.surplus(key, is_shown)) if key in self.receipts.repeated else ()
        )
        for type_, cells in _by_type(state, is_shown).items():
            reading = read(type_, cells, wall_ms, surplus)
            if reading is not None and (
                found is None or reading.newest.order > found[1].newest.order
            ):
                found = type_, reading
        if found is None:
            return None
        type_, reading = found
        newest = reading.newest
        return Entry(
            key,
            type_,
            reading.value,
            newest.writer,
            newest.stamp >> 16,
            newest.expires_ms,
            reading.conflicts,
            newest.embedding,
            state.position,
            deposit_of(msgspec.msgpack.decode(newest.value)).half_life_ms
            if type_ == PHEROMONE
            else 0,
            cause_of(newest),
        )

    def scan(
        self, prefix: str, wall_ms: int, after: str = "", limit: int = 1000, size: int = 0
    ) -> list[Entry]:
        """What the keys under a prefix read as, in their order, from after a key on.

        `size`: about how many bytes they may have together; 0 for any.
        """
        found: list[Entry] = []
        left = size
        for key in self._sorted.under(prefix, after):
            entry = self.read(key, wall_ms)
            if entry is not None:
                found.append(entry)
                left -= entry.size
                if len(found) >= limit or (size and left <= 0):
                    break
        return found

    def give_back_room(self) -> None:
        """Frees the memory of tables that once had many more entries than now."""
        give_back_room(self._keys)
        give_back_room(self._order)

    def check(self) -> None:
        """Asserts the invariants."""
        size = 0
        for state in (*self._keys.values(), self._receipt_ops):
            assert state.cells or state is self._receipt_ops, "board-replica-bytes: an empty key"
            puts = sum(1 for op, _ in state.live() if op.action == PUT)
            assert puts == state.puts, "board-replica-bytes: the puts"
            for op, encoded in state.live():
                size += len(encoded)
                for other, _ in self._in_cell_of(state, op):
                    assert not self.supersedes(other, op), "board-live-is-not-superseded"
            for ops in state.cells.values():
                by_writer = Counter(op.writer for op, _ in ops)
                assert max(by_writer.values()) <= BESIDE_LIMIT, "board-cell-bounded"
        assert size == self.bytes, "board-replica-bytes"
        self.check_order()
        assert len(self._meters) <= METERS_LIMIT, "board-meters-bounded"
        for meter, counted in self._meters.items():
            assert counted == self._sum_under(*meter), "board-meters-bounded: the count"

    def check_order(self) -> None:
        """Asserts the invariant that readers of changes rest on."""
        assert self._order.keys() == self._keys.keys(), "board-order-is-complete"
        positions = list(self._order.values())
        assert positions == sorted(positions), "board-order-is-complete: by position"


def is_under(key: str, prefix: str) -> bool:
    """Whether a key is at a prefix, or below it; prefixes end between slashes."""
    return key.startswith(prefix) and (len(key) == len(prefix) or key[len(prefix)] == "/")


def _by_type(state: KeyState, is_shown: Shown | None) -> dict[str, dict[bytes, list[Op]]]:
    found: dict[str, dict[bytes, list[Op]]] = {}
    for (type_, field), stored in state.cells.items():
        ops = [stored[0][0]] if len(stored) == 1 else [op for op, _ in stored]
        if is_shown is not None:
            ops = [op for op in ops if is_shown(op.writer)]
        if ops:
            cells = found.get(type_)
            if cells is None:
                cells = found[type_] = {}
            cells[field] = ops
    return found
