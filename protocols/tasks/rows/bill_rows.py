"""One partition's spending totals, which are committed with the spending that they count.

    B/DIGEST    the tokens and dollars that a principal's tasks have ever spent here
    B/DIGESTu   what they have ever used here without a price, if anything

The total of a posted chain is in its tally (`chain_rows.py`), and expires with that.
"""

from hashlib import blake2b
from operator import sub

import msgspec

from mesh.definitions.extra_costs import Unpriced, counts_since, with_counts
from protocols.tasks.bounds import NOTHING, Amounts, Bills, plus
from protocols.tasks.chain_messages import Digest
from protocols.tasks.rows.chain_rows import ChainRows
from protocols.tasks.rows.rows import PartitionRows
from protocols.tasks.rows.tables import decoded
from protocols.tasks.state.bills import bills_of
from protocols.tasks.state.contributions import cost_in
from protocols.tasks.state.task import Task
from protocols.wire import TextField, encode

BILLS, UNPRICED = b"B/", b"u"


class ReadBill(msgspec.Struct, frozen=True, array_like=True, tag="bills.read"):
    """Asks a partition for the total of a principal, or else of a posted chain."""

    principal: TextField
    chain: Digest | None = None


class Billed(msgspec.Struct, frozen=True, omit_defaults=True):
    """The answer to `ReadBill`: the amounts spent, and what was used without a known price."""

    spent: Amounts
    unpriced: Unpriced = ()


class BillRows:
    """Reads and updates one partition's spending totals for principals and posted chains."""

    def __init__(self, rows: PartitionRows, chains: ChainRows) -> None:
        self._rows = rows
        self._chains = chains

    def read(self, request: ReadBill) -> Billed:
        """Return what a principal or a posted chain has spent in this partition."""
        if request.chain is None:
            key = _key(request.principal)
            return Billed(self._total(key), self._unpriced(key))
        tally = self._chains.get(request.chain)
        return Billed(NOTHING) if tally is None else Billed(tally.spent, tally.unpriced)

    def book(self, task: Task) -> None:
        """Add a task's unbooked spending to the totals, just before the task's rows are written."""
        account, extras = task.account, task.account.extras
        unpriced = () if extras is None else counts_since(extras.own, extras.booked)
        self.add(bills_of(task), tuple(map(sub, account.own, account.booked)), unpriced)
        extras = extras and extras._replace(booked=extras.own)
        task.account = msgspec.structs.replace(account, booked=account.own, extras=extras)

    def add(self, bills: Bills, more: Amounts, unpriced: Unpriced = ()) -> None:
        """Add `more`, which is negative for a refund, to the totals that `bills` names."""
        if (cost := cost_in(more)) != NOTHING:
            for key in map(_key, bills.principals):
                self._rows.changes[key] = encode(plus(self._total(key), cost))
        for key in map(_key, bills.principals if unpriced else ()):
            self._rows.changes[key + UNPRICED] = encode(with_counts(self._unpriced(key), unpriced))
        for chain in bills.chains:
            if self._chains.get(chain) is not None:  # Otherwise it has expired, or was erased.
                tally = self._chains.change(chain)
                tally.spent = plus(tally.spent, more)
                if unpriced:
                    tally.unpriced = with_counts(tally.unpriced, unpriced)

    def _total(self, key: bytes) -> Amounts:
        return decoded(self._rows.get(key), Amounts, NOTHING)

    def _unpriced(self, key: bytes) -> Unpriced:
        return decoded(self._rows.get(key + UNPRICED), Unpriced, ())


def _key(principal: str) -> bytes:
    return BILLS + blake2b(principal.encode(), digest_size=16).hexdigest().encode()
