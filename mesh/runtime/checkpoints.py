"""Replaces the journal's records by a snapshot of the core when that pays, in small slices.

The snapshot is captured at a moment when every record is durable (`mesh/storage/capture.py`). Its
rows are then staged in the journal one by one, while the peer goes on appending. One small commit
makes them the checkpoint, and what they replace is deleted in slices too.

A journal that has grown at all also gets a checkpoint every `AGE_S`, which overwrites what it
replaces. So the records of erased tasks do not live on at a quiet peer. Forgetting a task writes no
record, so a forgotten one stays in the last checkpoint until the journal grows again.
"""

import contextlib
import math
from collections.abc import Callable

import trio

from mesh.core.peer import PeerCore
from mesh.runtime.driver import CommandSink
from mesh.runtime.log import get_logger
from mesh.runtime.ticks import next_tick
from mesh.storage.capture import Capture, CaptureFailed
from mesh.storage.journal import Journal, checkpoint_rows

EVERY_S = 1.0
AGE_S = 3600.0
REUSE_S = 60.0
"""A journal that needs checkpoints this often reuses its pages soon, and does not zero them."""
LENGTH_BYTES = 8
"""In a capture, each row comes behind its length."""


class Checkpoints:
    """Keeps a running peer's journal short, by replacing its records with snapshots of the core."""

    def __init__(self, core: PeerCore, journal: Journal, driver: CommandSink) -> None:
        self._core = core
        self._journal = journal
        self._driver = driver
        self._may_fork = True
        self._writing = trio.Lock()

    async def run(self) -> None:
        """Write a checkpoint whenever one is due, until cancelled."""
        journal = self._journal
        was_in_journal = True
        """Whether the checkpoint may hold a whole blackboard, which each start would read."""
        overwritten, old_at = 0, trio.current_time() + AGE_S
        previous_at = -math.inf
        while True:
            groups = journal.groups
            await next_tick(EVERY_S)
            is_old = journal.groups > overwritten and trio.current_time() >= old_at
            has_moved = was_in_journal and self._core.board.is_on_disk
            if not (
                is_old or has_moved or journal.should_checkpoint(is_busy=journal.groups > groups)
            ):
                continue
            async with self._writing:
                self._driver.flush()
                if self._core.has_pending_records:
                    continue
                replaced = journal.groups
                is_frequent = trio.current_time() < previous_at + REUSE_S
                usual = journal.sparing if is_frequent else contextlib.nullcontext
                with journal.overwriting() if is_old else usual():
                    is_written = await self.write()
            previous_at = trio.current_time()
            was_in_journal &= not (is_written and has_moved)
            if is_written and is_old:
                overwritten, old_at = replaced, trio.current_time() + AGE_S

    async def before_stop(self) -> None:
        """Overwrite the journal with a checkpoint, if this peer was asked to erase something.

        That removes erased tasks and ballots from the file, which `mesh compact` cannot do.
        """
        if self._core.voting.erasure.has_been_asked:
            async with self._writing:
                self._driver.flush()
                if not self._core.has_pending_records:
                    with self._journal.overwriting():
                        await self.write()

    async def write(self) -> bool:
        """Write a checkpoint of the core, which has no pending records. Return whether that worked.

        Raises:
            StorageFailed: The disk refused.
        """
        journal = self._journal
        first = journal.begin_checkpoint()

        def serialise(write: Callable[[bytes], object]) -> None:
            for row in checkpoint_rows(first, self._core.snapshot()):
                write(len(row).to_bytes(LENGTH_BYTES, "big") + row)

        try:
            with contextlib.closing(Capture(serialise, self._may_fork)) as capture:
                while row := await _next_row(capture):
                    journal.stage(row)
        except CaptureFailed as error:
            # A stall is better than a journal that grows without end, so do not fork next time.
            get_logger("mesh.peer").warning("checkpoint-failed", reason=str(error))
            is_written = False
        else:
            journal.commit_checkpoint()
            is_written = True
        self._may_fork = is_written
        while journal.sweep():
            await trio.lowlevel.checkpoint()
        return is_written


async def _next_row(capture: Capture) -> bytes:
    """Return the next row of a capture, or no bytes at its end."""

    def read() -> bytes:
        return capture.read(int.from_bytes(capture.read(LENGTH_BYTES), "big"))

    if capture.is_forked:
        return await trio.to_thread.run_sync(read, abandon_on_cancel=True)
    await trio.lowlevel.checkpoint()
    return read()
