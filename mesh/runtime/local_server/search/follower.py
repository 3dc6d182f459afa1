"""Brings the search index up to date with the blackboard, in bounded portions.

A write does nothing for the index. The follower keeps a position in the blackboard's order of
changes, and reads on from there. If it has none, as after a restart, it first compares the marks
of all keys with those in the index. That finds every difference, whichever side is the newer.
A mark also covers how the key's policy has its text read, so a policy that changes has the keys
under its prefix compared.
"""

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain, islice
from typing import Protocol, TypeVar

from mesh.runtime.local_server.search.contents import checksum
from mesh.runtime.local_server.search.index import Change, SearchIndex
from mesh.runtime.local_server.search.words import DEFAULT, Style, style_of
from protocols.blackboard.blackboard import Blackboard
from protocols.blackboard.log.partial_groups import Group
from protocols.blackboard.values.replica import POLICIES_PREFIX

T = TypeVar("T")

SLICE_KEYS, SLICE_BYTES = 512, 2 * 1024 * 1024
"""What is read in one turn of the event loop."""
SLICES = 8
"""How many slices are read before the index takes them. Reading is the quicker part, so this lets
a search reach the end of the changes while writes arrive as fast as the index can take them."""
COMPARED_KEYS = 1024
UNTAKEN_LIMIT = 1024
"""A search looks through this many changes for one that concerns it."""
CLOCK_STEP_MS = 1000
"""If the clock goes back further, expired entries may have returned."""


class Runner(Protocol):
    """Runs the index's blocking jobs so that they do not hold up the event loop."""

    async def run(self, job: Callable[[], T]) -> T:
        """Returns the result of a blocking job, which is never abandoned once it has begun."""

    async def pause(self) -> None:
        """Yield to the event loop, so that the peer's other work can run."""


