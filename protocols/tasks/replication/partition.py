"""One partition as its leader has it in memory: it reads the rows once, and writes what changes.

All that one step changes in a partition takes effect together. Usually that is one commit. A change
that is too large for one is first staged in several commits, and then applied in as many. A new
leader finishes applying it if its last part was staged, and discards it otherwise.

Invariants:
    rows-are-current: at the end of a step, the rows of a task say what the task is.
"""

from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import Protocol

import msgspec

from protocols.signals import RowChanges
from protocols.tasks.messages import NIL
from protocols.tasks.records import KeptTask
from protocols.tasks.replication import tables
from protocols.tasks.replication.snapshots import kept_step, kept_steps
from protocols.tasks.replication.tables import Forward, Staged, StoredTask
from protocols.tasks.state.commit_outbox import CustodianOutbox
from protocols.tasks.state.steps import MAIL, Steps
from protocols.tasks.state.task import Task
from protocols.wire import encode

COMMIT_BYTES = 2 * tables.PIECE_BYTES
"""Changes of more than this many bytes are staged."""
ROW_BYTES = 16
"""What a change takes in a commit beside its key and value."""
PAGE_ROWS = 4096
LAST_KEY = b"\xff"
NO_VALUES = (NIL, ())


class RowRead(Protocol):
    """A row that was read."""

    @property
    def key(self) -> bytes:
        """Its key."""

    @property
    def value(self) -> bytes:
        """Its value."""


class Rows(Protocol):
    """The rows of a partition that this peer leads."""

    def scan(self, start: bytes, end: bytes, max_rows: int) -> Sequence[RowRead]:
        """Return the first rows with `start <= key < end`. There are none only at the end."""


RowsOf = Callable[[int], Rows]
"""Returns the rows of a partition, or raises `Refused` if this peer does not lead it."""


class _Written:
    """What the rows of one task hold."""

    __slots__ = ("digest", "has_input", "next_rank", "rank", "ranks", "steps", "ticket", "values")

    def __init__(self, rank: int, ticket: int = 0) -> None:
        self.rank = rank
        self.ticket = ticket
        """Of the step that first wrote them, or 0 if an earlier leader did."""
        self.digest = b""
        """Of its head."""
        self.has_input = False
        self.steps: Steps | None = None
        self.values: tuple[msgspec.Raw, tuple[msgspec.Raw, ...]] = NO_VALUES
        self.ranks: dict[bytes, int] | None = None
        self.next_rank = 0


