"""The store of a running peer, driven with a core that only takes notes."""

import contextlib
from pathlib import Path

import msgspec
import pytest
import trio
import trio.testing

from mesh.runtime.driver import Driver, SystemClock
from mesh.runtime.partitions import PeerStore
from mesh.storage.store.writer import StoreWriter
from mesh.storage.watchdog import Watchdog
from protocols.errors import StorageCorrupt
from protocols.partitions.commands import RetireReplicas
from protocols.partitions.storage.store import Write, Written
from protocols.tasks.commands import FreezeLocalStore
from tests.support.storage.opened_store import MESH, PATIENCE_S, PEER, put
from tests.support.transport.transport_rig import MemoryJournal, NotingCore


class NotingDriver:
    batch = contextlib.nullcontext()

    def __init__(self) -> None:
        self.commands: list[msgspec.Struct] = []
        self.flushed = trio.Event()

    def submit(self, command: msgspec.Struct) -> None:
        self.commands.append(command)

    def flush(self) -> None:
        if Written in map(type, self.commands):
            self.flushed.set()

    def defer(self, work) -> None:
        work()
        self.flush()

    def fail(self, error: Exception) -> None:
        raise AssertionError(error)


def opened(path: Path) -> contextlib.closing[PeerStore]:
    return contextlib.closing(PeerStore(path, MESH, PEER, Watchdog("a read", print)))


async def is_retired_in_a_life_of(path: Path, writes: int) -> bool:
    driver = NotingDriver()
    with opened(path) as store, trio.fail_after(PATIENCE_S):
        store.begin(driver)
        is_retired = driver.commands == [FreezeLocalStore(), RetireReplicas()]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(store.run, driver)
            for _ in range(writes):
                driver.commands, driver.flushed = [], trio.Event()
                store.write(put(1, {b"key": b"value"}))
                await driver.flushed.wait()
            nursery.cancel_scope.cancel()
    return is_retired


async def test_a_copy_is_retired_at_each_start_until_the_retirement_is_surely_stored(
    tmp_path: Path,
) -> None:
    path = tmp_path / "partitions.db"
    assert not await is_retired_in_a_life_of(path, writes=1)
    (tmp_path / "journal.stamp").unlink()
    assert await is_retired_in_a_life_of(path, writes=0)
    assert await is_retired_in_a_life_of(path, writes=1)
    assert await is_retired_in_a_life_of(path, writes=2)
    assert not await is_retired_in_a_life_of(path, writes=0)


@pytest.mark.parametrize("sync", [True, False])
async def test_the_core_is_told_how_long_a_sync_took(tmp_path, sync):
    driver = NotingDriver()
    with opened(tmp_path / "partitions.db") as store, trio.fail_after(PATIENCE_S):
        store.begin(driver)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(store.run, driver)
            store.write(Write((), sync))
            await driver.flushed.wait()
            nursery.cancel_scope.cancel()
    (written,) = [each for each in driver.commands if type(each) is Written]
    assert bool(written.sync_ns) == sync


async def test_damage_ends_the_driver_even_if_the_reader_catches_the_error(tmp_path: Path) -> None:
    path = tmp_path / "partitions.db"
    with contextlib.closing(StoreWriter(path, MESH, PEER)) as writer:
        writer.apply(put(1, {b"key": b"sound"}))
    path.write_bytes(path.read_bytes().replace(b"sound", b"found"))
    driver = Driver(NotingCore(), MemoryJournal(), SystemClock())

    async def read() -> None:
        await trio.testing.wait_all_tasks_blocked()
        with contextlib.suppress(StorageCorrupt):
            store.reader.get(1, b"key")

    with opened(path) as store, trio.fail_after(PATIENCE_S):
        store.begin(driver)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            with pytest.raises(StorageCorrupt, match="wrong checksum"):
                await driver.run()
        with pytest.raises(StorageCorrupt):
            driver.submit(Written())
