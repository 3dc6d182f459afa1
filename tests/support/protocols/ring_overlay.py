"""An `Overlay` for machines that are tested without gossip."""


class RingOverlay:
    """The peers that `members` returns stand on one ring. The tree is that ring, cut open."""

    forwards = is_sparse = True
    patience_ns = 0

    def __init__(self, me, members):
        self._me, self._members = me, members
        self.stranger = None

    def neighbours(self):
        if not self.forwards:
            return tuple(sorted(set(self._members()) - {self._me}))
        ring = sorted({self._me, *self._members()})
        at = ring.index(self._me)
        return tuple(sorted({ring[at - 1], ring[(at + 1) % len(ring)]} - {self._me}))

    def branches(self):
        ring = sorted({self._me, *self._members()})
        at = ring.index(self._me)
        return (*ring[max(0, at - 1) : at], *ring[at + 1 : at + 2])
