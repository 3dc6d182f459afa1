"""Keeps an overloaded peer from retransmitting requests too soon.

The protocols repeat a request when its answer is late, in case it was lost. In an overloaded mesh
it is waiting in a queue instead, and each copy would be read and answered too. So a peer that seems
slow drops the copies of some requests for as long as its patience lasts (`Overlay.patience_ns`).
The protocols treat those as lost, and go on backing off.
"""

import msgspec

from protocols.blackboard.messages import AskDigest
from protocols.effects import Send
from protocols.machine import Instant
from protocols.neighbours import Overlay
from protocols.partitions.messages import BulletinDigest
from protocols.voting.messages import RollShown

REPEATED = frozenset((AskDigest, BulletinDigest, RollShown))
"""The requests that a peer sends to all its neighbours at once, until they answer."""
REMEMBERED_LIMIT = 256


class Repeats:
    """The latest requests of the kinds in `REPEATED`, while this peer seems slow."""

    def __init__(self, overlay: Overlay) -> None:
        self._overlay = overlay
        self._sent_at: dict[tuple[bytes, msgspec.Struct], Instant] = {}

    def is_too_soon(self, send: Send, now: Instant) -> bool:
        """Return whether to drop a request as a recent repeat. If not, record it as sent."""
        patience_ns, key = self._overlay.patience_ns, (send.to, send.message)
        if not patience_ns:
            self._sent_at.clear()
            return False
        if key in self._sent_at and now - self._sent_at[key] < patience_ns:
            return True
        self._sent_at.pop(key, None)
        self._sent_at[key] = now
        if len(self._sent_at) > REMEMBERED_LIMIT:
            del self._sent_at[next(iter(self._sent_at))]
        return False
