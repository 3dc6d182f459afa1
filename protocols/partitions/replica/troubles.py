"""What is wrong with this host and with the other members, and whether this peer withdraws.

A *trouble* is a kind, and a sentence for operators. Whatever part of a peer finds one submits
`TroubleNoted`. The peer reports each change to all members, and repeats the report while it has any
trouble. A report that is not repeated lapses, so a lost message corrects itself. In a mesh that
forwards, the peer's bulletin takes the place of the reports. No safety rule depends on either.
Kinds that a peer does not know are shown, and have no other effect.

A peer whose disk has no room *withdraws* while each of its partitions has a majority of other
voters that are up and have room. It reports that as the trouble `WITHDRAWN`.

A peer with a slow disk leads rather than one that has withdrawn.

The following holds for a peer that has withdrawn:

- It is unfit to lead, and is not ready.
- If its store is full, leaders send it only heartbeats, so it acknowledges nothing. Each leader
  resumes the entries as soon as the followers that answer are no majority without it. The follower
  does not refuse them itself, because it cannot tell when it is needed: another peer may be up and
  have lost its replica.
- A replica that has had no entries for 60 s is replaced like a silent one.
- It advertises as sick each skill whose calls other peers can take, whatever version and labels
  they ask for. It keeps the rest, and still runs the tasks that name it, such as its own answers in
  votes. Refusing those would spread its trouble to work that nobody else can do.
"""

from collections.abc import Collection, Mapping

from protocols.machine import Instant
from protocols.partitions.events import TroubleChanged
from protocols.partitions.membership.members import Members
from protocols.partitions.messages import DETAIL_LIMIT, TroubleReport
from protocols.partitions.parameters import PartitionParameters
from protocols.partitions.replica.disk_space import LAPSE_ANNOUNCEMENTS, Space
from protocols.partitions.replica.raft_outbox import RaftOutbox
from protocols.partitions.routes import Route, peer_of
from protocols.signals import (
    BLOCKED_WORKER,
    BOARD_LACKS_ROOM,
    SLOW_DISK,
    WITHDRAWN,
    PeersBlocked,
    PeersWithdrawn,
)
from protocols.wire import fitted

UNFIT_TO_LEAD = {SLOW_DISK: 1, WITHDRAWN: 2}
"""How unfit a trouble makes a peer. It hands over its partitions to voters that are less so."""
NO_ROOM = "its disk has no room, so it leaves the work to the other peers until there is room"


class Troubles:
    """The troubles of this peer and of the members.

    Attributes:
        by_peer: The details by kind, for each peer that has any trouble.
        withdrawn: The peers that have withdrawn.
        blocked: The peers that have a blocked worker.
    """

    def __init__(
        self,
        me: bytes,
        parameters: PartitionParameters,
        members: Members,
        space: Space,
        outbox: RaftOutbox,
    ) -> None:
        self._me = me
        self._parameters = parameters
        self._members = members
        self._space = space
        self._outbox = outbox
        self.by_peer: dict[bytes, Mapping[str, str]] = {}
        self.withdrawn: tuple[bytes, ...] = ()
        self.blocked: tuple[bytes, ...] = ()
        self._lapses_at: dict[bytes, Instant] = {}

    def of(self, peer: bytes) -> Mapping[str, str]:
        """Return a peer's troubles, as far as they are known."""
        return self.by_peer.get(peer, {})

    def wants_no_entries(self, peer: bytes) -> bool:
        """Return whether a peer has withdrawn, and its partition store has no room either."""
        return peer in self.withdrawn and self._space.level_at(peer) == "full"

    # This peer.

    def note(self, kind: str, detail: str, now: Instant) -> None:
        """Set a trouble of this peer, or end it if `detail` is empty."""
        before, detail = self.of(self._me), fitted(detail, DETAIL_LIMIT)
        if detail == before.get(kind, ""):
            return
        self._set(self._me, {key: it for key, it in {**before, kind: detail}.items() if it}, now)
        if bool(detail) != (kind in before):
            self._outbox.emit(TroubleChanged(kind, detail))
        self._report()

    def review(self, routes: Collection[Route], now: Instant) -> None:
        """Withdraw if this disk has no room and the others can do without it, or else return."""
        use = self._space.own
        is_full = use.level == "full" and not use.is_quota
        if is_full or self._me in self.by_peer:
            has_no_room = is_full or BOARD_LACKS_ROOM in self.of(self._me)
            withdraws = has_no_room and self._is_spared(routes)
            self.note(WITHDRAWN, NO_ROOM if withdraws else "", now)

    def _is_spared(self, routes: Collection[Route]) -> bool:
        own = [route for route in routes if self._me in map(peer_of, route.replicas)] or routes
        return bool(own) and all(
            2 * sum([self._can_stand_in(peer_of(it)) for it in route.voters]) > len(route.voters)
            for route in own
        )

    def _can_stand_in(self, peer: bytes) -> bool:
        use = self._space.scarce.get(peer)
        has_room = (use is None or use.is_quota) and BOARD_LACKS_ROOM not in self.of(peer)
        return has_room and peer in self._members.up

    def _report(self) -> None:
        if not self._members.overlay.forwards:
            self._outbox.broadcast(TroubleReport(tuple(self.of(self._me).items())))

    def greet(self, peer: bytes) -> None:
        """Report to a member that has come up."""
        if self._me in self.by_peer:
            self._outbox.send(peer, TroubleReport(tuple(self.of(self._me).items())))

    def announce(self, now: Instant) -> None:
        """Repeat this peer's report if it has any trouble, and drop those that have lapsed."""
        if self._me in self.by_peer:
            self._report()
        for peer in [peer for peer, lapses_at in self._lapses_at.items() if lapses_at <= now]:
            self.forget(peer, now)

    # The members.

    def reported(self, peer: bytes, report: TroubleReport, now: Instant) -> None:
        """Take another peer's report."""
        self._lapses_at[peer] = now + LAPSE_ANNOUNCEMENTS * self._parameters.announce_ns
        self._set(peer, dict(report.troubles), now)

    def forget(self, peer: bytes, now: Instant) -> None:
        """Drop the report of a peer that is down, has restarted or has not repeated it."""
        if self._lapses_at.pop(peer, None) is not None:
            self._set(peer, {}, now)

    def _set(self, peer: bytes, troubles: Mapping[str, str], now: Instant) -> None:
        if troubles:
            self.by_peer[peer] = troubles
        else:
            self.by_peer.pop(peer, None)
        unfitness = max([UNFIT_TO_LEAD.get(kind, 0) for kind in troubles], default=0)
        self._members.note_unfitness(peer, unfitness, now)
        if (BLOCKED_WORKER in troubles) != (peer in self.blocked):
            self.blocked = tuple([it for it in self.by_peer if BLOCKED_WORKER in self.of(it)])
            self._outbox.emit(PeersBlocked(self.blocked))
        if (WITHDRAWN in troubles) != (peer in self.withdrawn):
            self.withdrawn = tuple([it for it, kinds in self.by_peer.items() if WITHDRAWN in kinds])
            self._outbox.emit(PeersWithdrawn(self.withdrawn))
