# Made of async_strong.py by `make unasync`: change that one.
"""The strong part of the blackboard, for callers that wait: few keys, no conflicts.

What `board.put` writes is everywhere in time; what is written here is settled by a quorum of
the electors before the call returns, in one order for all (docs/protocols/voting.md). It costs
a few messages each time, and needs a quorum alive. Its keys are apart from the board's.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from mesh.local.board_requests import BoardAsked
from mesh.local.strong_requests import (
    TTL_S,
    Grant,
    Holding,
    Transaction,
    holding_asked,
    lease_asked,
    release_asked,
    renewal_asked,
    swap_asked,
    transaction_asked,
    value_asked,
)


class StrongBoard:
    """Compare-and-set, transactions and leases, for callers that wait."""

    def __init__(self, ask: Callable[[BoardAsked], Any]) -> None:
        """Takes what sends a request and has its answer."""
        self._ask = ask

    def get(self, key: str, default: Any = None) -> Any:
        """Returns a key's value. The read is linearisable: it sees all earlier committed writes."""
        return self._ask(value_asked(key, default))

    def compare_and_set(self, key: str, expected: Any, value: Any) -> bool:
        """Sets a key if it has the expected value, and returns whether it did.

        An `expected` of None means that the key must be absent. A `value` of None deletes the key.
        """
        return bool(self._ask(swap_asked(key, expected, value)))

    def transaction(
        self,
        *,
        checks: Mapping[str, Any] | None = None,
        writes: Mapping[str, Any] | None = None,
        reads: Iterable[str] = (),
        held: Iterable[Grant] = (),
    ) -> Transaction:
        """Checks, reads and writes several keys atomically.

        Args:
            checks: The values that keys must have for the transaction to apply. None means absent.
            writes: The values to write. None deletes a key.
            reads: The keys whose values to return, as they were before the writes.
            held: The leases that must still be valid for the transaction to apply.
        """
        done: Transaction = self._ask(transaction_asked(checks or {}, writes or {}, reads, held))
        return done

    def lease(self, name: str, *, ttl: float = TTL_S, holder: str = "") -> Grant | None:
        """Acquires a lease, or returns None if it is already held. `held` says by whom.

        The lease expires after `ttl` seconds. `holder` is a label that is shown to people.
        """
        grant: Grant | None = self._ask(lease_asked(name, ttl, holder))
        return grant

    def held(self, name: str) -> Holding | None:
        """Returns who holds a lease and for how much longer, or None if nobody holds it."""
        holding: Holding | None = self._ask(holding_asked(name))
        return holding

    def renew(self, grant: Grant, *, ttl: float = TTL_S) -> Grant | None:
        """Extends a lease and returns the new grant, or None if the lease has already ended."""
        renewed: Grant | None = self._ask(renewal_asked(grant, ttl))
        return renewed

    def release(self, grant: Grant) -> bool:
        """Releases a lease. Returns False if it had already ended."""
        return bool(self._ask(release_asked(grant)))
