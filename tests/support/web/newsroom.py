"""An agent with something for each view of the page."""

from collections.abc import AsyncIterator
from typing import Annotated, Literal

import anyio
import msgspec

from mesh import Agent, Context, Sensitive

agent = Agent("newsroom")
SOURCES = {"archive": 0.3, "wire": 0.55, "registry": 0.2, "interviews": 0.4}


class Slot(msgspec.Struct):
    headline: str
    page: Annotated[int, msgspec.Meta(ge=1, le=48, description="From 1 to 48.")]
    edition: Literal["morning", "evening"] = "morning"


@agent.skill(retries=1, slots=4, backoff=0.1)
async def research(ctx: Context, topic: str, source: str) -> str:
    await anyio.sleep(SOURCES[source])
    if source == "interviews" and ctx.attempt == 1:
        ctx.log("The transcript service is busy", level="warning")
        raise ConnectionError("503 from the transcript service")
    ctx.spend(tokens=1200, usd=0.004)
    ctx.log(f"Read the {source}", topic=topic)
    return f"notes from the {source}"


@agent.skill(slots=4)
async def draft(ctx: Context, topic: str, notes: list[str]) -> str:
    await anyio.sleep(0.6)
    ctx.spend(tokens=5400, usd=0.081)
    return f"{topic}: what {len(notes)} sources say"


async def publish() -> None:
    await anyio.sleep(0.25)


@agent.workflow(version="1")
async def write_story(ctx: Context, topic: str) -> dict[str, str]:
    notes = await ctx.gather(*(ctx.call("research", topic=topic, source=it) for it in SOURCES))
    text = await ctx.call("draft", topic=topic, notes=list(notes))
    verdict = await ctx.ask(
        "Publish this story?", options=["publish", "hold"], about=text, timeout=7200, default="hold"
    )
    await ctx.step(publish)
    return {"story": text, "verdict": verdict}


@agent.workflow(version="1")
async def lay_out(ctx: Context, story: str) -> Slot:
    return await ctx.ask(f"Where does “{story}” go?", type=Slot, about={"words": 640})


@agent.skill(retries=1, backoff=0.01)
async def fetch_feed(ctx: Context, feed: str) -> str:
    ctx.log(f"Fetching {feed}")
    if not await ctx.board.get(f"feeds/{feed}"):
        raise LookupError(f"no feed is called {feed}")
    return feed


async def _cue(ctx: Context, cue: str) -> None:
    async for _ in ctx.board.watch(f"cues/{cue}", since=""):
        return


@agent.skill(timeout=600, slots=4)
async def dictate(ctx: Context, words: list[str]) -> AsyncIterator[str]:
    """Says each word once its cue is on the blackboard."""
    for word in words:
        ctx.progress(0.5, "listening")
        await _cue(ctx, word)
        yield f"{word} "


@agent.skill(timeout=600)
async def sign_in(
    ctx: Context, user: str, password: Annotated[str, Sensitive]
) -> AsyncIterator[Annotated[str, Sensitive]]:
    ctx.log(f"{user} comes with {password}")
    yield f"session of {password}"
    await _cue(ctx, user)


@agent.skill()
async def fact_check(ctx: Context, claim: str) -> str:
    return "doubtful" if ctx.peer == "peer-2" and "every" in claim else "holds"
