"""Which founding a peer follows if it may not hold replicas, once the holders have been refounded.

Such a peer has no rows to lose, but a moved mesh and a restored backup look alike to it. So it
waits until its own founding has fallen silent, and until all holders that it knew have moved.

A peer without replicas switches to another founding of its mesh when its own has been silent for
7 s, and the new routes include every replica's peer that it has heard of since it started.
"""

from collections.abc import Iterable

from protocols.partitions.recovery.restored_copy import are_related
from protocols.partitions.routes import Route, peer_of
from protocols.partitions.storage.layout import Founding


class FoundingChoice:
    """The routes of other foundings that a peer without the right to hold replicas has heard."""

    def __init__(self) -> None:
        self._heard: dict[bytes, dict[int, tuple[Founding, Route]]] = {}
        """By leader and partition. No single leader's routes need include all holders."""
        self._former: Founding | None = None
        """The founding that the peer last left. It returns there if it had followed a backup."""

    def note_routes(self, leader: bytes, founding: Founding, routes: Iterable[Route]) -> None:
        """Take the routes that a peer of another founding has announced."""
        heard = self._heard.setdefault(leader, {})
        heard.update({route.partition: (founding, route) for route in routes})

    def note_down(self, peer: bytes) -> None:
        """Forget what a peer has announced."""
        self._heard.pop(peer, None)

    def note_left(self, founding: Founding) -> None:
        """Note that the peer has left a founding for another."""
        self._former = founding
        self._heard.clear()

    def should_follow(self, announced: Founding, own: Founding, known: Iterable[Route]) -> bool:
        """Return whether a peer whose own founding has fallen silent takes an announced one.

        Args:
            announced: The other founding.
            own: The peer's founding.
            known: The routes of its own founding that it has heard since it started.
        """
        holders = _holders(
            route
            for heard in self._heard.values()
            for founding, route in heard.values()
            if founding == announced
        )
        if not holders or not are_related(announced, own):
            return False
        return announced == self._former or _holders(known) <= holders


def _holders(routes: Iterable[Route]) -> set[bytes]:
    return {peer_of(replica) for route in routes for replica in route.replicas}
