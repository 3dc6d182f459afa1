"""Reads from an HTTP response whether and when its server wants a client to retry."""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from email.utils import parsedate_to_datetime

RETRY_AFTER_MOST_S = 24 * 3600.0


def seconds_to_wait(headers: Mapping[str, str]) -> float | None:
    """Seconds to wait, from ``retry-after-ms`` or from ``Retry-After`` (RFC 9110, 10.2.3)."""
    values = {name.lower(): value for name, value in headers.items()}
    readers: list[Callable[[], float]] = [
        lambda: float(values["retry-after-ms"]) / 1000,
        lambda: float(values["retry-after"]),
        lambda: parsedate_to_datetime(values["retry-after"]).timestamp() - time.time(),
    ]
    for read in readers:
        with suppress(KeyError, TypeError, ValueError, OverflowError):
            if (seconds := read()) >= 0:
                return min(seconds, RETRY_AFTER_MOST_S)
    return None


def should_retry(headers: Mapping[str, str]) -> bool | None:
    """Returns what OpenAI's and Anthropic's header ``x-should-retry`` says, if it is there."""
    values = {name.lower(): value for name, value in headers.items()}
    return {"true": True, "false": False}.get(values.get("x-should-retry", ""))
