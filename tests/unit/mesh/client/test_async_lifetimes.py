"""Async clients inside other programs: opened here and closed there, cancelled, without a mesh."""

import asyncio
import gc
import traceback
from pathlib import Path

import anyio
import pytest

from mesh.client import AsyncClient, ConnectionLost, NoPeer, TaskFailed
from mesh.client import transport as transport_module
from mesh.local.ipc.value_encoding import decode_value
from protocols.tasks.commands import CancelTasks
from tests.support.clients.fake_peer import FakePeer, running_peer
from tests.support.clients.interruptions import once_accepted
from tests.support.processes.rig import until

both = pytest.mark.parametrize("backend", ["asyncio", "trio"])


# Where they are opened and closed.


@both
def test_any_task_may_close_it_in_any_order(peer: FakePeer, backend: str) -> None:
    """Fixtures are set up and torn down in tasks of their own; notebooks run cells so."""

    async def main() -> None:
        first, second = AsyncClient(address=peer.socket), AsyncClient(address=peer.socket)
        for step in (first.connect, second.connect, first.aclose):
            async with anyio.create_task_group() as group:
                group.start_soon(step)
        assert await second.call("echo", n=1) == {"n": 1}
        with pytest.raises(ConnectionLost, match="closed"):
            await first.call("echo", n=2)
        await second.aclose()
        await second.aclose()
        async with first:
            assert await first.call("echo", n=3) == {"n": 3}

    anyio.run(main, backend=backend)


@both
def test_a_client_that_nobody_uses_leaves_nothing_unawaited(peer: FakePeer, backend: str) -> None:
    """Python warns of such coroutines, and tests that take warnings for errors fail of it."""

    async def closed_at_once() -> None:
        async with AsyncClient(address=peer.socket):
            pass

    for main in (closed_at_once, AsyncClient(address=peer.socket).connect):
        anyio.run(main, backend=backend)
        gc.collect()


def test_a_client_whose_loop_has_ended_says_how_to_go_on(peer: FakePeer) -> None:
    client = AsyncClient(address=peer.socket)

    async def first() -> None:
        await client.connect()
        await client.call("echo", n=0)

    async def again() -> None:
        with pytest.raises(ConnectionLost, match=r"event loop has ended: `await client\.connect"):
            await client.call("echo", n=1)
        async with client:
            assert await client.call("echo", n=2) == {"n": 2}

    asyncio.run(first())
    asyncio.run(again())


@both
def test_whoever_waits_is_told_that_it_is_closed(peer: FakePeer, backend: str) -> None:
    async def main() -> None:
        async with AsyncClient(address=peer.socket) as client:
            handle = await client.submit("sleep", seconds=30)

            async def wait() -> None:
                with pytest.raises(ConnectionLost, match="closed"):
                    await handle

            async with anyio.create_task_group() as group:
                group.start_soon(wait)
                await anyio.lowlevel.checkpoint()
                await client.aclose()

    anyio.run(main, backend=backend)


@both
def test_a_loop_that_ends_ends_what_nobody_closed(peer: FakePeer, backend: str) -> None:
    client = AsyncClient(address=peer.socket)

    async def main(n: int) -> None:
        await client.connect()
        assert await client.call("echo", n=n) == {"n": n}

    anyio.run(main, 1, backend=backend)
    anyio.run(main, 2, backend=backend)


@both
def test_a_mistake_is_named(peer: FakePeer, backend: str) -> None:
    client = AsyncClient(address=peer.socket)

    async def use() -> None:
        await client.call("echo", n=1)

    async def elsewhere() -> None:
        for each in (use, client.peers, client.connect, client.aclose):
            with pytest.raises(RuntimeError, match="another event loop"):
                await each()
        with pytest.raises(RuntimeError, match="another event loop"):
            async for _ in client.map("echo", [{}]):
                pass

    async def main() -> None:
        for each in (use, client.peers):
            with pytest.raises(RuntimeError, match="async with"):
                await each()
        async with client:
            with pytest.raises(RuntimeError, match="connected already"):
                await client.connect()
            await anyio.to_thread.run_sync(lambda: anyio.run(elsewhere, backend="asyncio"))
            await anyio.to_thread.run_sync(lambda: anyio.run(elsewhere, backend="trio"))
            await use()

    anyio.run(main, backend=backend)


# What is given up.


def cancelled(peer: FakePeer) -> list[str]:
    return [each.task for each in peer.driver.commands if isinstance(each, CancelTasks)]


