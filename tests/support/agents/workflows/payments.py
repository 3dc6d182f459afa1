"""Orders that are approved and paid in instalments. Each effect appends a line to a ledger."""

import time
from pathlib import Path
from typing import Any

from mesh import Agent, Context, NoRetry, OutcomeUnknown, Unanswered

agent = Agent("payments")
INSTALMENTS = 3
TRANSFER_S = 0.1


def lines_of(ledger: Path) -> list[list[str]]:
    """The transfers so far: the step's idempotency key, its peer, and what it was for."""
    return [line.split(" ", 2) for line in ledger.read_text(encoding="utf-8").split("\n")[:-1]]


def transfer(ctx: Context, ledger: str, what: str) -> None:
    """Move money. A file ``LEDGER.hold.N`` keeps it from returning once there are N transfers."""
    path = Path(ledger)
    time.sleep(TRANSFER_S)
    with path.open("a", encoding="utf-8") as file:
        file.write(f"{ctx.idempotency_key} {ctx.peer} {what}\n")
    for hold in path.parent.glob(f"{path.name}.hold.*"):
        while len(lines_of(path)) >= int(hold.suffix[1:]) and hold.exists():
            time.sleep(TRANSFER_S)


async def pay(ctx: Context, ledger: str, what: str) -> str:
    try:
        await ctx.options(repeatable=False).step(transfer, ctx, ledger, what)
    except OutcomeUnknown:
        return "unknown"
    return "paid"


def check_stock(flag: str) -> None:
    if not Path(flag).exists():
        raise NoRetry("out of stock")


@agent.workflow(strict=True, retries=5)
async def delivery(ctx: Context, ledger: str, name: str) -> str:
    """Pays for the postage, and fails until the test has filled the stock."""
    outcome = await pay(ctx, ledger, f"pay {name} postage")
    await ctx.step(check_stock, f"{ledger}.{name}")
    return outcome


@agent.workflow(strict=True, retries=5)
async def order(ctx: Context, ledger: str, name: str, plan: str) -> dict[str, Any]:
    """An answer or a message approves each instalment, whichever comes first."""
    approvals, payments = [], {}
    for part in range(INSTALMENTS):
        _, approval = await ctx.first(ctx.ask(f"{name} {part}?"), ctx.receive(f"approve {part}"))
        approvals.append(approval)
        if plan != "redrive":
            ctx.options(repeatable=False).compensate(transfer, ctx, ledger, f"refund {name} {part}")
        payments[str(part)] = await pay(ctx, ledger, f"pay {name} {part}")
    await ctx.receive("close")
    if plan == "fail":
        raise NoRetry("the order was refused")
    if plan == "redrive":
        payments["postage"] = await ctx.call(delivery, ledger=ledger, name=name)
    unread = []
    for part in range(INSTALMENTS):
        try:
            while True:
                unread.append(await ctx.receive(f"approve {part}", timeout=0))
        except Unanswered:
            pass
    return {"approvals": approvals, "payments": payments, "unread": unread}
