"""Durations as people write them, such as ``15m`` or ``7d``."""

import re
from datetime import timedelta

from mesh.local.options import SECONDS_LIMIT

_UNITS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
_PART = r"([0-9]{1,9}(?:\.[0-9]{1,9})?)(ms|[smhd])"
_WHOLE = re.compile(f"(?:{_PART})+")


def seconds_of(text: str) -> float:
    """Return the seconds of ``90``, ``1.5``, ``500ms``, ``15m``, ``2h``, ``7d`` or ``1h30m``.

    Raises:
        ValueError: The text is not a duration.
    """
    word = text.strip().lower()
    if _WHOLE.fullmatch(word):
        return sum(float(number) * _UNITS[unit] for number, unit in re.findall(_PART, word))
    try:
        seconds = float(word)
    except ValueError:
        seconds = -1
    if not 0 <= seconds < float("inf"):
        raise ValueError(f"{text!r} is not a duration: write 90s, 15m, 2h or 7d")
    return seconds


def retention_ms_of(retention: float | str | timedelta) -> int:
    """Return the milliseconds of a retention, which is seconds, a text or a `timedelta`.

    Raises:
        ValueError: It is not a duration, or is shorter than a second or longer than 31 years.
    """
    if isinstance(retention, timedelta):
        seconds = retention.total_seconds()
    else:
        seconds = seconds_of(str(retention))
    if not 1 <= seconds <= SECONDS_LIMIT:
        raise ValueError(f"a retention must be between one second and 31 years, not {retention}")
    return round(seconds * 1000)
