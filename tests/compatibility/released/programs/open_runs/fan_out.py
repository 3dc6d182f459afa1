"""A workflow with more keyed children than a leader handles in one portion."""

from pathlib import Path

from mesh import Agent, Context

agent = Agent("fan-out")


@agent.skill(slots=32)
async def leaf(log: str, number: int) -> int:
    with Path(log).open("a") as file:  # noqa: ASYNC230
        file.write(f"{number}\n")
    return number


@agent.workflow(strict=True)
async def fan_out(ctx: Context, log: str, count: int) -> int:
    inputs = [{"log": log, "number": number} for number in range(count)]
    numbers = await ctx.options(key=Path(log).name).map("leaf", inputs)
    await ctx.call("leaf", log=f"{log}.done", number=0)
    await ctx.receive("go")
    return sum(numbers)
