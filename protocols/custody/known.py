"""Who keeps which shard, as this peer was told, and whom it believes.

A shard's own peer is believed, and whoever one that is believed named as a holder lately, but never
with a lower term. Where
nothing is known, and the shard's own peer is not there to ask, a member is believed that another
one names as a holder; and so it is by a peer that has nothing of its own shard. What one alone
says is remembered as a claim.

Invariants:
    bounded-shards: so many shards are remembered at most.
"""

from collections.abc import Iterable, Iterator

from protocols.custody.messages import ShardTold
from protocols.custody.parameters import MEMBERS_LIMIT
from protocols.custody.records import KnownRecord
from protocols.signals import CustodianKnown

CLAIMANTS_LIMIT = 16
"""Members whose claims to one shard are remembered."""

NAMED_LIMIT = 12
"""Holders that are remembered of one shard, with those that were replaced."""


class Known:
    """What is known of shards."""

    def __init__(self) -> None:
        self._shards: dict[bytes, CustodianKnown] = {}
        self._named: dict[bytes, dict[bytes, None]] = {}
        """By shard: whom those name as holders that are believed; the first named makes room."""
        self._claims: dict[bytes, dict[bytes, ShardTold]] = {}
        """By shard: what those say that are not believed alone."""

    def of(self, shard: bytes) -> CustodianKnown | None:
        """What is known of one."""
        return self._shards.get(shard)

    def all(self) -> Iterator[CustodianKnown]:
        """What is known of each."""
        yield from self._shards.values()

    def is_holder(self, peer: bytes, shard: bytes) -> bool:
        """Whether a peer may speak of a shard."""
        return peer == shard or peer in self._named.get(shard, ())

    def is_claimed(self, shard: bytes) -> bool:
        """Whether somebody, who is not believed alone, knows holders of a shard."""
        return shard in self._claims

    def claim(self, link: bytes, told: ShardTold) -> None:
        """Remembers what somebody says who is not believed alone."""
        claims = self._claims.pop(told.shard, {})
        self._claims[told.shard] = claims
        if len(self._claims) > MEMBERS_LIMIT:
            del self._claims[next(iter(self._claims))]
        if link in claims or len(claims) < CLAIMANTS_LIMIT:
            claims[link] = told

    def is_named(self, peer: bytes, shard: bytes) -> bool:
        """Whether another member names a peer as a holder."""
        claims = self._claims.get(shard, {})
        return any(peer in told.holders for claimant, told in claims.items() if claimant != peer)

    def of_own(self, shard: bytes) -> tuple[int, set[bytes]]:
        """The newest term of a shard that anybody speaks of, and all that are said to hold it."""
        known, claims = self._shards.get(shard), self._claims.get(shard, {}).values()
        terms = [*(told.term for told in claims), 0 if known is None else known.term]
        return max(terms), {
            *self._named.get(shard, ()),
            *(p for told in claims for p in told.holders),
        }

    def name(self, shard: bytes, holders: Iterable[bytes]) -> None:
        """Somebody who is believed says that these hold a shard."""
        named = self._named.setdefault(shard, {})
        for peer in holders:
            named.pop(peer, None)
            named[peer] = None
        while len(named) > NAMED_LIMIT:
            del named[next(iter(named))]
        if len(self._named) > MEMBERS_LIMIT:
            del self._named[next(iter(self._named))]

    def put(self, known: CustodianKnown) -> tuple[bool, bool]:
        """Remembers what is known now: whether that is news, and whether others hold it."""
        before = self._shards.get(known.shard)
        if before == known:
            return False, False
        self._claims.pop(known.shard, None)
        self.name(known.shard, known.holders)
        self._shards[known.shard] = known
        if len(self._shards) > MEMBERS_LIMIT:
            del self._shards[next(iter(self._shards))]
        said = None if before is None else (before.term, before.holders)
        return True, said != (known.term, known.holders)

    def restore(self, record: KnownRecord) -> None:
        """Takes back who held a shard; who keeps it now is to be heard."""
        self.put(CustodianKnown(record.shard, record.term, b"", 0, record.holders))

    def snapshot(self) -> Iterator[KnownRecord]:
        """The records that give the same again."""
        for known in self._shards.values():
            yield KnownRecord(known.shard, known.term, known.holders)

    def withdraw(self, peer: bytes, but: bytes) -> None:
        """A peer is gone, and with it what it alone said of all shards but one."""
        for shard, claims in tuple(self._claims.items()):
            if shard != but and claims.pop(peer, None) is not None and not claims:
                del self._claims[shard]

    def check(self) -> None:
        """Asserts the invariant."""
        assert len(self._shards) <= MEMBERS_LIMIT, "bounded-shards"
        assert len(self._claims) <= MEMBERS_LIMIT, "bounded-shards"
