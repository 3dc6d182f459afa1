"""Deliveries to two subscriptions on three real peers, from the first publish to the last end."""

import time
from collections.abc import Iterator

from mesh import Agent, Client, Context
from tests.benchmarks.figures import REPLICAS, Figure, replicated_mesh

EVENTS, KEYS, TEXT = 5000, 200, "x" * 100

agent = Agent("listening")


@agent.subscribe("news", name="first")
@agent.subscribe("news", name="second")
async def listen(ctx: Context, text: str) -> None:
    """Do nothing."""


def deliver(client: Client, count: int, keys: list[str] | None) -> float:
    """Publish events, wait until both subscriptions have handled them, and return the rate."""
    before, began = sum(each["done"] for each in client.topics()), time.perf_counter()
    client.publish_many("news", [{"text": TEXT}] * count, keys=keys)
    while any(each["lag"] for each in client.topics()):
        time.sleep(0.1)
    elapsed = time.perf_counter() - began
    if (done := sum(each["done"] for each in client.topics()) - before) != 2 * count:
        raise RuntimeError(f"{count} events led to {done} deliveries")
    return done / elapsed


def run() -> Iterator[Figure]:
    """Measure events without keys, and events that are ordered by their keys."""
    with replicated_mesh(REPLICAS, [__file__]) as (folder, _), Client(dir=folder) as client:
        deliver(client, 100, None)
        yield Figure("deliveries without keys", deliver(client, EVENTS, None), "/s")
        keys = [str(number % KEYS) for number in range(EVENTS)]
        yield Figure(f"deliveries in the order of {KEYS} keys", deliver(client, EVENTS, keys), "/s")
