"""Workflows with steps of every kind, and with sensitive values from every source."""

import secrets
from dataclasses import dataclass
from typing import Annotated

import anyio

from mesh import Agent, Context, NoRetry, Sensitive, StepFailed

agent = Agent("help-desk")


@dataclass
class Login:
    user: str
    code: Annotated[str, Sensitive]


async def look_up(customer: int, text: str) -> dict[str, str]:
    await anyio.sleep(0.01)
    return {"plan": "gold", "said": text}


def refund(text: str) -> None:
    raise NoRetry(text)


def echo(text: str) -> str:
    return text


def issue() -> Login:
    return Login("robot", "hush-step")


@agent.skill
async def classify(text: str) -> str:
    return "billing"


@agent.skill
async def unlock(phrase: Annotated[str, Sensitive]) -> Annotated[str, Sensitive]:
    return "hush-call"


@agent.workflow(strict=True)
async def ticket(ctx: Context, text: str) -> str:
    await ctx.step(look_up, 42, text)
    await ctx.call("classify", text=text)
    try:
        await ctx.step(refund, text)
    except StepFailed:
        await ctx.ask("Refund by hand?", options=["yes", "no"])
    return str(await ctx.receive("close"))


@agent.workflow(strict=True)
async def discreet(ctx: Context, user: str, phrase: Annotated[str, Sensitive]) -> None:
    """Every text that starts with "hush" is sensitive."""
    texts = [user, phrase, await ctx.call("unlock", phrase=phrase), (await ctx.step(issue)).code]
    texts.append((await ctx.receive("login", type=Login)).code)
    texts.append((await ctx.ask("Who are you?", type=Login)).code)
    for text in texts:
        await ctx.step(echo, f"<{text}>")
    await ctx.step(refund, texts[2])


@agent.workflow(strict=True)
async def mint(ctx: Context) -> Annotated[str, Sensitive]:
    return await ctx.step(echo, "hush-result")


@agent.workflow(strict=True)
async def leak(ctx: Context) -> None:
    raise NoRetry(f"nobody accepts {await ctx.call('unlock', phrase='hush-input')}")


def pay() -> str:
    return secrets.token_hex()


@agent.skill
async def quote() -> str:
    return secrets.token_hex()


@agent.workflow(strict=True)
async def settle(ctx: Context) -> list[str]:
    return [await ctx.call("quote"), await ctx.options(repeatable=False).step(pay)]
