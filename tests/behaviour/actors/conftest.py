"""An actor for the tests of turns, with a handler for each way of being busy."""

from uuid import UUID

import pytest

from mesh import Context, NoRetry


@pytest.fixture
def desk(agent):
    """An actor with a transcript, and a handler for each way of being busy."""
    desk = agent.actor("desk", key="user")

    async def say(ctx: Context, user: str | int, text: str, seconds: float = 0) -> int:
        length = await ctx.memory.append("said", text)
        if text.endswith("?"):
            await ctx.ask(text)
        if seconds:
            await ctx.sleep(seconds)
        return length

    desk.handler(say)
    for busy in ("reject", "interrupt"):
        desk.handler(name=busy, busy=busy)(say)

    @desk.query
    async def transcript(ctx: Context, user: str) -> list[str]:
        return await ctx.memory.read("said")

    return desk


@pytest.fixture
def steer(desk):
    @desk.handler(busy="steer", strict=True)
    async def steer(ctx: Context, user: str, id: UUID = UUID(int=0)) -> list[int]:  # noqa: B008
        if id.int:
            return [id.int]
        await ctx.ask("Read?")
        taken = await ctx.actor.steering()
        if not await ctx.ask("End?"):
            raise NoRetry("no")
        return [each["id"].int for each in taken]

    return steer
