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

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice, product

import msgspec

from mesh.definitions.limits import STORES_PREFIX
from protocols.blackboard.keys import COUNTER, LOG, PHEROMONE
from protocols.blackboard.log.ops import PUT, EncodedOp, Op, cause_of, names
from protocols.blackboard.storage.cells import cell_name
from protocols.blackboard.storage.rows import Rows
from protocols.blackboard.storage.tables import CHANGES, KEYS, PUTS
from protocols.blackboard.values.crdts import Entry, Reading, is_there, read
from protocols.blackboard.values.expired_bytes import ExpiredBytes
from protocols.blackboard.values.key_state import NO_KEY, KeyState, name_for, name_of
from protocols.blackboard.values.pheromones import deposit_of
from protocols.blackboard.values.receipts import Receipt, Receipts, is_receipt
from protocols.blackboard.values.turns import without_late
from protocols.credentials import ROLE_POLICIES

POLICIES_PREFIX = "mesh/policies/"

Cell = tuple[str, bytes]
"""Type and field, within a key."""
RolesOf = Callable[[bytes], tuple[str, ...]]
"""The roles of a writer, of all its credentials that are known here."""
Shown = Callable[[bytes], bool]
"""Whether what a writer wrote shows."""

MESH_PREFIX = "mesh/"
PORTION_OPS = 512
"""About how many ops one step looks at when it goes through all keys under a prefix."""
POSITION_BYTES = 8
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


class ApplyOutcome(msgspec.Struct):
    """What became of an op, and of others by it.

    `set_aside`: what is live no more though nothing supersedes it (`BESIDE_LIMIT`).
    """

    is_live: bool
    superseded: Sequence[EncodedOp] = ()
    set_aside: Sequence[EncodedOp] = ()


class Totals(msgspec.Struct, array_like=True):
    """What a replica knows without reading its rows.

    Attributes:
        size: The bytes of all live ops.
        coordination_size: Those of the ops for which `is_coordination` holds.
        meters: Those of one writer under a prefix, by prefix and writer.
        unmetered: For each meter that is not complete yet, the last key that it includes.
        untouched: For each prefix whose keys are being counted as changed, the last such key.
    """

    keys: int = 0
    position: int = 0
    size: int = 0
    coordination_size: int = 0
    meters: dict[tuple[str, bytes], int] = {}
    unmetered: dict[tuple[str, bytes], str] = {}
    untouched: dict[str, str] = {}


