"""The peers that garbage collection and resets count, whether or not they are members now.

    unknown --it comes up--> member --this peer's own pings fail--> absent --the horizon--> overdue
                               '--it shuts down cleanly--> stopped --the horizon, or a drain--> gone

Collection waits for every member, and for every peer that has been absent for less than the
*horizon*. Only this peer's own view of a member starts or ends an absence. What a third peer passes
on, such as a signature, does neither.

A peer collects only if those are a majority of all peers that may return. So the two sides of a
network split never collect what the other side has not seen. A peer cannot return if it has left or
was revoked, or if its credential has expired. But an expired peer may be readmitted, so enough
peers must also be present to reset all such peers.

A member that shut down cleanly counts in no majority, but tombstones are kept for it until the
horizon, unless it was drained. Expired ops are not, because they expire in its copy too. Keeping
them would mean storing a week of claims and receipts for each stopped host.

Invariants:
    board-roster-bounded: The number of remembered peers is limited.
"""

from collections.abc import Collection, Iterable, Iterator

import msgspec

from protocols.blackboard.parameters import MEMBERS_LIMIT, BoardParameters
from protocols.blackboard.records import FrontierForgotten, MemberAbsent, MemberMet, MemberStopped
from protocols.blackboard.writes.writers import Writers
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.outbox import Outbox
from protocols.quorum import tolerated
from protocols.trust import Trust


