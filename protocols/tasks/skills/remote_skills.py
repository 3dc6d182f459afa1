"""Remembers which skills remote workers run at each peer, because the workers outlive it."""

from collections.abc import Sequence

from protocols.machine import SECOND_NS
from protocols.signals import Labels, SkillAdvert
from protocols.tasks.parameters import SPECS_LIMIT

RECONNECT_NS = 5 * SECOND_NS
"""How long workers may take to appear at another peer, once they know that theirs has gone."""
SILENT_RECONNECT_NS = 10 * SECOND_NS
"""The same if their peer has fallen silent, which they notice later than other peers do."""
Offer = tuple[str, str, Labels]
"""A skill, its version, and the labels of the workers that run it."""


class RemoteSkills:
    """What workers offer, and what they have offered lately."""

    def __init__(self) -> None:
        self._offered: dict[bytes, list[Offer]] = {}
        self._withdrawn: dict[tuple[bytes, Offer], int] = {}
        """Until when each is expected back. Beyond `SPECS_LIMIT`, the oldest is evicted."""

    def see(self, peer: bytes, adverts: Sequence[SkillAdvert], until: int) -> None:
        """Note what a peer advertises now. What it has withdrawn may be back by `until`."""
        # A peer's own agents have label sets too if they quote.
        offers = [(*it.key, labels) for it in adverts if not it.quote for labels in it.label_sets]
        for offer in sorted({*self._offered.pop(peer, ())}.difference(offers)):
            self._withdrawn.pop((peer, offer), None)
            self._withdrawn[peer, offer] = until
        if offers:
            self._offered[peer] = offers
        while len(self._withdrawn) > SPECS_LIMIT:
            del self._withdrawn[next(iter(self._withdrawn))]

    def forget(self, peer: bytes) -> None:
        """Drop what is known about a peer."""
        self._withdrawn = {key: end for key, end in self._withdrawn.items() if key[0] != peer}

    def have_run(self, peer: bytes, skill: str) -> bool:
        """Return whether workers run a skill at a peer, or have done so and may be draining."""
        if any(offer[0] == skill for offer in self._offered.get(peer, ())):
            return True
        return any(at == peer and offer[0] == skill for at, offer in self._withdrawn)

    def are_expected(self, skill: str, version: str, requires: Labels, now: int) -> bool:
        """Return whether fitting workers may be reconnecting. "" stands for any version."""
        return any(
            now < until and name == skill and version in ("", number) and {*requires} <= {*labels}
            for (_, (name, number, labels)), until in self._withdrawn.items()
        )
