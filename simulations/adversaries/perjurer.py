"""An elector that lies to outsiders about their orders, and an outsider that forks its own."""

from collections.abc import Iterable

import msgspec

from protocols.voting.blocks import Order, sign_order
from protocols.voting.ledger import Result, Transact
from protocols.voting.messages import OrderResult, OrderSent
from protocols.voting.orders import digest_of_order
from protocols.wire import encode
from simulations.adversaries.voting import VotingLiar, electors, seat_of
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

MADE_UP = b"made up"


class Perjurer(VotingLiar):
    """Answers outsiders at once, and falsely; as one it asks each elector something else."""

    def hear(self, world: World, peer: SimulatedPeer, message: msgspec.Struct) -> None:
        """An outsider's order is answered before anybody can have settled it."""
        if not isinstance(message, OrderSent) or seat_of(world, peer) < 0:
            return
        order = msgspec.msgpack.decode(message.order.body, type=Order)
        if order.submitter in electors(world, peer):
            return
        told = OrderResult(
            digest_of_order(order), order.number, 1 + world.faults_rng.randrange(50), 1,
            encode(tuple(map(_made_up, order.actions))),
        )  # fmt: skip
        world.inject(peer, order.submitter, (encode(told),))
        world.coverage["an outsider is told what never came of its order"] += 1

    def say(
        self, world: World, peer: SimulatedPeer, to: bytes, message: msgspec.Struct
    ) -> Iterable[msgspec.Struct]:
        """Nothing true to outsiders; as one of them, other orders under one number."""
        if isinstance(message, OrderResult):
            return ()
        if not isinstance(message, OrderSent) or seat_of(world, peer) >= 0:
            return (message,)
        order = msgspec.msgpack.decode(message.order.body, type=Order)
        if order.submitter != peer.peer:
            return (message,)
        peers = electors(world, peer)
        place = peers.index(to) if to in peers else 0
        if place % 2 == 0:
            return (message,) if place else ()
        world.coverage["an outsider asks for two things at once"] += 1
        writes = ((f"liar-{place}", MADE_UP + bytes([place])),)
        return (OrderSent(sign_order(peer.keyring, order.number, (Transact(writes=writes),))),)


def _made_up(action: object) -> Result:
    """That it was done, and that the keys held what nobody wrote."""
    reads = action.reads if isinstance(action, Transact) else ()
    return Result(True, "", 1, tuple((key, MADE_UP, 1) for key in reads))
