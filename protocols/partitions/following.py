"""Which founding a peer follows if it may not hold replicas, once the holders have been refounded.

Such a peer has no rows to lose, but a moved mesh and a restored backup look alike to it. So it
waits until its own founding has fallen silent, and until all holders that it knew have moved.
"""

from collections.abc import Iterable

from protocols.partitions.layout import Founding
from protocols.partitions.restored_copy import are_related
from protocols.partitions.routes import Route, peer_of


def should_follow(
    announced: Founding,
    routes: Iterable[Route],
    own: Founding,
    known: Iterable[Route],
    former: Founding | None,
) -> bool:
    """Return whether a peer whose own founding has fallen silent takes an announced one.

    Args:
        announced: The other founding.
        routes: The routes that came with it.
        own: The peer's founding.
        known: The routes of its own founding that it has heard since it started.
        former: The founding that it last left. It returns there if it had followed a backup.
    """
    holders = _holders(routes)
    if not holders or not are_related(announced, own):
        return False
    return announced == former or _holders(known) <= holders


def _holders(routes: Iterable[Route]) -> set[bytes]:
    return {peer_of(replica) for route in routes for replica in route.replicas}
