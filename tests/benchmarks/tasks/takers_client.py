"""The takers and the caller of `takers.py`. The measured release's own Python runs this."""

import asyncio
import json
import sys
import time
from contextlib import AsyncExitStack, suppress

from mesh import AsyncClient, Refused

QUEUE, TIMEOUT_S = "chores", 300
taken_at: list[float] = []


async def take(client: AsyncClient, name: str, is_waiting: asyncio.Event) -> None:
    await client.take(QUEUE, taker=name)
    is_waiting.set()
    while True:
        with suppress(Refused):  # In a crowd, other takers may be faster each time.
            if work := await client.take(QUEUE, taker=name, wait=TIMEOUT_S):
                taken_at.append(time.monotonic())
                await client.finish(work, work.input["number"])


async def submit(client: AsyncClient, count: int) -> float:
    """Return the seconds until the last of these tasks was taken. Check all their results."""
    await asyncio.sleep(0.3)
    began = time.monotonic()
    runs = await asyncio.gather(*[client.submit(QUEUE, number=it) for it in range(count)])
    if (results := [await run.result(TIMEOUT_S) for run in runs]) != list(range(count)):
        raise RuntimeError(f"wrong results: {results}")
    return taken_at[-1] - began


async def main(*sockets: str) -> None:
    async with AsyncExitStack() as stack:
        enter, takers = stack.enter_async_context, []
        clients = [await enter(AsyncClient(address=it)) for it in sockets]
        await clients[0].add_queue(QUEUE)
        while line := await asyncio.to_thread(sys.stdin.readline):
            verb, count = json.loads(line)
            for number in range(count if verb == "wait" else 0):
                client, is_waiting = clients[number % len(clients)], asyncio.Event()
                takers.append(asyncio.create_task(take(client, f"t{number}", is_waiting)))
                await is_waiting.wait()
            print(await submit(clients[0], count) if verb == "submit" else 0, flush=True)
        for taker in takers:
            taker.cancel()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
