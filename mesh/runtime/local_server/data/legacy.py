"""Computes the spending of chains that were posted before mesh version 11.

`protocols/limits/money/legacy.py` is the leader's side.
"""

from contextlib import suppress

from mesh.runtime.local_server.data.registers import RegisterService
from protocols.chains.messages import ChainView
from protocols.errors import Refused
from protocols.tasks.bounds import CHAIN_ACCOUNTS, SECONDS, Amounts

MARK = "before_ledger"
"""Marks the report of such a chain. Its poster is charged when it gets that report."""


async def bill(registers: RegisterService, view: ChainView) -> Amounts:
    """Return what a chain from before mesh version 11 has spent.

    The sum over its runs lacks the voters of an attempt that was stopped or lost during its
    vote. The chain's account has those, but it lags and can be reset, so the larger one counts.
    Seconds are left alone, because the account gets no refunds for time in a queue.
    """
    if view.state != "running":
        with suppress(Refused):
            charged = (await registers.balance(CHAIN_ACCOUNTS + view.chain.hex())).spent
            pairs = enumerate(zip(view.spent, charged, strict=True))
            return tuple([both[0] if unit == SECONDS else max(both) for unit, both in pairs])
    return view.spent
