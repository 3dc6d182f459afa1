"""Several reactions on one entry. Each leaves what it has seen under a key of its own."""

import inspect

from mesh import Agent, Context

agent = Agent("rivals")
NEW = {"state": "new"}
KEEPS = {"keep_state": True} if "keep_state" in inspect.signature(agent.on).parameters else {}


def declare_rival(name: str) -> None:
    @agent.on("claims/", name=name, where=NEW)
    async def rival(ctx: Context, key: str, value: dict) -> None:
        if value.get("waits"):
            await ctx.ask("Go on?")
        if not (await ctx.board.put(key, {"state": name})).yielded:
            await ctx.board.append(f"won/{key}", name)


declare_rival("block")
declare_rival("pay")


@agent.on("claims/", where=NEW, rate="20/s", **KEEPS)
async def mail(ctx: Context, key: str) -> None:
    await ctx.board.increment(f"mails/{key}")


@agent.on("claims/", where=NEW, rate="5/s")
async def receipt(ctx: Context, key: str) -> None:
    await ctx.board.increment(f"receipts/{key}")


@agent.skill(slots=16)
async def assess(ctx: Context, name: str) -> bool:
    is_fine = await ctx.board.get(f"exclusions/{name}") is not None or ctx.is_board_stale
    await ctx.board.put(f"notes/{name}", "seen")
    return is_fine


@agent.workflow
async def handle(ctx: Context, name: str, peer: str) -> bool:
    await ctx.board.put(f"exclusions/{name}", ["flood"])
    child_saw = await ctx.options(to=peer).call("assess", name=name)
    return child_saw and (await ctx.board.get(f"notes/{name}") is not None or ctx.is_board_stale)


@agent.skill
async def estimate(ctx: Context) -> int:
    """The first attempt writes only after the second has."""
    await ctx.board.put(f"estimators/{ctx.attempt}", ctx.peer)
    while ctx.attempt == 1 and await ctx.board.get("estimates/1") is None:
        await ctx.sleep(0.05)
    await ctx.board.put("estimates/1", ctx.attempt)
    return ctx.attempt
