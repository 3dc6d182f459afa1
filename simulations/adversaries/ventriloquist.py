"""Casts no false vote itself, but feeds false results to honest electors."""

import msgspec
from msgspec.structs import replace

from protocols.limits.messages import CacheTold
from protocols.tasks.messages import Results, TasksEnded
from protocols.wire import encode
from simulations.world.adversary import Adversary
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World


class Ventriloquist(Adversary):
    """A peer that lies as the worker, the cache and the leader of others' tasks, and hides it.

    Args:
        truth: A result that honest handlers give.
        lie: What it says instead, in as many bytes.
    """

    forges_ends = True

    def __init__(self, truth: object, lie: object) -> None:
        self._truth, self._lie = encode(truth), encode(lie)
        self._decoder = msgspec.msgpack.Decoder(Results | TasksEnded | CacheTold)
        self.lies = 0

    def sending(
        self, world: World, peer: SimulatedPeer, to: bytes, messages: tuple[bytes, ...]
    ) -> tuple[bytes, ...]:
        """Falsify the results in the messages of tasks, and name only their receiver as source."""
        return tuple(self._bent(each, to) if b"tasks." in each[:12] else each for each in messages)

    def _bent(self, message: bytes, to: bytes) -> bytes:
        self.lies += self._truth in message
        message, own = message.replace(self._truth, self._lie), (b"p" + to,)
        try:
            found = self._decoder.decode(message)
        except msgspec.ValidationError:
            return message
        if isinstance(found, Results):
            outcomes = tuple(replace(each, sources=own) for each in found.outcomes)
            return encode(replace(found, outcomes=outcomes))
        if isinstance(found, TasksEnded):
            ends = tuple(replace(each, sources=own) for each in found.ends)
            return encode(replace(found, ends=ends))
        return encode(replace(found, sources=own))
