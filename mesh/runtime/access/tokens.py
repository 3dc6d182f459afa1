"""Accepts access tokens at a peer, and ends their use when they no longer hold.

A token works only while its partition keeps confirming it. Each confirmation counts from when it
was asked for, so no delay or pause lets a token work for longer than `LEASE_NS` after its
revocation was committed. See docs/design/trust.md#access-tokens.
"""

from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from mesh.runtime.access.allowance import Allowance
from mesh.runtime.access.token_text import Bearer, verify_text
from protocols.errors import Refused
from protocols.identity import Keyring
from protocols.machine import SECOND_NS, Now
from protocols.tokens.proofs import INVALID, unauthorized
from protocols.tokens.requests import BATCH_TOKENS, CheckTokens, Standing, Standings
from protocols.tokens.rows import ACTIVE, REVOKED, UNKNOWN, partition_of_token
from protocols.trust import Trust

if TYPE_CHECKING:
    from mesh.runtime.local_server.leaders import LeaderClient

CHECK_S = 1.0
"""How often the tokens in use are checked."""
LEASE_NS = 10 * SECOND_NS
"""How long a token works without a new confirmation. This outlasts an ordinary failover."""
TOKENS_LIMIT = 4096
"""The different tokens that can be in use at one peer."""
REVOKED_REMEMBERED = 4096
"""The revoked tokens that are refused without asking their partitions again."""


class TokenHost(NamedTuple):
    """What the token services need of a real or simulated peer.

    Attributes:
        keyring: Verifies signatures. Neither it nor `entropy` may be one that is recorded.
        spawn: Starts a coroutine function in the background.
    """

    trust: Trust
    keyring: Keyring
    leaders: "LeaderClient"
    clock: Callable[[], Now]
    entropy: Callable[[int], bytes]
    sleep: Callable[[float], Coroutine[Any, Any, None]]
    spawn: Callable[[Callable[[], Coroutine[Any, Any, None]]], None]


class _Lease:
    """What this peer knows of one token, which all its uses share."""

    def __init__(self, host: TokenHost, bearer: Bearer, partition: int) -> None:
        self.host = host
        self.token, self.grant, self.proof = bearer
        self.partition = partition
        self.allowance = Allowance(self.grant.rate)
        self.state = ACTIVE
        self.confirmed_ns = host.clock().monotonic_ns - LEASE_NS
        self.uses: dict[TokenUse, Callable[[Refused], None]] = {}
        self.opening = 0

    def why_ended(self, now: Now) -> str:
        reason = self.token.why_ended(self.host.trust, now.wall_ns)
        return reason or ("" if self.state == ACTIVE else self.state)

    def refusal(self, now: Now) -> Refused | None:
        if reason := self.why_ended(now):
            return unauthorized(reason)
        return unconfirmed() if now.monotonic_ns >= self.confirmed_ns + LEASE_NS else None

    def enforce(self, now: Now) -> None:
        while self.uses and (refusal := self.refusal(now)) is not None:
            _, on_end = self.uses.popitem()
            on_end(refusal)


class TokenUse:
    """One connection's use of a token.

    Attributes:
        grant: What the token permits.
        proof: Shows other peers that an issuer has signed the grant. It is not the secret.
        only_looks: It names nothing with which to act, and was signed with that meaning.
    """

    def __init__(self, lease: _Lease) -> None:
        self._lease = lease
        self.grant = lease.grant
        self.proof = lease.proof
        self.only_looks = lease.token.description.is_exact and self.grant.names_no_action

    def charge(self, count: int = 1) -> None:
        """Check that the token is still valid, and charge `count` (maybe 0) to its rate limit.

        Raises:
            Refused: RateLimited; or Unauthorized or Unavailable, even before `on_end` is called.
        """
        now = self._lease.host.clock()
        if (refusal := self._lease.refusal(now)) is not None:
            raise refusal
        self._lease.allowance.charge(count, now)

    def close(self) -> None:
        """Stop using the token, without calling `on_end`. Closing it again does nothing."""
        self._lease.uses.pop(self, None)


