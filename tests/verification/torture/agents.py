"""The skills that the hosts run. A run copies this file into its folder, beside its ledger.

Every execution appends a line to the ledger (`history.Execution`) and returns a nonce of its own,
so the results of two executions are never equal.
"""

import asyncio
import contextlib
import json
import os
import random
import time
from pathlib import Path
from typing import Any

from mesh import Agent, Bid, Context, OutcomeUnknown, TaskFailed

LEDGER = Path(__file__).with_name("ledger.jsonl")
RETRIES = 1000
"""No handler here fails by itself, and faults must not use the retries up."""
PRICE_TOKENS = 100
RATE_TURNS, RATE_WINDOW_S = 2, 6
LAST_MESSAGE = "last"
TOPIC, SUBSCRIPTIONS = "news", ("reader", "collector")
NOTES, COUNTS, LEVEL = "notes/", "counts/", 1
CONCURRENCY = 2
MAX_COST = 5
ON_WORKER = "TORTURE_ON_WORKER"
"""The environment variable of workers. They always bid, because one peer may have all of them."""
LARGE_EVERY, LARGE_BYTES = 10, 1_000_000
"""Every tenth task of the backlog has a result of this size."""

agent = Agent("torture")
skill = agent.skill(slots=16, retries=RETRIES)
workflow = agent.workflow(retries=RETRIES)
counters = agent.actor("counter", key="counter")
collections = agent.actor("collection", key="key")


def record(ctx: Context, operation: str, what: str, **details: Any) -> str:
    """Appends an execution to the ledger, and returns its nonce."""
    nonce = os.urandom(6).hex()
    where = {"task": ctx.task, "attempt": ctx.attempt, "host": ctx.peer}
    line = {"operation": operation, "what": what, "time": time.time(), "nonce": nonce}
    with LEDGER.open("ab", buffering=0) as ledger:
        ledger.write(json.dumps(line | where | details).encode() + b"\n")
    return nonce


class Run:
    """One attempt at a workflow, and the values that its steps have given it so far."""

    def __init__(self, ctx: Context, operation: str, **details: Any) -> None:
        self.seen: list[str] = []
        self._ctx, self._operation, self._details = ctx, operation, details

    async def step(self, seconds: float = 0.0, repeatable: bool = True) -> None:
        async def execute() -> str:
            what = "step" if repeatable else "effect"
            nonce = record(self._ctx, self._operation, what, seen=self.seen, **self._details)
            await asyncio.sleep(seconds)
            return nonce

        try:
            self.seen.append(await self._ctx.options(repeatable=repeatable).step(execute))
        except OutcomeUnknown:
            self.seen.append("outcome unknown")

    def result(self, **more: Any) -> dict[str, Any]:
        return {"operation": self._operation, "nonce": self.seen[-1], "seen": self.seen, **more}


@skill
async def work(ctx: Context, operation: str, value: str = "", seconds: float = 0) -> dict[str, Any]:
    nonce = record(ctx, operation, "work", value=value)
    await asyncio.sleep(seconds)
    return {"operation": operation, "nonce": nonce}


@workflow
async def order(
    ctx: Context, operation: str, value: str = "", seconds: float = 0
) -> dict[str, Any]:
    """Has steps, a child, a keyed child, an unrepeatable effect and a timer."""
    run = Run(ctx, operation, value=value)
    await run.step(0.1)
    for caller in (ctx, ctx.options(key=f"{operation}/child")):
        child = await caller.call("work", operation=operation, value=value, seconds=0.1)
        run.seen.append(child["nonce"])
    await run.step(0.2, repeatable=False)
    await ctx.sleep(seconds)
    await run.step()
    return run.result()


@workflow
async def question(ctx: Context, operation: str) -> dict[str, Any]:
    run = Run(ctx, operation)
    await run.step()
    answer = await ctx.ask(operation)
    run.seen.append(answer)
    await run.step()
    return run.result(answer=answer)


@workflow
async def mailbox(ctx: Context, operation: str) -> dict[str, Any]:
    run, messages = Run(ctx, operation), []
    while LAST_MESSAGE not in messages:
        messages.append(await ctx.receive("mail"))
        run.seen.append(messages[-1])
        await run.step()
    return run.result(messages=messages)


@skill
async def pay(ctx: Context, operation: str, item: int = 0) -> dict[str, Any]:
    async with ctx.reserve(tokens=PRICE_TOKENS):
        nonce = record(ctx, operation, "pay", tokens=PRICE_TOKENS)
        await asyncio.sleep(0.2)
        await ctx.spend(tokens=PRICE_TOKENS)
    return {"operation": operation, "nonce": nonce}


@workflow
async def spend(ctx: Context, operation: str) -> dict[str, Any]:
    """Tries to pay for five items at once; the children for the odd ones have keys."""

    async def buy(item: int) -> None:
        caller = ctx.options(key=f"{operation}/{item}") if item % 2 else ctx
        try:
            await caller.call("pay", operation=operation, item=item)
        except TaskFailed as error:
            if error.kind != "BudgetExceeded":
                raise

    run = Run(ctx, operation)
    await ctx.gather(*map(buy, range(5)))
    await run.step()
    return run.result()


@agent.skill(slots=16, retries=RETRIES, rate=f"{RATE_TURNS}/{RATE_WINDOW_S}s")
async def limited(ctx: Context, operation: str) -> dict[str, Any]:
    return {"operation": operation, "nonce": record(ctx, operation, "limited")}


