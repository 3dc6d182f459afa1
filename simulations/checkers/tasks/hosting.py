"""A peer with a hosting limit gets work only for the skills that its limit names.

Invariants:
    hosting-limit-holds: an honest peer neither invites nor assigns a peer for a skill that the
        credential of that peer does not allow.
"""

from fnmatch import fnmatchcase

import msgspec

from protocols.auction.messages import Invite
from protocols.tasks.messages import Assign
from simulations.world.observations import Sent
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World


class HostingLimitsHold:
    """Compares what honest peers send with the limits that the liars were admitted with."""

    hears = (Assign, Invite)

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Check an invitation or an assignment."""
        assert isinstance(event, Sent) and isinstance(event.message, Assign | Invite)
        target, skill = world.by_id.get(event.to), event.message.skill
        if peer.liar or target is None or target.liar is None or not target.liar.hosting_limit:
            return
        if not any(fnmatchcase(skill, pattern) for pattern in target.liar.hosting_limit):
            raise Violation(f"hosting-limit-holds: {peer.name} offers {skill} to {target.name}")
        world.coverage["a limited peer is offered a skill that it may host"] += 1

    def finish(self, world: World) -> None:
        """There is nothing to check at the end."""
