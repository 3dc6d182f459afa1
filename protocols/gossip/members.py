"""The roster: every member that this peer knows, with its record, state and suspicion.

The record with a member's highest incarnation wins, so the known incarnation never decreases. A
member has a suspicion exactly while it is a suspect. A dead member stays dead at its incarnation
until it is forgotten. `gossip.py` names these invariants, and `Roster.check` asserts them.
"""

import enum
import hashlib
from bisect import bisect_left, insort
from collections.abc import Iterable
from dataclasses import dataclass, field

import msgspec

from protocols.gossip.contacts import Contacts
from protocols.gossip.local_health import LocalHealth
from protocols.gossip.messages import MemberRecord
from protocols.gossip.parameters import (
    DISTANCE_LIMIT_NS,
    EVIDENCE_LIMIT,
    FAR_NS,
    MEMBERS_LIMIT,
    OBSERVER_ACCUSATIONS_LIMIT,
    OTHER_ACCUSATIONS_LIMIT,
    RESTARTS_LIMIT,
    VIEW_BYTES,
    GossipParameters,
)
from protocols.gossip.rings import Rings
from protocols.hosting import allows_skill, limit_of
from protocols.machine import NEVER, Instant
from protocols.outbox import Outbox
from protocols.signals import (
    CredentialRenewed,
    DepartureLearned,
    LoadChanged,
    MemberDown,
    MemberForgotten,
    MemberSuspected,
    MemberUp,
    NeighboursChanged,
    SkillAdvert,
)
from protocols.trust import REVOKED, Trust
from protocols.wire import Signed


def observers_of(suspect: bytes, members: Iterable[bytes], count: int) -> tuple[bytes, ...]:
    """Return the observers of `suspect`: the `count` other members that rank first by hash.

    This is rendezvous hashing, so every peer can compute who observes whom. It applies while all
    members are neighbours.
    """
    ranked = sorted(
        (hashlib.blake2b(suspect + member, digest_size=8).digest(), member)
        for member in members
        if member != suspect
    )
    return tuple(member for _, member in ranked[:count])


@dataclass(slots=True)
class Suspicion:
    """The accusations against one incarnation of a member, and the deadline for its refutation.

    Lifeguard IV-B: the timer starts long, and shortens with each confirmation by
    another member.
    """

    started_at: Instant
    ends_at: Instant
    ended: bool = False
    restarts: int = 0
    check_at: Instant = NEVER
    """When a peer that has no dealings with the suspect begins to ping it."""
    by_observers: dict[bytes, Signed] = field(default_factory=dict)
    by_others: dict[bytes, Signed] = field(default_factory=dict)

    def restart(self, now: Instant) -> bool:
        """Restart the suspicion timer. Return False if it has expired or restarted too often."""
        if self.ended or self.restarts >= RESTARTS_LIMIT:
            return False
        self.started_at = now
        self.restarts += 1
        return True

    def add(self, accuser: bytes, envelope: Signed, is_observer: bool) -> bool:
        """Record an accusation.

        Return False if its accuser is already counted or there is no room.
        """
        if accuser in self.by_observers or accuser in self.by_others:
            return False
        if is_observer and len(self.by_observers) < OBSERVER_ACCUSATIONS_LIMIT:
            self.by_observers[accuser] = envelope
            return True
        if not is_observer and len(self.by_others) < OTHER_ACCUSATIONS_LIMIT:
            self.by_others[accuser] = envelope
            return True
        return False

    @property
    def accusers(self) -> tuple[bytes, ...]:
        """The ids of the accusers, with the suspect's observers first."""
        return (*self.by_observers, *self.by_others)

    @property
    def envelopes(self) -> tuple[Signed, ...]:
        """The signed accusations, with those of the suspect's observers first."""
        return (*self.by_observers.values(), *self.by_others.values())

    @property
    def confirmations(self) -> int:
        """The number of accusers after the first, which Lifeguard calls confirmations."""
        return len(self.by_observers) + len(self.by_others) - 1


