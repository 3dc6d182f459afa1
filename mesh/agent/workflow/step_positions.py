"""Where in a workflow's handler its steps stand, and which of its branches they belong to.

``3`` is the third step of the handler itself, ``3.2.1`` the first one of the second branch that
the third step opened, ``:tides`` the one with the name ``tides``, ``=paid`` the one with the
key ``paid``. What the mesh records on behalf of a step follows a ``#``.
See docs/contribute/steps.md.

``3+search-2.1`` is the first step of the second asyncio task that the handler started for a
coroutine named ``search`` after its third step.

A framework runs tasks of its own, in any order, so its steps cannot be counted in one line. They
stand in lanes, which go by name: ``3.@HASH.1`` is the first step of a lane of the third step.
"""

import hashlib
import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING, Literal, Protocol
from urllib.parse import quote

if TYPE_CHECKING:
    from random import Random

    from mesh.agent.jobs.children import Event

UNDO = "undo"
"""The place of the step that says that a workflow may have undo steps; these stand below it."""
PLACE_MOST = 100
"""Characters of a place that are told as they are; the rest of a longer one is a hash."""
TASK_NAME_LIMIT, TASK_PREFIX_LIMIT = 20, 64
# A key may hold the marks too, so they count only in these forms.
_LANE = re.compile(r"^@|^[^=].*\.@|\.@[0-9a-f]{24}")
_TASK = re.compile(r"(?:^|\.)\d+\+\w*-\d+(?=\.)")
_NO_WORD = re.compile(r"\W", re.ASCII)
_AGAIN = re.compile(r"#a(\d+)$")
_FRESH = re.compile(r"!\d+(#p\d+)?$")
_ADDED = re.compile(r"(?:!|#(?:r|t|p|limit|turn))\d+$")

Patience = Literal["soon", "here", "tasks", "long"]
"""What is waited for: something that ends soon, and is worth the slot; something that belongs to
this attempt; other tasks; or something that may take days."""


class LiveItems(Protocol):
    """Items that are read while they are still being made: a `Feed`."""

    async def finish(self) -> None:
        """Waits until the last one has been made."""


class StreamLoop(Protocol):
    """A loop of the handler over a stream: a `Reading`."""

    def start_task(self) -> object:
        """Notes that the reader starts a task, and returns that task's value of `CHECKED`."""


