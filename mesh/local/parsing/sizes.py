"""Parses amounts of memory and disk space, such as ``512MB``."""

import re

from mesh.definitions.quantities import size_text

_UNITS: dict[str, int] = {"": 1, "B": 1} | {
    unit: base**power
    for base, ending in ((1000, "B"), (1024, "iB"))
    for power, unit in enumerate((f"{letter}{ending}" for letter in "KMGT"), 1)
}
_BY_LOWER: dict[str, int] = {unit.lower(): factor for unit, factor in _UNITS.items()}
_PATTERN = re.compile(r"\s*([0-9]+(?:\.[0-9]+)?)\s*([A-Za-z]*)\s*")

BYTES_LIMIT = 2**63
WORKER_LEAST = 40_000_000
"""The lowest memory limit for a worker, in bytes. A worker that runs coroutines uses 30 MB."""
QUOTA_LEAST = 32_000_000
"""The least disk quota of a peer, in bytes: a few of the largest inputs fill it."""


def bytes_of(amount: str | int) -> int:
    """Return the number of bytes for ``"512MB"``, ``"1.5GiB"`` or a plain number.

    Raises:
        ValueError: It is not an amount. The message says how to write one.
    """
    match = _PATTERN.fullmatch(str(amount))
    factor = _BY_LOWER.get(match[2].lower()) if match else None
    if match is None or factor is None:
        raise ValueError(f'{amount!r} is not an amount of memory: write "512MB", "2GiB" or bytes')
    if (size := float(match[1]) * factor) >= BYTES_LIMIT:
        raise ValueError(f"{str(amount)[:40]!r} is too large: an amount must be below 2**63 bytes")
    return round(size)


def worker_limit(amount: str | int) -> int:
    """Parse the memory limit of a worker process, in bytes. 0 means no limit.

    Raises:
        ValueError: not an amount, or less than a worker needs to start.
    """
    limit = bytes_of(amount)
    if 0 < limit < WORKER_LEAST:
        raise ValueError(f"a worker needs {_at_least(WORKER_LEAST)}, and {amount} is less")
    return limit


def disk_quota(amount: str | int) -> int:
    """Return how many bytes a peer's partitions may use, or 0 if only its disk limits them.

    Raises:
        ValueError: It is not an amount, or too little to work with.
    """
    quota = bytes_of(amount)
    if 0 < quota < QUOTA_LEAST:
        raise ValueError(f"a quota must be {_at_least(QUOTA_LEAST)}, and {amount} is less")
    return quota


def _at_least(least: int) -> str:
    """Name a minimum, also as it can be typed, because the rounded size may be too small."""
    return f'at least {size_text(least)} ("{least // _UNITS["MB"]}MB")'
