"""Workflows as they were written for commit addc65ee. Each stops half-way, most at a question.

Every effect is a line in the file `log`, so a step that runs twice shows there. What fails does so
until the file `<log>.fixed` exists.
"""

import asyncio
import dataclasses
import datetime
import decimal
import enum
import inspect
from pathlib import Path

from mesh import (
    Agent,
    BudgetExceeded,
    Context,
    NoRetry,
    OutcomeUnknown,
    StepFailed,
    TaskFailed,
    Unanswered,
)

agent = Agent("flows")
DAY_S = 86_400
LENIENT = {"strict": False} if "strict" in inspect.signature(agent.workflow).parameters else {}
"""The upgrade step of release 0.7, in which workflows became strict by default."""


def effect(log: str, text: str) -> str:
    with open(log, "a") as file:
        file.write(f"{text}\n")
    return text.upper()


def is_fixed(log: str) -> bool:
    return Path(f"{log}.fixed").exists()


def fragile(log: str, text: str) -> str:
    effect(log, text)
    if not is_fixed(log):
        raise ConnectionError("the line is down")
    return text.upper()


async def approval(ctx: Context, log: str) -> str:
    return await ctx.ask(f"Continue {Path(log).name}?", options=["yes", "no"])


@agent.skill(slots=4)
def work(log: str, text: str) -> str:
    return effect(log, text)


@agent.skill(slots=4)
def decline(log: str) -> str:
    effect(log, "refused")
    raise NoRetry("out of stock")


@agent.skill(slots=4)
async def spend(ctx: Context, log: str, text: str) -> str:
    async with ctx.reserve(tokens=600):
        ctx.spend(tokens=600)
        return effect(log, text)


@agent.workflow
async def question(ctx: Context, log: str) -> list:
    before = await ctx.step(effect, log, "before")
    answer = await ctx.ask(
        f"Continue {Path(log).name}?",
        options=["yes", "no"],
        about={"zone": "b", "amount": 12.5},
        timeout=DAY_S,
        default="no",
    )
    return [before, answer, await ctx.step(effect, log, "after")]


@agent.workflow
async def answered(ctx: Context, log: str) -> list:
    count = await ctx.ask(f"How many for {Path(log).name}?", type=int)
    return [count, await approval(ctx, log)]


@agent.workflow
async def messages(ctx: Context, log: str) -> list:
    first = await ctx.receive("part")
    await ctx.step(effect, log, first)
    return [first, await ctx.receive("part", timeout=DAY_S), await ctx.receive("early")]


@agent.workflow
async def sleeper(ctx: Context, log: str, seconds: float) -> float:
    began = await ctx.now()
    await ctx.step(effect, log, "before")
    await ctx.sleep(seconds)
    await ctx.step(effect, log, "after")
    return await ctx.now() - began


@agent.workflow
async def parent(ctx: Context, log: str) -> list:
    first = await ctx.call("work", log=log, text="first")
    handle = await ctx.submit(work, log=log, text="submitted")
    return [first, await ctx.call(question, log=log), await handle]


@agent.workflow
async def branches(ctx: Context, log: str) -> list:
    async def finished() -> list:
        return [await ctx.step(effect, log, "a1"), await ctx.call(work, log=log, text="a2")]

    async def waiting() -> list:
        first = await ctx.step(effect, log, "b1")
        inner = await ctx.gather(ctx.step(effect, log, "b2"), approval(ctx, log))
        return [first, *inner, await ctx.step(effect, log, "b3")]

    return await ctx.gather(finished(), waiting())


@agent.workflow
async def item(ctx: Context, log: str, number: int) -> str:
    done = await ctx.step(effect, log, f"item {number}")
    return await approval(ctx, log) if number == 1 else done


@agent.workflow
async def mapped(ctx: Context, log: str) -> list:
    return await ctx.map("item", [{"log": log, "number": number} for number in range(3)])


@agent.workflow
async def keyed(ctx: Context, log: str) -> list:
    values = await asyncio.gather(
        ctx.options(key=f"{log}/step").step(effect, log, "step"),
        ctx.options(key=f"{log}/call").call("work", text="call", log=log),
    )
    answer = await ctx.options(key=f"{log}/ask").ask(f"Continue {Path(log).name}?")
    return [*values, answer, await ctx.options(key=f"{log}/call").call(work, text="call", log=log)]


@agent.workflow
async def caught(ctx: Context, log: str) -> list:
    seen = []
    try:
        await ctx.options(retries=0).step(fragile, log, "tried")
    except StepFailed as error:
        seen += [error.kind, error.message.splitlines()[0]]
    try:
        await ctx.call("decline", log=log)
    except TaskFailed as error:
        seen.append(error.kind)
    try:
        await ctx.receive("never", timeout=0.05)
    except Unanswered:
        seen.append("Unanswered")
    return [*seen, await approval(ctx, log)]


