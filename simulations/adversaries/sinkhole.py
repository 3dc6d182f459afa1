"""Swallows the blackboard's writes that it should pass on, and looks healthy otherwise."""

import msgspec

from protocols.blackboard.log.segments import decode_header
from protocols.blackboard.messages import Delta, DigestShown, ForkShown, Push
from protocols.wire import encode, tag_of
from simulations.world.adversary import Adversary
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

_STARTS = tuple(encode(tag_of(kind)) for kind in (Push, Delta, ForkShown, DigestShown))
_decode = msgspec.msgpack.Decoder(Push | Delta | ForkShown | DigestShown).decode


class Sinkhole(Adversary):
    """It confirms writes and compares honestly, so peers ask it for ops, which it never sends.

    To a peer that catches up, it says that it is current and that the blackboard is empty.
    """

    def sending(
        self, world: World, peer: SimulatedPeer, to: bytes, messages: tuple[bytes, ...]
    ) -> tuple[bytes, ...]:
        """Let only its own writes and the other messages leave."""
        leaving = []
        for data in messages:
            match _decode(data) if data.startswith(_STARTS, 1) else None:
                case Push(parts) as push:
                    own = [it for it in parts if decode_header(it.header.body).writer == peer.peer]
                    world.coverage["a liar drops a write that it should forward"] += not own
                    if own:
                        leaving.append(encode(msgspec.structs.replace(push, parts=tuple(own))))
                case Delta() as delta:
                    if all(each.writer == peer.peer for each in delta.described):
                        leaving.append(data)
                    else:
                        world.coverage["a liar keeps back the ops that it has shown"] += 1
                case DigestShown(number, digest):
                    empty = msgspec.structs.replace(digest, vector=(), floor=(), retired=())
                    leaving.append(encode(DigestShown(number, empty, is_current=True)))
                case ForkShown():
                    pass
                case _:
                    leaving.append(data)
        return tuple(leaving)
