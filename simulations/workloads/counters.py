"""The counter actors of a run: their skills, and what clients and handlers tell the checkers.

Each counter has a count and a log. A turn appends `ENTER` when it has got the key and has read the
count, and `ADD` together with the new count. A call is known by its counter and its index.
"""

import random
from typing import Any, NamedTuple

import msgspec

COUNTERS = ("a", "b", "c", "d")
QUEUE, REJECT, INTERRUPT, STEER = "add", "add_or_reject", "add_at_once", "add_by_steering"
UNDOABLE, COUNT, AUDIT = "add_undoably", "count", "audit"
JOT = "jot"
"""The handler of another type of actor, which expires."""
VISIT, PLAIN_VISIT = "visit", "plain_visit"
"""A workflow and a plain skill that call counters."""
COUNTER_WORKFLOWS = (QUEUE, REJECT, INTERRUPT, STEER, UNDOABLE, COUNT, AUDIT, JOT, VISIT)
ENTER, ADD, UNDO = "enter", "add", "undo"
SHARED_CALLS = 3
"""Clients and handlers all make the calls with indexes below this, under idempotency keys."""
_WEIGHTS = {QUEUE: 6, REJECT: 1, INTERRUPT: 1, STEER: 3, UNDOABLE: 2, COUNT: 3}


class Line(NamedTuple):
    """An item of a counter's log. `total` is the count that the turn has read or set."""

    kind: str
    call: int
    task: str
    total: int


class CounterCall(msgspec.Struct, frozen=True):
    """A call that a client or a handler is about to make.

    Attributes:
        depth: How many levels of calls its turn may make.
        held: The counters whose keys are held by those who wait for it.
        payer: The index of the run whose budget it draws from, or 0.
        after: The index of a call that the same handler has submitted before, or -1.
    """

    skill: str
    counter: str
    index: int
    key: str = ""
    depth: int = 0
    held: tuple[str, ...] = ()
    payer: int = 0
    caller: str = ""
    after: int = -1

    @property
    def inputs(self) -> dict[str, Any]:
        """The inputs of its handler."""
        return {
            name: getattr(self, name) for name in ("counter", "index", "depth", "held", "payer")
        }


def draw_call(rng: random.Random, **fields: Any) -> CounterCall:
    """Return a call with these fields, or one of those that everybody shares."""
    counter = rng.choice(COUNTERS)
    if rng.random() < 0.12:
        index = rng.randrange(SHARED_CALLS)
        return CounterCall((QUEUE, STEER, UNDOABLE)[index], counter, index, f"shared-{index}")
    (skill,), index = rng.choices(list(_WEIGHTS), list(_WEIGHTS.values())), rng.getrandbits(48)
    return CounterCall(skill, counter, index, f"own-{index}" * (rng.random() < 0.25), **fields)


class CallAccepted(msgspec.Struct, frozen=True):
    """A client is told that its call was accepted."""

    call: CounterCall


class CallAnswered(msgspec.Struct, frozen=True):
    """A caller is told a result or the kind of an error. `is_cycle`: it holds the key itself."""

    call: CounterCall
    result: dict[str, Any] | None
    error_kind: str = ""
    is_cycle: bool = False


class LineWanted(msgspec.Struct, frozen=True):
    """A turn is about to append a line."""

    counter: str
    line: Line


class LineWritten(msgspec.Struct, frozen=True):
    """A turn knows that its line is stored at a position."""

    counter: str
    line: Line
    position: int


class TokenSpent(msgspec.Struct, frozen=True):
    """A turn spends a token that it has reserved from the budget of a run."""

    payer: int


def budget_of(payer: int) -> int:
    """Return how many tokens the run with this index may spend."""
    return 1 + payer % 4
