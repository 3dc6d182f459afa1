"""A partition's subtotals of the budgets that its tasks use. See docs/design/tasks.md#budgets.

    H/DIGEST    a `StoredSubtotal`: what the partition's tasks have spent and reserved of one budget

A task's account and a budget's register are in different partitions, so no commit changes both. The
commit that changes the account changes a subtotal too. The leader then *states* that subtotal to
the register, which applies the difference from the last statement (`statements.py`). So a
settlement counts once, however often and by whichever leader it is sent.

A statement includes the amounts that the register has granted to this leader, and that no account
records yet. The next leader knows nothing of those, so its first statement gives them back.

A subtotal starts at zero when it is needed. Its row is deleted once the register has all of it and
it has been idle for a while, so a new leader has only the recent ones to state.

Invariants:
    stated-after-commit: a statement includes a settlement only after its commit, and nothing is
        drawn for a partition before the row is committed that has its next leader ask again.
"""

from collections.abc import Iterable
from hashlib import blake2b

import msgspec

from protocols.limits.money.balances import Instant, Statement
from protocols.limits.money.sums import Sums
from protocols.machine import SECOND_NS, Now
from protocols.tasks.bounds import NOTHING, Amounts
from protocols.tasks.context import LeaderContext
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import TimedPart
from protocols.tasks.rows.tables import decoded
from protocols.tasks.state.task import Task
from protocols.wire import CountField, encode

SUBTOTALS = b"H/"
IDLE_NS = 10 * SECOND_NS
"""A subtotal is deleted after one to two such periods without use."""


class StoredSubtotal(msgspec.Struct, frozen=True, array_like=True):
    """The row of a `Subtotal`."""

    principal: str
    opened: Instant
    revision: CountField
    sums: Sums


class Subtotal:
    """What the tasks of one partition have changed in one budget, as one leader knows it.

    Attributes:
        stored: The sums in its row, which has been changed `revision` times.
        stated: The sums for the register. They lack the settlements after `committed_revision`,
            and have the amounts that are granted but not in an account.
        told: The sums in the last statement that the register has acknowledged.
        is_told: The register has acknowledged `stated`, and no statement is under way.
        is_led: The leadership in which it was loaded or opened goes on.
        pending: How many draws and uncommitted settlements refer to it.
    """

    def __init__(self, partition: int, term: int, row: StoredSubtotal, is_inherited: bool) -> None:
        self.partition = partition
        self.term = term
        self.principal = row.principal
        self.opened = row.opened
        self.revision = self.committed_revision = row.revision
        self.stored = self.stated = self.told = row.sums
        self.is_told = not is_inherited
        self.is_led = self.is_used = True
        self.pending = 0
        self._number = 0

    @property
    def is_committed(self) -> bool:
        """Whether its row has been committed."""
        return self.committed_revision > 0

    def restate(self, more: Sums) -> None:
        """Add to the sums that the register has to be told."""
        self.stated, self.is_told = self.stated.plus(more), False

    def acknowledged(self, statement: Statement, grants: Iterable[Amounts]) -> None:
        """Note that the register has applied a statement, and has then granted these amounts."""
        self.told, self.is_told = statement.sums, self.stated == statement.sums
        for granted in grants:
            self.stated = self.stated.plus(Sums(held=granted))

    def statement(self) -> Statement:
        """Return a new statement, which replaces all earlier ones at the register."""
        assert self.is_committed, "stated-after-commit: it has no row yet"
        self._number, self.is_told = self._number + 1, False
        return Statement(
            self.partition, self.term, self.opened, self._number, self.committed_revision,
            self.stated,
        )  # fmt: skip


class Subtotals(TimedPart):
    """Stores the subtotals of the partitions that are led here, and deletes the idle ones.

    Attributes:
        inherited: Those of earlier leaders, which have to be stated. The consumer clears this list.
    """

    def __init__(self, context: LeaderContext) -> None:
        self._leaders = context.leaders
        self._partitions = context.partitions
        self._outbox = context.outbox
        self._led: dict[int, dict[str, Subtotal]] = {}
        self._opened = 0
        self.inherited: list[Subtotal] = []
        self.due = NEVER

    def of(self, task: Task, principal: str) -> Subtotal | None:
        """Return the subtotal in which a task's use of a budget counts, if it is in a partition.

        A new one has no row until it is changed.
        """
        number = task.partition
        if number not in self._partitions.by_number:
            return None
        known = self._loaded(number)
        if (subtotal := known.get(principal)) is None:
            term, self._opened = self._leaders.terms[number], self._opened + 1
            row = StoredSubtotal(principal, (term, self._opened), 0, Sums())
            subtotal = known[principal] = Subtotal(number, term, row, is_inherited=False)
        subtotal.is_used = True
        return subtotal

    def change(self, subtotal: Subtotal, task: Task, more: Sums) -> None:
        """Add to a subtotal's row, in the same commit as the account of `task`."""
        subtotal.stored = subtotal.stored.plus(more)
        subtotal.revision += 1
        row = StoredSubtotal(
            subtotal.principal, subtotal.opened, subtotal.revision, subtotal.stored
        )
        self._partitions.change(subtotal.partition).rows.changes[_key(row.principal)] = encode(row)
        self._outbox.touch(task)

    def record(self, subtotal: Subtotal, task: Task, granted: Amounts) -> None:
        """Store that an amount which the register has granted is now in a task's account."""
        if subtotal.is_led and granted != NOTHING:
            self.change(subtotal, task, Sums(held=granted))

    def leadership_started(self, partition: int, now: Now) -> None:
        """Have the subtotals stated that the partition's earlier leaders have left."""
        self._loaded(partition)

    def leadership_ended(self, partition: int) -> None:
        """Leave a partition's subtotals to its next leader."""
        for subtotal in self._led.pop(partition, {}).values():
            subtotal.is_led = False

    def _loaded(self, partition: int) -> dict[str, Subtotal]:
        if (known := self._led.get(partition)) is None:
            known = self._led[partition] = {}
            term = self._leaders.terms[partition]
            for _, value in self._partitions.by_number[partition].rows.all_before_step(SUBTOTALS):
                row: StoredSubtotal | None = decoded(value, StoredSubtotal, None)
                if row is not None:
                    known[row.principal] = Subtotal(partition, term, row, is_inherited=True)
            self.inherited += known.values()
        return known

    def watch(self, now: int) -> None:
        """Schedule the deletion of idle subtotals, if there are any subtotals."""
        if self.due == NEVER and any(self._led.values()):
            self.due = now + IDLE_NS

    def wake(self, now: Now) -> None:
        """Delete the subtotals that have stayed idle, and that their registers have."""
        if self.due > now.monotonic_ns:
            return
        for number, known in self._led.items():
            for each in tuple(known.values()):
                is_settled = each.is_told and not each.pending and each.stated == each.stored
                if is_settled and not each.is_used:
                    del known[each.principal]
                    self._partitions.change(number).rows.changes[_key(each.principal)] = None
                each.is_used = False
        self.due = NEVER
        self.watch(now.monotonic_ns)


def _key(principal: str) -> bytes:
    return SUBTOTALS + blake2b(principal.encode(), digest_size=16).hexdigest().encode()
