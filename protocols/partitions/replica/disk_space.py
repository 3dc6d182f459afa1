"""How much disk space this peer and the other members have left for their partition stores.

A peer is told its store's use and limit, and derives a level from them:

    ok --80 %--> short --95 %--> full --below 90 %--> short --below 75 %--> ok

It reports each change of its level to all members, and repeats the report for as long as the level
is not ``ok``. A report that is not repeated lapses, so a lost message corrects itself. Meanwhile it
also reports every measurement, because leaders delete history and start tasks according to its use.
In a mesh that forwards, only the leaders of its replicas get those reports, and the other members
learn the level from the peer's bulletin.

This follows etcd's NOSPACE alarm, with three differences. The level is not committed to a log,
because no safety rule depends on it. It concerns only the partitions that have a replica at that
peer. And it clears by itself, because it counts the pages in use and not the size of the file.

A leader refuses and holds tasks according to the worst level among its replicas, including
learners, but leaves out the peers that have withdrawn. It moves no healthy replica to a peer that
is short of space, and a full peer offers none.

A peer *withdraws* when its disk has no room for its store or for others' writes to the blackboard,
and each of its partitions has a majority of other voters that are up and not short of disk space.
It decides that anew with each heartbeat.
"""

from protocols.identity import text_id
from protocols.machine import Instant
from protocols.partitions.commands import SpaceMeasured
from protocols.partitions.events import SpaceChanged
from protocols.partitions.membership.members import Members
from protocols.partitions.messages import SpaceReport
from protocols.partitions.parameters import DEFAULT_PARTITIONS, PartitionParameters
from protocols.partitions.replica.raft_outbox import RaftOutbox
from protocols.signals import (
    FULL_PERCENT,
    HYSTERESIS_PERCENT,
    SHORT_PERCENT,
    SpaceLevel,
    SpaceReported,
    SpaceUse,
)

LAPSE_ANNOUNCEMENTS = 3
"""A report lapses when it has not been repeated for this many of `announce_ns`."""
LOGS_PERCENT = 10
"""The share of the limit that the applied entries of all logs may take together."""
LOG_BYTES_LEAST = 64 * 1024
UNMEASURED = SpaceUse("ok", 0, 0, False)


def level_of(used_bytes: int, limit_bytes: int, before: SpaceLevel) -> SpaceLevel:
    """Return the level of a store, given the level that it had before."""
    full_percent = FULL_PERCENT - (HYSTERESIS_PERCENT if before == "full" else 0)
    short_percent = SHORT_PERCENT - (HYSTERESIS_PERCENT if before != "ok" else 0)
    if 100 * used_bytes >= full_percent * limit_bytes:
        return "full"
    return "short" if 100 * used_bytes >= short_percent * limit_bytes else "ok"


def _is_alike(one: SpaceUse, other: SpaceUse) -> bool:
    is_same_limit = (one.is_quota, one.is_exhausted) == (other.is_quota, other.is_exhausted)
    return is_same_limit and one.level == other.level


class Space:
    """The use of disk space at this peer, and at the members that are short of it.

    Attributes:
        own: This peer's use, or `UNMEASURED`.
        scarce: The peers whose level is not ``ok``, this one included.
        log_bytes: How many bytes of applied entries each log may keep.
    """

    def __init__(
        self, me: bytes, parameters: PartitionParameters, members: Members, outbox: RaftOutbox
    ) -> None:
        self._me = me
        self._parameters = parameters
        self._members = members
        self._outbox = outbox
        self.own = UNMEASURED
        self.scarce: dict[bytes, SpaceUse] = {}
        self.log_bytes = parameters.log_bytes
        self._lapses_at: dict[bytes, Instant] = {}

    def level_at(self, peer: bytes) -> SpaceLevel:
        """Return a peer's level, as far as it is known."""
        return self.scarce.get(peer, UNMEASURED).level

    def measured(self, measured: SpaceMeasured, partitions: int) -> bool:
        """Take a measurement of this peer's store, and return whether to `report` it.

        `partitions` is 0 if their number is unknown.
        """
        before, used, limit = self.own, measured.used_bytes, measured.limit_bytes
        self.own = SpaceUse(level_of(used, limit, before.level), used, limit, measured.is_quota)
        # Otherwise the logs alone could fill a small quota, and no expiry would make room.
        share = limit * LOGS_PERCENT // 100 // (partitions or DEFAULT_PARTITIONS)
        self.log_bytes = min(self._parameters.log_bytes, max(share, LOG_BYTES_LEAST))
        self._note(self._me, self.own)
        if self.own.level != before.level:
            self._outbox.emit(SpaceChanged(self.own.level, used, limit))
        return self.own.level != "ok" or before.level != "ok"

    def report(self) -> None:
        """Tell all members of this peer's use, unless its bulletin does that."""
        if not self._members.overlay.forwards:
            self._outbox.broadcast(SpaceReport(self.own))

    def to_publish(self, published: SpaceUse | None) -> SpaceUse | None:
        """Return the use for this peer's bulletin, which changes only when its meaning does."""
        if self.own.level == "ok":
            return None
        return published if published is not None and _is_alike(published, self.own) else self.own

    def published(self, peer: bytes, use: SpaceUse | None, now: Instant) -> None:
        """Take the use in a peer's bulletin. A report may have brought later figures."""
        known, use = self.scarce.get(peer, UNMEASURED), use or UNMEASURED
        self.reported(peer, known if _is_alike(known, use) else use, now)

    def reported(self, peer: bytes, use: SpaceUse, now: Instant) -> None:
        """Take another peer's report."""
        if use.level == "ok":
            self.forget(peer)
        else:
            self._lapses_at[peer] = now + LAPSE_ANNOUNCEMENTS * self._parameters.announce_ns
            self._note(peer, use)

    def forget(self, peer: bytes) -> None:
        """Drop another peer's report. A peer that is down must not hold up its partitions."""
        if self._lapses_at.pop(peer, None) is not None:
            self._note(peer, UNMEASURED)

    def named(self, me: bytes) -> None:
        """Report this peer's shortage again, in case it was found before the peer had a name."""
        if self.own.level != "ok":
            self._note(me, self.own)

    def greet(self, peer: bytes) -> None:
        """Report to a member that has come up. It may know a level from before a restart."""
        if self.own != UNMEASURED:
            self._outbox.send(peer, SpaceReport(self.own))

    def announce(self, now: Instant) -> None:
        """Repeat this peer's report if it is short of space, and drop those that have lapsed."""
        if self.own.level != "ok":
            self.report()
        for peer in [peer for peer, lapses_at in self._lapses_at.items() if lapses_at <= now]:
            self.forget(peer)

    def _note(self, peer: bytes, use: SpaceUse) -> None:
        if use.level != self.level_at(peer):
            self._members.changes += 1
        if use.level != "ok":
            self.scarce[peer] = use
        elif self.scarce.pop(peer, None) is None:
            return
        member = self._members.up.get(peer)
        name = text_id(peer) if member is None else member.name
        self._outbox.emit(SpaceReported(peer, name, use))
