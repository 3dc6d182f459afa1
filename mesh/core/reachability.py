"""Reports a member as gone as soon as its link is refused, before gossip has noticed.

A refused redial shows at once that a process is gone; gossip confirms it seconds later. Meanwhile
the other machines treat the member as gone, and are told that it is up again when a link to it
opens.
"""

import msgspec

from mesh.core.commands import LinkClosed
from mesh.core.routing import AUCTION, BLOBS, GOSSIP, TASKS, Routed, route
from protocols.gossip.commands import LinkLost
from protocols.signals import PROCESS_GONE, MemberDown, MemberUp

WORKING = (AUCTION, TASKS, BLOBS)
"""The machines that are told of every refused redial, because they may have begun to rely on the
peer again since the last one."""


class Reachability:
    """Tracks the members that gossip considers alive, and those of them that refuse links."""

    def __init__(self) -> None:
        self._up: dict[bytes, MemberUp] = {}
        self._unreachable: dict[bytes, bool] = {}
        """The members that have refused a link, each with whether the machines still treat it as
        gone. Gossip may have reported it as up since."""

    def observe(self, event: msgspec.Struct) -> None:
        """Track gossip's `MemberUp` and `MemberDown` events, and ignore all other events."""
        if isinstance(event, MemberUp):
            self._up[event.peer] = event
            if event.peer in self._unreachable:
                self._unreachable[event.peer] = False
        elif isinstance(event, MemberDown):
            self._up.pop(event.peer, None)
            self._unreachable.pop(event.peer, None)

    def link_opened(self, peer: bytes) -> list[Routed]:
        """Return the commands that report a member as up again, if it had refused a link."""
        if peer not in self._unreachable:
            return []
        del self._unreachable[peer]
        return route(self._up[peer])

    def link_closed(self, command: LinkClosed) -> list[Routed]:
        """Return the commands that report a broken link, and a member that refuses it as gone."""
        routed: list[Routed] = [(GOSSIP, LinkLost(command.peer, command.refused))]
        if command.refused:
            is_known = self._unreachable.get(command.peer, False)
            if command.peer in self._up:
                self._unreachable[command.peer] = True
            gone = MemberDown(command.peer, "", 0, PROCESS_GONE)
            routed += [each for each in route(gone) if not is_known or each[0] in WORKING]
        return routed
