"""Completes a member's version vector with the retired chains that it names by hash (`retirement`).

    a vector arrives --this peer has all its lists--> it is handled, as if it had listed them
        '--it lacks some--> the vector waits, and `AskRetired` fetches them from its sender

A list is taken for its hash alone, wherever it has come from. So a completed vector is what
its author has stated or signed, and counts exactly as much as one that lists everything.

Nothing here is repeated by a timer. If an answer is lost, the member's next vector takes the place
of the one that waits, and asks for the lists that are still missing.

Invariants:
    board-lists-bounded: The members whose vectors wait are limited, and so are the lists of each.
"""

import random
from collections.abc import Callable, Collection, Iterator
from operator import attrgetter
from typing import NamedTuple, TypeVar

import msgspec

from protocols.blackboard.log.retirement import RecentLists, Retirement, entries_of, name_of
from protocols.blackboard.log.version_vectors import Reach, Retired
from protocols.blackboard.messages import (
    LISTS_PER_MESSAGE_LIMIT,
    AskRetired,
    BoardDigest,
    Frontier,
    RetiredShown,
)
from protocols.blackboard.parameters import DELTA_BYTES, KEPT_CHAINS_LIMIT, BoardParameters
from protocols.errors import Malformed
from protocols.machine import Instant, Now
from protocols.neighbours import Overlay
from protocols.outbox import Outbox

DIGEST, ANSWER, STATEMENT, PROPOSAL = "digest", "answer", "statement", "proposal"
"""What a vector is part of. One of each kind can wait for each member."""
FETCHES_LIMIT = 16
"""The most members apart from the neighbours whose vectors wait. The oldest makes room."""
FETCHED_BYTES_LIMIT = 16 * 1024 * 1024
"""The most bytes of lists that one member's waiting vectors may name."""
_Said = TypeVar("_Said", BoardDigest, Frontier)


class Completion(NamedTuple):
    """The entries that a vector and its floor had left out, and the lists that have them."""

    vector: tuple[Reach, ...] = ()
    floor: tuple[Reach, ...] = ()
    lists: dict[bytes, bytes] = {}  # noqa: RUF012 - nobody changes it

    def applied_to(self, said: _Said) -> _Said:
        """Return a digest or a statement whose vector and floor also list these entries."""
        if not (self.vector or self.floor):
            return said
        vector = sorted((*said.vector, *self.vector), key=attrgetter("writer", "generation"))
        return msgspec.structs.replace(said, vector=tuple(vector), floor=said.floor + self.floor)


Then = Callable[[Completion, Now], None]


class _Fetch(msgspec.Struct):
    ask_at: Instant
    pause_ns: int
    waiting: dict[str, tuple[tuple[Retired, ...], Then]] = {}
    lists: dict[bytes, bytes] = {}
    asked: frozenset[bytes] = frozenset()


