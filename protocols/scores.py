"""The score by which all bids are compared: the expected microseconds until a task succeeds.

It uses integers only, so every peer that computes it gets the same. Lower is better.
"""

MILLION = 1_000_000
CONFIDENCE_FLOOR = 10_000
"""A confidence below one in a hundred counts as that, so nothing is divided by zero."""
USD_PER_SECOND = 1_000_000
"""What a second is worth unless a skill or a caller says so, in billionths of a dollar."""


def usd_as_time(usd: int, per_second: int) -> int:
    """Return the microseconds that are worth so many billionths of a dollar."""
    return usd * MILLION // max(1, per_second)


def score_of(
    expected_us: int,
    cost: int,
    confidence: int,
    multiplier: int = MILLION,
    correction: int = MILLION,
    delay_us: int = 0,
    usd_us: int = 0,
    error_us: int = -1,
    failing: int = 0,
) -> int:
    """Return the score of a bid. All numbers but the times are millionths.

    `multiplier` corrects the expected time, and `correction` the confidence. `usd_us` is the
    time that its dollars are worth. Unless `error_us` gives the price of a wrong answer, that is
    taken to be the price of trying again. `failing` is the chance of an attempt without a result,
    where that costs only another attempt and does not count as a wrong answer.
    """
    expected = expected_us * multiplier // MILLION + delay_us + cost + usd_us
    if error_us >= 0:
        attempts_us = expected * MILLION // max(MILLION - failing, CONFIDENCE_FLOOR)
        return attempts_us + errors_us(confidence, correction, error_us, failing)
    return expected * MILLION // max(confidence * correction // MILLION, CONFIDENCE_FLOOR)


def errors_us(confidence: int, correction: int, error_us: int, failing: int) -> int:
    """Return the part of a score that is the expected cost of a wrong answer."""
    right = confidence * correction // max(MILLION - failing, 1)
    return error_us * max(0, MILLION - right) // MILLION
