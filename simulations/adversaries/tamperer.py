"""Alters the blackboard's writes that it should pass on, and the checksums that would show it."""

import random

import msgspec
from msgspec.structs import replace

from protocols.blackboard.log.ops import decode_op
from protocols.blackboard.log.segments import SegmentPart, decode_header, read_part
from protocols.blackboard.messages import BucketsShown, Push, ShortDigest
from protocols.wire import encode, tag_of
from simulations.world.adversary import Adversary
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

AHEAD_MS = 3600 * 1000
SURELY_HEARD = 20
"""So many forgeries for honest peers are not all lost on the way."""

_STARTS = tuple(encode(tag_of(kind)) for kind in (Push, ShortDigest, BucketsShown))
_decode = msgspec.msgpack.Decoder(Push | ShortDigest | BucketsShown).decode


class Tamperer(Adversary):
    """It also shows ops that nobody has written, and a clock that is an hour ahead."""

    def __init__(self) -> None:
        self._forged = 0

    def sending(
        self, world: World, peer: SimulatedPeer, to: bytes, messages: tuple[bytes, ...]
    ) -> tuple[bytes, ...]:
        """Alter others' segments, and its part in every comparison."""
        before = self._forged
        leaving = tuple(
            encode(self._altered(world, peer, _decode(it))) if it.startswith(_STARTS, 1) else it
            for it in messages
        )
        receiver = world.by_id.get(to)
        if receiver is None or receiver.liar is not None or not receiver.is_running:
            self._forged = before  # All its branches may be liars, whose blame does not count.
        if self._forged >= SURELY_HEARD:
            self.offences = ("operations are not those",)
        return leaving

    def _altered(
        self, world: World, peer: SimulatedPeer, message: Push | ShortDigest | BucketsShown
    ) -> msgspec.Struct:
        rng = world.faults_rng
        if isinstance(message, ShortDigest):
            groups = rng.choice((message.groups, rng.randbytes(len(message.groups))))
            wall_ms = message.wall_ms + AHEAD_MS
            return replace(message, groups=groups, live=rng.randbytes(16), wall_ms=wall_ms)
        if isinstance(message, BucketsShown):
            more = tuple(replace(it, prefix=it.prefix + 9, beyond=()) for it in message.vector)
            return replace(message, vector=more, floor=rng.choice((more, ())))
        parts = []
        for part in message.parts:
            is_own = decode_header(part.header.body).writer == peer.peer
            world.coverage["a liar alters a write that it should forward"] += not is_own
            parts.append(part if is_own else self._altered_part(part, rng))
        return replace(message, parts=tuple(parts))

    def _altered_part(self, part: SegmentPart, rng: random.Random) -> SegmentPart:
        """Return a part with only some of its ops, with a wrong signature, or with other values."""
        segment = read_part(part)
        if len(segment.ops) > 1:
            return segment.part({segment.header.first + max(segment.ops): None})
        if rng.random() < 0.5:
            return replace(part, header=replace(part.header, signature=rng.randbytes(64)))
        self._forged += 1
        forged = replace(decode_op(bytes(part.ops[0])), value=encode("tampered"))
        return replace(part, ops=(msgspec.Raw(encode(forged)),))
