"""The evacuations that were asked for at this peer.

A leader that stops hearing of an evacuation forgets it, and may give the peer a replica again. So
confirmations count only if all of them answer one request, within one election timeout.
"""

from collections.abc import Collection

import msgspec

from protocols.errors import Refused
from protocols.machine import Instant
from protocols.partitions.events import Evacuated
from protocols.partitions.membership.members import EVACUATIONS_LIMIT
from protocols.partitions.messages import EvacuationDone, EvacuationWanted
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.routes import Route, peers_of


class Evacuation(msgspec.Struct):
    """One evacuation.

    Attributes:
        remaining: The partitions whose leaders have not confirmed the current request.
        until: When the current request expires.
        boot: Once it is done, the process of the evacuated peer that was up then, if one was.
    """

    partitions: int
    request: int
    remaining: set[int]
    until: Instant
    boot: int | None = None


class Evacuations:
    """Repeats each wish until all leaders have confirmed it and the evacuated peer has gone."""

    def __init__(self, context: ReplicaContext) -> None:
        self._context = context
        self._by_peer: dict[bytes, Evacuation] = {}

    def start(self, peer: bytes, partitions: int, now: Instant) -> None:
        """Begin to evacuate a peer.

        Raises:
            Refused: No other peer could take the replicas, or too many evacuations are under way.
        """
        members = self._context.members
        leaving = {peer, *self._by_peer}
        if all(other in leaving or members.is_evacuated(other) for other in members.up):
            raise Refused("LastPeer", "no other peer is up that may hold replicas; start one first")
        if len(leaving) > EVACUATIONS_LIMIT:
            raise Refused("Busy", "too many peers are being evacuated; wait for some to finish")
        self._by_peer[peer] = self._new_request(partitions, now)

    def stop(self) -> None:
        """Give up all evacuations. The leaders forget them soon."""
        self._by_peer.clear()

    def tick(self, routes: Collection[Route], now: Instant) -> None:
        """Tell all peers that may lead again, this peer included."""
        context = self._context
        for peer in list(self._by_peer):
            evacuation = self._by_peer[peer]
            if evacuation.remaining and evacuation.until <= now:
                evacuation = self._by_peer[peer] = self._new_request(evacuation.partitions, now)
            if evacuation.remaining and self._must_stay(peer):
                continue
            # A peer that restarts quickly has gone too, although gossip never reports it as down.
            member = context.members.up.get(peer)
            if evacuation.remaining or (member is not None and member.boot == evacuation.boot):
                wanted = EvacuationWanted(peer, evacuation.request)
                context.tell((peer, *peers_of(routes)), wanted)
                context.outbox.send(context.me, wanted)
            else:
                del self._by_peer[peer]

    def confirmed(self, done: EvacuationDone, now: Instant) -> None:
        """Take a leader's confirmation, and report the evacuation when it is the last."""
        evacuation = self._by_peer.get(done.peer)
        if evacuation is None or evacuation.request != done.request:
            return
        if evacuation.remaining and now < evacuation.until:
            evacuation.remaining.difference_update(done.partitions)
            if not evacuation.remaining:
                member = self._context.members.up.get(done.peer)
                evacuation.boot = None if member is None else member.boot
                self._context.outbox.emit(Evacuated(done.peer))

    def _must_stay(self, peer: bytes) -> bool:
        """If all peers that are up are being evacuated, one has to take the others' replicas."""
        members = self._context.members
        others = [other for other in members.eligible() if other != peer]
        return peer in members.up and all(
            peer < each and members.is_evacuated(each) for each in others
        )

    def _new_request(self, partitions: int, now: Instant) -> Evacuation:
        context = self._context
        request, until = context.rng.getrandbits(62), now + context.parameters.election_ns
        return Evacuation(partitions, request, set(range(partitions)), until)