class Partition:
    """The rows of one partition during one leadership.

    Attributes:
        forwards: The ids of this partition that other partitions have claimed.
        registers: The values of its registers, by name.
    """

    def __init__(self, number: int, outbox: CustodianOutbox) -> None:
        self.number = number
        self._outbox = outbox
        self.forwards: dict[str, Forward] = {}
        self.registers: dict[str, bytes] = {}
        self._written: dict[str, _Written] = {}
        self._pieces: dict[bytes, int] = {}
        """How many rows each long value takes."""
        self._changes: dict[bytes, bytes | None] = {}
        self._next_rank = 0

    # Reading.

    def load(self, rows: Rows) -> tuple[list[StoredTask], list[bytes]]:
        """Read all rows. Return the tasks, oldest first, and the keys of what cannot be read."""
        found: dict[bytes, bytes] = {}
        start = b""
        while page := rows.scan(start, LAST_KEY, PAGE_ROWS):
            found.update((row.key, row.value) for row in page)
            start = page[-1].key + b"\0"
        unreadable = self._finish_staged(found)
        values, self._pieces = tables.joined(found)
        for key, value in values.items():
            try:
                if key.startswith(tables.FORWARDS):
                    task = key.removeprefix(tables.FORWARDS).decode()
                    self.forwards[task] = tables.forward_decoder.decode(value)
                elif key.startswith(tables.REGISTERS):
                    self.registers[key.removeprefix(tables.REGISTERS).decode()] = value
            except tables.UNREADABLE:
                unreadable.append(key)
        tasks: list[StoredTask] = []
        for prefix, mine in tables.grouped(values.items()):
            try:
                tasks.append(tables.read_task(prefix, mine))
            except tables.UNREADABLE:
                unreadable.append(prefix)
            else:
                self._note(tasks[-1], mine)
        tasks.sort(key=lambda task: (task.whole.accepted_wall_ns, task.head.rank))
        return tasks, unreadable

    def _finish_staged(self, rows: dict[bytes, bytes]) -> list[bytes]:
        keys = [key for key in rows if key.startswith(tables.STAGED)]
        try:
            parts = [tables.staged_decoder.decode(rows.pop(key)) for key in keys]
        except tables.UNREADABLE:
            return keys
        for key, part in zip(keys, parts, strict=True):
            changes = part.changes if parts[-1].is_last else ()
            self._outbox.commit(self.number, (*changes, (key, None)))
            for changed, value in changes:
                if value is None:
                    rows.pop(changed, None)
                else:
                    rows[changed] = value
        return []

    def _note(self, stored: StoredTask, rows: dict[bytes, bytes]) -> None:
        written = self._written[stored.whole.accepted.task] = _Written(stored.head.rank)
        written.digest = _digest(rows[tables.HEAD])
        written.has_input = tables.INPUT in rows
        if tables.VALUES in rows:
            written.values = (stored.whole.state, stored.whole.parts)
        if stored.ranks:
            written.ranks, written.next_rank = stored.ranks, max(stored.ranks.values()) + 1
        self._next_rank = max(self._next_rank, stored.head.rank + 1)

    def restored(self, task: Task) -> None:
        """Take note that a task has just been made from its rows."""
        self._written[task.id].steps = task.steps
        if task.steps is not None:
            task.steps.changed = {}

    def has_committed(self, task: str) -> bool:
        """Return whether the first rows of a task are committed."""
        written = self._written.get(task)
        return written is not None and not self._outbox.is_held(written.ticket)

    # Writing.

    def write_task(self, task: Task, kept: KeptTask, told: tuple[str, ...]) -> None:
        """Bring the rows of a task up to date. `kept` need not have its steps."""
        written = self._written.get(task.id)
        if written is None:
            written = self._written[task.id] = _Written(self._next_rank, self._outbox.ticket())
            self._next_rank += 1
        prefix = tables.prefix_of(task.id)
        head = tables.head_value(kept, written.rank, told)
        if (digest := _digest(head)) != written.digest:
            written.digest = digest
            self._put(prefix + tables.HEAD, head)
        if (has_input := len(task.input) > tables.INLINE_BYTES) != written.has_input:
            written.has_input = has_input
            self._put(prefix + tables.INPUT, bytes(task.input) if has_input else None)
        if task.steps is not None or written.steps is not None:
            self._write_steps(prefix, task.steps, written)

    def write_steps(self, task: Task) -> None:
        """Bring the rows of a task up to date, of which only the steps have changed."""
        self._write_steps(tables.prefix_of(task.id), task.steps, self._written[task.id])

    def _write_steps(self, prefix: bytes, steps: Steps | None, written: _Written) -> None:
        values = NO_VALUES if steps is None else (steps.state, steps.parts)
        if values != written.values:
            written.values = values
            self._put(prefix + tables.VALUES, None if values == NO_VALUES else encode(values))
        if steps is None or steps is not written.steps:
            for key in written.ranks or ():
                self._put(key, None)
            written.steps, written.ranks = steps, None
            if steps is not None:
                steps.changed = {(s.place, s.kind == MAIL): True for s in kept_steps(steps)}
        if steps is None or not steps.changed:
            return
        ranks = written.ranks = written.ranks or {}
        for (place, is_letter), has_moved in steps.changed.items():
            key = tables.step_key(prefix, place, is_letter)
            step = steps.letter_by_id(place) if is_letter else steps.by_place.get(place)
            if step is None:
                if ranks.pop(key, None) is not None:
                    self._put(key, None)
                continue
            if has_moved or key not in ranks:
                ranks[key] = written.next_rank
                written.next_rank += 1
            self._put(key, encode((ranks[key], kept_step(step))))
        steps.changed = {}

    def delete_task(self, task: str) -> None:
        """Delete all rows of a task."""
        written = self._written.pop(task, None)
        if written is None:
            return
        prefix = tables.prefix_of(task)
        self._put(prefix + tables.HEAD, None)
        if written.has_input:
            self._put(prefix + tables.INPUT, None)
        self._write_steps(prefix, None, written)

    def set_forward(self, task: str, forward: Forward | None) -> None:
        """Say which other partition has claimed an id, or that none has."""
        if forward is None:
            del self.forwards[task]
            self._put(tables.FORWARDS + task.encode(), None)
        else:
            self.forwards[task] = forward
            self._put(*tables.forwarding_row(task, forward.partition, forward.nonce))

    def set_register(self, name: str, value: bytes | None) -> None:
        """Set a register, or delete it."""
        if value is None:
            self.registers.pop(name, None)
        else:
            self.registers[name] = value
        self._put(tables.REGISTERS + name.encode(), value)

    def _put(self, key: bytes, value: bytes | None) -> None:
        before = self._pieces.pop(key, 1) if self._pieces else 1
        for number in range(1, before):
            self._changes[tables.piece_key(key, number)] = None
        if value is None or len(value) <= tables.PIECE_BYTES:
            self._changes[key] = value
        else:
            pieces = tables.pieces_of(key, value)
            self._pieces[key] = len(pieces)
            self._changes.update(pieces)

    def commit(self, must_confirm: bool) -> None:
        """Commit what this step has changed, or confirm its reads if it has changed nothing."""
        if not (self._changes or must_confirm):
            return
        parts = _parts_of(self._changes)
        self._changes = {}
        if len(parts) == 1:
            self._outbox.commit(self.number, parts[0])
            return
        keys = [tables.STAGED + b"%08d" % number for number in range(len(parts))]
        for key, part in zip(keys, parts, strict=True):
            self._outbox.commit(self.number, ((key, encode(Staged(part, key == keys[-1]))),))
        for key, part in zip(keys, parts, strict=True):
            self._outbox.commit(self.number, (*part, (key, None)))

    def check_task(self, task: Task, kept: KeptTask, told: tuple[str, ...]) -> None:
        """Assert that the rows of a task are current."""
        written = self._written.get(task.id)
        assert written is not None, f"rows-are-current: {task.id} has no rows"
        digest = _digest(tables.head_value(kept, written.rank, told))
        assert digest == written.digest, f"rows-are-current: the head of {task.id} is old"
        steps = task.steps
        is_current = steps is written.steps and (steps is None or not steps.changed)
        assert is_current, f"rows-are-current: the steps of {task.id} are old"

    def __len__(self) -> int:
        """Return how many tasks have rows."""
        return len(self._written)


def _digest(head: bytes) -> bytes:
    return blake2b(head, digest_size=16).digest()


def _parts_of(changes: dict[bytes, bytes | None]) -> list[RowChanges]:
    """Split changes into parts that each fit into a commit. There is at least one."""
    parts: list[list[tuple[bytes, bytes | None]]] = [[]]
    size = 0
    for key, value in changes.items():
        more = len(key) + len(value or b"") + ROW_BYTES
        if size + more > COMMIT_BYTES:
            parts.append([])
            size = 0
        parts[-1].append((key, value))
        size += more
    return [tuple(part) for part in parts]
