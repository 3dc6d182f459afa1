"""Durations as people write them: seconds, a `timedelta`, or a text such as ``15m`` or ``7d``.

Every option of the Python API, the command line and the configuration file is read by `seconds_of`,
as soon as it is given. So what is sent, recorded or compared is a number, whatever the spelling.

A text is summed in whole picoseconds, because a rounding error would add a millisecond. A number in
a text, such as `"60"`, is seconds. The HTTP API and the local protocol take numbers.

`Backoff`, `Bid` and `Escalate` take a `Duration` and hold seconds. Their fields stay declared as
numbers, because msgspec cannot convert a union of a text and a `timedelta`, and a skill may take or
return them.

A query's timeout is the only duration that a step's fingerprint has in seconds. Histories have it
as `2` or `2.0`, so a replay accepts both.
"""

import re
from datetime import timedelta
from enum import Enum
from typing import Any, TypeVar

Duration = float | timedelta | str
"""A length of time: a number of seconds, a `timedelta`, or a text such as ``"5m"``.

A text has the units ``ms``, ``s``, ``m``, ``h`` and ``d``, as in ``"500ms"``, ``"1.5h"`` or
``"1h30m"``, and is seconds without one. A retention and an actor's ``expire`` need a unit or a
`timedelta`. The spelling is no part of a declaration or of a recorded step, so a run that began
with ``timeout=300`` replays with ``timeout="5m"``.
"""

SECONDS_LIMIT = 1_000_000_000
"""The longest duration that is accepted, about 31 years."""

D = TypeVar("D")
_ADVICE = 'give seconds, a timedelta or a text such as "5m"'
_UNITS_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_PART = r"([0-9]{1,9})(?:\.([0-9]{1,9}))?(ms|[smhd])"
_WHOLE = re.compile(f"(?:{_PART})+")


class NotADuration(TypeError, ValueError):
    """A value is not a duration. It has two bases, as options have always raised either error."""


def seconds_of(duration: Duration, name: str = "") -> float:
    """Return the seconds of a duration. A number is not checked against any range.

    Args:
        duration: What was given.
        name: The option that an error names.

    Raises:
        NotADuration: It is not a number, a `timedelta` or the text of a duration.
    """
    given: Any = duration
    if type(given) is float or type(given) is int:
        return given
    if isinstance(given, Enum):
        given = given.value
    elif hasattr(type(given), "dtype") and given.size == 1:
        given = given.item()
    if isinstance(given, timedelta):
        return given.total_seconds()
    if isinstance(given, str):
        seconds = _parsed(given.strip().lower())
        if not 0 <= seconds < float("inf"):
            raise NotADuration(_refusal(name, duration, "write 90s, 15m, 2h or 7d"))
        return seconds
    if not hasattr(given, "__float__") or hasattr(given, "__len__"):
        raise NotADuration(_refusal(name, duration))
    return float(given)


def not_a_flag(name: str, duration: D) -> D:
    """Return a duration unchanged, but refuse True and False, as in ``cache=True``.

    This is for options that could be mistaken for a switch. Other options take False and True as 0
    and 1, as they always have.

    Raises:
        NotADuration: It is True or False.
    """
    if isinstance(duration, bool):
        raise NotADuration(_refusal(name, duration))
    return duration


def _refusal(name: str, given: object, advice: str = _ADVICE) -> str:
    return f"{name}{'=' * bool(name)}{given!r} is not a duration: {advice}"


def _parsed(word: str) -> float:
    if _WHOLE.fullmatch(word):
        # Whole picoseconds are summed, so that "1.1h" is exactly 3960 and "9ms" exactly 0.009.
        parts = re.findall(_PART, word)
        return sum(int(f"{n}{digits:0<9}") * _UNITS_MS[unit] for n, digits, unit in parts) / 10**12
    try:
        return float(word)
    except ValueError:
        return -1


def checked_seconds(name: str, duration: Duration) -> float:
    """Return the seconds of a duration that can be sent to a peer.

    Raises:
        TypeError, ValueError: It is not a duration, or is below zero or far too long.
    """
    seconds = seconds_of(duration, name)
    if seconds < 0:
        raise ValueError(f"{name} must not be below zero")
    if not seconds <= SECONDS_LIMIT:  # NaN is neither.
        raise ValueError(f"{name}={duration}: must be a number of seconds, {SECONDS_LIMIT} at most")
    return seconds


def seconds_left(name: str, duration: Duration) -> float:
    """Return the seconds to wait. A negative duration, as ``until - now`` may give, counts as 0.

    Raises:
        TypeError, ValueError: It is not a duration, or is far too long.
    """
    seconds = seconds_of(not_a_flag(name, duration), name)
    return 0.0 if seconds < 0 else float(checked_seconds(name, seconds))


def optional_seconds(name: str, duration: Duration | None) -> float | None:
    """Return the seconds of a duration, or None for None."""
    return None if duration is None else seconds_of(duration, name)


def retention_ms_of(retention: Duration, name: str = "") -> int:
    """Return a retention period in milliseconds.

    Data is deleted after that time, so its unit is never guessed.

    Raises:
        TypeError, ValueError: It is not a duration between one second and 31 years, with a unit.
    """
    seconds = seconds_of(not_a_flag(name, retention), name)
    given: Any = retention.value if isinstance(retention, Enum) else retention
    if not 1 <= seconds <= SECONDS_LIMIT:
        fault = f"a retention must be between one second and 31 years, not {retention}"
    elif isinstance(given, timedelta):
        fault = ""
    elif not (isinstance(given, str) and _WHOLE.fullmatch(given.strip().lower())):
        number = f"{seconds:.3f}".rstrip("0").removesuffix(".")
        fault = f'{number} needs a unit: write "{number}d" for days, or "{number}s" for seconds'
    else:
        fault = f'M does not mean months in {given!r}: write days, such as "90d", or m for minutes'
        fault *= bool(re.search("M(?![sS])", given))
    if fault:
        raise ValueError(f"{name}: {fault}" if name else fault)
    return round(seconds * 1000)
