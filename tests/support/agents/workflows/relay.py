"""A reaction that depends on its entry and on a child's write, and then waits for a person."""

from mesh import Agent, Context

agent = Agent("relay")


@agent.skill
async def write(ctx: Context, key: str) -> None:
    await ctx.board.put(key, "written")


@agent.skill
async def is_stale(ctx: Context) -> bool:
    await ctx.board.get("draft")
    return ctx.is_board_stale


@agent.on("drafts/")
async def review(ctx: Context, key: str) -> None:
    await ctx.call("write", key="draft")
    await ctx.ask("Publish it?")
    await ctx.board.put("stale", [await ctx.call("is_stale"), ctx.is_board_stale])
