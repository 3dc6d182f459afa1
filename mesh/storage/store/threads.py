"""Carries out a store's writes on one thread, and computes its checksums on another.

The event loop hands in a `Write`, waits until `StoreThreads.fileno` is readable, and takes the
answers. Between two writes the writing thread deletes a few rows of dropped spaces. For a write
that asks for checksums it opens a read transaction, which keeps that state of the store for the
other thread while later writes go on.

Handing a write to a thread and back costs more than a small write to a fast disk does. So the
event loop may make such a write itself, with `StoreThreads.write_here`.
"""

import contextlib
import itertools
import os
import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator

from mesh.storage.errors import StorageFailed
from mesh.storage.store.reader import StoreReader
from mesh.storage.store.writer import StoreWriter
from protocols.errors import StorageCorrupt
from protocols.partitions.storage.checksum import DAMAGED, checksum_of
from protocols.partitions.storage.store import (
    LAST_KEY,
    ChangeRows,
    ChecksumComputed,
    ComputeChecksum,
    Write,
    Written,
)

SNAPSHOTS_LIMIT = 512
"""Writes whose checksums wait to be computed. One more makes the writing thread wait."""
SMALL_BYTES = 64 * 1024
SMALL_ROWS = 256
"""A write with more bytes or rows than these is always made on the writing thread."""
FAST_SYNC_S = 0.0015
"""A disk is fast if one of its latest syncs took no longer. The others may have waited for a
processor, and not for the disk."""
STALL_S = 0.05
STALL_PENALTY = 100
"""If a write held the event loop up for longer than `STALL_S`, the writes of this many times its
duration are made on the writing thread."""
HEAVY_S, LOADED_S = 0.01, 1.0
"""After a write that took this much processor time, the thread makes all writes for this long. The
disk is then under load, so even a small write may have to wait."""

Answer = Written | ChecksumComputed
_Snapshot = tuple[StoreReader, list[ComputeChecksum]]