@agent.workflow
async def unrepeatable(ctx: Context, log: str) -> list:
    charged = await ctx.options(repeatable=False).step(effect, log, "charged")
    return [charged, await approval(ctx, log)]


@agent.workflow
async def continued(ctx: Context, log: str) -> list:
    rounds = ctx.state or []
    rounds.append(await ctx.step(effect, log, f"round {len(rounds)}"))
    if len(rounds) == 2:
        rounds.append(await approval(ctx, log))
    return rounds if len(rounds) == 4 else ctx.go_on(rounds)


class Colour(enum.Enum):
    RED = "red"


@dataclasses.dataclass
class Invoice:
    total: decimal.Decimal
    due: datetime.datetime
    colour: Colour
    lines: dict[int, tuple[str, bytes]]


def invoice(log: str) -> Invoice:
    effect(log, "invoiced")
    due = datetime.datetime(2030, 1, 2, 3, 4, tzinfo=datetime.UTC)
    return Invoice(decimal.Decimal("1.10"), due, Colour.RED, {1: ("ink", b"\xff")})


@agent.workflow
async def values(ctx: Context, log: str) -> str:
    """Returns the answer only if replay shows the values that the first run saw."""
    seen = repr([await ctx.step(invoice, log), await ctx.now(), ctx.random.random()])
    at_first = await ctx.step(lambda: seen)
    answer = await approval(ctx, log)
    return answer if seen == at_first else f"{at_first} became {seen}"


@agent.workflow
async def shared(ctx: Context, log: str) -> list:
    key = f"flows/{ctx.task}"
    await ctx.board.increment(key)
    read = await ctx.board.get(key)
    await ctx.board.increment(key)
    blob = await ctx.blobs.put(b"large")
    answer = await approval(ctx, log)
    return [read, answer, await ctx.board.get(key), (await ctx.blobs.get(blob)).decode()]


@agent.workflow(**LENIENT)
async def timed(ctx: Context, log: str) -> list:
    async with asyncio.timeout(600):
        first = await ctx.call(work, log=log, text="in time")
    return [first, await approval(ctx, log)]


@agent.workflow
async def budgeted(ctx: Context, log: str) -> list:
    """Runs under a budget of 1,000 tokens, which has room for one of its two calls."""
    first = await ctx.call(spend, log=log, text="first")
    answer = await approval(ctx, log)
    try:
        return [first, answer, await ctx.call(spend, log=log, text="second")]
    except (BudgetExceeded, TaskFailed) as error:
        return [first, answer, error.kind]


@agent.workflow
async def overdrawn(ctx: Context, log: str) -> list:
    """Runs under the same budget with `ask`, so the mesh asks a person before the second call."""
    return [await ctx.call(spend, log=log, text=text) for text in ("first", "second")]


@agent.workflow(retries=1)
async def dead(ctx: Context, log: str) -> list:
    charged = await ctx.options(repeatable=False).step(effect, log, "charged")
    return [charged, await ctx.options(retries=0).step(fragile, log, "shipped")]


@agent.workflow(retries=1)
async def fallback(ctx: Context, log: str) -> list:
    """Becomes a dead letter after it has caught, and acted on, an earlier failure."""
    once = ctx.options(retries=0)
    try:
        sent = await once.step(fragile, log, "by courier")
    except StepFailed:
        sent = await ctx.step(effect, log, "by post")
    return [sent, await once.step(fragile, log, "shipped")]


@agent.workflow
async def failed(ctx: Context, log: str) -> list:
    charged = await ctx.options(repeatable=False).step(effect, log, "charged")
    if not is_fixed(log):
        raise NoRetry("the address is missing")
    return [charged, await ctx.step(effect, log, "shipped")]


async def hang(ctx: Context, log: str) -> str:
    effect(log, ctx.idempotency_key)
    if not is_fixed(log):
        await asyncio.sleep(DAY_S)
    return "finished"


@agent.workflow(retries=5)
async def interrupted(ctx: Context, log: str, repeatable: bool) -> str:
    """Is in the middle of a step when its peer stops."""

    async def send() -> str:
        return await hang(ctx, log)

    try:
        return await ctx.options(repeatable=repeatable).step(send)
    except OutcomeUnknown as unknown:
        return f"unknown {unknown.key}"


@agent.skill(slots=4)
def tick(ctx: Context, log: str) -> None:
    effect(log, ctx.task)
