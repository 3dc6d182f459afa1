"""The score by which all bids are compared: the expected microseconds until a task succeeds.

It uses integers only, so every peer that computes it gets the same. Lower is better.
"""

MILLION = 1_000_000
CONFIDENCE_FLOOR = 10_000
"""A confidence below one in a hundred counts as that, so nothing is divided by zero."""


def score_of(
    expected_us: int,
    cost: int,
    confidence: int,
    multiplier: int = MILLION,
    correction: int = MILLION,
    delay_us: int = 0,
) -> int:
    """Return the score of a bid. All numbers but the times are millionths.

    `multiplier` corrects the expected time, and `correction` the confidence.
    """
    expected = expected_us * multiplier // MILLION + delay_us + cost
    return expected * MILLION // max(confidence * correction // MILLION, CONFIDENCE_FLOOR)
