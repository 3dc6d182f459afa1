"""A leader's view of one partition, which reads tasks from rows and writes their changes.

Invariants:
    rows-are-current: at the end of a step, the rows of a task say what the task is.
"""

from collections.abc import Collection, Iterable
from hashlib import blake2b
from itertools import chain

import msgspec

from protocols.tasks.messages import NIL
from protocols.tasks.records import TaskSnapshot
from protocols.tasks.rows import tables
from protocols.tasks.rows.actor_rows import ActorRows
from protocols.tasks.rows.bill_rows import BillRows
from protocols.tasks.rows.chain_rows import ChainRows
from protocols.tasks.rows.deletion import Deletion
from protocols.tasks.rows.feeds import Feeds, Mark, mark_of
from protocols.tasks.rows.histories import HistoryReader
from protocols.tasks.rows.index import Index, PagedOut
from protocols.tasks.rows.rows import PartitionRows, Rows
from protocols.tasks.rows.snapshots import kept_step, kept_steps
from protocols.tasks.rows.tables import Ends, Forward, Row, StoredTask
from protocols.tasks.rows.text_rows import TextRows
from protocols.tasks.rows.tombstones import Tombstones
from protocols.tasks.state.commit_outbox import CommitOutbox
from protocols.tasks.state.steps import MAIL, Steps
from protocols.tasks.state.task import Task
from protocols.wire import encode

NO_VALUES = (NIL, ())


class _Written:
    """What the rows of one task hold."""

    __slots__ = (
        "digest", "ends", "has_input", "mark", "next_rank", "rank", "ranks", "steps", "ticket",
        "values",
    )  # fmt: skip

    def __init__(self, rank: int, ticket: int = 0) -> None:
        self.rank = rank
        self.ticket = ticket
        """Of the step that first wrote them, or 0 if an earlier leader did."""
        self.digest = b""
        """Of its head."""
        self.ends: Ends | None = None
        self.mark: Mark = (0, 0, False)
        self.has_input = False
        self.steps: Steps | None = None
        self.values: tuple[msgspec.Raw, tuple[msgspec.Raw, ...]] = NO_VALUES
        self.ranks: dict[bytes, int] | None = None
        self.next_rank = 0


