"""Reactions beside a topic's deliveries on three real peers, and what handled keys cost later."""

import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import psutil

from mesh import Agent, Client, Context, Refused
from tests.benchmarks.figures import REPLICAS, Figure, median, replicated_mesh
from tests.benchmarks.pings import pinging

SINGLES, BATCH, ROUNDS, TEXT = 100, 2000, 3, "x" * 100
REST_S, IDLE_S = 15, 20

agent = Agent("reacting")


@agent.subscribe("news", name="listen")
async def listen(ctx: Context, text: str, stamps: str = "") -> None:
    _stamp(stamps)


@agent.on("news/")
async def react(ctx: Context, value: dict[str, str]) -> None:
    _stamp(value.get("stamps", ""))


def _stamp(path: str) -> None:
    if path:
        Path(path).write_text(f"{time.time()}\n")


def run(keys: int = 10_000, brief: bool = False) -> Iterator[Figure]:
    """Compare latencies and rates in turns, handle this many keys, idle, and kill a peer."""
    with replicated_mesh(REPLICAS, [__file__]) as (folder, up), Client(dir=folder) as client:
        pids = {peer["name"]: peer["pid"] for peer in up["peers"]}
        yield from _latencies(client, folder.parent)
        if brief:
            yield from _rates(client, BATCH)
            return
        before = _idle(pids)
        yield from _rates(client, min(BATCH, max(1, keys // ROUNDS)))
        while (left := keys - _done(client.reactions)) > 0:
            _react(client, min(BATCH, left))
        handled = _done(client.reactions)
        yield Figure(f"an idle peer with {SINGLES} handled keys", before, "% of a core")
        yield Figure(f"with {handled:,} handled keys", _idle(pids), "% of a core", "the same")
        with pinging(folder) as pauses:
            began = time.perf_counter()
            os.kill(next(pid for name, pid in pids.items() if name != client.home), signal.SIGKILL)
            client.board.put_many({f"news/after-{n}": {"text": TEXT} for n in range(SINGLES)})
            _wait(client.reactions, handled + SINGLES)
            yield Figure(
                "from a kill until all keys are compared", time.perf_counter() - began, "s"
            )
            yield from pauses(f"in a failover with {handled:,} handled keys")


def _latencies(client: Client, folder: Path) -> Iterator[Figure]:
    def until_start(name: str, send: Callable[[dict[str, str]], object]) -> float:
        path, began = folder / name, time.time()
        send({"text": TEXT, "stamps": str(path)})
        while not (path.exists() and path.read_text().endswith("\n")):
            time.sleep(0.01)
        time.sleep(0.02)  # Its end is committed meanwhile.
        return (float(path.read_text()) - began) * 1000

    pairs = [
        (
            until_start(f"event-{n}", lambda data: client.publish("news", data)),
            until_start(f"entry-{n}", lambda data, n=n: client.board.put(f"news/{n}", data)),
        )
        for n in range(SINGLES)
    ]
    delivery, reaction = map(median, zip(*pairs, strict=True))
    yield Figure("from a publish to the start of its delivery", delivery, "ms")
    yield Figure("from a write to the start of its reaction", reaction, "ms")
    yield Figure("their ratio", reaction / delivery, "times", "<= 2")


def _rates(client: Client, count: int) -> Iterator[Figure]:
    pairs = [(_deliver(client, count), _react(client, count)) for _ in range(ROUNDS)]
    deliveries, reactions = map(median, zip(*pairs, strict=True))
    yield Figure("deliveries", deliveries, "/s")
    yield Figure("reactions", reactions, "/s")
    yield Figure("their ratio", reactions / deliveries, "times", ">= 0.7")


def _deliver(client: Client, count: int) -> float:
    before, began = _done(client.topics), time.perf_counter()
    client.publish_many("news", [{"text": TEXT}] * count)
    _wait(client.topics, before + count)
    return count / (time.perf_counter() - began)


def _react(client: Client, count: int) -> float:
    before, began = _done(client.reactions), time.perf_counter()
    client.board.put_many({f"news/{before + n}": {"text": TEXT} for n in range(count)})
    _wait(client.reactions, before + count)
    return count / (time.perf_counter() - began)


def _done(rows: Callable[[], list[dict]]) -> int:
    return sum(row["done"] for row in rows())


def _wait(rows: Callable[[], list[dict]], expected: int) -> None:
    while True:
        time.sleep(0.1)
        with suppress(Refused):  # A partition has no leader.
            for row in rows():
                if row["done"] > expected or row.get("failed"):
                    raise RuntimeError(f"expected {expected} tasks that are done, and found {row}")
                if row["done"] == expected and not (row.get("scanning") or row.get("pending")):
                    return


def _idle(pids: dict[str, int]) -> float:
    def used_s() -> float:
        return sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pids.values())

    time.sleep(REST_S)
    before = used_s()
    time.sleep(IDLE_S)
    return (used_s() - before) / IDLE_S / len(pids) * 100
