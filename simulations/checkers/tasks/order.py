"""Checks the order of service from what clients submitted and what hosts began.

Invariants:
    served-in-order: while the calls of an urgent run or a small tenant wait, each slot begins at
        most three calls of a backlog on average. Calls that begin while a peer is down or paused,
        or within three seconds after that, do not count.
"""

import msgspec

from protocols.machine import SECOND_NS
from simulations.clients.tenants import SLOTS, CallServed, LatecomerSubmitted
from simulations.world.observations import PeerStarted
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

ROUNDS = 3
"""One for calls that were sent ahead, one for a recall, and one for the turns of the backlog."""
RECOVERY_NS = 3 * SECOND_NS


class ServedInOrder:
    """Counts the calls of the backlog that overtake each latecomer."""

    hears = (LatecomerSubmitted, CallServed, PeerStarted)

    def __init__(self) -> None:
        self._waiting: dict[int, tuple[str, set[int]]] = {}
        self._overtaken: dict[int, int] = {}
        self._served: list[str] = []
        """The kinds of the latecomers that were served since the backlog's last call."""
        self._started_at = 0

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follow the latecomers until all their calls have begun."""
        match event:
            case PeerStarted():
                self._started_at = world.now
            case LatecomerSubmitted():
                self._waiting[event.run] = (event.kind, set(range(event.calls)))
            case CallServed() if event.run in self._waiting:
                kind, calls = self._waiting[event.run]
                calls.discard(event.call)
                if not calls:
                    del self._waiting[event.run]
                    self._served.append(kind)
            case CallServed() if event.run < 0:
                while self._served:
                    world.coverage[f"{self._served.pop()} passes a backlog"] += 1
                if self._is_calm(world):
                    self._overtake(ROUNDS * SLOTS * len(world.peers))

    def _is_calm(self, world: World) -> bool:
        since = max(self._started_at, *(peer.paused_until for peer in world.peers))
        return world.now >= since + RECOVERY_NS and all(peer.is_running for peer in world.peers)

    def _overtake(self, most: int) -> None:
        for run, (kind, _) in self._waiting.items():
            count = self._overtaken[run] = self._overtaken.get(run, 0) + 1
            if count > most:
                raise Violation(
                    f"served-in-order: {count} calls of the backlog went before {kind} (run {run})"
                )

    def finish(self, world: World) -> None:
        """Do nothing. Other checkers see that the backlog ends too."""
