"""A peer that writes on the blackboard where its role does not let it."""

import random

import msgspec

from protocols.blackboard.commands import Edit
from protocols.blackboard.log.segments import NO_HEADER, header_hash, write_segment
from protocols.blackboard.messages import Push
from protocols.blackboard.writes.edits import make_ops
from protocols.machine import MILLISECOND_NS
from protocols.wire import encode
from simulations.clients.board import GUARD, GUARDED, KINDS
from simulations.world.adversary import Adversary
from simulations.world.clock import EPOCH_WALL_NS
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

GENERATION = 11
TRESPASS = "trespass"
"""What the trespasser puts, and with this it counts:"""
TRESPASS_COUNT = 1 << 40


class Trespasser(Adversary):
    """Writes where only curators may, and sets and removes policies, as an honest peer would."""

    def __init__(self) -> None:
        self._next = 1
        self._previous = NO_HEADER

    def act(self, world: World, peer: SimulatedPeer) -> None:
        """A few changes that its own blackboard would refuse, shown to some."""
        rng = world.faults_rng
        if peer.core is None or world.is_at_peace or rng.random() < 0.5:
            return
        replica = peer.core.board.replica
        keys = [key for key in sorted(replica.keys()) if key.startswith(f"{GUARDED}/")]
        edits = [self._edit(rng, key) for key in rng.sample(keys, min(3, len(keys)))]
        edits.append(msgspec.structs.replace(GUARD, action="delete"))
        edits.append(msgspec.structs.replace(GUARD, value=encode({"roles": ["peer"]})))
        wall_ms = EPOCH_WALL_NS // MILLISECOND_NS
        ops = make_ops(replica, tuple(edits), peer.peer, GENERATION, self._next, wall_ms)
        signed = [encoded for _, encoded in ops]
        made = write_segment(peer.keyring, GENERATION, self._next, self._previous, signed)
        self._next += len(ops)
        self._previous = header_hash(made.signed)
        for other in world.honest:
            if rng.random() < 0.7:
                world.inject(peer, other.peer, (encode(Push((made.part(),))),))
        world.coverage["a liar writes where it may not"] += 1

    def _edit(self, rng: random.Random, key: str) -> Edit:
        kind = key.partition("/")[2].partition("-")[0]
        action = rng.choice((*dict(KINDS)[kind], "delete"))
        value = encode(TRESPASS_COUNT if action in ("increment", "deposit") else TRESPASS)
        field = f"field-{rng.randrange(4)}" if kind == "map" else ""
        return Edit(key, action, value, field=field, type=kind if action == "put" else "")