class Partition:
    """A partition as its leader sees it for one term: its rows, indexes and registers.

    Attributes:
        has_forwards: Whether other partitions may have claimed ids of this one.
        registers: The values of its registers, by name.
    """

    def __init__(self, number: int, stored: Rows, outbox: CommitOutbox, generation: int) -> None:
        self.number = number
        self.generation = generation
        self._outbox = outbox
        self.rows = PartitionRows(number, stored, outbox)
        self.index = Index(self.rows)
        self.feeds = Feeds(self.rows, generation)
        self.actors = ActorRows(self.rows)
        self.chains = ChainRows(number, self.rows, outbox)
        self.bills = BillRows(self.rows, self.chains)
        self.text = TextRows(self.rows)
        self.tombstones = Tombstones(self.rows)
        self.deletion = Deletion(self.rows, self.index, self.feeds, self.text)
        self.has_forwards = False
        self.registers: dict[str, bytes] = {}
        self._written: dict[str, _Written] = {}
        """The tasks that are in memory."""
        self._pieces: dict[bytes, int] = {}
        """How many rows each of their long values takes."""
        self._next_rank = 0

    # Reading.

    def open(self) -> list[bytes]:
        """Load the partition's indexes and registers, and return the keys of unreadable rows."""
        rows = self.rows
        unreadable = self.index.load() + self.feeds.load()
        if self.index.exists:
            self.text.load()
            unreadable += self.deletion.load()
        self.tombstones.load()
        self.chains.load()
        self.has_forwards = bool(rows.first(tables.FORWARDS, 1))
        registers, self._pieces = tables.joined(dict(rows.all_before_step(tables.REGISTERS)))
        for key, value in registers.items():
            try:
                self.registers[key.removeprefix(tables.REGISTERS).decode()] = value
            except tables.UNREADABLE:
                unreadable.append(key)
        return unreadable

    def following(self, prefix: bytes, most: int) -> tuple[list[bytes], list[bytes]]:
        """Return the key prefixes of up to `most` further tasks that a new leader has to load.

        They follow `prefix`. The second value has the keys found on the way that belong to no task.
        """
        if self.index.exists:
            return self.index.resident_after(prefix, most), []
        start, end = tables.end_of(prefix), tables.end_of(tables.TASKS)
        strays: list[bytes] = []
        while found := self.rows.scan(start, end, 1):
            task, is_of_task, _ = found[0][0].partition(b"\0")
            if is_of_task:
                return [task + b"\0"], strays
            strays.append(task)
            start = task + b"\0"
        return [], strays

    def rows_of(self, task: str, paged_out: PagedOut) -> list[Row]:
        """Return the rows of a paged-out task."""
        prefix = tables.prefix_of(task)
        if not paged_out.rows:
            return list(self.rows.all_before_step(prefix))
        keys = [prefix + bytes((letter,)) for letter in paged_out.rows]
        return [(key, value) for key in keys if (value := self.rows.get(key)) is not None]

    def rows_but_history(self, prefix: bytes) -> list[Row]:
        """Return the rows of a task other than its steps and messages."""
        letters = (tables.HEAD, tables.INPUT, tables.VALUES)
        return [row for letter in letters for row in self.rows.pieces(prefix + letter)]

    def read(
        self, rows: Iterable[Row], histories: Collection[HistoryReader] = ()
    ) -> tuple[list[StoredTask], list[bytes]]:
        """Decode tasks from rows and histories. Return them, and the keys of unreadable rows."""
        whole = {each.prefix: each for each in histories if not each.is_damaged}
        unreadable = [each.prefix for each in histories if each.is_damaged]
        values, pieces = tables.joined(dict(chain(rows, *map(self.rows_but_history, whole))))
        self._pieces |= pieces
        tasks: list[StoredTask] = []
        for prefix, mine in tables.grouped(values.items()):
            try:
                stored = tables.read_task(prefix, mine)
            except tables.UNREADABLE:
                unreadable.append(prefix)
                continue
            if prefix in whole and whole[prefix].ranks:
                stored.history, stored.ranks = whole[prefix].steps, whole[prefix].ranks
                self._pieces |= whole[prefix].pieces
            self._note(stored, mine)
            tasks.append(stored)
        return tasks, unreadable

    def _note(self, stored: StoredTask, rows: dict[bytes, bytes]) -> None:
        written = self._written[stored.whole.accepted.task] = _Written(stored.head.rank)
        written.digest = _digest(rows[tables.HEAD])
        if stored.head.ends is not None:
            written.ends, written.mark = stored.head.ends, mark_of(stored.whole)
        written.has_input = tables.INPUT in rows
        if tables.VALUES in rows:
            written.values = (stored.whole.state, stored.whole.parts)
        if stored.ranks:
            written.ranks, written.next_rank = stored.ranks, max(stored.ranks.values()) + 1
        self._next_rank = max(self._next_rank, stored.head.rank + 1)

    def restored(self, task: Task, unchanged: tables.Head | None = None) -> None:
        """Start to track the changes of a task that has just been loaded from its rows.

        If its head is passed as `unchanged`, that is not rewritten just to add the newest fields.
        """
        written = self._written[task.id]
        if unchanged is not None:
            written.digest = _digest(encode(unchanged))
        written.steps = task.steps
        if task.settled_wall and written.ends is None and not task.envelope.stands_for:
            self._outbox.touch(task)  # It was migrated or imported, and its end has no number yet.
        if task.steps is not None:
            task.steps.changed = {}

    @property
    def in_memory(self) -> Collection[str]:
        """The ids of this partition's tasks that are not paged out."""
        return self._written.keys()

    def rank_of(self, task: str) -> int:
        """Return the number that orders a task among those accepted at the same instant."""
        return self._written[task].rank

    def next_rank_of(self, task: str) -> int:
        """Return the rank of a task's next step or message."""
        return self._written[task].next_rank

    def forward(self, task: str) -> Forward | None:
        """Return which other partition has claimed an id, if any has."""
        value = self.rows.get(tables.FORWARDS + task.encode()) if self.has_forwards else None
        return None if value is None else _forward_in(value)

    def forwards_after(self, task: str, most: int) -> list[str]:
        """Return up to `most` ids after `task` that other partitions have claimed."""
        start = tables.FORWARDS + task.encode() + b"\0"
        rows = self.rows.scan(start, tables.end_of(tables.FORWARDS), most)
        return [key.removeprefix(tables.FORWARDS).decode(errors="replace") for key, _ in rows]

    def is_called_at(self, child: str, caller: str, place: str) -> bool:
        """Return whether the stored step of `caller` at `place` still refers to `child`.

        This keeps a child that is paged out separately from its caller from being deleted.
        """
        value = self.rows.value(tables.step_key(tables.prefix_of(caller), place, is_letter=False))
        try:
            is_called = bool(value) and tables.step_decoder.decode(value)[1].child == child
        except tables.UNREADABLE:
            is_called = True
        return is_called and self.index.being_deleted(caller) is None

    def has_committed(self, task: str) -> bool:
        """Return whether the first rows of a task are committed."""
        written = self._written.get(task)
        if written is None:
            return self.index.paged_out(task) is not None
        return not self._outbox.is_held(written.ticket)

    # Writing.

    def write_task(self, task: Task, kept: TaskSnapshot, told: tuple[str, ...]) -> None:
        """Bring the rows of a task up to date. `kept` need not have its steps."""
        written = self._written.get(task.id)
        if written is None:
            self.deletion.make_way_for(task.id)
            written = self._written[task.id] = _Written(
                self._next_rank, self._outbox.ticket(self.number)
            )
            self._next_rank += 1
            self.index.set_resident(task.id, True)
        prefix = tables.prefix_of(task.id)
        if (kept.end is not None or written.ends) and (mark := mark_of(kept)) != written.mark:
            written.ends, written.mark = self.feeds.changed(kept, written.ends, written.mark), mark
        head = tables.head_value(kept, written.rank, told, written.ends)
        if (digest := _digest(head)) != written.digest:
            written.digest = digest
            self._put(prefix + tables.HEAD, head)
        if (has_input := len(task.input) > tables.INLINE_BYTES) != written.has_input:
            written.has_input = has_input
            self._put(prefix + tables.INPUT, bytes(task.input) if has_input else None)
        if task.steps is not None or written.steps is not None:
            self._write_steps(prefix, task.steps, written)

    def rewrite_input(self, task: str) -> None:
        """Have the next `write_task` store a task's input again, because it has changed."""
        if (written := self._written.get(task)) is not None and written.has_input:
            written.has_input = False
            self._put(tables.prefix_of(task) + tables.INPUT, None)

    def write_steps(self, task: Task) -> None:
        """Write the rows of a task's changed steps, when nothing else about it has changed."""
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
        self.chains.release(task)
        written = self._written.pop(task, None)
        if written is None:
            return
        prefix = tables.prefix_of(task)
        self.index.set_resident(task, False)
        self.feeds.remove(written.ends)
        self._put(prefix + tables.HEAD, None)
        if written.has_input:
            self._put(prefix + tables.INPUT, None)
        self._write_steps(prefix, None, written)

    def let_go(self, task: str) -> bytes:
        """Mark a task as no longer in memory, because it is being paged out.

        Return the suffixes of its rows' keys, or nothing if they have to be scanned
        (`PagedOut.rows`).
        """
        if not self.index.exists:
            self.index.create(self._written)
        self.index.set_resident(task, False)
        self.chains.release(task)
        written, prefix = self._written.pop(task), tables.prefix_of(task)
        long = [key for key in self._pieces if key.startswith(prefix)] if self._pieces else ()
        for key in long:
            del self._pieces[key]
        if long or written.ranks or written.values != NO_VALUES:
            return b""
        return tables.HEAD + tables.INPUT if written.has_input else tables.HEAD

    def condemn(self, task: Task) -> None:
        """Start to delete an ended task over several commits. No other deletion may be running."""
        self.index.add(task.id, PagedOut(task.state, (), self.let_go(task.id)), {})
        self.deletion.begin(task.id, 0)

    def remove_entries(self, task: str, paged_out: PagedOut) -> None:
        """Take a paged-out task out of the indexes, because it is loaded."""
        self.index.remove(task, paged_out)
        self.text.remove(paged_out)

    def set_forward(self, task: str, forward: Forward | None) -> None:
        """Store which other partition has claimed an id, or delete that record with None."""
        if forward is None:
            self._put(tables.FORWARDS + task.encode(), None)
        else:
            self.has_forwards = True
            self._put(*tables.forwarding_row(task, forward.partition, forward.nonce))

    def set_register(self, name: str, value: bytes | None) -> None:
        """Store a register's value, or delete the register if `value` is None."""
        if value is None:
            self.registers.pop(name, None)
        else:
            self.registers[name] = value
        self._put(tables.REGISTERS + name.encode(), value)

    def _put(self, key: bytes, value: bytes | None) -> None:
        changes = self.rows.changes
        before = self._pieces.pop(key, 1) if self._pieces else 1
        for number in range(1, before):
            changes[tables.piece_key(key, number)] = None
        if value is None or len(value) <= tables.PIECE_BYTES:
            changes[key] = value
        else:
            pieces = tables.pieces_of(key, value)
            self._pieces[key] = len(pieces)
            changes.update(pieces)

    def commit(self, must_confirm: bool) -> None:
        """Commit what this step has changed.

        Without changes, `must_confirm` makes an empty commit to prove that this peer still leads.
        """
        self.index.finish_input()
        self.rows.commit(must_confirm)

    def check_task(self, task: Task, kept: TaskSnapshot, told: tuple[str, ...]) -> None:
        """Assert that the rows of a task are current."""
        written = self._written.get(task.id)
        assert written is not None, f"rows-are-current: {task.id} has no rows"
        digest = _digest(tables.head_value(kept, written.rank, told, written.ends))
        assert digest == written.digest, f"rows-are-current: the head of {task.id} is old"
        steps = task.steps
        is_current = steps is written.steps and (steps is None or not steps.changed)
        assert is_current, f"rows-are-current: the steps of {task.id} are old"

    def check(self, tasks: list[str]) -> None:
        """Assert that these are the tasks in memory, and that the index is right."""
        assert len(tasks) == len(self._written), "rows-are-current: rows of no task"
        self.index.check(tasks)
        if self.index.exists:
            self.feeds.check()
            self.text.check()


def _digest(head: bytes) -> bytes:
    return blake2b(head, digest_size=16).digest()


def _forward_in(value: bytes) -> Forward | None:
    try:
        return tables.forward_decoder.decode(value)
    except tables.UNREADABLE:
        return None
