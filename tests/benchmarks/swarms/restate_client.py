"""The client of a measured Restate. A Python with aiohttp runs this, with the port of a node."""

import asyncio
import sys
from functools import partial

import aiohttp
from load import Check, Load, expect, incident, steps_and_actors


async def pipeline(session: aiohttp.ClientSession, workflow: str, number: int) -> Check:
    text, verdict = incident(number)
    async with session.post(f"/{workflow}/{number}/run", json=text) as answer:
        expect(await answer.json(), "done")

    async def check() -> None:
        async with session.get(f"/{workflow}/{number}/verdict") as answer:
            expect(await answer.json(), verdict)

    return check


async def steps(session: aiohttp.ClientSession, number: int, count: int) -> list[int]:
    async with session.post(f"/Steps/{number}/run", json=count) as answer:
        return await answer.json()


async def add(session: aiohttp.ClientSession, name: str) -> int:
    # Restate refuses a content type if the handler takes no input.
    async with session.post(f"/Counter/{name}/add", skip_auto_headers=["Content-Type"]) as answer:
        return await answer.json()


async def main(port: str) -> None:
    async with aiohttp.ClientSession(f"http://127.0.0.1:{port}", raise_for_status=True) as session:
        swarms = {it: partial(pipeline, session, it) for it in ("Services", "Inline")}
        await Load(
            swarms | steps_and_actors(partial(steps, session), partial(add, session))
        ).serve()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