class Replica:
    """All live ops, by key and cell.

    Attributes:
        rows: hold the ops, and the order of the keys and of their changes.
        salt: a random number below 2**62 that is drawn at each start; see `mark`.
        rights: what its writer's roles let an op do.
        policies: the keys of policies that have live ops.
        receipts: finds the live receipts, which belong to no key.
    """

    def __init__(self, rights: Rights | None = None) -> None:
        self.rows = Rows()
        self.totals = Totals()
        self.salt = 0
        self._expired: dict[tuple[str, bytes], ExpiredBytes] = {}
        self.rights = rights or Rights(everybody)
        self.receipts = Receipts(self.rows)
        self.policies: dict[str, None] = {}
        self.mask: Callable[[str, int], Shown | None] = lambda key, wall_ms: None
        """Whose ops show at a key at a time; None for everybody's."""
        self.changed: dict[str, None] = {}
        """Keys that changed since `take_changed`."""

    def load(self, totals: Totals) -> None:
        """Go on from stored rows, and the totals that were stored with them."""
        self.totals = totals
        self.policies = dict.fromkeys(self.keys(POLICIES_PREFIX))
        self.receipts.load()

    # Changing.

    def apply(self, op: Op, encoded: bytes) -> ApplyOutcome:
        """Applies an op, all of whose context is known here."""
        state = self._state(name_for(op))
        is_newest = op.stamp > state.newest
        if is_newest:
            state.newest = op.stamp
        rivals = state.in_cell(op.type, op.field)
        is_live, gone, kept = True, list[EncodedOp](), list[EncodedOp]()
        for each in rivals:
            if each[1] == encoded or self.supersedes(each[0], op):
                is_live = False
            (gone if self.supersedes(op, each[0]) else kept).append(each)
        set_aside: list[EncodedOp] = []
        if is_live:
            kept.append((op, encoded))
            if len(kept) > BESIDE_LIMIT:
                its = [each for each in kept if each[0].writer == op.writer]
                its.sort(key=lambda each: (each[0].generation, each[0].sequence, each[1]))
                set_aside = its[:-BESIDE_LIMIT]
                kept = [each for each in kept if each not in set_aside]
        if is_live or gone:
            state.replace(rivals, kept)
            self._changed(op.key, state)
        elif is_newest:
            state.save()
        for other, data in gone:
            self._count(other, -len(data))
        if is_live:
            self._count(op, len(encoded))
        for other, data in set_aside:
            self._count(other, -len(data))
        return ApplyOutcome(is_live, gone, set_aside)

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
        if (state := self.state(key)) is not None:
            self._changed(key, state)

    def touch_under(self, prefix: str) -> None:
        """Has `work` count all keys at a prefix and below it as changed: their policy has."""
        self.totals.untouched[prefix] = ""

    @property
    def has_work(self) -> bool:
        """Whether `work` has anything to do."""
        return bool(self.totals.untouched or self.totals.unmetered)

    def work(self) -> None:
        """Goes through the next portion of a prefix whose policy has changed."""
        untouched = self.totals.untouched
        if untouched:
            prefix = next(iter(untouched))
            states, last = self._portion(prefix, untouched.pop(prefix))
            for state in states:
                self._changed(state.name.decode(), state)
            if last:
                untouched[prefix] = last
        elif self.totals.unmetered:
            self.measure(*next(iter(self.totals.unmetered)))

    def _portion(self, prefix: str, after: str) -> tuple[list[KeyState], str]:
        """The next keys at a prefix and below it, and where to go on if there may be more."""
        found, ops = [], 0
        for key, state in self.states(prefix, after):
            if is_under(key, prefix):
                found.append(state)
            if (ops := ops + state.ops) >= PORTION_OPS:
                return found, key
        return found, ""

    def remove(self, op: Op, encoded: bytes) -> bool:
        """Drops an op that nothing supersedes; returns whether it was live."""
        state = self._state(name_for(op))
        cell = state.in_cell(op.type, op.field)
        kept = [each for each in cell if each[1] != encoded]
        if len(kept) == len(cell):
            return False
        state.replace(cell, kept)
        self._changed(op.key, state)
        self._count(op, -len(encoded))
        return True

    def _state(self, name: bytes) -> KeyState:
        return KeyState.of(self.rows, name, self.rows.get(KEYS + name))

    def beside(self, op: Op) -> Sequence[EncodedOp]:
        """The live ops in the cell of an op."""
        return self._state(name_for(op)).in_cell(op.type, op.field)

    def late_beside(self, op: Op, wall_ms: int) -> list[Op]:
        """The ops in the cell of an op that do not count, because they were overtaken."""
        is_shown = self.mask(op.key, wall_ms)
        cell = [each for each, _ in self.beside(op) if is_shown is None or is_shown(each.writer)]
        counting = without_late(cell)
        return [each for each in cell if each not in counting]

    def _count(self, op: Op, size: int) -> None:
        totals = self.totals
        totals.size += size
        if is_coordination(op):
            totals.coordination_size += size
            if is_receipt(op):
                if key := self.receipts.update(op, is_live=size > 0):
                    self.touch(key)
                return
        for meter in totals.meters:
            if self._is_metered(op, *meter):
                totals.meters[meter] += size

    def _is_metered(self, op: Op, prefix: str, writer: bytes) -> bool:
        return (
            writer == op.writer
            and is_under(op.key, prefix)
            and op.key <= self.totals.unmetered.get((prefix, writer), op.key)
        )

    def _changed(self, key: str, state: KeyState) -> None:
        if state.name != NO_KEY:
            totals = self.totals
            if state.position:
                self.rows.delete(CHANGES + state.position.to_bytes(POSITION_BYTES))
                totals.keys -= 1
            state.position = totals.position = totals.position + 1
            state.mark = self.salt + state.position
            self.changed[key] = None
            if state.ops:
                self.rows.add(CHANGES + state.position.to_bytes(POSITION_BYTES), state.name)
                totals.keys += 1
                if key.startswith(POLICIES_PREFIX):
                    self.policies[key] = None
            else:
                self.policies.pop(key, None)
        state.save()

    def take_changed(self) -> list[str]:
        """The keys that changed since the last call."""
        keys = list(self.changed)
        self.changed.clear()
        return keys

    # Reading.

    def __len__(self) -> int:
        """How many keys have live ops, tombstones too."""
        return self.totals.keys

    def live(self) -> Iterator[EncodedOp]:
        """All live ops."""
        for _, state in self.states():
            yield from state.live()
        yield from self._state(NO_KEY).live()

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
        state = self.state(receipt.key)
        if state is not None and receipt.type in (COUNTER, LOG, PHEROMONE):
            for op, _ in state.in_cell(receipt.type, field):
                if op.action == PUT and (is_shown is None or is_shown(op.writer)):
                    return op
        return None

    def state(self, key: str) -> KeyState | None:
        """The live ops of a key."""
        name = name_of(key)
        row = self.rows.get(KEYS + name)
        return None if row is None else KeyState.of(self.rows, name, row)

    def read_ahead(self, keys: Iterable[str]) -> None:
        """Prepares for changes to many keys; see `Rows.read_ahead`."""
        rows, names = self.rows, dict.fromkeys(map(name_of, keys))
        rows.read_ahead(KEYS + name for name in names)
        states = (KeyState.of(rows, name, row) for name in names if (row := rows.get(KEYS + name)))
        rows.read_ahead(
            PUTS + cell_name(state.name, state.type, b"")
            for state in states
            if state.puts and state.type and not state.has_fields
        )

    def states(self, prefix: str = "", after: str = "") -> Iterator[tuple[str, KeyState]]:
        """The keys with live ops that begin with a prefix, in order, from after one on."""
        first = KEYS + name_of(prefix)
        for key, row in self.rows.scan(max(first, KEYS + name_of(after) + b"\0"), first + NO_KEY):
            yield key[1:].decode(), KeyState.of(self.rows, key[1:], row)

    def keys(self, prefix: str = "", after: str = "") -> Iterator[str]:
        """The same keys, without their states."""
        return (key for key, _ in self.states(prefix, after))

    def keys_under(self, prefix: str, after: str, limit: int) -> list[str]:
        """The first of those keys."""
        return list(islice(self.keys(prefix, after), limit))

    def mark(self, key: str) -> int:
        """A number that changes with a key, or 0 if that has no ops.

        Unlike a position, it does not come back for another state after a crash or a restore.
        """
        return self._state(name_of(key)).mark

    def marks(self, after: str, limit: int, prefix: str = "") -> list[tuple[str, int]]:
        """The next keys in order, each with its mark. No values are read."""
        return [(key, state.mark) for key, state in islice(self.states(prefix, after), limit)]

    def changed_after(self, position: int) -> Iterator[tuple[str, int]]:
        """The keys that changed after a position, in that order, each with that of its change."""
        if position < self.position:
            start = CHANGES + (position + 1).to_bytes(POSITION_BYTES)
            for row, name in self.rows.under(CHANGES, start):
                yield name.decode(), int.from_bytes(row[1:])

    def bytes_under(self, prefix: str, writer: bytes) -> int:
        """Bytes of a writer's live ops at a prefix and below; counted along once it was asked.

        If a prefix has many keys by then, the answer is too low until `work` has measured them.
        """
        meter, totals = (prefix, writer), self.totals
        if meter not in totals.meters:
            if len(totals.meters) >= METERS_LIMIT:
                oldest = next(iter(totals.meters))
                del totals.meters[oldest]
                self._expired.pop(oldest, None)
                totals.unmetered.pop(oldest, None)
            totals.meters[meter] = 0
            self.measure(*meter)
        return totals.meters[meter]

    def expired_under(self, prefix: str, writer: bytes, wall_ms: int) -> tuple[int, bool]:
        """How many of `bytes_under` have expired, and whether all of those are counted yet."""
        expired = self._expired.setdefault((prefix, writer), ExpiredBytes())
        is_all = expired.advance(
            self.rows, wall_ms, lambda op: self.beside(op) if _is_of(op, prefix, writer) else ()
        )
        return expired.size, is_all

    def count_expiring(self, op: Op, row: bytes, size: int) -> None:
        """Notes that an op with this row in `ENDS` has come or, with a negative size, gone."""
        for meter, expired in self._expired.items():
            if row < expired.until and _is_of(op, *meter):
                expired.size += size

    def measure(self, prefix: str, writer: bytes) -> None:
        """Adds the next portion of keys to a count of `bytes_under` that is not complete."""
        states, last = self._portion(prefix, self.totals.unmetered.pop((prefix, writer), ""))
        self.totals.meters[prefix, writer] += sum(
            len(encoded) for state in states for op, encoded in state.live() if op.writer == writer
        )
        if last:
            self.totals.unmetered[prefix, writer] = last

    def read(self, key: str, wall_ms: int) -> Entry | None:
        """What a key reads as at a time; None where it is absent.

        Where writers that did not know of each other made it of two types, that of the
        newest op shows.
        """
        state = self.state(key)
        return None if state is None else self._read(key, state, wall_ms)

    def _read(self, key: str, state: KeyState, wall_ms: int) -> Entry | None:
        if not state.puts:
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
            reading.part_ends,
            reading.traces,
        )

    def readings(self, prefix: str, wall_ms: int, after: str) -> Iterator[tuple[str, Entry | None]]:
        """The keys with live ops under a prefix, in order, each with what it reads as."""
        return ((key, self._read(key, state, wall_ms)) for key, state in self.states(prefix, after))

    def scan(
        self, prefix: str, wall_ms: int, after: str = "", limit: int = 1000, size: int = 0
    ) -> list[Entry]:
        """What the keys under a prefix read as, in their order, from after a key on.

        `size`: about how many bytes they may have together; 0 for any.
        """
        found: list[Entry] = []
        left = size
        for _, entry in self.readings(prefix, wall_ms, after):
            if entry is not None:
                found.append(entry)
                left -= entry.size
                if len(found) >= limit or (size and left <= 0):
                    break
        return found

    def check(self) -> None:
        """Asserts the invariants."""
        totals, live = self.totals, list[EncodedOp]()
        for state in (*dict(self.states()).values(), self._state(NO_KEY)):
            assert state.ops or state.name == NO_KEY, "board-replica-bytes: an empty key"
            before = len(live)
            for cell in state.cells():
                live += cell
                for (op, _), (other, _) in product(cell, cell):
                    assert not self.supersedes(other, op), "board-live-is-not-superseded"
                by_writer = Counter(op.writer for op, _ in cell)
                assert max(by_writer.values()) <= BESIDE_LIMIT, "board-cell-bounded"
            puts = [op.action == PUT for op, _ in live[before:]]
            assert (len(puts), sum(puts)) == (state.ops, state.puts), "board-replica-bytes: counts"
        assert sum(len(encoded) for _, encoded in live) == totals.size, "board-replica-bytes"
        self.check_order()
        assert len(totals.meters) <= METERS_LIMIT, "board-meters-bounded"
        for meter, counted in totals.meters.items():
            ops = [data for op, data in live if self._is_metered(op, *meter) and not is_receipt(op)]
            assert counted == sum(map(len, ops)), "board-meters-bounded: the count"

    def check_order(self) -> None:
        """Asserts the invariant that readers of changes rest on."""
        positions = [(key, state.position) for key, state in self.states()]
        assert positions == sorted(self.changed_after(0)), "board-order-is-complete"
        assert len(positions) == len(self), "board-order-is-complete: the count"

    @property
    def position(self) -> int:
        """How many changes there were."""
        return self.totals.position

    @property
    def bytes(self) -> int:
        """The size of all live ops as they were signed."""
        return self.totals.size


