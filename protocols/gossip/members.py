"""Who is here: every member that this peer knows, its state, and the suspicion of it.

Invariants (see `check`): the highest incarnation of a member wins and never
goes back; a suspicion is there exactly while a member is suspect; a dead
member stays dead at its incarnation until it is forgotten.
"""

import enum
import hashlib
from collections.abc import Iterable
from dataclasses import dataclass, field

import msgspec

from protocols.gossip.contacts import Contacts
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
from protocols.hosting import allows_skill, limit_of
from protocols.machine import Instant
from protocols.outbox import Outbox
from protocols.signals import (
    CredentialRenewed,
    DepartureLearned,
    MemberDown,
    MemberForgotten,
    MemberSuspected,
    MemberUp,
    SkillAdvert,
)
from protocols.trust import REVOKED, Trust
from protocols.wire import Signed


def observers_of(suspect: bytes, members: Iterable[bytes], count: int) -> tuple[bytes, ...]:
    """Returns the `count` members other than `suspect` that come first by hash, in that order.

    A rendezvous hash: everybody can compute who watches whom, and nobody can choose it.
    """
    ranked = sorted(
        (hashlib.blake2b(suspect + member, digest_size=8).digest(), member)
        for member in members
        if member != suspect
    )
    return tuple(member for _, member in ranked[:count])


@dataclass(slots=True)
class Suspicion:
    """Who accuses one incarnation of a member, and until when it may refute.

    Lifeguard IV-B: the timer starts long, and shortens with each confirmation by
    another member.
    """

    started_at: Instant
    ends_at: Instant
    ended: bool = False
    restarts: int = 0
    by_observers: dict[bytes, Signed] = field(default_factory=dict)
    by_others: dict[bytes, Signed] = field(default_factory=dict)

    def restart(self, now: Instant) -> bool:
        """Counts silence from now on; False when that was done often enough."""
        if self.ended or self.restarts >= RESTARTS_LIMIT:
            return False
        self.started_at = now
        self.restarts += 1
        return True

    def add(self, accuser: bytes, envelope: Signed, is_observer: bool) -> bool:
        """Takes an accusation; False when it says nothing new or there is no more room."""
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
        """Who accuses; observers first."""
        return (*self.by_observers, *self.by_others)

    @property
    def envelopes(self) -> tuple[Signed, ...]:
        """The signed accusations; observers' first."""
        return (*self.by_observers.values(), *self.by_others.values())

    @property
    def confirmations(self) -> int:
        """Accusers beyond the first."""
        return len(self.by_observers) + len(self.by_others) - 1


