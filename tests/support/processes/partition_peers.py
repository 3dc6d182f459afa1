"""Starts production peers that also take commits and questions about their partitions.

    python -m tests.support.processes.partition_peers FOLDER NAME...

It forks the peers as `mesh up` does. They answer a few more verbs on their local sockets.
"""

import itertools
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec
import trio

from mesh.core.settings import CoreSettings
from mesh.runtime.local_server.server import LocalServer
from mesh.runtime.process import peer, prefork
from protocols.errors import Refused
from protocols.partitions.commands import Commit, CompareReplicas
from protocols.partitions.events import Committed, LeadershipEnded, ReplicasCompared
from protocols.partitions.storage.store import LAST_KEY, Change


class Waiter:
    """A commit or a comparison that waits for its event."""

    def __init__(self, number: int = 0) -> None:
        self.number = number
        self._event: Any = None
        self._has_come = trio.Event()

    def end(self, event: msgspec.Struct) -> None:
        self._event = event
        self._has_come.set()

    async def wait(self) -> Any:
        await self._has_come.wait()
        if isinstance(self._event, LeadershipEnded):
            raise Refused("OutcomeUnknown", "the leadership has ended")
        return self._event


class PartitionPeer(peer.PeerProcess):
    """The production peer, with the verbs of the tests."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._numbers = itertools.count(1)
        self._commits: dict[int, list[Waiter]] = {}
        self._comparisons: dict[int, list[Waiter]] = {}

    async def serve(self) -> None:
        verbs = {
            "replicas": lambda _: msgspec.to_builtins(self._replicas(), builtin_types=[bytes]),
            "commit": lambda arguments: self._commit(*arguments),
            "rows": self._rows,
            "compare": self._compare,
            "load": lambda arguments: self._load(*arguments),
        }

        def server(*parts: Any, answers: dict[str, Any], **options: Any) -> LocalServer:
            return LocalServer(*parts, answers=answers | verbs, **options)

        with mock.patch.object(peer, "LocalServer", server):
            await super().serve()

    def notify(self, event: msgspec.Struct) -> None:
        super().notify(event)
        ended = []
        if isinstance(event, Committed):
            waiting = self._commits.get(event.partition, [])
            ended = list(itertools.takewhile(lambda each: each.number <= event.number, waiting))
            del waiting[: len(ended)]
        if isinstance(event, LeadershipEnded):
            ended = self._commits.pop(event.partition, [])
        if isinstance(event, LeadershipEnded | ReplicasCompared):
            ended += self._comparisons.pop(event.partition, [])
        for waiter in ended:
            waiter.end(event)

    def _replicas(self) -> list[dict[str, Any]]:
        partitions = self._core.partitions
        routes = [(each, partitions.route(each.partition)) for each in partitions.status()]
        return [
            msgspec.structs.asdict(each) | {"voters": route.voters if route else ()}
            for each, route in routes
        ]

    async def _commit(self, partition: int, rows: list[tuple[bytes, bytes]]) -> int:
        waiter = Waiter(next(self._numbers))
        self._driver.submit(Commit(partition, waiter.number, tuple(Change(*row) for row in rows)))
        self._commits.setdefault(partition, []).append(waiter)
        return (await waiter.wait()).copies

    async def _rows(self, partition: int) -> list[tuple[bytes, bytes]]:
        rows, start = [], b""
        while found := self._core.partitions.rows(partition).scan(start, LAST_KEY, 1000):
            rows += [(row.key, row.value) for row in found]
            start = found[-1].key + b"\0"
        await self._commit(partition, [])
        return rows

    async def _compare(self, partition: int) -> list[tuple[bytes, bytes]]:
        waiter = Waiter()
        self._driver.submit(CompareReplicas(partition))
        self._comparisons.setdefault(partition, []).append(waiter)
        return list((await waiter.wait()).checksums)

    async def _load(
        self, partitions: list[int], in_flight: int, seconds: float, size: int
    ) -> list[float]:
        """Keep so many commits of one new row in flight, and return the time that each took."""
        took: list[float] = []
        ends = time.perf_counter() + seconds

        async def commit_one_after_another(partition: int) -> None:
            while (began := time.perf_counter()) < ends:
                await self._commit(partition, [(b"%020d" % time.time_ns(), bytes(size))])
                took.append(time.perf_counter() - began)

        async with trio.open_nursery() as nursery:
            for partition in itertools.islice(itertools.cycle(partitions), in_flight):
                nursery.start_soon(commit_one_after_another, partition)
        return took


def main() -> None:
    folder, *names = sys.argv[1:]
    # The tests number their own commits, so the task engine must make none.
    settings = partial(CoreSettings, tasks_on_partitions=False)
    with mock.patch.multiple(peer, PeerProcess=PartitionPeer, CoreSettings=settings):
        prefork.wait_begun(Path(folder), prefork.start(Path(folder), names))


if __name__ == "__main__":
    main()
