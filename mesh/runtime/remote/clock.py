"""The clock by which a worker times its leases."""

import time

_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def now() -> float:
    """Return the seconds of a clock that goes on while a laptop sleeps."""
    return time.clock_gettime(_CLOCK)
