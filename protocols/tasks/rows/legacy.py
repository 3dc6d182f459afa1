"""How the spending of a chain is stored that was posted before mesh version 11 and its ledger.

C/rID tTASK   what a run of the chain has spent
C/rID p       what the chain's poster has been charged for it
"""

from protocols.tasks.bounds import NOTHING, Amounts, minus, plus
from protocols.tasks.causes import origin_in
from protocols.tasks.rows.chain_rows import TASKS, detail_key, is_first_of_run
from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.tables import decoded
from protocols.tasks.state.task import Task
from protocols.wire import encode

CHARGED = b"p"


def note_spent(led: Partition, task: Task) -> None:
    """Add a run's new spending to the tallies of its chains from before the ledger.

    What the run's own posted chains have spent is left out, because they count it themselves.
    """
    origin = origin_in(task.envelope.cause)
    older = origin.posts[: len(origin.posts) - origin.in_ledger]
    for chain, *_ in older if older and is_first_of_run(task) else ():
        spent = minus(task.account.spent, task.account.posted)
        row = detail_key(chain, TASKS + task.id.encode())
        before = decoded(led.rows.get(row), Amounts, NOTHING)
        if spent != before and led.chains.get(chain) is not None:
            led.rows.changes[row] = encode(spent)
            tally = led.chains.change(chain)
            tally.spent = minus(plus(tally.spent, spent), before)


def charge_poster(led: Partition, chain: bytes, total: Amounts) -> Amounts:
    """Return the part of a chain's total that its poster has not paid, and count it as paid."""
    row = detail_key(chain, CHARGED)
    before = decoded(led.rows.get(row), Amounts, NOTHING)
    if (more := minus(total, before)) != NOTHING:
        led.rows.changes[row] = encode(plus(before, more))
        led.chains.change(chain)  # The row expires with the tally.
    return more
