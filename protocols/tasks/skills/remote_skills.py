"""Remembers which skills remote workers run at each peer, because the workers outlive it."""

from collections.abc import Sequence

from mesh.definitions.panel_labels import host_labels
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
    """Tracks the skills that remote workers offer at each peer, and those withdrawn lately."""

    def __init__(self) -> None:
        self._offered: dict[bytes, list[Offer]] = {}
        self._hosted: dict[bytes, tuple[str, ...]] = {}
        """All skills in each peer's last adverts."""
        self._withdrawn: dict[tuple[bytes, Offer], int] = {}
        """Until when each is expected back. Beyond `SPECS_LIMIT`, the oldest is evicted."""

    def see(self, peer: bytes, adverts: Sequence[SkillAdvert], until: int) -> None:
        """Record a peer's adverts. Workers that it no longer lists may return until `until`."""
        # A peer's own agents have label sets too if they quote.
        remote = [it for it in adverts if it.quote is None or it.quote.has_workers]
        offers = [(*it.key, labels) for it in remote for labels in it.label_sets]
        for offer in sorted({*self._offered.pop(peer, ())}.difference(offers)):
            self._withdrawn.pop((peer, offer), None)
            self._withdrawn[peer, offer] = until
        if adverts:
            self._hosted[peer] = tuple([each.key[0] for each in adverts])
        if offers:
            self._offered[peer] = offers
        while len(self._withdrawn) > SPECS_LIMIT:
            del self._withdrawn[next(iter(self._withdrawn))]

    def forget(self, peer: bytes) -> None:
        """Forget a peer's own skills, and stop expecting its remote workers to return."""
        self._hosted.pop(peer, None)
        self._withdrawn = {key: end for key, end in self._withdrawn.items() if key[0] != peer}

    def may_run(self, peer: bytes, skill: str) -> bool:
        """Return whether a skill's attempts at `peer` may be running in remote workers.

        They may if remote workers offer the skill there, or did so lately. A draining worker has no
        advert, and this peer may have started too late to see it. So remote workers at other peers
        count too, unless that peer's own agents have the skill.
        """
        peers = {at for at, offers in self._offered.items() for it in offers if it[0] == skill}
        peers.update([at for at, offer in self._withdrawn if offer[0] == skill])
        return peer in peers or (bool(peers) and skill not in self._hosted.get(peer, ()))

    def expected_from(self, skill: str, version: str, requires: Labels, now: int) -> list[bytes]:
        """Return the peers whose workers with this skill and these labels may be reconnecting.

        An empty `version` stands for any version.
        """
        return [
            peer
            for (peer, (name, number, labels)), until in self._withdrawn.items()
            if now < until and name == skill and version in ("", number)
            if host_labels(requires) <= {*labels}
        ]
