"""Delays a peer's messages while the cut of a backup is made; see `protocols/backups.py`.

Gossip and Raft pass, so leaders go on committing and nobody is suspected. Neither can carry a
change into the backup, which takes each partition from its one leader. To the other protocols the
hold is a slow network, and one that loses what exceeds `HELD_LIMIT`.
"""

from mesh.core.routing import BACKUPS, GOSSIP, MACHINE_OF, PARTITIONS
from protocols.effects import Broadcast, Effect, Send

HELD_LIMIT = 65_536
HELD_KINDS = frozenset(
    kind for kind, machine in MACHINE_OF.items() if machine not in (BACKUPS, GOSSIP, PARTITIONS)
)


class CutBarrier:
    """Holds back a peer's outgoing messages while the cut of a backup is made."""

    def __init__(self) -> None:
        self.held: list[Effect] = []

    def release(self, effects: list[Effect], is_holding: bool) -> list[Effect]:
        """Return the effects that may leave now, in their order."""
        if not is_holding:
            held, self.held = self.held, []
            return held + effects
        passing: list[Effect] = []
        for effect in effects:
            if not (isinstance(effect, Send | Broadcast) and type(effect.message) in HELD_KINDS):
                passing.append(effect)
            elif len(self.held) < HELD_LIMIT:
                self.held.append(effect)
        return passing