class Follower:
    """Applies the blackboard's changes to one search index.

    It has one caller at a time, who may be cancelled at any point.
    """

    def __init__(
        self, board: Blackboard, index: SearchIndex, wall_ms: Callable[[], int], runner: Runner
    ) -> None:
        self._board = board
        self._index = index
        self._wall_ms = wall_ms
        self._runner = runner
        self._generation = 0
        self._position = 0
        self._latest_ms = 0
        self._uncompared: deque[tuple[str, str]] = deque()
        """The prefixes under which marks may differ, each with the key that was compared last."""
        self._stale: deque[str] = deque()
        """Keys to read although the order of changes may not name them."""
        self._read: dict[str, Change] = {}
        self._slices = 0
        self.partial_group: Group | None = None

    @property
    def lag(self) -> int:
        """The number of the blackboard's changes that this follower has not read yet."""
        return self._board.replica.position - self._position

    def has_all_under(self, prefixes: tuple[str, ...]) -> bool:
        """Return whether the index, which must be idle, has all changes under these prefixes.

        The answer is also False if that cannot be told cheaply, as when many changes are unread.
        """
        expired = self._index.expired(self._wall_ms())
        if expired is None or self._uncompared or self._could_miss() or not self._index.is_intact():
            return False
        changed = list(islice(self._board.changed_after(self._position), UNTAKEN_LIMIT))
        untaken = chain(expired, self._stale, self._read, (key for key, _ in changed))
        watched = (*prefixes, POLICIES_PREFIX)
        return len(changed) < UNTAKEN_LIMIT and not any(key.startswith(watched) for key in untaken)

    async def settle(self) -> None:
        """Makes the index equal to the blackboard as it is at one instant during this call."""
        begun_ms = self._wall_ms()
        while True:
            wall_ms = min(begun_ms, self._wall_ms())
            outdated = await self._runner.run(partial(self._outdated, wall_ms))
            self._stale = deque(dict.fromkeys([*self._stale, *outdated]))
            while not await self.advance(SLICES):
                pass
            if len(outdated) < COMPARED_KEYS:
                return

    async def advance(self, slices: int) -> bool:
        """Index up to `slices` batches of changes, and return whether the open index is current."""
        is_complete = False
        while self._slices < slices:
            self._check_position()
            if self._stale:
                for _ in range(self._read_slice(list(islice(self._stale, SLICE_KEYS)))):
                    self._stale.popleft()
            elif self._uncompared:
                await self._compare()
            elif is_complete := self._read_changes() and not (self._uncompared or self._stale):
                break
            self._slices += 1
            await self._runner.pause()
        if self._read:
            await self._runner.run(partial(self._index.take, list(self._read.values())))
        self._read, self._slices = {}, 0
        return is_complete

    def _outdated(self, wall_ms: int) -> list[str]:
        self._index.open()
        return self._index.outdated(wall_ms, COMPARED_KEYS)

    def _could_miss(self) -> bool:
        """Returns whether reading on from the position could miss a change."""
        return (
            self._generation != self._index.generation
            or not self._board.tells_all_after(self._position)
            or self._wall_ms() + self._board.ahead_ms < self._latest_ms - CLOCK_STEP_MS
        )

    def _check_position(self) -> None:
        if self._could_miss():
            self._generation, self._position = self._index.generation, self._board.replica.position
            self._stale += self._read
            self._uncompared, self._read, self._latest_ms = deque([("", "")]), {}, 0
        self._latest_ms = max(self._latest_ms, self._wall_ms() + self._board.ahead_ms)

    async def _compare(self) -> None:
        prefix, after = self._uncompared[0]
        indexed = await self._runner.run(partial(self._index.marks, after, COMPARED_KEYS, prefix))
        marks, wall_ms = self._board.replica.marks(after, COMPARED_KEYS, prefix), self._wall_ms()
        actual = {key: _styled(mark, self._style(key, wall_ms)) for key, mark in marks}
        ends = [max(side) for side in (indexed, actual) if len(side) == COMPARED_KEYS]
        self._uncompared.popleft()
        if (end := min(ends, default=None)) is not None:
            self._uncompared.appendleft((prefix, end))
        indexed |= {key: self._read[key].mark for key in actual.keys() & self._read.keys()}
        differing = {key for key, _ in indexed.items() ^ actual.items()}
        if prefix:  # A deleted policy always differs, and may cover itself.
            differing = {key for key in differing if not key.startswith(POLICIES_PREFIX)}
        self._stale += sorted(key for key in differing if end is None or key <= end)

    def _style(self, key: str, wall_ms: int) -> Style:
        policy = None if key.startswith(POLICIES_PREFIX) else self._board.policy_for(key, wall_ms)
        return DEFAULT if policy is None else style_of(policy.text_fields, policy.language)

    def _read_changes(self) -> bool:
        """Reads a slice of the changes, and returns whether there are no more."""
        changed = list(islice(self._board.changed_after(self._position), SLICE_KEYS + 1))
        count = self._read_slice(key for key, _ in changed)
        is_complete = count == len(changed)
        self._position = self._board.replica.position if is_complete else changed[count - 1][1]
        if is_complete:
            self.partial_group = self._board.partial_group()
        return is_complete

    def _read_slice(self, keys: Iterable[str]) -> int:
        """Reads the first of some keys, and returns how many."""
        wall_ms, count, size = self._wall_ms(), 0, 0
        for key in keys:
            entry = self._board.read(key, wall_ms)
            style = self._style(key, wall_ms)
            mark = 0 if entry is None else _styled(self._board.replica.mark(key), style)
            self._read[key] = Change(key, entry, mark, wall_ms, style)
            if key.startswith(POLICIES_PREFIX):
                self._compare_under(key.removeprefix(POLICIES_PREFIX).removesuffix("/"))
            count, size = count + 1, size + (0 if entry is None else entry.size)
            if count == SLICE_KEYS or size >= SLICE_BYTES:
                break
        return count

    def _compare_under(self, prefix: str) -> None:
        """Has the keys compared that a policy covers. Policies themselves have no style."""
        self._uncompared.append((f"{prefix}/", f"{prefix}/"))
        if "/" in prefix and not prefix.startswith(POLICIES_PREFIX):
            self._stale.append(prefix)


def _styled(mark: int, style: Style) -> int:
    return mark if style == DEFAULT else mark ^ checksum(ascii(style).encode())
