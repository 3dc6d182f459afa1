"""Drops or alters the rumours that it should pass on, and announces records that do not exist."""

import msgspec

from protocols.gossip.messages import Ack, MemberVersion, News
from protocols.wire import Codec, Signed, encode
from simulations.world.adversary import Adversary
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

ALTERED = 0.3
"""The share of others' rumours that it alters. It drops the rest."""

_codec = Codec((Signed, News, Ack))


class Censor(Adversary):
    """It answers pings, so it stays a neighbour, and hides from its acks that views differ."""

    def sending(
        self, world: World, peer: SimulatedPeer, to: bytes, messages: tuple[bytes, ...]
    ) -> tuple[bytes, ...]:
        """Let only its own records and the other protocols' messages leave as they are."""
        rng, leaving = world.faults_rng, []
        for data in messages:
            match _codec.decode(data) if data.startswith((b"signed", b"gossip."), 2) else None:
                case Signed() as rumour if rumour.author != peer.peer:
                    world.coverage["a liar censors a rumour"] += 1
                    if rng.random() < ALTERED:
                        altered = msgspec.structs.replace(rumour, body=rumour.body + b"\0")
                        leaving.append(encode(altered))
                case News(members):
                    false = (MemberVersion(it.peer, it.incarnation + 1000, 0) for it in members)
                    leaving.append(encode(News(tuple(false))))
                case Ack() as ack:
                    leaving.append(encode(msgspec.structs.replace(ack, view=0)))
                case _:
                    leaving.append(data)
        return tuple(leaving)
