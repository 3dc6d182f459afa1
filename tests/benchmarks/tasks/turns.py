"""Measures what a client of one version sees, a turn for each line on stdin, for `replication.py`.

That version's interpreter runs it as a program, so it imports nothing but that version's client.
"""

import statistics
import sys
import time
from collections.abc import Callable
from itertools import repeat
from typing import Any

from mesh.client import Client

TASKS = 2_000
REACTIONS = 1_000
CALLS = 200
SUBMITS = 100
STEPS = 200
WORKFLOWS = 10
COPIED_S = 15.0
INPUT = {"n": 1}


def mapped(client: Client) -> float:
    """No-op tasks a second through `map`."""
    begin = time.perf_counter()
    ended = list(client.map("echo", repeat(INPUT, TASKS)))
    rate = TASKS / (time.perf_counter() - begin)
    assert ended == [INPUT] * TASKS
    return rate


def called(client: Client) -> float:
    """Milliseconds of an awaited call."""
    return _median_ms(lambda: client.call("echo", **INPUT), CALLS, lambda _: None)


def submitted(client: Client) -> float:
    """Milliseconds of a `submit` until it is acknowledged."""
    return _median_ms(lambda: client.submit("echo", **INPUT), SUBMITS, lambda task: task.result(30))


def step(client: Client) -> float:
    """Milliseconds of a workflow's step, one after the other."""
    begin = time.perf_counter()
    assert client.call("count", steps=STEPS) == STEPS
    return (time.perf_counter() - begin) / STEPS * 1000


def steps(client: Client) -> float:
    """Steps a second of several workflows at once."""
    begin = time.perf_counter()
    assert list(client.map("count", repeat({"steps": STEPS}, WORKFLOWS))) == [STEPS] * WORKFLOWS
    return STEPS * WORKFLOWS / (time.perf_counter() - begin)


def turn(client: Client) -> float:
    """Milliseconds of an actor's call."""
    return _median_ms(lambda: client.call("add", name="a"), SUBMITS, lambda _: None)


def quoted(client: Client) -> float:
    """Milliseconds of a call for which every peer's agent quotes."""
    return _median_ms(lambda: client.call("priced", **INPUT), SUBMITS, lambda _: None)


def written(client: Client) -> float:
    """Milliseconds of a write that starts no reaction."""
    return _median_ms(lambda: client.board.put("plain/1", time.time()), CALLS, lambda _: None)


def reacted(client: Client) -> float:
    """Reactions a second to a batch of writes."""

    def done() -> int:
        return sum(row["done"] for row in client.reactions())

    before, begin = done(), time.perf_counter()
    client.board.put_many({f"news/{before + n}": n for n in range(REACTIONS)})
    while done() < before + REACTIONS:
        time.sleep(0.05)
    return REACTIONS / (time.perf_counter() - begin)


def copied(client: Client) -> float:
    """On how many disks a task is that is submitted now; waits until there are three."""
    ends = time.monotonic() + COPIED_S
    while True:
        task = client.submit("echo", **INPUT)
        task.result(30)
        # Versions that keep one copy do not speak of it.
        copies = client.task(task.id).get("copies", 0)
        if copies in (0, 3) or time.monotonic() > ends:
            return float(copies or 1)
        time.sleep(0.1)


def _median_ms(timed: Callable[[], Any], times: int, then: Callable[[Any], object]) -> float:
    took = []
    for _ in range(times):
        begin = time.perf_counter()
        given = timed()
        took.append(time.perf_counter() - begin)
        then(given)
    return statistics.median(took) * 1000


if __name__ == "__main__":
    kinds = (mapped, called, quoted, submitted, step, steps, turn, written, reacted, copied)
    turns = {each.__name__: each for each in kinds}
    with Client(dir=sys.argv[1]) as client:
        for line in sys.stdin:
            print(turns[line.strip()](client), flush=True)
