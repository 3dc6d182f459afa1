# Made of mesh/local/api/async_strong.py by `make unasync`: change that one.
"""The strongly consistent part of the blackboard, for synchronous code.

A write with `board.put` reaches all peers eventually. A write here is committed by a quorum of the
electors before the call returns, in the same order for all peers (docs/internals/voting.md). Each
call costs a few messages and needs a live quorum, so use it for few keys. These keys are separate
from those of the ordinary blackboard.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from mesh.local.requests.board_requests import BoardAsked
from mesh.local.requests.strong_requests import (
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
    """A strongly consistent key-value store, for synchronous code.

    It offers compare-and-set, transactions and leases.
    """

    def __init__(self, ask: Callable[[BoardAsked], Any]) -> None:
        """Takes the function that sends a request and returns its reply."""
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
        """Acquires a lease (a lock that expires) and returns its `Grant`, or None if it is taken.

        The lease expires after `ttl` seconds. `holder` is a label that is shown to people. Call
        `held` to find out who has a lease.
        """
        grant: Grant | None = self._ask(lease_asked(name, ttl, holder))
        return grant

    def held(self, name: str) -> Holding | None:
        """Returns who holds a lease and for how much longer, or None if nobody holds it."""
        holding: Holding | None = self._ask(holding_asked(name))
        return holding

    def renew(self, grant: Grant, *, ttl: float = TTL_S) -> Grant | None:
        """Extends a lease to `ttl` seconds from now, and returns the new `Grant`.

        It returns None if the lease has already ended.
        """
        renewed: Grant | None = self._ask(renewal_asked(grant, ttl))
        return renewed

    def release(self, grant: Grant) -> bool:
        """Releases a lease. Returns False if it had already ended."""
        return bool(self._ask(release_asked(grant)))
