"""Parses budgets and rates as users write them, and converts them to the form that is sent."""

import math
import re
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any, NamedTuple

from mesh.definitions.limits import AMOUNT_LIMIT, DURATION_LIMIT_MS, UNITS
from mesh.local.parsing.durations import seconds_of

REQUESTS = "requests"
_PERIODS_MS = {
    "s": 1_000, "sec": 1_000, "second": 1_000, "m": 60_000, "min": 60_000, "minute": 60_000,
    "h": 3_600_000, "hour": 3_600_000, "d": 86_400_000, "day": 86_400_000,
}  # fmt: skip
_RATE = (
    r"(\d{1,15}|\d{1,3}(?:[,_]\d{3}){1,4}) *(?:(request|call|token)s?)? *(?:/|per) *(\d{0,9}) *"
    rf"(?!ms)({'|'.join(_PERIODS_MS)})s?"
)


def amounts_of(given: Mapping[str, Any], absent: int = 0) -> tuple[int, ...]:
    """Convert amounts, given by unit, to a whole number for each of `UNITS`, rounded up.

    Raises:
        TypeError: a value is not a number.
        ValueError: there is no such unit, or a number is out of range.
    """
    found = dict.fromkeys(UNITS, absent)
    for unit, written in given.items():
        is_duration = unit == "seconds" and isinstance(written, str | timedelta)
        value: Any = seconds_of(written, unit) if is_duration else written
        if unit not in UNITS:
            raise ValueError(f"{unit!r} is not a budget unit: the units are {', '.join(UNITS)}")
        if isinstance(value, bool) or not hasattr(value, "__float__"):
            raise TypeError(f"{unit}={value!r}: expected a number, not {type(value).__name__}")
        most = AMOUNT_LIMIT // UNITS[unit] - 1
        if not 0 <= value <= most:
            raise ValueError(f"{unit}={value!r}: expected a number from 0 to {most:,}")
        # 0.1 + 0.2 dollars are not a billionth more than 0.3.
        found[unit] = math.ceil(round(float(value) * UNITS[unit], 3))
    return tuple(found.values())


def by_unit(amounts: Sequence[int]) -> dict[str, Any]:
    """Return amounts by unit name, in units such as dollars. Unlimited units are left out."""
    return {
        unit: amount if parts == 1 else amount / parts
        for (unit, parts), amount in zip(UNITS.items(), amounts, strict=True)
        if amount < AMOUNT_LIMIT
    }


def budget_of(given: Mapping[str, Any]) -> tuple[tuple[int, ...], bool]:
    """Return a budget's limits, and whether a person is asked when the budget runs out.

    Raises:
        TypeError, ValueError: The budget is not valid.
    """
    example = 'such as {"tokens": 20_000, "usd": 1.5}'
    if not isinstance(given, Mapping):
        raise TypeError(f"budget={given!r}: expected a dict, {example}")
    limits = dict(given)
    asks = limits.pop("ask", False)
    if not isinstance(asks, bool):
        raise TypeError(f"budget: ask must be True or False, not {asks!r}")
    if not limits:
        raise ValueError(f"a budget must limit at least one of {', '.join(UNITS)}, {example}")
    return amounts_of(limits, AMOUNT_LIMIT), asks


class Rate(NamedTuple):
    """A rate limit: at most `most` ``requests`` or ``tokens`` in any window of `window_ms`."""

    most: int
    unit: str
    window_ms: int


def rate_of(text: str) -> Rate:
    """Parse a rate such as ``60/min``, ``90000 tokens/min`` or ``5/10s``.

    Raises:
        ValueError: The text is not a valid rate.
    """
    found = re.fullmatch(_RATE, str(text).strip().lower())
    if found is not None:
        most, unit, periods, period = found.groups()
        window_ms = int(periods or 1) * _PERIODS_MS[period]
        rate = Rate(
            int(most.replace(",", "")), "tokens" if unit == "token" else REQUESTS, window_ms
        )
        if rate.most and 0 < window_ms <= DURATION_LIMIT_MS:
            return rate
    raise ValueError(
        f"{text!r} is not a valid rate: write a whole number above 0 per s, min, h or day, such "
        'as "60/min", "5/10s" or "90000 tokens/min"'
    )