class TokenService:
    """Verifies tokens, and keeps confirming those in use with their partitions.

    While no token is in use, it does nothing.
    """

    def __init__(self, host: TokenHost) -> None:
        self.host = host
        self._leases: dict[str, _Lease] = {}
        self._revoked: dict[str, None] = {}
        self._being_asked: set[int] = set()
        self._is_watching = False

    async def open(
        self, text: str, on_end: Callable[[Refused], None], *, by_worker: bool = False
    ) -> TokenUse:
        """Verify a token and start using it. `on_end` is called once if it ends while in use.

        Raises:
            Refused: Unauthorized; Unavailable if its partition does not answer; or Busy.
        """
        host = self.host
        bearer = verify_text(text, host.trust, host.keyring)
        if by_worker != isinstance(bearer.grant.workers, tuple):
            raise unauthorized(INVALID)
        reason = bearer.token.why_ended(host.trust, host.clock().wall_ns)
        if reason or bearer.token.id in self._revoked:
            raise unauthorized(reason or REVOKED)
        lease = self._lease_of(bearer, await host.leaders.count())
        lease.opening += 1
        try:
            if lease.state != ACTIVE or self._is_stale(lease):
                await self._check(lease.partition, [lease])
            if self._is_stale(lease):  # The answer has waited for an election.
                await self._check(lease.partition, [lease])
        except Refused:
            raise unconfirmed() from None
        finally:
            lease.opening -= 1
        use = TokenUse(lease)
        use.charge(0)
        lease.uses[use] = on_end
        return use

    def revoked(self, token: str) -> None:
        """End the uses of a token whose revocation has been committed."""
        self._revoked[token] = None
        if len(self._revoked) > REVOKED_REMEMBERED:
            del self._revoked[next(iter(self._revoked))]
        if (lease := self._leases.get(token)) is not None:
            lease.state = REVOKED
            lease.enforce(self.host.clock())

    def _is_stale(self, lease: _Lease) -> bool:
        return self.host.clock().monotonic_ns - lease.confirmed_ns > LEASE_NS // 2

    def _lease_of(self, bearer: Bearer, partitions: int) -> _Lease:
        key = bearer.token.id
        if key not in self._leases:
            if len(self._leases) >= TOKENS_LIMIT:
                text = f"{TOKENS_LIMIT} tokens are in use at this peer; try again, or at another"
                raise Refused("Busy", text, SECOND_NS)
            self._leases[key] = _Lease(self.host, bearer, partition_of_token(key, partitions))
        if not self._is_watching:
            self._is_watching = True
            self.host.spawn(self._watch)
        return self._leases[key]

    async def _watch(self) -> None:
        """Check the tokens in use. A partition that does not answer holds up no other."""
        while self._leases:
            await self.host.sleep(CHECK_S)
            now, due = self.host.clock(), dict[int, list[_Lease]]()
            for key, lease in tuple(self._leases.items()):
                lease.enforce(now)
                must_report = not (lease.allowance.is_reported or lease.why_ended(now))
                if not (lease.uses or lease.opening or must_report):
                    del self._leases[key]
                elif lease.partition not in self._being_asked:
                    due.setdefault(lease.partition, []).append(lease)
            for partition, leases in due.items():
                self._being_asked.add(partition)
                self.host.spawn(partial(self._renew, partition, leases))
        self._is_watching = False

    async def _renew(self, partition: int, leases: list[_Lease]) -> None:
        with suppress(Refused):  # The next round asks again, and meanwhile the leases run out.
            for at in range(0, len(leases), BATCH_TOKENS):
                await self._check(partition, leases[at : at + BATCH_TOKENS])
        self._being_asked.remove(partition)

    async def _check(self, partition: int, leases: list[_Lease]) -> None:
        host = self.host
        asked_ns = host.clock().monotonic_ns
        usage = {each.token.id: each.allowance.report(host.entropy, asked_ns) for each in leases}
        answer = await host.leaders.ask(partition, CheckTokens(usage), Standings, is_write=False)
        now = host.clock()
        for key, lease in zip(usage, leases, strict=True):
            standing = answer.tokens.get(key, Standing(UNKNOWN))
            lease.allowance.learn(usage[key], asked_ns + standing.refill_ns)
            if standing.state == REVOKED:
                self.revoked(key)
            if asked_ns >= lease.confirmed_ns:
                lease.confirmed_ns = asked_ns
                lease.state = REVOKED if lease.state == REVOKED else standing.state
                lease.enforce(now)


def unconfirmed() -> Refused:
    """Return the retryable refusal for a token that its partition cannot confirm just now."""
    text = (
        "the token cannot be confirmed without a majority of its partition's replicas, and this "
        "peer gets no confirmation from them: try again, or have the missing peers started"
    )
    return Refused("Unavailable", text, SECOND_NS)