class Branch:
    """A line of steps, one after the other.

    Attributes:
        place: what the places of its steps begin with: "" for the handler itself.
        count: how many steps it has begun.
        under_way: what it does now, in words; "" where it does nothing.
        wait: what its own coroutine waits for, where that is a step.
        waits: the same, and what the tasks wait for that it started by itself.
        follower: what the branch beside it waits for to begin: that this one waits, or has ended.
        random: its own numbers.
        reads: the streamed model request whose chunks it was last given early.
        reading: its loop over a stream, which the tasks that it starts may check.
        runs_ahead: it is in an agent's run that checks a stream before that is recorded.
        parent: the branch that opened this one.
        branches: those that it has opened, and that have not ended.
        opened_at: how many steps the attempt had begun when this one was opened.
        is_split: whether its own coroutine waits for branches.
        is_cancelled: whether it has lost a race, or a branch above it has.
        blocked: how many branches it waits for that a task of a framework opened.
        lanes: how many lanes and tasks of each name it has opened.
        cancel: cancels it, while it is an asyncio task that has not ended.
        is_background: it is such a task, has taken no step, and the handler has not waited for it.
        is_interrupted: it is such a task, and was cancelled. It may still take steps.
        is_raced: it is such a task, and somebody waits to see whether it ends before others.
        drifts_until: the `count` up to which its pace depends on a timer or on I/O, or -1.
        joins: the tasks that it has waited for while it was in the background.
        timers: how many timeouts of the event loop it has had recorded.
        turns: the same of turns under a rate limit.
    """

    __slots__ = (
        "blocked",
        "branches",
        "cancel",
        "count",
        "drifts_until",
        "follower",
        "is_background",
        "is_cancelled",
        "is_interrupted",
        "is_raced",
        "is_split",
        "joins",
        "lanes",
        "opened_at",
        "parent",
        "place",
        "random",
        "reading",
        "reads",
        "runs_ahead",
        "timers",
        "turns",
        "under_way",
        "wait",
        "waits",
    )

    def __init__(self, place: str = "") -> None:
        self.place = place
        self.count = 0
        self.under_way = ""
        self.wait: Wait | None = None
        self.waits: dict[Wait, None] = {}
        self.follower: Event | None = None
        self.random: Random | None = None
        self.reads: LiveItems | None = None
        self.reading: StreamLoop | None = None
        self.runs_ahead = False
        self.parent: Branch | None = None
        self.branches: dict[Branch, None] = {}
        self.opened_at = 0
        self.is_split = False
        self.is_cancelled = False
        self.blocked = 0
        self.lanes: Counter[str] | None = None
        self.timers = self.turns = 0
        self.cancel: Callable[[], object] | None = None
        self.is_background = self.is_interrupted = self.is_raced = False
        self.drifts_until = -1
        self.joins: Sequence[Branch] = ()

    def lineage(self) -> Iterator["Branch"]:
        """Yields this branch, and then those above it."""
        branch: Branch | None = self
        while branch is not None:
            yield branch
            branch = branch.parent

    @property
    def following(self) -> str:
        """The place of its next step."""
        return f"{self.place}{self.count + 1}"

    @property
    def drifts(self) -> bool:
        """Whether a timer or I/O has set its pace since its last step."""
        return self.drifts_until >= self.count

    def lane(self, name: str) -> "Branch":
        """Opens a lane; those of one name are told apart by their order."""
        digest = _digest(name)
        return self._lane(digest, self._number(digest))

    def next_lane(self, name: str) -> "Branch":
        """Returns the branch that `lane` would open now, without opening it."""
        digest = _digest(name)
        return self._lane(digest, self.lanes.get(digest, 0) + 1 if self.lanes else 1)

    def _lane(self, digest: str, number: int) -> "Branch":
        return below(f"{self.place}@{_digest(f'{digest}/{number}')}")

    def task(self, name: str) -> "Branch":
        """Opens the branch of an asyncio task, which moves none of this branch's own steps."""
        name = f"{self.count}+{_NO_WORD.sub('_', name)[:TASK_NAME_LIMIT]}"
        # Only the part before the name is shortened, so that `tasks_above` still finds the task.
        task = Branch(f"{self.task_prefix}{name}-{self._number(name)}.")
        task.parent = self
        return task

    @property
    def task_prefix(self) -> str:
        """What the places of its tasks begin with."""
        is_short = len(self.place) <= TASK_PREFIX_LIMIT
        return self.place if is_short else f"{_cut_in_task(self.place, TASK_PREFIX_LIMIT)}."

    def _number(self, name: str) -> int:
        if self.lanes is None:
            self.lanes = Counter()
        self.lanes[name] += 1
        return self.lanes[name]


class Wait:
    """One part of a handler waits for the ends of steps.

    Attributes:
        places: of these steps.
        ends_on_failure: the first of them that fails ends the wait.
        needs_order: its end is looked up in the history even where nothing competes with it.
        awaited: tells the places of which one must end before the wait can, for a suspension.
        position: that of the end which releases it; None until that is known.
        owner: the branch that waits, or that started the task which does.
        is_withdrawn: it was cancelled in an earlier attempt, and ends only by that again.
        has_deadline: a cancel scope of the event loop may end it.
        is_started: its work may begin.
        runs: where its function runs just now: ``"loop"``, ``"thread"``, or nowhere.
        withdraws: the kind and label under which it is withdrawn; None where it is only left.
        outlives_race: it is not withdrawn for losing a race, as the handle of a child is not.
        extra: further places that are withdrawn with it.
    """

    __slots__ = (
        "awaited", "cancel", "ends_on_failure", "event", "extra", "has_deadline", "is_gone",
        "is_parked", "is_released", "is_started", "is_withdrawn", "missing", "needs_order",
        "outlives_race", "owner", "patience", "places", "position", "runs", "since", "withdraws",
    )  # fmt: skip

    def __init__(self, places: Sequence[str], owner: Branch, patience: Patience = "soon") -> None:
        self.places = places
        self.owner = owner
        self.patience = patience
        self.ends_on_failure = self.needs_order = self.outlives_race = False
        self.awaited: Callable[[], Sequence[str]] | None = None
        self.position: int | None = None
        self.is_withdrawn = self.has_deadline = self.is_started = False
        self.is_released = self.is_gone = self.is_parked = False
        self.runs = ""
        self.withdraws: tuple[str, str] | None = None
        self.extra: tuple[str, ...] = ()
        self.missing = 0
        self.since = 0.0
        self.event: Event | None = None
        self.cancel: Callable[[], object] | None = None


