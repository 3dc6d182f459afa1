"""The streaming chatbots as actors, for real peers."""

import os
from contextlib import aclosing
from pathlib import Path

from mesh import Agent, Context
from tests.support.frameworks.chatbots import client_of, pydantic_stream, sdk_stream

agent = Agent("chatbots")


def note(path: str) -> str:
    with Path(path).open("a") as file:
        file.write("x")
    return "noted"


def declare(bot):
    async def chat(ctx: Context, user: str, text: str):
        steer = "text" if ctx.actor.busy == "steer" else None
        async with (
            client_of(os.environ["SCRIPTED_URL"]) as client,
            aclosing(bot(client, note, text, steer=steer)) as parts,
        ):
            async for part in parts:
                yield part

    actor = agent.actor(bot.__name__, key="user")
    for busy in ("queue", "interrupt", "steer"):
        actor.handler(name=f"{bot.__name__}_{busy}", busy=busy, strict=True)(chat)
    actor.handler(name=f"{bot.__name__}_keep", keep_partial="messages", strict=True)(chat)


declare(pydantic_stream)
declare(sdk_stream)