@both
def test_a_call_that_is_cancelled_stops_its_task_and_a_handle_does_not(
    peer: FakePeer, backend: str
) -> None:
    async def main() -> None:
        async with AsyncClient(address=peer.socket) as client:
            async with anyio.create_task_group() as group:
                group.start_soon(once_accepted, peer, client, group.cancel_scope.cancel)
                await client.call("sleep", seconds=30)
            gate = peer.folder / "gate"
            handle = await client.submit("held", gate=str(gate))
            with anyio.move_on_after(0.01):
                await handle
            gate.touch()
            assert await handle == "gate"
            assert client.home == "peer-1"

    anyio.run(main, backend=backend)
    assert cancelled(peer) == list(peer.driver.tasks)[:1]
    assert len(peer.driver.tasks) == 2


@both
def test_a_question_that_is_cancelled_is_given_up_by_its_peer(peer: FakePeer, backend: str) -> None:
    async def main() -> None:
        async with AsyncClient(address=peer.socket) as client:
            async with anyio.create_task_group() as group:
                group.start_soon(client.board.sql, "select 1")
                await anyio.to_thread.run_sync(peer.driver.ponders.wait, 5)
                group.cancel_scope.cancel()
            assert await anyio.to_thread.run_sync(peer.driver.has_given_up.wait, 5)
            assert await client.call("echo", n=1) == {"n": 1}

    anyio.run(main, backend=backend)


def test_the_last_word_of_a_call_that_timed_out_is_sent_before_its_client_ends(
    peer: FakePeer,
) -> None:
    beside: list[asyncio.Task[None]] = []

    async def main() -> None:
        async with asyncio.timeout(None) as limit, AsyncClient(address=peer.socket) as client:
            beside.append(
                asyncio.create_task(once_accepted(peer, client, lambda: limit.reschedule(0)))
            )
            await client.call("sleep", seconds=30)

    with pytest.raises(TimeoutError):
        asyncio.run(main())
    until(lambda: cancelled(peer), "the peer to read the last word")
    assert cancelled(peer)[0] == next(iter(peer.driver.tasks))


@both
def test_several_may_wait_for_one_handle(peer: FakePeer, backend: str) -> None:
    values: list[float] = []

    async def main() -> None:
        async with AsyncClient(address=peer.socket) as client:
            handle = await client.submit("sleep", seconds=0.1)

            async def wait() -> None:
                values.append(await handle)

            async with anyio.create_task_group() as group:
                for _ in range(3):
                    group.start_soon(wait)

    anyio.run(main, backend=backend)
    assert values == [0.1] * 3


# Without a mesh.


@both
def test_the_async_client_reconnects_after_an_outage_of_any_length(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, backend: str
) -> None:
    usual = transport_module.FAIL_OVER_S

    async def main(first: FakePeer) -> None:
        async with AsyncClient(address=first.socket) as client:
            early = await client.submit("sleep", seconds=0.01)
            # It is short only while there is no peer, because it also limits connecting.
            monkeypatch.setattr(transport_module, "FAIL_OVER_S", 0.5)
            await anyio.to_thread.run_sync(first.stop)
            with pytest.raises(NoPeer):  # A call sent before the loss is noticed fails otherwise.
                await client.peers()
            lengths = []
            for _ in range(3):
                with pytest.raises(NoPeer) as caught:
                    await client.call("echo", n=1)
                lengths.append(len(traceback.format_exception(caught.value)))
            assert len(set(lengths)) == 1, "each has an error of its own"
            monkeypatch.setattr(transport_module, "FAIL_OVER_S", usual)
            with running_peer(tmp_path) as second:
                assert await client.call("echo", n=2) == {"n": 2}
                assert await early == 0.01
                inputs = [decode_value(task.spec.input) for task in second.driver.tasks.values()]
                assert {"n": 1} not in inputs, "it was given up"

    with running_peer(tmp_path) as peer:
        anyio.run(main, peer, backend=backend)


@both
def test_a_deadline_holds_whoever_is_silent(peer: FakePeer, backend: str) -> None:
    async def main() -> None:
        async with AsyncClient(address=peer.socket) as client:
            soon = client.options(deadline=0.05)
            peer.freeze()
            with pytest.raises(TaskFailed, match="its deadline passed") as caught:
                await soon.call("echo", n=1)
            assert caught.value.state == "expired"
            assert caught.value.outcome_unknown

    anyio.run(main, backend=backend)