class State(enum.IntEnum):
    """As in a digest."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


ALIVE, SUSPECT, DEAD, LEFT = State
"""By themselves: Python 3.11 takes ten times as long to find one in its class."""
PRESENT = (ALIVE, SUSPECT)
"""Of whoever is still a member."""


class MemberView(msgspec.Struct, frozen=True):
    """What others in this process may know of a member.

    `state` is ``alive``, ``suspect``, ``dead`` or ``left``; `load` is queued work in milliseconds;
    `clock_ms` is how far its wall clock was ahead of ours, the way of a message aside, or None.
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
    """One row of the roster. `suspicion` is there exactly while the state is suspect."""

    record: MemberRecord
    envelope: Signed
    state: State
    changed_at: Instant
    load: int = 0
    told_load: int = 0
    in_touch_at: Instant = 0
    """When it last pinged this peer, answered it, or was probed as a partner."""
    clock_ms: int | None = None
    """Its wall clock minus our monotonic clock, which stays true when our wall clock is set."""
    acked_view: int = 0
    """The sum in its last ack over whom it sees, and in which incarnation."""
    suspicion: Suspicion | None = None
    evidence: tuple[Signed, ...] = ()
    """Accusations that a dead member died of."""
    retry_at: Instant = 0
    retry_after_ns: int = 0
    stale_record: MemberRecord | None = None
    """The record that it has sent itself while it was dead or had left, if that is no newer than
    `record`. It then runs on an older copy of its disk, and may have another address."""
    skills: tuple[SkillAdvert, ...] = ()
    listing: bytes = b""
    """The digest of `skills`, if they were fetched. They are older unless the record has it too."""
    probed: tuple[int, Instant] | None = None
    """The nonce and the time of the last probe, until it has answered that."""
    answered_in_ns: tuple[int, ...] = ()
    """How long it took to answer its last two probes."""

    @property
    def distance_ns(self) -> int:
        """What to add to the timeouts of pings: nothing, unless its round trip is long.

        One late answer does not count, because the member may only have been paused.
        """
        round_trip_ns = min(self.answered_in_ns, default=0)
        return min(round_trip_ns, DISTANCE_LIMIT_NS) if round_trip_ns > FAR_NS else 0

    @property
    def peer(self) -> bytes:
        """Its id."""
        return self.record.peer

    @property
    def incarnation(self) -> int:
        """The highest that it announced to us."""
        return self.record.incarnation

    @property
    def mark(self) -> int:
        """What it adds to a view: see `mark_of`."""
        return mark_of(self.record)

    @property
    def present(self) -> bool:
        """Alive or suspect: still a member."""
        return self.state in PRESENT

    @property
    def accusations(self) -> tuple[Signed, ...]:
        """The accusations of its present incarnation that are known here."""
        return self.suspicion.envelopes if self.suspicion is not None else self.evidence

    def view(self, wall_offset_ms: int) -> MemberView:
        """Return a frozen copy, given how far our wall clock is ahead of our monotonic clock."""
        clock_ms = None if self.clock_ms is None else self.clock_ms - wall_offset_ms
        return view_of(self.record, self.skills, self.state, self.load, clock_ms)


def view_of(
    record: MemberRecord,
    skills: tuple[SkillAdvert, ...],
    state: State,
    load: int,
    clock_ms: int | None = None,
) -> MemberView:
    """Returns the view of a member from its record, skills, state, load and clock."""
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
    """Hashes a peer and its incarnation. Peers with equal views have equal sums of these."""
    named = record.peer + record.incarnation.to_bytes(8, "big")
    return int.from_bytes(hashlib.blake2b(named, digest_size=VIEW_BYTES).digest(), "big")


class Merge(enum.Enum):
    """What a record told the roster."""

    NEWER = "newer"
    KNOWN = "known"
    STALE = "stale"
    NO_ROOM = "no room"


