"""Remembers that this copy has refused other members' writes, until it has caught up."""

from protocols.blackboard.events import NO_ROOM
from protocols.blackboard.log.version_vectors import Chain
from protocols.blackboard.parameters import MEMBERS_LIMIT
from protocols.blackboard.store import Store
from protocols.outbox import Outbox
from protocols.signals import BOARD_LACKS_ROOM, TroubleNoted


class RefusedWrites:
    """The members' ops that this peer has refused since its last round of catching up.

    Attributes:
        reason: Why writes were refused, or "" if this copy has caught up since.
    """

    def __init__(self, store: Store, outbox: Outbox) -> None:
        self._store = store
        self._outbox = outbox
        self.reason = ""
        self._spans: dict[Chain, tuple[int, int]] = {}

    def note(self, chain: Chain, numbers: list[int], reason: str) -> None:
        """Record that this peer has refused these ops of a chain, which makes its copy stale."""
        if len(self._spans) < MEMBERS_LIMIT:
            known = (*numbers, *self._spans.get(chain, ()))
            self._spans[chain] = min(known), max(known)
        if self.reason != NO_ROOM:
            self.reason = reason
            if reason == NO_ROOM:
                self._outbox.emit(TroubleNoted(BOARD_LACKS_ROOM, f"{NO_ROOM} to the blackboard"))

    def round_ended(self) -> None:
        """Clear `reason` if all refused ops have since arrived. Otherwise another round follows.

        The ops are forgotten in either case, because the next round's target includes them unless
        they are lost.
        """
        spans, self._spans = self._spans, {}
        for chain, (first, last) in spans.items():
            state = self._store.chains.get(chain)
            if state is None or state.known.missing(first, last) or len(spans) >= MEMBERS_LIMIT:
                return
        if self.reason == NO_ROOM:
            self._outbox.emit(TroubleNoted(BOARD_LACKS_ROOM, ""))
        self.reason = ""