def is_coordination(op: Op) -> bool:
    """Whether an op may use the room that a full blackboard reserves (`quota`)."""
    return op.type in (COUNTER, PHEROMONE) or (
        op.key.startswith(MESH_PREFIX) and not op.key.startswith(STORES_PREFIX)
    )


def is_under(key: str, prefix: str) -> bool:
    """Whether a key is at a prefix, or below it; prefixes end between slashes."""
    return key.startswith(prefix) and (len(key) == len(prefix) or key[len(prefix)] == "/")


def _is_of(op: Op, prefix: str, writer: bytes) -> bool:
    return op.writer == writer and is_under(op.key, prefix) and not is_receipt(op)


def _by_type(state: KeyState, is_shown: Shown | None) -> dict[str, dict[bytes, list[Op]]]:
    found: dict[str, dict[bytes, list[Op]]] = {}
    # Only a sum depends on tombstones, which are its resets.
    for stored in state.cells(with_deleted=state.type in ("", COUNTER, PHEROMONE)):
        type_, field = stored[0][0].type, stored[0][0].field
        ops = [stored[0][0]] if len(stored) == 1 else [op for op, _ in stored]
        if is_shown is not None:
            ops = [op for op in ops if is_shown(op.writer)]
        if ops:
            cells = found.get(type_)
            if cells is None:
                cells = found[type_] = {}
            cells[field] = ops if len(ops) == 1 else without_late(ops)
    return found
