"""The inputs and results of an agent's bid handler and health check."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from mesh.definitions.limits import AMOUNT_LIMIT, CATEGORY_LIMIT, UNITS
from mesh.local.messages import SkillPrice
from mesh.local.options import hold_seconds
from mesh.local.parsing.durations import Duration, seconds_of

MILLION = 1_000_000
EVERY_S = 1.0
EVERY_LEAST_S, EVERY_MOST_S = 0.05, 3600.0
TIMEOUT_S = 0.5
HEALTH_TIMEOUT_S = 2.0
REASON_LIMIT = 512


class Bid(msgspec.Struct, frozen=True):
    """The price that an `@agent.bid` or `@agent.quote` handler offers for running one task.

    Tasks are assigned to peers by auction, and a lower price makes this peer more likely to win.

    Attributes:
        seconds: The expected duration on this peer. 0 uses the peer's own measurements.
        cost: The cost in the mesh's unit of account. One unit weighs as much as one second.
        confidence: The probability that the task succeeds on this peer, from 0 to 1.
        usd: The dollars that the task will cost. The mesh corrects them by what the agent really
            spends, and weighs them against time by the skill's or the caller's `usd_per_second`.
        category: The kind of task that this is, such as ``"sql"``. The agent has a separate record
            in each category, so it can be good at one and bad at another.
    """

    seconds: float = 0.0
    cost: float = 0.0
    confidence: float = 1.0
    usd: float = 0.0
    category: str = ""

    if TYPE_CHECKING:

        def __init__(
            self,
            seconds: Duration = 0.0,
            cost: float = 0.0,
            confidence: float = 1.0,
            usd: float = 0.0,
            category: str = "",
        ) -> None: ...

    def __post_init__(self) -> None:
        """Validates the bid.

        Raises:
            ValueError: A number is out of its range.
        """
        hold_seconds(self, "seconds")
        if not (0 <= self.seconds < float("inf") and 0 <= self.cost < float("inf")):
            raise ValueError("seconds and cost of a Bid must be finite numbers, 0 or greater")
        if not 0 <= self.confidence <= 1:
            raise ValueError(f"confidence {self.confidence} is not between 0 and 1")
        if not 0 <= self.usd < float("inf"):
            raise ValueError("usd of a Bid must be a finite number, 0 or greater")
        category: object = self.category
        if not isinstance(category, str) or len(category) > CATEGORY_LIMIT:
            raise ValueError(f"a category must be a text of at most {CATEGORY_LIMIT} characters")


class Offer(NamedTuple):
    """The skill that an `@agent.bid` handler is asked to price, and its current load.

    Attributes:
        skill: The skill's name.
        version: The skill's version.
        slots: The number of its tasks that this worker can run at once.
        running: The number of its tasks that this worker is running or holding now.
    """

    skill: str
    version: str
    slots: int
    running: int


class Handler(NamedTuple):
    """A bid handler or health check, with the seconds between its calls and its timeout."""

    function: Callable[..., Any]
    every: float
    timeout: float


def asked(what: str, function: Callable[..., Any], every: Duration, timeout: Duration) -> Handler:
    """A handler of this kind.

    Raises:
        ValueError: a time makes no sense.
    """
    every, timeout = seconds_of(every, "every"), seconds_of(timeout, "timeout")
    if not EVERY_LEAST_S <= every <= EVERY_MOST_S:
        raise ValueError(
            f"{what}: every must be between {EVERY_LEAST_S} and {EVERY_MOST_S:g} seconds"
        )
    if not 0 < timeout <= EVERY_MOST_S:
        raise ValueError(f"{what}: timeout must be above 0 and at most {EVERY_MOST_S:g} seconds")
    return Handler(function, every, timeout)


def price_of(offer: Offer, bid: object) -> SkillPrice:
    """A handler's answer as the peer is told it; None asks for nothing of its own.

    Raises:
        TypeError: it is neither None nor a `Bid`.
    """
    if bid is None:
        return SkillPrice(name=offer.skill, version=offer.version)
    if not isinstance(bid, Bid):
        raise TypeError(f"a bid handler must return a Bid or None, not {type(bid).__name__}")
    return SkillPrice(
        name=offer.skill,
        version=offer.version,
        duration_us=min(round(bid.seconds * MILLION), 2**62),
        cost=min(round(bid.cost * MILLION), 2**62),
        confidence=round(bid.confidence * MILLION),
        usd=min(round(bid.usd * UNITS["usd"]), AMOUNT_LIMIT),
        category=bid.category,
    )


def sickness_of(answer: object) -> str:
    """Why an agent cannot work, "" where it can, by what its health handler returned.

    Raises:
        TypeError: the answer is neither None, a truth value nor text.
    """
    if answer is None or answer is True or answer == "":
        return ""
    if answer is False:
        return "its health handler returned False"
    if isinstance(answer, str):
        return answer[:REASON_LIMIT]
    raise TypeError(
        f"a health handler must return None, True, False or a reason, not {type(answer).__name__}"
    )