BRANCH: ContextVar[Branch | None] = ContextVar("mesh_branch", default=None)
"""For tasks that a handler starts by itself: the branch that started them."""
LANE: ContextVar[tuple[Branch, Callable[[], Branch]] | None] = ContextVar("mesh_lane", default=None)
"""The branch that runs a framework here, and what finds the lane that stands in for it."""
TASK_IN_LANE: ContextVar[tuple[Branch, Branch] | None] = ContextVar("mesh_lane_task", default=None)
"""For a task that a tool or a node has started: that lane, and where the task counts its steps."""
STEP: ContextVar[str] = ContextVar("mesh_step", default="")
"""The place of the function that runs as a step here."""
ON_REPEAT: ContextVar[tuple[Callable[[], None], ...]] = ContextVar("mesh_on_repeat", default=())
"""What `repeat_callbacks` calls, for each of a framework's callbacks that runs here."""


def repeat_callbacks() -> None:
    """Has replays call the callbacks that run here, because no record can do what they do now."""
    for notify in ON_REPEAT.get():
        notify()


class Race:
    """Branches side by side, of which some may be cancelled because another has ended."""

    is_over = False


RACE: ContextVar[Race | None] = ContextVar("mesh_race", default=None)


def branch_of(place: str, number: int) -> Branch:
    """Returns a branch that a step opens, by its number from 1."""
    return below(f"{place}.{number}")


def below(place: str) -> Branch:
    """Returns the branch whose steps stand below a place."""
    return Branch(f"{_short(place)}.")


def keyed(key: str) -> str:
    """Returns the place of a step that has a key."""
    return _short(f"={key}")


def once_more(place: str) -> str:
    """Returns the place of a keyed step that is asked for again after it was cancelled."""
    found = _AGAIN.search(place)
    return f"{first_try(place)}#a{int(found[1]) + 1 if found else 2}"


def first_try(place: str) -> str:
    """Returns the place that a repeated keyed step had at first."""
    return _AGAIN.sub("", place)


def named(name: str) -> str:
    """Returns the place of a named step, without the characters that structure a place."""
    return _short(":" + quote(name, safe=" /:=,").replace(".", "%2E"))


def is_in_lane(place: str) -> bool:
    """Returns whether a place belongs to a framework, whose replay may skip it."""
    return "@" in place and _LANE.search(place) is not None


def tasks_above(place: str) -> list[str]:
    """Returns the `Branch.place` of each asyncio task that a step is in, the outermost first."""
    if "+" not in place or place.startswith("="):
        return []
    return [place[: found.end() + 1] for found in _TASK.finditer(place)]


def is_fresh(place: str) -> bool:
    """Returns whether a place is that of a fresh call, or of the parts that were read from one."""
    return "!" in place and _FRESH.search(place) is not None


def is_added(place: str) -> bool:
    """Returns whether a place is a fresh call's, or one that the mesh adds for a step."""
    return _ADDED.search(place) is not None


def _short(place: str) -> str:
    if len(place) <= PLACE_MOST:
        return place
    if tasks_above(place):
        return _cut_in_task(place, PLACE_MOST)
    return f"{place[: PLACE_MOST - 25]}~{_digest(place)}"


def _cut_in_task(place: str, most: int) -> str:
    """Shortens a place inside a task, but keeps the mark of its lane."""
    return f"{place[: most - 27]}~{'.@' * is_in_lane(place)}{_digest(place)}"


def _digest(text: str) -> str:
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=12).hexdigest()
