"""No slot has two winners: what a bidder grants never exceeds what it hosts.

Invariants:
    sealed-bids: nobody wins with another bid than it sealed.
"""

from collections import Counter

import msgspec

from protocols.auction.events import LotCleared, LotFailed
from protocols.signals import SlotsGranted, SlotsLost
from simulations.world.observations import AgentsTold, PeerStarted
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World


def _slots_of(peer: SimulatedPeer) -> Counter[str]:
    slots: Counter[str] = Counter()
    for skill in peer.skills:
        slots[skill.name] += skill.slots
    return slots


class OneWinnerPerSlot:
    """Sums the grants of every bidder, skill by skill."""

    hears = (PeerStarted, AgentsTold, SlotsGranted, SlotsLost, LotFailed, LotCleared)

    def __init__(self) -> None:
        self._grants: dict[str, dict[tuple[str, bytes], tuple[str, int]]] = {}
        self._hosted: dict[str, Counter[str]] = {}
        """The most slots that each process has had. A grant may be reported after a withdrawal."""

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Takes note of grants, which are absolute."""
        match event:
            case PeerStarted():
                self._grants[peer.name] = {}
                self._hosted[peer.name] = Counter()
            case AgentsTold():
                self._hosted[peer.name] |= _slots_of(peer)
            case SlotsGranted():
                grants = self._grants[peer.name]
                grants.pop((event.lot, event.issuer), None)
                if event.slots:
                    grants[event.lot, event.issuer] = (event.skill, event.slots)
                granted = sum(slots for skill, slots in grants.values() if skill == event.skill)
                own = max(self._hosted[peer.name][event.skill], _slots_of(peer)[event.skill])
                if granted > (own if event.group is None else peer.most_remote_slots):
                    raise Violation(f"one-winner: {peer.name} grants {granted} of {event.skill}")
            case SlotsLost():
                world.coverage[f"slots lost: {event.reason.split(':')[0][:40]}"] += 1
            case LotFailed():
                world.coverage[f"a lot fails: {event.reason}"] += 1
            case LotCleared():
                self._cleared(world, event)

    def _cleared(self, world: World, event: LotCleared) -> None:
        if sum(bid.slots_won for bid in event.bids) > event.units:
            raise Violation(f"one-winner: lot {event.lot} gives more than {event.units}")
        for bid in event.bids:
            world.coverage[f"bid: {bid.outcome.split(':')[0]}"] += 1
            bidder = world.by_id.get(bid.bidder)
            is_bent = bidder is not None and bidder.liar is not None
            if is_bent and bid.slots_won and event.lot in world.bent_lots:
                raise Violation(f"sealed-bids: lot {event.lot} goes to another bid than was sealed")
            if bid.slots_won > bid.units:
                raise Violation(f"one-winner: lot {event.lot} takes more than was offered")

    def finish(self, world: World) -> None:
        """Nobody wants slots any more, so none is granted."""
        for peer in world.honest:
            for (lot, issuer), (skill, slots) in self._grants.get(peer.name, {}).items():
                if peer.core is not None and world.by_id[issuer].liar is None:
                    raise Violation(
                        f"grants-are-leased: {peer.name} still grants {slots} of {skill} to "
                        f"{world.by_id[issuer].name} in {lot}"
                    )