class RetiredLists:
    """Fetches the lists of retired chains in which a member differs, and sends this peer's own.

    Attributes:
        of_proposal: The lists of the newest proposal, which this peer passes on with it.
    """

    def __init__(
        self,
        parameters: BoardParameters,
        rng: random.Random,
        retirement: Retirement,
        members: Collection[bytes],
        overlay: Overlay,
        outbox: Outbox,
    ) -> None:
        self._parameters = parameters
        self._rng = rng
        self._retirement = retirement
        self._members = members
        self._overlay = overlay
        self._outbox = outbox
        self.of_proposal: dict[bytes, bytes] = {}
        self._fetches: dict[bytes, _Fetch] = {}
        self._fetched = RecentLists()
        """Members mostly name the same lists, so each is usually fetched only once."""

    def complete(
        self, link: bytes, kind: str, retired: tuple[Retired, ...], then: Then, now: Now
    ) -> None:
        """Call `then` with the retired chains of a vector from `link`, now or once they have come.

        Digests and answers are only compared with this peer's vector. So their completion leaves
        out the writers of whose retired chains this peer knows exactly the same ops.
        """
        if not retired:
            then(Completion(), now)
            return
        fetch = self._fetches.get(link)
        needed, lists, missing = self._gather(kind, retired, fetch.lists if fetch else {})
        if missing:
            if link in self._members:
                fetch = fetch or self._begin_fetch(link, now.monotonic_ns)
                fetch.waiting[kind] = retired, then
                self._ask(link, fetch, missing, now.monotonic_ns)
            return
        if fetch is not None:
            fetch.waiting.pop(kind, None)
            if not fetch.waiting:
                del self._fetches[link]
        try:
            vector = _entries([(each, lists[each.known]) for each in needed if each.known])
            floor = _entries([(each, lists[each.floor]) for each in needed if each.floor])
        except Malformed as error:
            self._outbox.blame(link, str(error))
            return
        then(Completion(vector, floor, lists), now)

    def _gather(
        self, kind: str, retired: tuple[Retired, ...], fetched: dict[bytes, bytes]
    ) -> tuple[list[Retired], dict[bytes, bytes], list[bytes]]:
        """Return the entries to complete, the lists for them that are here, and the other names."""
        needed, lists, missing = [], {}, []
        for each in {it.writer: it for it in retired}.values():
            own = self._retirement.earlier(each.writer, each.before)
            if kind in (DIGEST, ANSWER) and own.retired.known == each.known:
                continue
            needed.append(each)
            for name in filter(None, dict.fromkeys((each.known, each.floor))):
                if found := own.lists.get(name) or fetched.get(name) or self._find(name):
                    lists[name] = found
                else:
                    missing.append(name)
        return needed, lists, missing

    def _find(self, name: bytes) -> bytes | None:
        found = self._retirement.find(name) or self.of_proposal.get(name)
        return found or self._fetched.by_name.get(name)

    def _begin_fetch(self, link: bytes, at: Instant) -> _Fetch:
        neighbours = self._overlay.neighbours()
        distant = [peer for peer in (*self._fetches, link) if peer not in neighbours]
        for peer in distant[:-FETCHES_LIMIT]:
            del self._fetches[peer]
        fetch = self._fetches[link] = _Fetch(at, self._parameters.sync_interval_ns)
        return fetch

    def _ask(self, link: bytes, fetch: _Fetch, missing: list[bytes], at: Instant) -> None:
        if fetch.ask_at <= at:
            fetch.ask_at = at + fetch.pause_ns
            fetch.pause_ns = min(2 * fetch.pause_ns, self._parameters.sync_rest_ns)
            # In a random order, members that are asked at the same time send different lists.
            names = self._rng.sample(missing, min(len(missing), LISTS_PER_MESSAGE_LIMIT))
            fetch.asked = frozenset(names)
            self._outbox.send(link, AskRetired(tuple(names)))

    def answer(self, link: bytes, ask: AskRetired) -> None:
        """Send a member as many of the lists that it has asked for as fit a message."""
        found, size = [], 0
        for name in ask.names if link in self._members else ():
            if size < DELTA_BYTES and (encoded := self._find(name)):
                found.append(encoded)
                size += len(encoded)
        if found:
            self._outbox.send(link, RetiredShown(tuple(found)))

    def take(self, link: bytes, shown: RetiredShown, now: Now) -> None:
        """Keep the lists that were asked for, and handle the vectors that lack no others."""
        if (fetch := self._fetches.get(link)) is None:
            return
        got = {name: each for each in shown.lists if (name := name_of(each)) in fetch.asked}
        if not got:
            return
        self._fetched.add(got)
        kept = fetch.lists | got
        fetch.lists = {name: kept[name] for name in _names_in(fetch) if name in kept}
        if sum(map(len, fetch.lists.values())) > FETCHED_BYTES_LIMIT:
            del self._fetches[link]
            self._outbox.blame(link, "its lists of retired chains are too large")
            return
        fetch.ask_at, fetch.pause_ns = now.monotonic_ns, self._parameters.sync_interval_ns
        fetch.asked = frozenset()
        for kind, (retired, then) in list(fetch.waiting.items()):
            self.complete(link, kind, retired, then, now)

    def member_down(self, peer: bytes) -> None:
        """Drop the waiting vectors of a member that is gone."""
        self._fetches.pop(peer, None)

    def check(self) -> None:
        """Assert the invariant stated in the module docstring."""
        for peer, fetch in self._fetches.items():
            size = sum(map(len, fetch.lists.values()))
            assert peer in self._members and size <= FETCHED_BYTES_LIMIT, "board-lists-bounded"


def _names_in(fetch: _Fetch) -> Iterator[bytes]:
    for retired, _ in fetch.waiting.values():
        for each in retired:
            yield from (each.known, each.floor)


def _entries(lists: list[tuple[Retired, bytes]]) -> tuple[Reach, ...]:
    found: list[Reach] = []
    for retired, encoded in lists:
        found += entries_of(retired, encoded)
        if len(found) > KEPT_CHAINS_LIMIT:
            raise Malformed("a vector names more retired chains than a peer can have")
    return tuple(found)
