"""The client for coroutines, under both event loops, against real local servers."""

from pathlib import Path
from typing import Any

import anyio
import pytest

from mesh.client import AsyncClient, NoPeer, Refused, TaskFailed
from mesh.client import transport as transport_module
from tests.support.clients import stations
from tests.support.clients.fake_peer import FakePeer, running_peer
from tests.unit.mesh.client.gates import gated_peer


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_the_async_client_calls_submits_maps_and_asks(peer: FakePeer, backend: str) -> None:
    async def main() -> None:
        async with AsyncClient(address=peer.socket) as client:
            assert await client.call("echo", a=1) == {"a": 1}
            handle = await client.submit("sleep", seconds=0.01)
            assert handle.id
            assert await handle == 0.01
            values = [v["n"] async for v in client.map("echo", ({"n": i} for i in range(600)))]
            assert values == list(range(600))
            assert await client.peers() == [{"name": "peer-1"}]
            assert (await client.task(handle.id))["state"] == "done"
            with pytest.raises(TaskFailed, match="RuntimeError"):
                await client.options(retries=0).call("fail")
            with pytest.raises(Refused):
                await client.submit("levitate")
            slow = await client.submit("sleep", seconds=30)
            with pytest.raises(TimeoutError, match="has not ended within"):
                await slow.result(timeout=0.01)
            assert slow.state == "accepted"
            assert await slow.cancel() == "cancelling"
            assert (await slow.outcome()).state == slow.state == "cancelled"

    anyio.run(main, backend=backend)


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_a_map_unordered_yields_what_ends_first(peer: FakePeer, backend: str) -> None:
    async def main() -> None:
        async with AsyncClient(address=peer.socket) as client:
            coming = client.map_unordered("held", [{"gate": str(peer.folder / n)} for n in "abc"])
            ends = []
            for name in "bca":
                (peer.folder / name).touch()
                ends.append(await anext(coming))
            ends += [end async for end in coming]
            assert [(i, o.value) for i, o in ends] == [(1, "b"), (2, "c"), (0, "a")]
            many = client.map_unordered("echo", ({"n": i} for i in range(600)), window=7)
            assert sorted([(i, o.value["n"]) async for i, o in many]) == [
                (i, i) for i in range(600)
            ]
            bad = [{"n": 10**30}, {"n": 2}]
            mixed = sorted([(i, o.state) async for i, o in client.map_unordered("echo", bad)])
            assert mixed == [(0, "refused"), (1, "done")]
            refused = [(i, o.state) async for i, o in client.map_unordered("levitate", [{}])]
            assert refused == [(0, "refused")]
            assert await client.tasks() == []  # this peer keeps none

    anyio.run(main, backend=backend)


def test_a_function_gives_values_of_its_own_type(tmp_path: Path) -> None:
    async def main(peer: FakePeer) -> None:
        async with AsyncClient(address=peer.socket) as client:
            assert await client.call(stations.tide, place="Brest") == stations.Tide("Brest", 4.5)
            handle = await client.submit(stations.tide, place="Brest")
            assert (await handle).metres == 4.5
            values = [v async for v in client.map(stations.tide, [{"place": "Brest"}])]
            assert values == [stations.Tide("Brest", 4.5)]

    with running_peer(tmp_path, agents=[stations.agent]) as peer:
        anyio.run(main, peer)


def test_calls_run_beside_each_other(peer: FakePeer) -> None:
    results: list[Any] = []

    async def main() -> None:
        async with AsyncClient(address=peer.socket) as client:

            async def one(name: str, successor: str) -> None:
                results.append(await client.call("held", gate=str(peer.folder / name)))
                (peer.folder / successor).touch()

            (peer.folder / "a").touch()
            with anyio.fail_after(30):
                async with anyio.create_task_group() as group:
                    for name, successor in ("cd", "bc", "ab"):
                        group.start_soon(one, name, successor)

    anyio.run(main)
    assert results == ["a", "b", "c"]


def test_the_async_client_goes_on_at_the_next_peer_when_its_home_dies(tmp_path: Path) -> None:
    async def main(first: FakePeer, second: FakePeer) -> None:
        async with AsyncClient(address=[first.socket, second.socket]) as client:
            handle = await client.submit("held", gate=str(tmp_path / "gate"))
            await anyio.to_thread.run_sync(first.stop)
            (tmp_path / "gate").touch()
            assert await handle == "gate"
            assert client.home == "peer-2"

    with gated_peer(tmp_path, "peer-1") as first, gated_peer(tmp_path, "peer-2") as second:
        anyio.run(main, first, second)


def test_a_busy_peer_is_asked_again(peer: FakePeer) -> None:
    peer.driver.busy = 2

    async def main() -> None:
        async with AsyncClient(address=peer.socket) as client:
            assert await client.call("echo", n=1) == {"n": 1}

    anyio.run(main)


def test_when_the_last_peer_dies_a_wait_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport_module, "FAIL_OVER_S", 0.1)

    async def main(peer: FakePeer) -> None:
        async with AsyncClient(address=peer.socket) as client:
            handle = await client.submit("sleep", seconds=30)
            await anyio.to_thread.run_sync(peer.stop)
            with pytest.raises(NoPeer):
                await handle

    with running_peer(tmp_path) as peer:
        anyio.run(main, peer)


def test_no_peer_is_an_error(tmp_path: Path) -> None:
    async def main() -> None:
        async with AsyncClient(address=tmp_path / "nowhere.sock"):
            raise AssertionError("nobody is there")

    with pytest.raises(NoPeer):
        anyio.run(main)
