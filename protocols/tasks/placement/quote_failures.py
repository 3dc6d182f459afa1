"""What a leader remembers of an agent's failed quotes, so that people can be told of them.

An agent whose quote handler fails only loses its lots, and every call succeeds at a rival. So the
failures travel with the agent's record (`agent_records`). They do not change any ranking.

A series of failures ends when the handler has answered in `ANSWERS_TO_END` lots in a row, so a
handler that fails for some of its inputs is reported too. It also ends after `FORGOTTEN_MS`.
"""

import re
from collections.abc import Iterable
from typing import Annotated

import msgspec

from protocols.quotes import REASON_LIMIT, TIMED_OUT, Quote
from protocols.wire import CountField, NameField

ANSWERS_TO_END = 8
FORGOTTEN_MS = 3_600_000

_WITHOUT_MESSAGE = re.compile(r"[^:]*(: [A-Z]\w*)?")


class QuoteFailures(msgspec.Struct, frozen=True, array_like=True):
    """A series of lots in which an agent's quote handler has failed, with the latest failure.

    Attributes:
        error: The latest error without its message, which could repeat inputs that are erased.
        answers: In how many lots the agent has answered since.
    """

    count: CountField
    wall_ms: CountField
    task: NameField
    error: Annotated[str, msgspec.Meta(max_length=REASON_LIMIT)]
    answers: CountField = 0

    def is_recent(self, wall_ms: int) -> bool:
        """Return whether the latest failure is recent enough to be reported at `wall_ms`."""
        return abs(wall_ms - self.wall_ms) < FORGOTTEN_MS


def has_failed(quote: Quote) -> bool:
    """Return whether a quote's handler has raised an error, returned nonsense or timed out."""
    return quote.answer == "failed" or (
        quote.answer == "silent" and quote.reason.startswith(TIMED_OUT)
    )


def after_failure(
    series: QuoteFailures | None, task: str, quote: Quote, wall_ms: int
) -> QuoteFailures:
    """Return the record of an agent's failed quotes with this failure added.

    The count starts again if the earlier failures are not recent.
    """
    earlier = series.count if series is not None and series.is_recent(wall_ms) else 0
    error = _WITHOUT_MESSAGE.match(quote.reason)
    return QuoteFailures(earlier + 1, wall_ms, task, error[0] if error else "")


def after_answer(series: QuoteFailures) -> QuoteFailures | None:
    """Update the record of an agent's failed quotes, after it has bid or abstained normally.

    Return None if it has now answered often enough for the failures to be forgotten.
    """
    answers = series.answers + 1
    return None if answers >= ANSWERS_TO_END else msgspec.structs.replace(series, answers=answers)


def summed(shares: Iterable[QuoteFailures | None], wall_ms: int) -> QuoteFailures | None:
    """Merge several leaders' records of one agent's failed quotes, if any of them is recent.

    The result has the latest failure, and the total count of the recent records.
    """
    recent = [each for each in shares if each is not None and each.is_recent(wall_ms)]
    if not recent:
        return None
    latest = max(recent, key=lambda each: each.wall_ms)
    return msgspec.structs.replace(latest, count=sum([each.count for each in recent]))
