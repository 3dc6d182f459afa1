"""How a budget's register takes in the subtotals that partitions state (`subtotals.py`).

Beside the register, its partition keeps the last statement of each partition, together with what
was granted in answer to it. A new statement changes the balance by the difference. The statements
survive a reset of the budget, after which only further differences count.

Invariants:
    counted-once: a statement counts only if it is later than the last one of its partition. So a
        repeated one changes nothing, and a leader that has been replaced is granted nothing.
"""

from operator import neg

from msgspec.structs import replace

from protocols.limits.money.balances import Balance, Change, Statement, Verdict, applied
from protocols.limits.money.sums import Sums, net
from protocols.tasks.bounds import NOTHING, plus

Statements = dict[int, Statement]
"""The last statement that each partition has made to one register."""


def applied_with_statements(
    before: Balance, change: Change, last: Statements, time_ms: int
) -> tuple[Balance, list[Verdict]]:
    """Return what `applied` does for a change that has statements, and update `last`."""
    current = {each.partition: each for each in change.statements if _is_new(each, last)}
    more = [_difference(each, last.get(number)) for number, each in current.items()]
    last |= current
    sources = dict(enumerate(change.sources))
    demands = [
        (demand, count if sources.get(at) in (None, *current) else 0)
        for at, (demand, count) in enumerate(change.demands)
    ]
    held = net([each.held for each in more])
    whole = replace(
        change,
        spent=net([change.spent, *[each.spent for each in more]]),
        released=plus(change.released, plus(tuple(map(neg, held)))),
        undo_spent=net([change.undo_spent, *[each.undo_spent for each in more]]),
        booked=net([change.booked, *[each.booked for each in more]]),
        demands=tuple(demands),
    )
    # A subtotal holds more than was granted only if a recovery has lost the grant.
    after, verdicts = applied(replace(before, held=plus(before.held, plus(held))), whole, time_ms)
    for at, ((demand, _), verdict) in enumerate(zip(demands, verdicts, strict=True)):
        if (source := sources.get(at)) is not None and verdict.granted and demand.need != NOTHING:
            granted = Sums(held=tuple([each * verdict.granted for each in demand.need]))
            last[source] = last[source]._replace(sums=last[source].sums.plus(granted))
    return after, verdicts


def _is_new(statement: Statement, last: Statements) -> bool:
    known = last.get(statement.partition)
    return known is None or _rank(statement) > _rank(known)


def _rank(statement: Statement) -> tuple[int, ...]:
    return statement.term, *statement.opened, statement.number


def _difference(new: Statement, old: Statement | None) -> Sums:
    if old is None or new.opened > old.opened:
        return new.sums
    if (new.opened, new.revision) < (old.opened, old.revision):
        return Sums()  # A recovery has lost settlements, but their money is still spent.
    return new.sums.minus(old.sums)
