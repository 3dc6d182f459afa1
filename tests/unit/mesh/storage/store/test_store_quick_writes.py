"""Which writes the event loop may make itself, and what becomes of them."""

import contextlib
import errno
import os
import time
from pathlib import Path

import pytest

from mesh.storage.errors import StorageFailed
from mesh.storage.store import threads, writer
from protocols.partitions.storage.store import ComputeChecksum, DropSpace, Write, Written
from tests.support.storage.opened_store import PATIENCE_S, OpenedStore, put, rows_of

SMALL = put(1, {b"key": b"value"}, sync=True)


@pytest.fixture
def store(tmp_path: Path):
    """A store whose disk has been fast, and whose writing thread has nothing left to do."""
    with contextlib.closing(OpenedStore(tmp_path / "partitions.db")) as store:
        give_up_at = time.monotonic() + PATIENCE_S
        while not store.threads.write_here(put(2, {b"other": b""})):
            store.answers(1)
            assert time.monotonic() < give_up_at
        store.writer.latest_syncs_s = [0.0]
        yield store


def write(store: OpenedStore, what: Write) -> None:
    if not store.threads.write_here(what):
        assert store.answers(1) == [Written()]


def test_only_a_small_write_of_rows_to_a_fast_disk_is_quick(store: OpenedStore) -> None:
    store.threads._on_thread_until = 0.0  # noqa: SLF001  # this machine may have stalled
    is_quick = store.threads.is_quick
    assert is_quick(SMALL)
    assert not is_quick(put(1, {b"key": bytes(threads.SMALL_BYTES + 1)}))
    assert not is_quick(put(1, {b"%d" % each: b"" for each in range(threads.SMALL_ROWS + 1)}))
    assert not is_quick(Write((DropSpace(1),), sync=False))
    assert not is_quick(Write((ComputeChecksum(1, 1),), sync=False))
    store.writer.latest_syncs_s = [2 * threads.FAST_SYNC_S]
    assert not is_quick(SMALL)


def test_after_a_heavy_write_no_write_is_quick(
    store: OpenedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(threads, "HEAVY_S", -1.0)
    monkeypatch.setattr(threads, "LOADED_S", PATIENCE_S)
    store.apply(SMALL)
    store.writer.latest_syncs_s = [0.0]
    assert not store.threads.is_quick(SMALL)


def test_a_write_on_the_loop_is_synced_before_it_is_reported(
    store: OpenedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced = []
    monkeypatch.setattr(writer, "_sync_file", synced.append)
    write(store, SMALL)
    assert len(synced) == 1
    assert rows_of(store, 1) == {b"key": b"value"}


def test_a_failed_write_on_the_loop_is_not_reported(
    store: OpenedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(descriptor: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(writer, "_sync_file", fail)
    assert not store.threads.write_here(SMALL)
    with pytest.raises(StorageFailed):
        store.answers(1)


def test_after_a_stall_writes_go_to_the_thread(
    store: OpenedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(threads, "STALL_S", 0.0)
    monkeypatch.setattr(threads, "STALL_PENALTY", 10**12)
    while not store.threads.write_here(put(1, {b"key": b"value"})):
        store.answers(1)
    assert not store.threads.is_quick(SMALL)
