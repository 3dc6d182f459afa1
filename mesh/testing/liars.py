"""Dishonest peers in a `LocalMesh`: a false voter, or one of the simulator's adversaries."""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from mesh.local.ipc.value_encoding import decode_value, encode_plain
from protocols.credentials import ROLE_NO_REPLICAS
from simulations.adversaries import ADVERSARIES
from simulations.world.adversary import Adversary
from simulations.world.world import World

KINDS = (
    "turncoat", "shirker", "equivocator", "dripper", "underbidder", "understater", "defaulter",
    "slanderer", "forger",
)  # fmt: skip
"""The adversaries that an application can notice, and that need no scenario to set them up."""


class FalseVoter(Adversary):
    """A peer for ``LocalMesh(liars=…)`` that follows the protocols, but casts a false vote.

    Args:
        vote: Its answer in every ballot, or a function from its agent's true answer to the false
            one. With a function, it abstains if its agent has no answer.
    """

    def __init__(self, vote: Any) -> None:
        self._vote = vote if callable(vote) else bytes(encode_plain(vote))

    def answering(self, value: bytes) -> bytes:
        """Returns the encoded false answer. Internal."""
        if isinstance(self._vote, bytes):
            return self._vote
        return value and bytes(encode_plain(self._vote(decode_value(msgspec.Raw(value)))))


Liars = Mapping[str, str | FalseVoter]


def adversaries_of(liars: Liars, peers: Sequence[str], electors: int) -> dict[str, Adversary]:
    """Returns the adversary for each lying peer. The first `electors` peers vote.

    Raises:
        TypeError, ValueError: A peer or a kind of liar is unknown, a `FalseVoter` does not vote, or
            no peer is honest.
    """
    if not isinstance(liars, Mapping):
        raise TypeError('liars= takes a dict, such as {"peer-4": "turncoat"}')
    for peer, kind in liars.items():
        if peer not in peers:
            raise ValueError(f"there is no {peer!r}; the peers are {', '.join(peers)}")
        if not isinstance(kind, FalseVoter) and kind not in KINDS:
            raise ValueError(f"a liar is a FalseVoter or one of {', '.join(KINDS)}, not {kind!r}")
        if isinstance(kind, FalseVoter) and peer not in peers[:electors]:
            raise ValueError(
                f"{peer} is no elector, so its FalseVoter would never vote: choose one of "
                f"{', '.join(peers[:electors])}, or raise electors="
            )
    if len(liars) == len(peers):
        raise ValueError(
            "at least one peer must be honest, to store the tasks and serve the client"
        )
    return {
        peer: ADVERSARIES[kind]() if isinstance(kind, str) else kind for peer, kind in liars.items()
    }


def corrupt(world: World, adversaries: Mapping[str, Adversary]) -> None:
    """Makes peers lie, before they start. Raft tolerates no liars, so they may hold no replicas."""
    for peer in world.peers:
        if peer.name in adversaries:
            peer.credential = world.admit(peer.peer, (ROLE_NO_REPLICAS,))
            adversaries[peer.name].corrupt(world, peer)
