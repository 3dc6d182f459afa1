"""Four hosts update one key, while one after another is killed, frozen and cut off."""

import contextlib
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count, cycle
from pathlib import Path

import pytest

from mesh.client import Client
from mesh.local.errors import MeshError, Refused
from tests.support.namespaces.faults import (
    PATIENCE_S,
    cut_off,
    killed,
    name_of,
    named_hosts,
    paused,
)
from tests.support.namespaces.lan import Host
from tests.support.namespaces.lan_mesh import all_see_all
from tests.support.processes.accusations import accusations
from tests.support.processes.rig import until

NAMES = ("anna", "bert", "carl", "dora")
KEY = "ledger/lines"
FAULTS = (killed, paused, cut_off) * 2
UPDATES = 20
"""How many updates have to succeed during each fault, and after it."""

pytestmark = [pytest.mark.slow, pytest.mark.namespaces]


class Writer:
    """Appends numbers to a list, of which it uses each once, and notes what it was told."""

    def __init__(self, hosts: list[Host], numbers: Iterator[int], ends: threading.Event) -> None:
        self._sockets = [str(host.mesh.socket(name_of(host))) for host in hosts]
        self._numbers, self._ends = numbers, ends
        self.positions: dict[int, int] = {}
        """The length of the list that each acknowledged update has returned."""
        self.refused: set[int] = set()

    def write(self) -> None:
        while not self._ends.wait(0.2):
            with contextlib.suppress(MeshError, OSError), Client(address=self._sockets) as client:
                while not self._ends.wait(0.02):
                    self._append(client, next(self._numbers))

    def _append(self, client: Client, number: int) -> None:
        try:
            lines = client.board.update(KEY, lambda lines: [*(lines or []), number])
        except Refused as refused:
            if refused.kind in ("NoQuorum", "WritesMissing", "Busy"):
                self.refused.add(number)
            raise
        self.positions[number] = len(lines)


def test_no_update_is_lost_or_repeated(tmp_path: Path) -> None:
    ends, numbers = threading.Event(), count()
    with named_hosts(tmp_path / "lan", NAMES) as network, ThreadPoolExecutor(8) as pool:
        hosts = list(network.hosts)
        for name in NAMES[1:]:
            hosts[0].run("electors", "add", name)
        # One writer stays with each host, and one moves to the next if its own fails.
        routes = [[host] for host in hosts] + [hosts[at:] + hosts[:at] for at in range(4)]
        writers = [Writer(route, numbers, ends) for route in routes]
        running = [pool.submit(writer.write) for writer in writers]

        def await_progress(of: list[Writer], updates: int, when: str) -> None:
            goal = sum(len(each.positions) for each in of) + updates
            until(lambda: sum(len(it.positions) for it in of) >= goal, when, PATIENCE_S)

        try:
            await_progress(writers, UPDATES, "updates before any fault")
            for fault, at in zip(FAULTS, cycle(range(4)), strict=False):
                with fault(hosts[at]):
                    await_progress(writers, UPDATES, f"updates with {NAMES[at]} {fault.__name__}")
                until(lambda: all_see_all(network), "all to see all", PATIENCE_S)
                await_progress([writers[at]], 2, f"updates at {NAMES[at]} again")
        finally:
            ends.set()
        for each in running:
            each.result()
        with hosts[0].mesh.client(NAMES[0]) as client:
            lines = client.board.update(KEY, lambda lines: lines)
        for host in hosts:
            with host.mesh.client(name_of(host)) as client:
                until(lambda: client.board.get(KEY) == lines, "the same list", PATIENCE_S)
            assert accusations(host.mesh.path) == []
    assert [number for number, times in Counter(lines).items() if times > 1] == []
    for writer in writers:
        assert [lines[length - 1] for length in writer.positions.values()] == [*writer.positions]
        assert writer.refused.isdisjoint(lines)
