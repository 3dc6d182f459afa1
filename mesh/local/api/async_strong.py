"""The strongly consistent part of the blackboard, for coroutines.

A write with `board.put` reaches all peers eventually. A write here is committed by a quorum of the
electors before the call returns, in the same order for all peers (docs/design/voting.md). Each
call costs a few messages and needs a live quorum, so use it for few keys. These keys are separate
from those of the ordinary blackboard.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any

from mesh.local.parsing.durations import Duration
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


class AsyncStrongBoard:
    """A strongly consistent key-value store, for coroutines.

    It offers compare-and-set, transactions and leases.

    It is ``board.strong``. A quorum of the electors commits every call before it returns.

    These calls, `decide` and changes of the electorate can be `Refused` with the following kinds.
    Nothing has changed, except with `OutcomeUnknown` and `Unknown`.

    - `NoQuorum` (`strong`, `decide`): too few electors are alive, or the request was not committed
      within 15 s and has been withdrawn.
    - `OutcomeUnknown` (`strong`): too few electors answered within 15 s, and the request may still
      be committed. Read the value back, as docs/build/decide.md shows. `mesh board strong` has
      status 4.
    - `Unknown` (`strong`): the request has either been applied or never will be. The electors that
      knew its outcome have since restarted or caught up from a snapshot. Read the value back.
    - `Full` (`strong`): there is no room for another lease: delete what is not needed. A
      transaction reports this in its `reason` instead. A token's principal has a limit of its own.
    - `Reserved` (`strong`): the lease's name starts with `tasks/`, which is reserved for exclusive
      tasks.
    - `WritesMissing` (`strong`): this peer lacks what a lease's last holder has written to the
      blackboard. The lease stays free, so try again.
    - `TooLarge` (`strong`, `decide`): a value over 8 KiB, a request over 16 KiB or 64 parts; an
      input over 48 KiB.
    - `InvalidInput` (`strong`, `decide`, `electors`): a name, a duration or an input is not valid.
    - `InvalidBallot` (`decide`): the rule, the number of voters or the options are not valid, or
      the voters are not `distinct`.
    - `UnknownSkill` (`decide`): no live peer hosts the skill.
    - `NoHost` (`decide`): only in a workflow: the skill is known, but the peers that host it did
      not come back before the `deadline`.
    - `NoDecision` (`decide`): the vote's deadline passed, or too many electors died during the
      vote, so there is no certificate.
    - `Busy` (`strong`, `decide`): too many requests are in progress, or the peer has not caught up;
      `retry_after` says when to ask again.
    - `NoElectorate` (`strong`, `decide`, `electors`): this mesh has no electors yet, this peer has
      not heard of them, or the proposed list of electors is not signed by the root key.
    - `StaleElectorate` (`electors`): another change of the electorate was committed after this list
      was signed.
    """

    def __init__(self, ask: Callable[[BoardAsked], Awaitable[Any]]) -> None:
        """`ask` sends a request to the peer and returns the reply."""
        self._ask = ask

    async def get(self, key: str, default: Any = None) -> Any:
        """Returns a key's value. The read is linearisable: it sees all earlier committed writes."""
        return await self._ask(value_asked(key, default))

    async def compare_and_set(self, key: str, expected: Any, value: Any) -> bool:
        """Sets a key if it has the expected value, and returns whether it did.

        An `expected` of None means that the key must be absent. A `value` of None deletes the key.
        """
        return bool(await self._ask(swap_asked(key, expected, value)))

    async def transaction(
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
        done: Transaction = await self._ask(
            transaction_asked(checks or {}, writes or {}, reads, held)
        )
        return done

    async def lease(self, name: str, *, ttl: Duration = TTL_S, holder: str = "") -> Grant | None:
        """Acquires a lease (a lock that expires) and returns its `Grant`, or None if it is taken.

        The lease expires after `ttl`. `holder` is a label that is shown to people. Call
        `held` to find out who has a lease.

        Raises:
            Refused: ``WritesMissing``: what the last holder wrote to the blackboard has not reached
                this peer in 5 s, or in half of `ttl`. The lease stays free, so you can try again.
        """
        grant: Grant | None = await self._ask(lease_asked(name, ttl, holder))
        return grant

    async def held(self, name: str) -> Holding | None:
        """Returns who holds a lease and for how much longer, or None if nobody holds it."""
        holding: Holding | None = await self._ask(holding_asked(name))
        return holding

    async def renew(self, grant: Grant, *, ttl: Duration | None = None) -> Grant | None:
        """Extends a lease to `ttl` from now, and returns the new `Grant`.

        The default is the grant's own `ttl`. It returns None if the lease has already ended.
        """
        renewed: Grant | None = await self._ask(renewal_asked(grant, ttl))
        return renewed

    async def release(self, grant: Grant) -> bool:
        """Releases a lease. Returns False if it had already ended."""
        return bool(await self._ask(release_asked(grant)))