@agent.workflow(retries=RETRIES, concurrency=CONCURRENCY, per="key")
async def crowded(ctx: Context, operation: str, key: str) -> dict[str, Any]:
    record(ctx, operation, "enter", key=key)
    await ctx.sleep(4)
    return {"operation": operation, "nonce": record(ctx, operation, "leave", key=key)}


@skill
async def advise(ctx: Context, operation: str) -> dict[str, Any]:
    nonce = record(ctx, operation, "advise")
    await asyncio.sleep(0.3)
    return {"operation": operation, "nonce": nonce}


@agent.quote(advise)
async def quote(ctx: Context, operation: str) -> Bid | None:
    """The first host that is asked abstains or asks too much, so another one has to win."""
    first = LEDGER.with_name("quotes") / operation
    first.parent.mkdir(exist_ok=True)
    with contextlib.suppress(FileExistsError):
        first.symlink_to(ctx.peer)
    if first.readlink().name == ctx.peer and ON_WORKER not in os.environ:
        return random.choice((None, Bid(cost=MAX_COST + 1)))
    record(ctx, operation, "bid")
    return Bid(cost=random.uniform(1, MAX_COST))


@workflow
async def tick(ctx: Context, operation: str) -> None:
    run = Run(ctx, operation, due=ctx.scheduled_time)
    await run.step(repeatable=False)
    await run.step()


@counters.handler(retries=RETRIES)
async def add(ctx: Context, operation: str, counter: str) -> dict[str, Any]:
    """Takes its time between reading and writing, so two turns at once would lose an update."""
    run, count = Run(ctx, operation), await ctx.memory.get("count", 0) + 1
    await run.step(0.1)
    length = await ctx.memory.append("operations", operation)
    await ctx.memory.set("count", count)
    await run.step()
    record(ctx, operation, "count", number=count, length=length)
    return run.result(count=count)


@counters.handler(retries=RETRIES)
async def bump(ctx: Context, operation: str, counter: str) -> dict[str, Any]:
    """Adds without ever waiting, so its changes only count together with its result."""
    count = await ctx.memory.get("count", 0) + 1
    length = await ctx.memory.append("operations", operation)
    await ctx.memory.set("count", count)
    return {"nonce": record(ctx, operation, "work"), "count": count, "length": length}


@counters.query(retries=RETRIES, retention="1d")
async def query(ctx: Context, operation: str, counter: str) -> dict[str, Any]:
    run, count = Run(ctx, operation), await ctx.memory.get("count", 0)
    await run.step()
    record(ctx, operation, "count", number=count, length=count)
    return run.result(count=count)


@workflow
async def visit(ctx: Context, operation: str, counter: str) -> dict[str, Any]:
    return await ctx.call("add", operation=operation, counter=counter)


@workflow
async def announce(ctx: Context, operation: str, key: str) -> dict[str, Any]:
    receipt = await ctx.publish(TOPIC, {"name": operation, "key": key}, key=key)
    record(ctx, TOPIC, "published", value=operation, number=receipt["offset"])
    run = Run(ctx, operation)
    await run.step()
    return run.result()


@agent.subscribe(TOPIC, name="reader")
@skill
async def read(ctx: Context, name: str, key: str) -> None:
    record_delivery(ctx, "delivered", name, key)
    await asyncio.sleep(0.1)
    record_delivery(ctx, "handled", name, key)


@agent.subscribe(TOPIC, name="collector")
@collections.handler(retries=RETRIES)
async def collect(ctx: Context, name: str, key: str) -> None:
    record_delivery(ctx, "delivered", name, key)
    await ctx.memory.append("events", name)
    record_delivery(ctx, "handled", name, key)


def record_delivery(ctx: Context, what: str, name: str, key: str) -> None:
    where = {"subscription": ctx.event.subscription, "number": ctx.event.offset}
    record(ctx, TOPIC, what, value=name, key=key, **where)


@agent.on(NOTES, deletes=True, retries=RETRIES)
async def mirror(ctx: Context, key: str, value: dict[str, str] | None) -> None:
    record_reaction(ctx, "start", key, value and value["name"])
    found = await ctx.board.get(key)
    record_reaction(ctx, "read", key, found and found["name"])
    await ctx.sleep(0.5)
    record_reaction(ctx, "end", key)


@agent.on(NOTES, where={"kind": "urgent"}, retries=RETRIES)
async def escalate(ctx: Context, key: str, value: dict[str, str]) -> None:
    record_reaction(ctx, "start", key, value["name"])
    await ctx.sleep(6)
    record_reaction(ctx, "end", key)


@agent.quote("escalate")
def quote_escalation(key: str) -> Bid:
    return Bid(cost=random.uniform(1, MAX_COST))


@agent.on(COUNTS, above=LEVEL, retries=RETRIES)
async def overflow(ctx: Context, key: str, value: float) -> None:
    record_reaction(ctx, "start", key, value)
    record_reaction(ctx, "end", key)


def record_reaction(ctx: Context, what: str, key: str, state: Any = None) -> None:
    record(ctx, key.partition("/")[2], what, reaction=ctx.change.reaction, key=key, state=state)


def result_of_backlog(number: int) -> str:
    """The large ones are random, so that the store cannot compress them."""
    noise_bytes = LARGE_BYTES // 2 if number % LARGE_EVERY == 0 else 0
    return f"{random.Random(number).randbytes(noise_bytes).hex()} {number}"


@agent.skill(slots=1, retries=RETRIES)
async def backlog(number: int, padding: str) -> str:
    """Is not in the ledger: its result shows which task it was."""
    await asyncio.sleep(0.5)
    return result_of_backlog(number)
