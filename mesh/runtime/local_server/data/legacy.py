"""How a peer finds out what voters and chains have spent before mesh version 11.

`protocols/tasks/limits/legacy.py` is the leader's side.
"""

from contextlib import suppress

from mesh.runtime.local_server.data.registers import RegisterService
from mesh.runtime.local_server.waits import Waits
from protocols.errors import Refused
from protocols.tasks.bounds import CHAIN_ACCOUNTS, NOTHING, SECONDS, Amounts, plus
from protocols.tasks.chain_messages import ChainView

MARK = "before_ledger"
"""Marks the report of such a chain. Its poster is charged when it gets that report."""
SETTLING_S, SETTLING_LOOKS = 0.05, 40
"""How voters are awaited to settle. What they still hold after that counts as spent."""
QUIET_LOOKS = 6
"""The meter must stay the same for longer than a peer rests between two swaps of a register."""


async def metered(registers: RegisterService, waits: Waits, meter: str) -> Amounts:
    """Return what the voters of an attempt have spent, once their meter has come to rest."""
    balance, quiet = await registers.balance(meter), 0
    for _ in range(SETTLING_LOOKS):
        await waits.sleep(SETTLING_S)
        before, balance = balance, await registers.balance(meter)
        quiet = quiet + 1 if balance == before else 0
        if quiet >= QUIET_LOOKS and balance.held == NOTHING:
            break
    return plus(balance.spent, balance.held)


async def bill(registers: RegisterService, view: ChainView) -> Amounts:
    """Return what a chain has spent.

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
