"""Prints the seconds until new workers of a JetStream work queue have all answered.

A Python with nats-py runs this, with the server's URL and the number of workers. Without a number
it is one of those workers.
"""

import asyncio
import os
import sys
import time
from contextlib import ExitStack
from subprocess import Popen

import nats
from nats.js.api import RetentionPolicy, StorageType

TIMEOUT_S = 60


async def work(url: str) -> None:
    connection = await nats.connect(url)
    await connection.jetstream().pull_subscribe("work", durable="workers", stream="WORK")
    await connection.publish("ready", str(os.getpid()).encode())
    await asyncio.Event().wait()


async def ignore(error: Exception) -> None:
    """Say nothing of the connections that are refused while the server starts."""


async def start(url: str, count: str) -> None:
    connection = await nats.connect(url, reconnect_time_wait=0.2, error_cb=ignore)
    began = time.monotonic()
    await connection.jetstream().add_stream(
        name="WORK",
        subjects=["work"],
        storage=StorageType.MEMORY,
        retention=RetentionPolicy.WORK_QUEUE,
    )
    answers = await connection.subscribe("ready")
    with ExitStack() as stack:
        for _ in range(int(count)):
            worker = stack.enter_context(Popen([sys.executable, __file__, url]))  # noqa: ASYNC220
            stack.callback(worker.kill)
        for _ in range(int(count)):
            await answers.next_msg(TIMEOUT_S)
        print(time.monotonic() - began)
    await connection.close()


if __name__ == "__main__":
    asyncio.run(start(*sys.argv[1:]) if sys.argv[2:] else work(sys.argv[1]))
