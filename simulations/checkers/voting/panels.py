"""Panels are drawn by the log, and nobody can choose one.

Invariants:
    panel-lots: the lot in every certificate is what the blocks of the log lead to, by a second
        reading of them, and its voters are those that the lot names.
"""

import msgspec

from protocols.voting.blocks import Block, Order
from protocols.voting.events import BallotDecided
from protocols.voting.panels import Pledge, Reveal
from simulations.checkers.voting.ordered_log import OneLog
from simulations.models.certificates import Electorate, ballot_of
from simulations.models.lots import LotsModel, panel
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World


class PanelsAreDrawn:
    """The certificates of panels against the log."""

    hears = (BallotDecided,)

    def __init__(self, electorate: Electorate, log: OneLog) -> None:
        self._electorate = electorate
        self._log = log
        self._seen: dict[bytes, tuple[bytes, list[object]]] = {}
        """The lot and the request of each ballot."""

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Takes what honest peers hold for decided."""
        if not isinstance(event, BallotDecided) or peer.liar is not None:
            return
        if event.ballot in self._seen or not self._electorate.is_sound(world):
            return
        certificate = msgspec.msgpack.decode(msgspec.msgpack.decode(event.certificate)[1])
        _, body, answers, lot, *_ = certificate
        request = msgspec.msgpack.decode(body)
        if not request[10]:
            return
        electors = self._electorate.rolls[request[1]]
        voters = panel(lot, len(electors), request[10])
        if not {elector for elector, _ in msgspec.msgpack.decode(answers)} <= set(voters):
            raise Violation("panel-lots: one that was not drawn has voted")
        self._seen[ballot_of(body)] = lot, request
        opener = world.by_id[request[2]]
        if opener.liar is not None:
            is_in = opener.peer in [electors[place] for place in voters]
            name = "is" if is_in else "is not"
            world.coverage[f"a lying opener {name} on its panel"] += 1
        world.coverage["a panel is drawn"] += 1

    def finish(self, world: World) -> None:
        """All blocks once more."""
        if not self._electorate.is_sound(world):
            return
        model, blocks = LotsModel(), self._log.blocks
        for height in range(1, len(blocks) + 1):
            if height not in blocks:
                return  # nobody keeps it any more
            block = msgspec.msgpack.decode(blocks[height], type=Block)
            epoch = self._log.epochs[height]
            count = len(self._electorate.rolls[epoch])
            model.begin(block.time_ms, epoch)
            for signed in block.orders:
                order = msgspec.msgpack.decode(signed.body, type=Order)
                for action in order.actions:
                    if isinstance(action, Pledge | Reveal):
                        model.take(order.submitter, action, count)
        for ballot, (lot, _) in self._seen.items():
            if model.lots.get(ballot) != lot:
                raise Violation(f"panel-lots: {ballot.hex()[:8]} has another lot than the log")