class Roster:
    """Remembers who has been a member, and since when each has been away.

    Attributes:
        met: The peers that have been members, and have neither left nor been revoked. Each has the
            wall time at which it became absent, or 0.
    """

    def __init__(
        self,
        me: bytes,
        parameters: BoardParameters,
        writers: Writers,
        trust: Trust,
        members: Collection[bytes],
        outbox: Outbox,
    ) -> None:
        self._me = me
        self._parameters = parameters
        self._writers = writers
        self._trust = trust
        self._members = members
        self._outbox = outbox
        self.met: dict[bytes, int] = {}
        self._stopped: dict[bytes, MemberStopped] = {}
        self._drained: dict[bytes, None] = {}
        self._unseen: dict[bytes, None] = {}
        """The peers that were members before this peer's restart, and have not come up since."""
        self._active_ms = 0
        """When this peer's blackboard last changed before that restart, or 0 if that is unknown."""
        self._met_at: Instant = 0
        """When this peer last went from having no live member to having one."""

    # Arrivals and departures.

    def member_up(self, peer: bytes, now: Now) -> None:
        """Make collection wait for a member that is new or has come back."""
        if peer in self._stopped:
            self._forget(peer)
        self._drained.pop(peer, None)
        self._unseen.pop(peer, None)
        if len(self._members) == 1:
            self._met_at = now.monotonic_ns
        if self.met.get(peer):
            self.met[peer] = 0
            self._outbox.persist(MemberMet(peer))
        self.meet(peer)

    def meet(self, peer: bytes) -> None:
        """Remember a peer, if there is room."""
        if peer not in self.met and len(self.met) < MEMBERS_LIMIT:
            self.met[peer] = 0
            self._outbox.persist(MemberMet(peer))

    def member_down(self, peer: bytes, now: Now) -> None:
        """Start the horizon of a remembered peer that is no member, unless it has begun."""
        if self.met.get(peer) == 0:
            self.met[peer] = wall_ms = max(1, now.wall_ns // MILLISECOND_NS)
            self._outbox.persist(MemberAbsent(peer, wall_ms))

    def note_absences(self, now: Now) -> None:
        """Start the horizons of the peers that have not come up since this peer's restart."""
        for peer in self.met:
            if peer not in self._members:
                self.member_down(peer, now)

    def member_left(self, peer: bytes, now: Now) -> None:
        """Stop counting a member that has left, but keep the tombstones that it may lack."""
        if peer not in self.met:
            return
        self._forget(peer)
        if peer not in self._drained:
            stop = MemberStopped(peer, (), now.wall_ns // MILLISECOND_NS)
            self.restore(stop)
            self._outbox.persist(stop)

    def drained(self, peers: Iterable[bytes]) -> None:
        """Stop keeping tombstones for these peers, which were drained and have left for good."""
        self._drained = dict.fromkeys(peers)
        for peer in [each for each in self._stopped if each in self._drained]:
            self._forget(peer)

    def forget_revoked(self) -> None:
        """Forget revoked peers, because they count in no quorum."""
        for peer in [each for each in self.met if each in self._trust.outcasts]:
            self._forget(peer)

    def _forget(self, peer: bytes) -> None:
        record = FrontierForgotten(peer)
        self.restore(record)
        self._outbox.persist(record)

    # Counting.

    def _may_return(self, peer: bytes, now: Now) -> bool:
        """Return whether a peer is not revoked, and is a member or has an unexpired credential."""
        if peer in self._trust.outcasts:
            return False
        return peer in self._members or not self._writers.has_ended(peer, now.wall_ns // SECOND_NS)

    def returning(self, now: Now) -> list[bytes]:
        """Return the members, and the other peers that may return."""
        return [peer for peer in self.met if self._may_return(peer, now)]

    def away(self, now: Now) -> list[bytes]:
        """Return the absent and the stopped peers that may still return with writes."""
        absent = [it for it in self._recent(self.returning(now), now) if it not in self._members]
        stopped = [it.peer for it in self._stopped.values() if it.wall_ms >= self._oldest_ms(now)]
        return [*absent, *(it for it in stopped if it not in self._trust.outcasts)]

    def _oldest_ms(self, now: Now) -> int:
        return now.wall_ns // MILLISECOND_NS - self._parameters.horizon_ms

    def _recent(self, returning: list[bytes], now: Now) -> list[bytes]:
        """Return the members, and those of `returning` that are not overdue."""
        oldest = self._oldest_ms(now)
        recent = (peer for peer in returning if not 0 < self.met[peer] < oldest)
        return list(dict.fromkeys((*self._members, *recent)))

    def quorum(self, now: Now) -> list[bytes] | None:
        """Return the peers that must have an op before it is collected, or None if too few are."""
        if not self._may_return(self._me, now):
            return None  # This peer's clock may be wrong, so that credentials only seem expired.
        returning = self.returning(now)
        recent = self._recent(returning, now)
        readmitted = sum(peer not in self._trust.outcasts for peer in self.met)
        is_most = 2 * (len(recent) + 1) > len(returning) + 1
        return recent if is_most and len(recent) + 1 > tolerated(readmitted + 1) else None

    def f_plus_one(self, now: Now) -> int:
        """Return how many members must agree on a reset, so that at least one of them is honest.

        A peer that was cut off or down for longer than the horizon takes all others for overdue, as
        most may be gone for good. But for `reunion_ns` it counts all peers that may return.
        Otherwise the first peer that it meets would decide alone.
        """
        counted = self.returning(now)
        if now.monotonic_ns - self._met_at >= self._parameters.reunion_ns:
            counted = self._recent(counted, now)
            if 0 < self._active_ms < self._oldest_ms(now):
                counted = [peer for peer in counted if peer not in self._unseen]
        return tolerated(len({*self._members, *counted}) + 1) + 1

    def stopped(self, now: Now) -> list[MemberStopped]:
        """Return the stopped members, after forgetting revoked and long-gone ones."""
        oldest = self._oldest_ms(now)
        self._stopped = {
            peer: stop
            for peer, stop in self._stopped.items()
            if stop.wall_ms >= oldest and peer not in self._trust.outcasts
        }
        return list(self._stopped.values())

    # Disk.

    def snapshot(self) -> Iterator[msgspec.Struct]:
        """Yield the journal records of all remembered and stopped peers."""
        for peer, wall_ms in self.met.items():
            yield MemberAbsent(peer, wall_ms) if wall_ms else MemberMet(peer)
        yield from self._stopped.values()

    def restore(self, record: MemberMet | MemberAbsent | MemberStopped | FrontierForgotten) -> None:
        """Load one journal record about a peer's arrival or departure."""
        match record:
            case MemberMet() | MemberAbsent():
                if record.peer in self.met or len(self.met) < MEMBERS_LIMIT:
                    self.met[record.peer] = record.wall_ms if type(record) is MemberAbsent else 0
            case MemberStopped():
                self._stopped[record.peer] = record
                if len(self._stopped) > MEMBERS_LIMIT:
                    del self._stopped[next(iter(self._stopped))]
            case FrontierForgotten():
                self.met.pop(record.peer, None)
                self._stopped.pop(record.peer, None)
                self._unseen.pop(record.peer, None)

    def restored(self, active_ms: int) -> None:
        """Finish a replay. `active_ms` is the time of the last write to the store, or 0."""
        self._active_ms = active_ms
        self._unseen = {peer: None for peer, absent_ms in self.met.items() if not absent_ms}

    def check(self) -> None:
        """Assert the invariant stated in the module docstring."""
        assert max(len(self.met), len(self._stopped)) <= MEMBERS_LIMIT, "board-roster-bounded"