class Roster:
    """Members by id, oneself excluded, in the order in which they were met."""

    def __init__(
        self,
        me: bytes,
        parameters: GossipParameters,
        contacts: Contacts,
        outbox: Outbox,
        trust: Trust,
    ) -> None:
        self.me = me
        self.members: dict[bytes, Member] = {}
        self._suspects: dict[bytes, Member] = {}
        self.trust = trust
        """Who is revoked, and is no member."""
        self._parameters = parameters
        self._contacts = contacts
        self._outbox = outbox
        self._alive: tuple[bytes, ...] | None = ()
        self._observers: dict[bytes, tuple[bytes, ...]] = {}
        self._marks: int | None = 0
        self._relays: tuple[bytes, ...] = ()
        self._partners: tuple[Member, ...] | None = ()

    # Questions

    def alive(self) -> tuple[bytes, ...]:
        """Returns the other members that are alive or suspect, sorted."""
        if self._alive is None:
            self._alive = tuple(sorted(p for p, member in self.members.items() if member.present))
        return self._alive

    def marks(self) -> int:
        """Returns the sum of what alive and suspect members add to a view."""
        if self._marks is None:
            self._marks = sum(self.members[peer].mark for peer in self.alive())
        return self._marks

    def population(self) -> int:
        """Counts the alive and suspect members, including this peer."""
        return len(self.alive()) + 1

    def present(self, peer: bytes) -> Member | None:
        """Returns the member, if it is alive or suspect."""
        member = self.members.get(peer)
        return member if member is not None and member.state in PRESENT else None

    def partners(self) -> tuple[Member, ...]:
        """Returns the live members that are this peer's relays, or whose relay it is."""
        if self._partners is None:
            members = (self.members[peer] for peer in self.alive())
            mine, me = self._relays, self.me
            self._partners = tuple(m for m in members if m.peer in mine or me in m.record.relays)
        return self._partners

    def is_neighbour(self, peer: bytes) -> bool:
        """Returns whether a member gets routine messages, as it does unless they need a relay.

        An outbound-only peer whose relays are all down is everybody's neighbour again.
        """
        member = self.members.get(peer)
        theirs = () if member is None else member.record.relays
        if peer in self._relays or self.me in theirs:
            return True
        return not any(map(self.present, (*self._relays, *theirs)))

    def quiet_intervals(self, partner: Member) -> int:
        """Returns after how many silent probe intervals a partner is probed.

        An outbound-only peer pings its relays in turn, so they probe it only if it falls silent.
        """
        if partner.peer in self._relays:
            return len(self._relays)
        return len(partner.record.relays) + 2

    def set_relays(self, relays: tuple[bytes, ...]) -> None:
        """Takes the relays that this peer's own record names."""
        self._relays, self._partners = relays, None

    def observers(self, suspect: bytes) -> tuple[bytes, ...]:
        """Returns the members that watch `suspect`, which may include this peer."""
        known = self._observers.get(suspect)
        if known is None:
            everyone = (self.me, *self.alive())
            known = observers_of(suspect, everyone, self._parameters.observers)
            self._observers[suspect] = known
        return known

    def suspects(self) -> tuple[Member, ...]:
        """Returns the members under suspicion."""
        return tuple(self._suspects.values()) if self._suspects else ()

    def lost(self) -> tuple[Member, ...]:
        """Returns the members that are dead or have left."""
        if len(self.alive()) == len(self.members):
            return ()
        return tuple(member for member in self.members.values() if not member.present)

    def unmet(self) -> list[bytes]:
        """Returns the members from before the restart that have not been heard of since."""
        return self._contacts.unmet(self.members)

    def unlisted(self) -> list[Member]:
        """Returns the live members whose listings have yet to be fetched."""
        return [
            it for it in self.members.values() if it.listing != it.record.listing and it.present
        ]

    def is_suspect(self, peer: bytes) -> bool:
        """Returns whether a member is under suspicion."""
        return peer in self._suspects

    def is_refused(self, record: MemberRecord) -> bool:
        """Returns whether the credential or issuer behind a record was revoked."""
        trust = self.trust
        return record.peer in trust.outcasts or trust.refusal(record.credential) is not None

    # Changes

    def merge(self, record: MemberRecord, envelope: Signed, now: Instant) -> Merge:
        """Takes a verified record of another peer; the highest incarnation wins."""
        member = self.members.get(record.peer)
        if member is None:
            return self._meet(record, envelope, now)
        if record.incarnation < member.incarnation:
            return Merge.STALE
        # Two records of one incarnation come from a restored backup or from a liar;
        # all peers settle on the same one, and its subject will announce a higher.
        same = record.incarnation == member.incarnation
        if same and (envelope.body <= member.envelope.body or not member.present):
            return Merge.KNOWN
        self._update(member, record, envelope, now)
        return Merge.NEWER

    def _meet(self, record: MemberRecord, envelope: Signed, now: Instant) -> Merge:
        if len(self.members) >= MEMBERS_LIMIT and not self._forget_oldest_lost():
            return Merge.NO_ROOM
        state = LEFT if record.leaving else ALIVE
        member = Member(record, envelope, state, now)
        self._take_skills(member)
        self.members[record.peer] = member
        self._changed()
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
        member.record, member.envelope = record, envelope
        if record.boot != before.boot and record.listing != member.listing:
            member.skills, member.listing = (), b""
        self._take_skills(member)
        self._marks = self._partners = None
        member.suspicion, member.evidence, member.stale_record = None, (), None
        self._suspects.pop(record.peer, None)
        member.state = LEFT if record.leaving else ALIVE
        if member.state is not was:
            member.changed_at = now
            self._changed()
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
        if was is not ALIVE or _described(before) != _described(record) or skills != member.skills:
            self._emit_up(member)

    def _take_skills(self, member: Member) -> None:
        """Give a member the skills of its record, or its listing if another has the same."""
        listing = member.record.listing
        if not listing:
            member.skills, member.listing = member.record.skills, b""
        elif twin := next((it for it in self.members.values() if it.listing == listing), None):
            member.skills, member.listing = twin.skills, listing

    def listed(self, listing: bytes, skills: tuple[SkillAdvert, ...]) -> None:
        """Give fetched skills to the members whose records have their digest."""
        for member in self.unlisted():
            if member.record.listing == listing:
                member.skills, member.listing = skills, listing
                if member.state is ALIVE:  # A suspect is reported when it is acquitted.
                    self._emit_up(member)

    def suspect(self, member: Member, suspicion: Suspicion, now: Instant) -> None:
        """Puts a live member under suspicion."""
        assert member.state is ALIVE, "gossip-suspect-was-alive"
        member.state, member.suspicion, member.changed_at = SUSPECT, suspicion, now
        self._suspects[member.peer] = member
        record = member.record
        self._outbox.emit(MemberSuspected(record.peer, record.name, record.incarnation))

    def clear_suspicion(self, member: Member, now: Instant) -> None:
        """Marks a suspect as alive, because it has answered this peer."""
        assert member.state is SUSPECT, "gossip-acquitted-was-suspect"
        member.state, member.suspicion, member.changed_at = ALIVE, None, now
        del self._suspects[member.peer]
        self._emit_up(member)

    def declare_dead(
        self, member: Member, confirmations: int, retry_at: Instant, now: Instant
    ) -> None:
        """Declares a suspect dead."""
        assert member.suspicion is not None, "gossip-dead-was-suspect"
        member.evidence = member.suspicion.envelopes[:EVIDENCE_LIMIT]
        member.state, member.suspicion, member.changed_at = DEAD, None, now
        del self._suspects[member.peer]
        member.retry_at, member.retry_after_ns = retry_at, self._parameters.lost_retry_ns
        self._changed()
        record = member.record
        self._outbox.emit(
            MemberDown(record.peer, record.name, record.incarnation, "dead", confirmations)
        )

    def expel(self, member: Member) -> None:
        """Forgets a revoked member, as if it had never been met."""
        was_present = member.present
        self._suspects.pop(member.peer, None)
        self._changed()
        if was_present:
            record = member.record
            self._outbox.emit(MemberDown(record.peer, record.name, record.incarnation, REVOKED))
        self._forget(member.peer)

    def forget_old(self, now: Instant) -> None:
        """Drops members that have been dead or gone for long enough."""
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
        self._observers.pop(peer, None)
        if is_final:
            self._contacts.forget(peer)
        else:
            self._contacts.forget_member(peer)
        self._outbox.emit(MemberForgotten(peer, may_return=not is_final))

    def _changed(self) -> None:
        self._alive = self._marks = self._partners = None
        self._observers.clear()

    def _emit_up(self, member: Member) -> None:
        record = member.record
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
        """Asserts the roster's invariants."""
        assert self.me not in self.members, "gossip-not-a-member-of-oneself"
        assert len(self.members) <= MEMBERS_LIMIT, "gossip-members-bounded"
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


def _described(record: MemberRecord) -> tuple[object, ...]:
    limit, version = limit_of(record.credential), record.software.active
    shown = (record.name, record.door, record.boot, record.labels, record.held)
    return (*shown, limit, version, not record.relays)
