"""Maps whose inputs or results are large: in bounded memory, and every result once."""

import threading
from collections.abc import Iterator
from pathlib import Path

import anyio
import msgspec

from mesh import Agent
from mesh.client import AsyncClient, Client
from mesh.client.core import ClientCore
from mesh.client.mapping import WINDOW_BYTES, MapWindow
from mesh.local.ipc.codec import encode_value
from mesh.local.messages import Accepted, Settled, SettledTask
from mesh.local.options import Options
from protocols.tasks.commands import SubmitTasks
from tests.support.clients.fake_peer import FakePeer, running_peer

MEGABYTE = 1_000_000
COUNT = 100
printer = Agent("printer", loop="trio")


@printer.skill(inline=True, slots=8)
def pages(letters: int) -> str:
    return "a" * letters


def test_a_window_is_of_bytes_too_and_counts_the_results_to_come() -> None:
    core = ClientCore("run")
    order = core.order("echo", Options(), collect=False)
    inputs: Iterator[dict[str, str]] = ({"text": "a" * MEGABYTE} for _ in range(1000))
    window = MapWindow(order, inputs, 4096)

    def fill() -> int:
        while chunk := window.refill(core):
            core.submit(chunk)
        return len(window.outstanding)

    held = fill()
    assert WINDOW_BYTES // MEGABYTE <= held <= WINDOW_BYTES // MEGABYTE + 2
    value = encode_value("a" * 3 * MEGABYTE)
    for number, entry in enumerate(list(window.outstanding.values())):
        core.receive(Accepted(request=number + 1, tasks=[str(number)]))
        core.receive(Settled(tasks=[SettledTask(str(number), "done", value=value)]))
        assert msgspec.msgpack.decode(entry.input) is None, "it is never submitted again"
        window.take(entry)
    assert fill() < held / 3


def test_one_input_is_outstanding_whatever_its_size() -> None:
    core = ClientCore("run")
    order = core.order("echo", Options(), collect=False)
    window = MapWindow(order, [{"text": "a" * 8 * MEGABYTE}] * 20, 1)
    for _ in range(20):
        (entry,) = window.refill(core)
        assert not window.refill(core)
        core.submit([entry])
        core.expire(entry)
        window.take(entry)
    assert not window.refill(core)


def settle_all(peer: FakePeer) -> None:
    """Waits until all has ended, while no client reads."""
    for _ in range(5000):
        tasks = list(peer.driver.tasks.values())
        if len(tasks) == COUNT and all(task.settled for task in tasks):
            return
        threading.Event().wait(0.002)
    raise AssertionError("not all has ended")


def test_results_wait_at_the_peer_for_a_client_that_is_busy(tmp_path: Path) -> None:
    """It has no more than so many bytes unread; all of them would end its connection."""
    with running_peer(tmp_path, agents=[printer]) as peer, Client(address=peer.socket) as client:
        results = client.map(pages, [{"letters": MEGABYTE}] * COUNT)
        lengths = [len(next(results))]
        settle_all(peer)
        lengths += map(len, results)
        assert lengths == [MEGABYTE] * COUNT
        submitted = [len(c.tasks) for c in peer.driver.commands if isinstance(c, SubmitTasks)]
        assert sum(submitted) == COUNT, "the connection has not broken"


def test_large_inputs_come_back_as_they_are(tmp_path: Path) -> None:
    inputs = [{"text": chr(97 + n % 26) * MEGABYTE} for n in range(70)]

    async def main(peer: FakePeer) -> None:
        async with AsyncClient(address=peer.socket) as client:
            assert [value async for value in client.map("echo", inputs[:9])] == inputs[:9]
            ends = [index async for index, _ in client.map_unordered("echo", inputs[:9])]
            assert sorted(ends) == list(range(9))

    with running_peer(tmp_path) as peer, Client(address=peer.socket) as client:
        assert list(client.map("echo", inputs)) == inputs
        assert sorted(i for i, _ in client.map_unordered("echo", inputs[:9])) == list(range(9))
        anyio.run(main, peer)
        assert peer.driver.executions == 70 + 9 + 18
