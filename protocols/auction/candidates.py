"""The peers that host each skill, and the issuer's choice of which to invite to a lot."""

import random
from collections.abc import Mapping
from functools import lru_cache

from protocols.auction.parameters import BARRED_LIMIT, CANDIDATES_LIMIT
from protocols.auction.reputation import Reputations
from protocols.machine import Instant
from protocols.signals import SHARED_ADVERTS_LIMIT, Labels, SkillAdvert

Skills = Mapping[tuple[str, str], tuple[Labels, ...]]
"""By skill and version, the labels of each group that runs it at a member."""


@lru_cache(SHARED_ADVERTS_LIMIT)
def skills_in(adverts: tuple[SkillAdvert, ...], labels: Labels) -> Skills:
    """Return the healthy skills of a member with these adverts and labels."""
    return {each.key: each.label_sets or (labels,) for each in adverts if not each.sick}


class Member:
    """One candidate: its boot, skills and labels, and a hint of its load in milliseconds."""

    __slots__ = ("boot", "load", "skills")

    def __init__(self, boot: int, skills: Skills) -> None:
        self.boot = boot
        self.skills = skills
        self.load = 0


class Candidates:
    """The members that host skills, found by (skill, version) and by (skill, "")."""

    def __init__(self, me: bytes, rng: random.Random) -> None:
        self.me = me
        self._rng = rng
        self._members: dict[bytes, Member] = {}
        self._hosts: dict[tuple[str, str], dict[bytes, None]] = {}
        self._barred: dict[tuple[str, str], dict[bytes, None]] = {}

    def __len__(self) -> int:
        return len(self._members)

    def boot(self, peer: bytes) -> int | None:
        """Return the boot number with which a member is known, or None if it is unknown."""
        member = self._members.get(peer)
        return None if member is None else member.boot

    def skills(self, peer: bytes) -> Skills:
        """Return the skills that a member hosts, with the labels of each group that runs them."""
        member = self._members.get(peer)
        return {} if member is None else member.skills

    def has(self, peer: bytes, key: tuple[str, str], requires: Labels) -> bool:
        """Return whether one group that runs a skill at another peer has all of these labels."""
        return not requires or any(
            any(map(set(requires).issubset, groups))
            for (skill, version), groups in self.skills(peer).items()
            if key in ((skill, version), (skill, ""))
        )

    def put(self, peer: bytes, boot: int, skills: Skills) -> bool:
        """Add or replace a member and its skills. Return False if the table is full."""
        known = self._members.get(peer)
        if known is None and len(self._members) >= CANDIDATES_LIMIT:
            return False
        load = 0 if known is None else known.load
        self.remove(peer)
        member = self._members[peer] = Member(boot, skills)
        member.load = load
        for skill, version in skills:
            self._hosts.setdefault((skill, version), {})[peer] = None
            self._hosts.setdefault((skill, ""), {})[peer] = None
        return True

    def remove(self, peer: bytes) -> None:
        """Remove a member, so that it is no longer invited for any skill."""
        member = self._members.pop(peer, None)
        if member is None:
            return
        for skill, version in member.skills:
            for key in ((skill, version), (skill, "")):
                hosts = self._hosts.get(key)
                if hosts is not None:
                    hosts.pop(peer, None)
                    if not hosts:
                        del self._hosts[key]

    def loaded(self, peer: bytes, load: int) -> None:
        """Record a member's load, which makes it less likely to be invited."""
        member = self._members.get(peer)
        if member is not None:
            member.load = load

    def hosts(self, key: tuple[str, str], peer: bytes) -> bool:
        """Return whether `peer` is known to host the skill `key`."""
        return peer in self._hosts.get(key, ())

    def bar(self, key: tuple[str, str], peer: bytes, is_barred: bool) -> None:
        """Set or lift a bar on inviting `peer`, which may be the issuer itself, for a skill."""
        barred = self._barred.setdefault(key, {})
        barred.pop(peer, None)
        if is_barred and sum(map(len, self._barred.values())) < BARRED_LIMIT:
            barred[peer] = None
        if not barred:
            del self._barred[key]

    def is_barred(self, key: tuple[str, str], peer: bytes) -> bool:
        """Return whether `peer` is barred from being invited for the skill `key`."""
        return peer in self._barred.get(key, ())

    def choose(
        self,
        key: tuple[str, str],
        count: int,
        reputations: Reputations,
        now: Instant,
        avoid: tuple[bytes, ...] = (),
        requires: tuple[str, ...] = (),
        among: frozenset[bytes] | None = None,
    ) -> list[bytes]:
        """Choose up to `count` peers to invite, which host the skill with the required labels.

        If there are more, each pick is the better of two random hosts (power of two choices): the
        nearer, then the one with fewer lapses, then the less loaded. Shunned peers are chosen only
        if there are no others. Barred peers, those in `avoid` and those outside `among` are never
        chosen.
        """
        barred = self._barred.get(key, {})
        hosts = self._hosts.get(key, ())
        known = [peer for peer in hosts if peer not in avoid and peer not in barred]
        if among is not None:
            known = [peer for peer in known if peer in among]
        if requires:
            known = [peer for peer in known if self.has(peer, key, requires)]
        pool = [peer for peer in known if not reputations.of(peer).shunned(now)]
        if not pool:
            pool = known
        if len(pool) <= count:
            return pool
        chosen = []
        for _ in range(count):
            first, second = self._rng.sample(range(len(pool)), 2)
            if self._weight(pool[second], reputations) < self._weight(pool[first], reputations):
                first = second
            chosen.append(pool[first])
            pool[first] = pool[-1]
            pool.pop()
        return chosen

    def _weight(self, peer: bytes, reputations: Reputations) -> tuple[bool, int, int]:
        reputation = reputations.of(peer)
        return reputation.is_distant, reputation.lapses, self._members[peer].load

    def check(self) -> None:
        """Assert that the tables of members and bars are within their limits."""
        assert len(self._members) <= CANDIDATES_LIMIT, "bounded-auction-tables: candidates"
        barred = sum(map(len, self._barred.values()))
        assert barred <= BARRED_LIMIT, "bounded-auction-tables: barred candidates"