class State(enum.IntEnum):
    """A member's state, numbered as in `MemberVersion.state`."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


ALIVE, SUSPECT, DEAD, LEFT = State
"""Aliases of the states, because Python 3.11 takes ten times as long to look one up in `State`."""
PRESENT = (ALIVE, SUSPECT)
"""The states in which a peer still counts as a live member."""


class MemberView(msgspec.Struct, frozen=True):
    """A read-only copy of a member's state, for the other parts of this process.

    `state` is
    ``alive``, ``suspect``, ``dead`` or ``left``. `load` is queued work in milliseconds. `clock_ms`
    is how far the member's wall clock was ahead of this peer's, ignoring the message delay, or None
    if that is unknown.
    """

    peer: bytes
    name: str
    door: str
    state: str
    incarnation: int
    boot: int
    skills: tuple[SkillAdvert, ...]
    load: int
    credential: bytes
    labels: tuple[str, ...] = ()
    clock_ms: int | None = None


@dataclass(slots=True)
class Member:
    """One member's entry in the roster. `suspicion` is set exactly while it is a suspect."""

    record: MemberRecord
    envelope: Signed
    state: State
    changed_at: Instant
    load: int = 0
    told_load: int = 0
    in_touch_at: Instant = 0
    """When the member last pinged this peer, sent it an ack, or was probed as a partner."""
    clock_ms: int | None = None
    """The member's wall clock minus our monotonic clock, which holds if our wall clock is set."""
    acked_view: int = 0
    """The view checksum in the member's last ack."""
    suspicion: Suspicion | None = None
    evidence: tuple[Signed, ...] = ()
    """The accusations for which a dead member was declared dead."""
    retry_at: Instant = 0
    """When a dead member is pinged next, or `NEVER` if that is left to its former neighbours."""
    retry_after_ns: int = 0
    stale_record: MemberRecord | None = None
    """A record, no newer than `record`, that the member sent while it was dead or had left.

    The member then runs on an older copy of its disk, and may have another address.
    """
    skills: tuple[SkillAdvert, ...] = ()
    listing: bytes = b""
    """The digest of `skills`, if they were fetched. They are outdated if the record's differs."""
    probed: tuple[int, Instant] | None = None
    """The nonce and time of the last probe of the member, until the member acks it."""
    answered_in_ns: tuple[int, ...] = ()
    """The round trips of the last two probes that the member answered."""

    @property
    def distance_ns(self) -> int:
        """The time to add to this member's ping timeouts: its round trip if that is long, or 0.

        One late answer does not count, because the member may only have been paused.
        """
        round_trip_ns = min(self.answered_in_ns, default=0)
        return min(round_trip_ns, DISTANCE_LIMIT_NS) if round_trip_ns > FAR_NS else 0

    @property
    def peer(self) -> bytes:
        """The member's peer id."""
        return self.record.peer

    @property
    def incarnation(self) -> int:
        """The highest incarnation of the member that this peer knows."""
        return self.record.incarnation

    @property
    def mark(self) -> int:
        """The member's contribution to the view checksum; see `mark_of`."""
        return mark_of(self.record)

    @property
    def present(self) -> bool:
        """Whether the member is alive or suspect, rather than dead or left."""
        return self.state in PRESENT

    @property
    def accusations(self) -> tuple[Signed, ...]:
        """The known accusations against the member's current incarnation."""
        return self.suspicion.envelopes if self.suspicion is not None else self.evidence

    def view(self, wall_offset_ms: int) -> MemberView:
        """Return a `MemberView`, given this peer's wall clock minus its monotonic clock."""
        clock_ms = None if self.clock_ms is None else self.clock_ms - wall_offset_ms
        return view_of(self.record, self.skills, self.state, self.load, clock_ms)


def view_of(
    record: MemberRecord,
    skills: tuple[SkillAdvert, ...],
    state: State,
    load: int,
    clock_ms: int | None = None,
) -> MemberView:
    """Build a `MemberView`, which lists only the skills that the member's credential allows."""
    return MemberView(
        peer=record.peer,
        name=record.name,
        door=record.door,
        state=state.name.lower(),
        incarnation=record.incarnation,
        boot=record.boot,
        skills=allowed_skills(record, skills),
        load=load,
        credential=record.credential,
        labels=record.labels,
        clock_ms=clock_ms,
    )


