"""The register of a concurrency limit: who holds its permits, and who gets the next ones.

Every leader decides by the same rule on the same ledger, so they agree on who is next. The rule is
the queue's: priority, then the share that was served longest ago, then depth, weight and age. One
permit in `AGEING` goes to a lower priority.
"""

from collections import deque
from collections.abc import Iterable
from typing import Annotated, NamedTuple

import msgspec

from protocols.limits.messages import REGISTER_BYTES
from protocols.signals import AGEING
from protocols.tasks.messages import PARTITIONS_LIMIT
from protocols.tasks.rows.tables import decoded
from protocols.wire import CountField, encode

SHOWN_LIMIT = 16
"""How many of its next waiters a leader enters into the ledger."""
SERVED_LIMIT = 64
"""How many of the latest shares are remembered. Any other counts as never served."""
SHARE_BYTES = 4

_Share = Annotated[bytes, msgspec.Meta(max_length=SHARE_BYTES)]


class Waiter(NamedTuple):
    """The sort key of a task that waits for a permit under a concurrency limit.

    Priority, depth and weight are negated, so that higher values sort first.
    """

    priority: int
    share: _Share
    depth: int
    weight: int
    accepted_wall: int


class Entry(msgspec.Struct, array_like=True):
    """One partition's part of a concurrency limit's register: its permits and its waiting tasks.

    Attributes:
        term: The term of the leader that wrote this entry.
        held: At least as many permits as the partition's tasks hold.
        called_ms: When another leader first left a permit for one of the `waiters`, or 0.
    """

    term: CountField
    held: Annotated[int, msgspec.Meta(ge=0, lt=2**16)]
    waiters: list[Waiter]
    called_ms: CountField = 0


class Ledger(msgspec.Struct, array_like=True):
    """The value of a concurrency limit's register: the permits and waiters of each partition.

    Attributes:
        limit: The limit, as the last leader with waiting tasks knew it.
        entries: By partition.
        served: The submitters that got the latest permits, the last one last.
        passed: How many permits have been granted in a row while lower priorities were waiting.
    """

    limit: CountField = 0
    entries: dict[Annotated[int, msgspec.Meta(ge=0, lt=PARTITIONS_LIMIT)], Entry] = {}
    served: Annotated[tuple[_Share, ...], msgspec.Meta(max_length=SERVED_LIMIT)] = ()
    passed: Annotated[int, msgspec.Meta(ge=0, lt=AGEING)] = 0

    @property
    def free(self) -> int:
        """How many permits nobody holds."""
        return max(0, self.limit - sum([entry.held for entry in self.entries.values()]))

    def serve(self, waiter: Waiter, is_passing: bool) -> None:
        """Record that a waiter got a permit. `is_passing` says that a lower priority waits on."""
        others = [share for share in self.served if share != waiter.share]
        self.served = (*others, waiter.share)[-SERVED_LIMIT:]
        self.passed = min(self.passed + 1, AGEING - 1) if is_passing else 0

    def encoded(self) -> bytes | None:
        """Return the register's value, with as many waiters as fit, or None if it is unused."""
        for most in (SHOWN_LIMIT, SHOWN_LIMIT // 4, 1, 0):
            for entry in self.entries.values():
                del entry.waiters[most:]
            self.entries = {n: e for n, e in sorted(self.entries.items()) if e.held or e.waiters}
            if len(encode(self)) <= REGISTER_BYTES:
                break
        return encode(self) if self.entries else None


def ledger_of(value: bytes | None) -> Ledger:
    """Decode a concurrency limit's register. A missing or invalid value gives an empty ledger."""
    return decoded(value, Ledger, Ledger())


class Candidate(NamedTuple):
    """A task that waits for a permit. `arrival` is its number at its own leader, or else 0."""

    waiter: Waiter
    partition: int
    arrival: int = 0


def in_order(
    ledger: Ledger, candidates: Iterable[Candidate], most: int
) -> list[tuple[Candidate, bool]]:
    """Return up to `most` candidates in the order in which they get permits.

    Each comes with a flag that says whether it passes over a waiter of lower priority.
    """
    lines: dict[tuple[int, bytes], deque[Candidate]] = {}
    for each in sorted(candidates):
        lines.setdefault(each.waiter[:2], deque()).append(each)
    state = Ledger(served=ledger.served, passed=ledger.passed)
    found: list[tuple[Candidate, bool]] = []
    while lines and len(found) < most:
        heads = [line[0] for line in lines.values()]
        top = heads[0].waiter.priority
        lower = [each for each in heads if each.waiter.priority != top]
        if lower and state.passed == AGEING - 1:
            first = min([(each.waiter.accepted_wall, each) for each in lower])[-1]
        else:
            when = {share: at for at, share in enumerate(state.served)}
            equal = heads[: len(heads) - len(lower)]
            first = min([(when.get(e.waiter.share, -1), e.waiter[2:], e) for e in equal])[-1]
        is_passing = bool(lower) and first.waiter.priority == top
        state.serve(first.waiter, is_passing)
        found.append((first, is_passing))
        lines[first.waiter[:2]].popleft()
        if not lines[first.waiter[:2]]:
            del lines[first.waiter[:2]]
    return found
