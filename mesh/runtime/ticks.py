"""Periodic housekeeping that shares its wake-ups.

Waking an idle process costs far more than most of the checks that it then makes. If each check
slept for its own period from whenever it started, they would all wake the process separately.
"""

import time

import trio


async def next_tick(period_s: float) -> None:
    """Sleep until the next multiple of a period on the wall clock, for 1⅛ periods at most.

    The heartbeats of the partitions are on the same grid. A wrong clock only spoils the sharing.
    """
    early_s = period_s / 8  # A tick that comes this much too early is not repeated.
    await trio.sleep(period_s + early_s - (time.time() + early_s) % period_s)
