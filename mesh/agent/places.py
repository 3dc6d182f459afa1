"""Where in a workflow's handler its steps stand, and which of its branches they belong to.

``3`` is the third step of the handler itself, ``3.2.1`` the first one of the second branch that
the third step opened, ``=paid`` the one with the key ``paid``: see docs/protocols/runs.md.

A framework runs tasks of its own, in any order, so its steps cannot be counted in one line. They
stand in lanes, which go by name: ``3.@HASH.1`` is the first step of a lane of the third step.
"""

import hashlib
from collections import Counter
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

PLACE_MOST = 100
"""Characters of a place that are told as they are; the rest of a longer one is a hash."""


class Branch:
    """A line of steps, one after the other.

    Attributes:
        place: what the places of its steps begin with: "" for the handler itself.
        count: how many steps it has begun.
        under_way: what it does now, in words; "" where it does nothing.
        waits: what it waits for, where that is steps alone.
        follower: what the branch beside it waits for to begin: that this one waits, or has ended.
        runs: whether it has the loop, or is about to.
        wants_slot: whether what it waited for has ended, and it waits for its slot.
        random: its own numbers.
        parent: the branch that opened this one.
        open: how many branches of its own have not ended.
        blocked: how many branches it waits for that a task of a framework opened.
        lanes: how many lanes of each name it has opened.
    """

    __slots__ = (
        "blocked",
        "count",
        "follower",
        "lanes",
        "open",
        "parent",
        "place",
        "random",
        "runs",
        "under_way",
        "waits",
        "wants_slot",
    )

    def __init__(self, place: str = "") -> None:
        self.place = place
        self.count = 0
        self.under_way = ""
        self.waits: Any = None
        self.follower: Any = None
        self.runs = True
        self.wants_slot = False
        self.random: Any = None
        self.parent: Branch | None = None
        self.open = 0
        self.blocked = 0
        self.lanes: Counter[str] | None = None

    @property
    def following(self) -> str:
        """The place of its next step."""
        return f"{self.place}{self.count + 1}"

    def lane(self, name: str) -> "Branch":
        """Opens a lane; those of one name are told apart by their order."""
        if self.lanes is None:
            self.lanes = Counter()
        digest = _digest(name)
        self.lanes[digest] += 1
        return below(f"{self.place}@{_digest(f'{digest}/{self.lanes[digest]}')}")


BRANCH: ContextVar[Branch | None] = ContextVar("mesh_branch", default=None)
"""For tasks that a handler starts by itself: the branch that started them."""
LANE: ContextVar[tuple[Branch, Callable[[], Branch]] | None] = ContextVar("mesh_lane", default=None)
"""The branch that runs a framework here, and what finds the lane that stands in for it."""
STEP: ContextVar[str] = ContextVar("mesh_step", default="")
"""The place of the function that runs as a step here."""


def branch_of(place: str, number: int) -> Branch:
    """A branch that a step opens, by its number from 1."""
    return below(f"{place}.{number}")


def below(place: str) -> Branch:
    """The branch whose steps stand below a place."""
    return Branch(f"{_short(place)}.")


def keyed(key: str) -> str:
    """The place of what has a key."""
    return _short(f"={key}")


def _short(place: str) -> str:
    if len(place) <= PLACE_MOST:
        return place
    return f"{place[: PLACE_MOST - 25]}~{_digest(place)}"


def _digest(text: str) -> str:
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=12).hexdigest()