def allowed_skills(
    record: MemberRecord, skills: tuple[SkillAdvert, ...]
) -> tuple[SkillAdvert, ...]:
    """Return the skills whose names a record's credential allows."""
    if not (limit := limit_of(record.credential)):
        return skills
    return tuple(skill for skill in skills if allows_skill(limit, skill.name))


def mark_of(record: MemberRecord) -> int:
    """Hash a record's peer and incarnation. The view checksum is a sum of these hashes."""
    named = record.peer + record.incarnation.to_bytes(8, "big")
    return int.from_bytes(hashlib.blake2b(named, digest_size=VIEW_BYTES).digest(), "big")


class Merge(enum.Enum):
    """The outcome of merging a member record into the roster."""

    NEWER = "newer"
    KNOWN = "known"
    STALE = "stale"
    NO_ROOM = "no room"


class Roster:
    """The other members that this peer knows, by id, in the order in which it learned of them."""

    def __init__(
        self,
        me: bytes,
        parameters: GossipParameters,
        contacts: Contacts,
        outbox: Outbox,
        trust: Trust,
        health: LocalHealth,
    ) -> None:
        self.me = me
        self.members: dict[bytes, Member] = {}
        self._suspects: dict[bytes, Member] = {}
        self.trust = trust
        """The mesh's authorities and revocations. A revoked peer is never a member."""
        self._parameters = parameters
        self._contacts = contacts
        self._outbox = outbox
        self._sorted: list[bytes] = []
        """The live members."""
        self._alive: tuple[bytes, ...] | None = ()
        self._lost: dict[bytes, Member] = {}
        self.rings = Rings(me, parameters.rings, self.alive, health)
        self._health = health
        self._reported: dict[bytes, bool] = {}
        """The neighbours as last reported, each with whether it has had a `MemberUp` since."""
        self._reported_at: Instant = -parameters.neighbours_interval_ns
        self.report_due = NEVER
        """When `report_neighbours` is due."""
        self._observers: dict[bytes, tuple[bytes, ...]] = {}
        self.marks = 0
        """The live members' part of the view checksum: the sum of their `mark_of` hashes."""
        self._relays: tuple[bytes, ...] = ()
        self._partners: tuple[Member, ...] | None = ()

    # Queries

    def alive(self) -> tuple[bytes, ...]:
        """Return the ids of the other members that are alive or suspect, sorted."""
        if self._alive is None:
            self._alive = tuple(self._sorted)
        return self._alive

    @property
    def is_alone(self) -> bool:
        """Whether no other member is live."""
        return not self._sorted

    def population(self) -> int:
        """Return the number of alive and suspect members, including this peer."""
        return len(self._sorted) + 1

    def present(self, peer: bytes) -> Member | None:
        """Return the member with this id if it is alive or suspect, and otherwise None."""
        member = self.members.get(peer)
        return member if member is not None and member.state in PRESENT else None

    def partners(self) -> tuple[Member, ...]:
        """Return the live members that relay for this peer, or for which this peer relays."""
        if self._partners is None:
            members = (self.members[peer] for peer in self.rings.neighbours())
            mine, me = self._relays, self.me
            self._partners = tuple(m for m in members if m.peer in mine or me in m.record.relays)
        return self._partners

    def is_direct(self, peer: bytes) -> bool:
        """Return whether messages for `peer` need no relay. Only such members get routine gossip.

        That holds again for an outbound-only peer whose relays are all down.
        """
        member = self.members.get(peer)
        theirs = () if member is None else member.record.relays
        if peer in self._relays or self.me in theirs:
            return True
        return not any(map(self.present, (*self._relays, *theirs)))

    def quiet_intervals(self, partner: Member) -> int:
        """Return after how many probe intervals of silence this peer probes a relay partner.

        An outbound-only peer pings its relays in turn, so they probe it only if it falls silent.
        """
        if partner.peer in self._relays:
            return len(self._relays)
        return len(partner.record.relays) + 2

    def take_own_record(self, record: MemberRecord) -> None:
        """Take this peer's relays, credential and mesh version from its newest record."""
        self._relays, self._partners = record.relays, None
        self.rings.put(record)

    def observers(self, suspect: bytes) -> tuple[bytes, ...]:
        """Return the observers of `suspect` among the live members, which may include this peer."""
        if self.rings.is_sparse:
            return self.rings.around(suspect)
        known = self._observers.get(suspect)
        if known is None:
            everyone = (self.me, *self.alive())
            known = observers_of(suspect, everyone, self._parameters.observers)
            self._observers[suspect] = known
        return known

    def go_betweens(self, target: bytes) -> tuple[bytes, ...]:
        """Return the members through which this peer may try to reach a silent one.

        In a large mesh these are the target's neighbours, which have links to it already.
        """
        if not self.rings.is_sparse:
            return self.alive()
        return tuple(peer for peer in self.rings.around(target) if peer != self.me)

    def suspects(self) -> tuple[Member, ...]:
        """Return the members that are under suspicion."""
        return tuple(self._suspects.values()) if self._suspects else ()

    def lost(self) -> tuple[Member, ...]:
        """Return the members that are dead or have left."""
        return tuple(self._lost.values()) if self._lost else ()

    def unmet(self) -> list[bytes]:
        """Return the members that this peer knew before its restart, and has not heard of since."""
        return self._contacts.unmet(self.members)

    def unlisted(self) -> list[Member]:
        """Return the live members whose lists of skills this peer has yet to fetch."""
        return [
            it for it in self.members.values() if it.listing != it.record.listing and it.present
        ]

    def is_suspect(self, peer: bytes) -> bool:
        """Return whether a member is under suspicion."""
        return peer in self._suspects

    def is_refused(self, record: MemberRecord) -> bool:
        """Return whether a record's peer, credential or issuer has been revoked."""
        trust = self.trust
        return record.peer in trust.outcasts or trust.refusal(record.credential) is not None

    # Changes

    def merge(self, record: MemberRecord, envelope: Signed, now: Instant) -> Merge:
        """Merge another peer's verified record into the roster. The highest incarnation wins."""
        member = self.members.get(record.peer)
        if member is None:
            return self._add_member(record, envelope, now)
        if record.incarnation < member.incarnation:
            return Merge.STALE
        # Two records of one incarnation come from a restored backup or from a dishonest peer. All
        # peers settle on the same one, and its subject will announce a higher incarnation.
        same = record.incarnation == member.incarnation
        if same and (envelope.body <= member.envelope.body or not member.present):
            return Merge.KNOWN
        self._update(member, record, envelope, now)
        return Merge.NEWER

    def _add_member(self, record: MemberRecord, envelope: Signed, now: Instant) -> Merge:
        if len(self.members) >= MEMBERS_LIMIT and not self._forget_oldest_lost():
            return Merge.NO_ROOM
        state = LEFT if record.leaving else ALIVE
        member = Member(record, envelope, state, now)
        self._update_skills(member)
        self.members[record.peer] = member
        self._file(member)
        if state is ALIVE:
            self._contacts.remember(member.record, member.envelope)
            self._emit_up(member)
        else:
            self._contacts.left(record, envelope)
            self._outbox.emit(DepartureLearned(record.peer))
        return Merge.NEWER

    def _update(self, member: Member, record: MemberRecord, envelope: Signed, now: Instant) -> None:
        assert record.incarnation >= member.incarnation, "gossip-incarnation-grows"
        before, was, skills = member.record, member.state, member.skills
        self._unfile(member)
        member.record, member.envelope = record, envelope
        if record.boot != before.boot and record.listing != member.listing:
            member.skills, member.listing = (), b""
        self._update_skills(member)
        member.suspicion, member.evidence, member.stale_record = None, (), None
        self._suspects.pop(record.peer, None)
        member.state = LEFT if record.leaving else ALIVE
        if member.state is not was:
            member.changed_at = now
        self._file(member)
        if member.state is LEFT:
            self._contacts.left(record, envelope)
            if was in PRESENT:
                down = MemberDown(record.peer, record.name, record.incarnation, "left")
                self._outbox.emit(down)
            elif was is DEAD:
                self._outbox.emit(DepartureLearned(record.peer))
            return
        self._contacts.remember(member.record, member.envelope)
        if before.credential != record.credential:
            self._outbox.emit(CredentialRenewed(record.peer, record.credential))
        if (
            was is not ALIVE
            or _reported_fields(before) != _reported_fields(record)
            or skills != member.skills
        ):
            self._emit_up(member)

    def _update_skills(self, member: Member) -> None:
        """Set a member's skills from its record, or from another member with the same listing."""
        listing = member.record.listing
        if not listing:
            member.skills, member.listing = member.record.skills, b""
        elif twin := next((it for it in self.members.values() if it.listing == listing), None):
            member.skills, member.listing = twin.skills, listing

    def listed(self, listing: bytes, skills: tuple[SkillAdvert, ...]) -> None:
        """Set the fetched skills on every live member whose record has the digest `listing`."""
        for member in self.unlisted():
            if member.record.listing == listing:
                member.skills, member.listing = skills, listing
                if member.state is ALIVE:  # A suspect is reported when it is acquitted.
                    self._emit_up(member)

    def suspect(self, member: Member, suspicion: Suspicion, now: Instant) -> None:
        """Mark an alive member as a suspect, and emit `MemberSuspected`."""
        assert member.state is ALIVE, "gossip-suspect-was-alive"
        member.state, member.suspicion, member.changed_at = SUSPECT, suspicion, now
        self._suspects[member.peer] = member
        record = member.record
        self._outbox.emit(MemberSuspected(record.peer, record.name, record.incarnation))

    def clear_suspicion(self, member: Member, now: Instant) -> None:
        """Mark a suspect as alive again, because it has answered this peer's ping."""
        assert member.state is SUSPECT, "gossip-acquitted-was-suspect"
        member.state, member.suspicion, member.changed_at = ALIVE, None, now
        del self._suspects[member.peer]
        self._emit_up(member)

    def declare_dead(
        self, member: Member, confirmations: int, retry_at: Instant, now: Instant
    ) -> None:
        """Mark a suspect as dead, keep its accusations as evidence, and emit `MemberDown`."""
        assert member.suspicion is not None, "gossip-dead-was-suspect"
        member.evidence = member.suspicion.envelopes[:EVIDENCE_LIMIT]
        self._unfile(member)
        member.state, member.suspicion, member.changed_at = DEAD, None, now
        del self._suspects[member.peer]
        member.retry_at, member.retry_after_ns = retry_at, self._parameters.lost_retry_ns
        self._file(member)
        record = member.record
        self._outbox.emit(
            MemberDown(record.peer, record.name, record.incarnation, "dead", confirmations)
        )

    def expel(self, member: Member) -> None:
        """Remove a revoked member from the roster, and emit `MemberDown` if it was live."""
        was_present = member.present
        self._suspects.pop(member.peer, None)
        self._unfile(member)
        member.state = LEFT
        self._file(member)
        if was_present:
            record = member.record
            self._outbox.emit(MemberDown(record.peer, record.name, record.incarnation, REVOKED))
        self._forget(member.peer)

    def forget_old(self, now: Instant) -> None:
        """Remove the members that died or left at least `forget_after_ns` ago."""
        old = now - self._parameters.forget_after_ns
        for member in self.lost():
            if member.changed_at <= old:
                self._forget(member.peer)

    def _forget_oldest_lost(self) -> bool:
        lost = self.lost()
        if not lost:
            return False
        oldest = min(lost, key=lambda member: (member.changed_at, member.peer))
        self._forget(oldest.peer)
        return True

    def _forget(self, peer: bytes) -> None:
        is_final = self.members.pop(peer).record.for_good or peer in self.trust.outcasts
        del self._lost[peer]
        self._observers.pop(peer, None)
        if is_final:
            self._contacts.forget(peer)
        else:
            self._contacts.forget_member(peer)
        self._outbox.emit(MemberForgotten(peer, may_return=not is_final))

    def _unfile(self, member: Member) -> None:
        """Prepare a change of a member's record or state, which `_file` completes."""
        if member.present:
            self.marks -= member.mark

    def _file(self, member: Member) -> None:
        """List a member as live or as lost."""
        peer, live = member.peer, self._sorted
        at = bisect_left(live, peer)
        was_live = at < len(live) and live[at] == peer
        if member.present:
            self.marks += member.mark
            self._lost.pop(peer, None)
            if not was_live:
                insort(live, peer, at)
            self.rings.put(member.record)
        else:
            self._lost[peer] = member
            if was_live:
                del live[at]
            self.rings.remove(peer)
        self._partners = None
        if was_live != member.present:
            self._alive = None
            self._observers.clear()

    def plan_report(self, now: Instant) -> None:
        """Schedule `report_neighbours`, so that one report covers a whole frame of records."""
        self.rings.has_changed = False
        pause_ns = self._parameters.neighbours_interval_ns if self.rings.is_sparse else 0
        self.report_due = max(now, self._reported_at + self._health.scale(pause_ns))

    def report_neighbours(self, now: Instant) -> None:
        """Emit `NeighboursChanged` if the neighbours differ from those last reported."""
        before, self._reported = self._reported, dict.fromkeys(self.rings.neighbours(), False)
        self.report_due = NEVER
        added = tuple(peer for peer in self._reported if before.get(peer, True))
        removed = tuple(peer for peer in before if peer not in self._reported)
        if added or removed:
            self._reported_at = now
            self._outbox.emit(NeighboursChanged(added, removed))
        for member in filter(None, map(self.present, removed)):
            if member.told_load:
                member.told_load = 0
                self._outbox.emit(LoadChanged(member.peer, 0))

    def is_reported(self, peer: bytes) -> bool:
        """Return whether the other machines have been told that a member is a neighbour."""
        return peer in self._reported

    def _emit_up(self, member: Member) -> None:
        record = member.record
        if record.peer in self._reported:
            self._reported[record.peer] = self.rings.has_changed = True
        self._outbox.emit(
            MemberUp(
                record.peer,
                record.name,
                record.door,
                record.incarnation,
                record.boot,
                allowed_skills(record, member.skills),
                record.labels,
                limit_of(record.credential),
                bool(record.relays),
            )
        )

    def check(self) -> None:
        """Assert the roster's invariants, which `gossip.py` lists."""
        assert self.me not in self.members, "gossip-not-a-member-of-oneself"
        assert len(self.members) <= MEMBERS_LIMIT, "gossip-members-bounded"
        self.rings.check()
        for peer, member in self.members.items():
            suspected = member.state is SUSPECT
            assert suspected == (peer in self._suspects), "gossip-suspicion-while-suspect"
            assert suspected == (member.suspicion is not None), "gossip-suspicion-while-suspect"
            if member.suspicion is not None:
                accusers = member.suspicion.accusers
                assert accusers, "gossip-suspect-has-accuser"
                assert peer not in accusers, "gossip-nobody-accuses-itself"
                assert len(accusers) == len(dict.fromkeys(accusers)), "gossip-accuser-counts-once"
            assert member.state is not DEAD or member.evidence, "gossip-dead-has-evidence"
            assert member.envelope.author == peer == member.record.peer, "gossip-record-by-subject"


def _reported_fields(record: MemberRecord) -> tuple[object, ...]:
    """Return the parts of a record whose change makes the roster emit `MemberUp` again."""
    limit, version = limit_of(record.credential), record.software.active
    shown = (record.name, record.door, record.boot, record.labels, record.held)
    return (*shown, limit, version, not record.relays)
