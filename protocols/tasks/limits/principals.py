"""What a principal has spent and reserved, in all its runs: a register.

It errs on one side. If the outcome of a swap is unknown, what is drawn may be drawn twice, and what
is given back is given back at most once.
"""

from itertools import islice
from typing import NamedTuple

import msgspec

from mesh.limits import BUDGETS_PREFIX
from protocols.machine import MILLISECOND_NS
from protocols.tasks.bounds import (
    NOTHING,
    Amount,
    Amounts,
    Budget,
    Shortage,
    minus,
    plus,
    shortage_of,
)
from protocols.tasks.limits.registers import Register, decoded
from protocols.tasks.state.task import UNDECIDED, Task
from protocols.wire import encode

PATIENCE_MS = 60_000
"""Reservations of which none was settled for so long are not waited for."""
POLL_LEAST_MS, POLL_MOST_MS = 250, 4_000
"""How soon it is looked whether others have settled: after as long as nobody has."""
DRAWS_LIMIT = 1024
"""Answered by one swap."""


class Balance(msgspec.Struct, frozen=True):
    """The value of the register; it was made at `since_ms` of its partition's time.

    `changed_ms` says of each unit when it was last reserved or settled.
    """

    spent: Amounts = NOTHING
    held: Amounts = NOTHING
    raised: Amount = 0
    since_ms: Amount = 0
    changed_ms: Amounts = NOTHING


class Draw(msgspec.Struct, eq=False):
    """What a task wants reserved; once it is answered, `shortage` says why it was not."""

    task: Task
    budget: Budget
    need: Amounts
    is_new: bool
    shortage: Shortage | None = None


class Settlement(NamedTuple):
    """A task has spent so much more, and holds `released` no longer."""

    task: Task
    spent: Amounts
    released: Amounts


class Principal(Register):
    """What one custodian wants of a principal's budget.

    Attributes:
        raised: how often people here know it to be allowed once more.
    """

    def __init__(self, name: str, answered: list[Draw]) -> None:
        """Takes where draws go that are granted, or never will be."""
        super().__init__(BUDGETS_PREFIX + name)
        self._answered = answered
        self.draws: dict[Draw, None] = {}
        self.settlements: list[Settlement] = []
        self.raised = 0
        self._drawn: list[Draw] = []
        self._settled = 0

    @property
    def balance(self) -> Balance:
        """As it was told last."""
        return decoded(self.value, Balance, Balance())

    def propose(self, time_ms: int) -> bytes:
        """Settles first, then draws what fits."""
        before = self.balance
        spent, held, raised = before.spent, before.held, max(before.raised, self.raised)
        for each in self.settlements:
            spent, held = plus(spent, each.spent), minus(held, each.released)
        self._settled = len(self.settlements)
        self._drawn = []
        changed_ms = _stamped(before.changed_ms, minus(before.held, held), time_ms)
        # Those that wait are passed over: one behind them may hold what they wait for.
        waiting: set[tuple[Budget, Amounts, bool]] = set()
        for draw in self.draws:
            if len(self._drawn) == DRAWS_LIMIT:
                break
            if draw.task.state not in UNDECIDED:
                draw.need = NOTHING
            if (draw.budget, draw.need, draw.is_new) in waiting:
                continue
            draw.shortage = shortage_of(draw.budget, raised, spent, held, draw.need, draw.is_new)
            if draw.shortage is None:
                held, changed_ms = plus(held, draw.need), _stamped(changed_ms, draw.need, time_ms)
            short = draw.shortage
            if short is None or short.is_final or time_ms - changed_ms[short.unit] > PATIENCE_MS:
                self._drawn.append(draw)
            else:
                waiting.add((draw.budget, draw.need, draw.is_new))
        return encode(Balance(spent, held, raised, before.since_ms or time_ms, changed_ms))

    def agreed(self, now: int) -> None:
        """Answers the draws that wait no longer."""
        del self.settlements[: self._settled]
        self._settled = 0
        if self.balance.raised >= self.raised:
            self.raised = 0
        for draw in self._drawn:
            self.draws.pop(draw, None)
        self._answered += self._drawn
        if len(self._drawn) == DRAWS_LIMIT:
            self.due = 0
        elif self.draws:
            quiet_ms = max(self.time_ms - max(self.balance.changed_ms), POLL_LEAST_MS)
            self.due = min(self.due, now + min(quiet_ms, POLL_MOST_MS) * MILLISECOND_NS)

    def doubted(self) -> None:
        """Of what may have been settled, repeats only the spending that no reservation covered."""
        self.settlements[: self._settled] = [
            Settlement(each.task, minus(each.spent, each.released), NOTHING)
            for each in self.settlements[: self._settled]
        ]

    def stalled(self, why: str) -> None:
        """Merges the settlements of each task, so that they do not grow however long this lasts."""
        merged: dict[Task, Settlement] = {}
        for task, spent, released in self.settlements[self._settled :]:
            _, more, freed = merged.get(task, (task, NOTHING, NOTHING))
            merged[task] = Settlement(task, plus(spent, more), plus(released, freed))
        self.settlements[self._settled :] = merged.values()
        for draw in islice(self.draws, DRAWS_LIMIT):
            draw.task.waits_for = f"the budget of {draw.budget.principal!r}, and for {why}"


def _stamped(times_ms: Amounts, moved: Amounts, time_ms: int) -> Amounts:
    return tuple([time_ms if much else then for then, much in zip(times_ms, moved, strict=True)])
