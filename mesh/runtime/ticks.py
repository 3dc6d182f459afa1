"""Periodic housekeeping that shares its wake-ups.

Waking an idle process costs far more than most of the checks that it then makes. If each check
slept for its own period from whenever it started, they would all wake the process separately.
"""

import time

import trio

from protocols.machine import SECOND_NS, until_next_tick


async def next_tick(period_s: float) -> None:
    """Sleep until the next multiple of a period. After a stall, that may be very soon."""
    await trio.sleep(until_next_tick(time.time_ns(), int(period_s * SECOND_NS)) / SECOND_NS)
