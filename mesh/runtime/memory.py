"""Gives the memory that a burst of work has freed back to the operating system.

The GNU C library keeps freed memory for later use, unless it happens to lie at the end of the heap.
A bulk submission passes through buffers of a few hundred kilobytes, which leave tens of megabytes
of such holes. Other C libraries return them by themselves, and do not have this function.
"""

import ctypes
import time

import trio

from mesh.runtime.ticks import next_tick

EVERY_S = 2.0
BUSY_S = 0.2
"""A peer that has used this much processor time in one period may have freed much memory."""


async def return_free_memory() -> None:
    """Return the free pages of the heap whenever a peer has become quiet, until cancelled."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    used_s, was_busy = time.process_time(), False
    while trim is not None:
        await next_tick(EVERY_S)
        before_s, used_s = used_s, time.process_time()
        is_busy = used_s - before_s >= BUSY_S
        if was_busy and not is_busy:
            await trio.to_thread.run_sync(trim, 0)
        was_busy = is_busy
