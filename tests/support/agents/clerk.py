"""Skills whose runs are worth archiving."""

from pathlib import Path
from typing import Annotated

from mesh import Agent, Context, Sensitive

agent = Agent("clerk")


@agent.skill(slots=8)
def stamp(number: int, password: Annotated[str, Sensitive] = "") -> int:
    return number


def text_at(path: str) -> str:
    return Path(path).read_text()


@agent.workflow(retries=0)
async def read(ctx: Context, path: str) -> str:
    return await ctx.step(text_at, path)


@agent.workflow
async def await_word(ctx: Context) -> str:
    return await ctx.receive("word")