class StoreThreads:
    """The two threads of one store. All methods are for the event loop's thread."""

    def __init__(self, writer: StoreWriter) -> None:
        """Start the threads. Nobody else may use the writer until `close` has returned."""
        self._writer = writer
        self._writes: queue.SimpleQueue[tuple[Write, bool] | None] = queue.SimpleQueue()
        self._snapshots: queue.Queue[_Snapshot | None] = queue.Queue(SNAPSHOTS_LIMIT)
        self._answers: deque[Answer] = deque()
        self._failure: Exception | None = None
        self._is_closing = False
        self._writer_lock = threading.Lock()
        self._on_thread_until = 0.0
        self._snapshots_opened = self._snapshots_closed = 0
        self._may_have_long_log = False
        """A snapshot keeps SQLite from checkpointing, and the next write after it catches up."""
        self._wakeup, self._waker = os.pipe()
        os.set_blocking(self._wakeup, False)
        os.set_blocking(self._waker, False)
        self._writing = self._start("store-writes", self._write_all)
        self._summing = self._start("store-checksums", self._compute_all)

    def submit(self, write: Write, completes_retirement: bool = False) -> None:
        """Begin a write, with the arguments of `StoreWriter.apply`."""
        self._writes.put((write, completes_retirement))

    def is_quick(self, write: Write) -> bool:
        """Return whether a write can be expected to take about a millisecond at most."""
        rows = size = 0
        for operation in write.operations:
            if type(operation) is not ChangeRows:
                return False
            rows += len(operation.changes)
            if rows > SMALL_ROWS:
                return False
            for change in operation.changes:
                size += len(change.value or b"")
        return (
            size <= SMALL_BYTES
            and not write.keeps_copy
            and min(self._writer.latest_syncs_s) <= FAST_SYNC_S
            and time.monotonic() >= self._on_thread_until
        )

    def write_here(self, write: Write) -> bool:
        """Carry out a write on the caller's thread if the writer is free, or else submit it.

        Returns:
            True if it has been written. Otherwise `take_answers` gives its answer or its error.
        """
        if self._is_closing or self._failure or not self._writer_lock.acquire(blocking=False):
            self.submit(write)
            return False
        try:
            if self._may_have_long_log:
                self.submit(write)
                return False
            began = time.monotonic()
            self._writer.apply(write)
            if (took := time.monotonic() - began) > STALL_S:
                self._on_thread_until = began + STALL_PENALTY * took
        except (StorageFailed, StorageCorrupt) as error:
            self._fail(error)
            return False
        finally:
            self._writer_lock.release()
        return True

    @contextlib.contextmanager
    def snapshot(self) -> Iterator[StoreReader]:
        """Show the store as it is now until the block ends, while writes go on."""
        with contextlib.closing(StoreReader(self._writer.path)) as reader:
            reader.hold_snapshot()
            try:
                yield reader
            finally:
                self._may_have_long_log = True

    def fileno(self) -> int:
        """Return a descriptor that is readable when `take_answers` has something to say."""
        return self._wakeup

    def take_answers(self) -> list[Answer]:
        """Return the answers that have come since the last call, in order.

        Raises:
            StorageFailed: The disk refused. Nothing is answered from then on.
            StorageCorrupt: The store is damaged. Nothing is answered from then on.
        """
        with contextlib.suppress(BlockingIOError):
            os.read(self._wakeup, 4096)
        if self._failure is not None:
            raise self._failure
        return [self._answers.popleft() for _ in range(len(self._answers))]

    def close(self) -> None:
        """Finish the write that is under way, abandon the checksums, and end the threads."""
        self._is_closing = True
        self._writes.put(None)
        self._writing.join()
        self._snapshots.put(None)
        self._summing.join()
        os.close(self._wakeup)
        os.close(self._waker)

    def _start(self, name: str, work: Callable[[], None]) -> threading.Thread:
        thread = threading.Thread(target=work, name=name, daemon=True)
        thread.start()
        return thread

    def _write_all(self) -> None:
        writer = self._writer
        try:
            while True:
                if not writer.has_dropped_rows or not self._writes.empty():
                    job = self._writes.get()
                    if job is None:
                        return
                    with self._writer_lock:
                        self._write(*job)
                if writer.has_dropped_rows:
                    with self._writer_lock:
                        writer.clean_up()
        except Exception as error:  # noqa: BLE001  # raised again by `take_answers`
            self._fail(error)

    def _write(self, write: Write, completes_retirement: bool) -> None:
        self._may_have_long_log = self._snapshots_opened > self._snapshots_closed
        began_s = time.thread_time()
        self._writer.apply(write, completes_retirement)
        if time.thread_time() - began_s > HEAVY_S:
            self._on_thread_until = max(self._on_thread_until, time.monotonic() + LOADED_S)
        self._answer(Written())
        requests = [each for each in write.operations if isinstance(each, ComputeChecksum)]
        if requests:
            with contextlib.ExitStack() as opened:
                reader = StoreReader(self._writer.path)
                opened.callback(reader.close)
                reader.hold_snapshot()
                opened.pop_all()
            self._snapshots_opened += 1
            self._may_have_long_log = True
            self._snapshots.put((reader, requests))

    def _compute_all(self) -> None:
        while (snapshot := self._snapshots.get()) is not None:
            reader, requests = snapshot
            try:
                with contextlib.closing(reader):
                    for request in requests:
                        self._compute(reader, request)
            except Exception as error:  # noqa: BLE001  # raised again by `take_answers`
                self._fail(error)
            self._snapshots_closed += 1

    def _compute(self, reader: StoreReader, request: ComputeChecksum) -> None:
        try:
            with contextlib.closing(reader.rows(request.space, b"", LAST_KEY)) as rows:
                digest = checksum_of(itertools.takewhile(lambda _: not self._is_closing, rows))
        except StorageCorrupt:
            # All replicas compute a checksum at once, so stopping here could cost a majority.
            digest = DAMAGED
        if not self._is_closing:
            self._answer(ChecksumComputed(request.request, digest))

    def _answer(self, answer: Answer) -> None:
        self._answers.append(answer)
        self._wake()

    def _fail(self, error: Exception) -> None:
        self._failure = self._failure or error
        self._wake()

    def _wake(self) -> None:
        with contextlib.suppress(BlockingIOError):  # a full pipe is readable already
            os.write(self._waker, b"\0")
