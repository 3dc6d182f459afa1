"""An agent that notes which of its functions have started."""

from mesh import Agent, Context

agent = Agent("depot")
shelf = agent.actor("shelf", key="name")
started: list[object] = []


def note(what: object) -> None:
    started.append(what)


@agent.skill(slots=1)
async def pack(n: int) -> int:
    note(n)
    return n


@agent.skill(slots=1, max_queue_age=5)
async def fresh(n: int) -> int:
    note(n)
    return n


@agent.skill(rate="1/min")
async def rationed(n: int) -> int:
    return n


@agent.skill(retries=1, backoff=100)
async def flaky() -> None:
    raise ConnectionError


@agent.workflow
async def ship(ctx: Context, first: int, count: int) -> list[int]:
    handles = [await ctx.submit("pack", n=n) for n in range(first, first + count)]
    return [await each.result() for each in handles]


@agent.workflow
async def relay(ctx: Context, target: str, inputs: dict) -> object:
    return await ctx.call(target, **inputs)


@agent.workflow
async def loops(ctx: Context, branches: int) -> None:
    async def loop(branch: int) -> None:
        for n in range(100):
            await ctx.step(note, [branch, n])

    if branches == 1:
        await loop(0)
    else:
        await ctx.gather(*[loop(each) for each in range(branches)])


@agent.workflow
async def reserves(ctx: Context) -> None:
    async with ctx.reserve(tokens=1):  # This keeps it in memory.
        for n in range(100):
            await ctx.options(repeatable=False).step(note, n)


@agent.workflow(slots=1)
async def twice(ctx: Context, n: int) -> None:
    ctx.compensate(note, "undone")
    await ctx.step(note, n)
    await ctx.receive("go")
    await ctx.step(note, n)


@shelf.handler
async def put(ctx: Context, name: str, n: int) -> None:
    await ctx.memory.append("items", n)


@shelf.handler
async def hand_over(ctx: Context, name: str, other: str) -> None:
    await ctx.call("put", name=other, n=99)


@shelf.query
async def items(ctx: Context, name: str) -> list[int]:
    return await ctx.memory.read("items")


@agent.subscribe("arrivals", name="log")
@agent.workflow
async def log(ctx: Context, n: int) -> None:
    await ctx.step(note, n)


@shelf.handler
async def restock(ctx: Context, name: str) -> None:
    await ctx.call("pack", n=0)


@agent.workflow
async def fills(ctx: Context, is_one_way: bool) -> None:
    await ctx.call("pack", n=0)
    for n in range(60):
        await (ctx.submit if is_one_way else ctx.call)("put", name="a", n=n)


@agent.workflow
async def packs(ctx: Context) -> None:
    for n in range(10):
        await ctx.call("pack", n=n)


@agent.workflow
async def naps(ctx: Context) -> None:
    await ctx.sleep(3)
    await ctx.step(note, "awake")
