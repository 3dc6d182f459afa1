"""Tells issuers the standing prices of the skills that are hosted here.

An issuer that asks is also told of every change for `PRICES_VALID_NS`. One that has not asked is
told when it wants or holds slots that have a price. Skills without a price cause no messages.
"""

import msgspec

from protocols.auction import messages
from protocols.auction.parameters import WATCHERS_LIMIT
from protocols.auction.supply import Grants, HostedSkill, Supply
from protocols.machine import Instant
from protocols.outbox import Outbox
from protocols.quotes import MARKET_FORMAT, agent_of, without_dollars
from protocols.signals import PRICES_VALID_NS, SELLERS_LIMIT
from protocols.versions import ActiveVersion
from protocols.wire import MESSAGE_LIMIT, encode

LIST_BYTES = MESSAGE_LIMIT - 2048
"""A longer list is sent without the titles of its sellers."""


class PriceLists:
    """The issuers that watch this bidder's prices."""

    def __init__(
        self, boot: int, supply: Supply, grants: Grants, version: ActiveVersion, outbox: Outbox
    ) -> None:
        self._boot = boot
        self._supply = supply
        self._grants = grants
        self._version = version
        self._outbox = outbox
        self._sent = 0
        self._watchers: dict[tuple[bytes, str, str], Instant] = {}

    def asked(self, issuer: bytes, message: messages.AskPrices, now: Instant) -> None:
        """Answer an issuer, and remember to tell it of changes."""
        key = (issuer, message.skill, message.version)
        self._watchers.pop(key, None)
        self._watchers[key] = now + PRICES_VALID_NS
        if len(self._watchers) > WATCHERS_LIMIT:
            del self._watchers[next(iter(self._watchers))]
        self._send([issuer], message.skill, message.version)

    def mention(self, issuer: bytes, groups: list[HostedSkill]) -> None:
        """Tell an issuer that has not chosen by price that these groups have one, if they do."""
        for hosted in groups:
            if hosted.is_priced:
                self._send([issuer], hosted.skill, hosted.version)
                return

    def changed(self, skill: str, version: str, now: Instant) -> None:
        """Tell the watchers of a skill, and the holders of its slots, that its sellers changed."""
        issuers = [
            key[0]
            for key, until in self._watchers.items()
            if key[1:] == (skill, version) and now < until
        ]
        if priced := [each for each in self._supply.fitting(skill, version) if each.is_priced]:
            issuers += [grant.issuer for grant in self._grants if grant.hosted in priced]
        self._send(issuers, skill, version)

    def forget(self, issuer: bytes) -> None:
        """Drop an issuer that is gone."""
        self._watchers = {key: until for key, until in self._watchers.items() if key[0] != issuer}

    def _send(self, issuers: list[bytes], skill: str, version: str) -> None:
        if not issuers or not self._version.allows("auction.price-list"):
            return
        groups, room = [], SELLERS_LIMIT
        for hosted in self._supply.fitting(skill, version):
            if not agent_of(hosted.group) and (sellers := hosted.sellers[:room]):
                if not self._version.allows(MARKET_FORMAT):
                    sellers = tuple(map(without_dollars, sellers))
                groups.append((self._supply.labels_of(hosted), sellers))
                room -= len(sellers)
        if len(encode(groups)) > LIST_BYTES:
            groups = [
                (labels, tuple([msgspec.structs.replace(it, title="") for it in sellers]))
                for labels, sellers in groups
            ]
        self._sent += 1
        listed = messages.PriceList(skill, version, (self._boot, self._sent), tuple(sorted(groups)))
        for issuer in dict.fromkeys(issuers):
            self._outbox.send(issuer, listed)
