"""Coroutines as they were written for the release, under asyncio and trio; prints what they got."""

import asyncio
import json

import trio

from mesh import AsyncClient, TaskFailed


async def talk():
    async with AsyncClient() as client:
        handle = await client.submit("shout", text="one")
        texts = [{"text": str(number)} for number in range(50)]
        try:
            failed = await client.call("refuse", text="it")
        except TaskFailed as error:
            failed = error.kind
        await client.board.put("async", [1, 2])
        await client.board.increment("async/n")
        return {
            "handle": await handle,
            "options": await client.options(timeout=20, retries=1).call("shout", text="two"),
            "map": [value async for value in client.map("shout", texts)]
            == [each["text"] for each in texts],
            "failed": failed,
            "board": [await client.board.get("async"), (await client.board.entry("async")).type],
            "blob": (await client.blobs.get(await client.blobs.put(b"bytes"))).decode(),
            "task": (await client.task(handle.id))["state"],
        }


print(json.dumps([asyncio.run(talk()), trio.run(talk)]))
