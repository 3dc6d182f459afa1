"""The gossip state machine, which combines the parts of this package.

It passes commands, messages and timers to those parts, which the package's docstring lists. See
`docs/design/membership.md#gossip` for the rules.

Deviations from SWIM: the helpers of an indirect probe are the target's observers, whose accusations
count towards its death. There is no "confirm" message. Rumours travel in messages of their own, not
only on probes.

Deviations from Lifeguard: an expired suspicion timer declares a member dead only if this peer's own
pings went unanswered too. The timer expects confirmations only from members that can still give
them. A peer notices by its clock that it has woken late.

Invariants:
    gossip-incarnation-grows: the known incarnation of a member never decreases.
    gossip-record-by-subject: a member's record was signed by that member.
    gossip-not-a-member-of-oneself: a peer is not in its own roster.
    gossip-suspect-was-alive: only an alive member becomes a suspect.
    gossip-acquitted-was-suspect: only a suspect is acquitted.
    gossip-dead-was-suspect: nobody is declared dead without having been a suspect.
    gossip-dead-has-evidence: a dead member's accusations are kept, so that it can be told.
    gossip-suspicion-while-suspect: a member has a suspicion exactly while it is a suspect.
    gossip-suspect-has-accuser: every suspicion has at least one accusation.
    gossip-nobody-accuses-itself: a suspect is not among its own accusers.
    gossip-accuser-counts-once: an accuser counts once for one incarnation.
    gossip-own-incarnation: a peer's own record carries its current incarnation.
    gossip-reserved-first: a peer uses only incarnations that it has reserved on disk.
    gossip-members-bounded: the roster has a limit.
    gossip-acquaintances-bounded: the members remembered over a restart have a limit.
    gossip-contacts-bounded: the contacts to join by have a limit.
    gossip-drains-bounded: the drained peers that are remembered have a limit.
    gossip-rumours-bounded: the queue of rumours has a limit.
    gossip-relays-bounded: the probes made for others have a limit.
    gossip-watches-bounded: there are no more watches than members.
    gossip-link-memory-bounded: the table that limits the rate of replies has a limit.
    gossip-confirmations-bounded: the revocations whose confirmations are noted have a limit.
    revoked-is-no-member: no peer whose credential is known to be revoked is a member.
"""

import random
from collections.abc import Container, Iterable, Iterator, Mapping

import msgspec

from mesh.definitions.limits import UNDECODABLE
from protocols.credentials import may_hold_replicas
from protocols.effects import Effect
from protocols.errors import StorageCorrupt
from protocols.gossip.anti_entropy import AntiEntropy
from protocols.gossip.commands import (
    Advertise,
    CompareViews,
    ConfirmRevocation,
    DataMoved,
    Join,
    Leave,
    LinkLost,
    OfferCredential,
    Proclaim,
    SetLoad,
    ShowCredential,
    ShowKeys,
)
from protocols.gossip.contacts import Contacts, KnownDoor, door_of
from protocols.gossip.dissemination import Dissemination
from protocols.gossip.drains import Drains
from protocols.gossip.events import CredentialOffered
from protocols.gossip.failure_detector import FailureDetector, Pinger
from protocols.gossip.fetching import Fetches
from protocols.gossip.listings import Listings
from protocols.gossip.local_health import LocalHealth
from protocols.gossip.members import (
    ALIVE,
    DEAD,
    LEFT,
    PRESENT,
    Member,
    MemberView,
    Merge,
    Roster,
    mark_of,
    view_of,
)
from protocols.gossip.messages import (
    Accusation,
    Ack,
    AskListing,
    AskRecords,
    Digest,
    DrainedPeers,
    Listing,
    MemberRecord,
    Nack,
    NewCredential,
    News,
    Ping,
    PingRequest,
)
from protocols.gossip.own_record import OwnRecord
from protocols.gossip.parameters import INCARNATION_LIMIT, VIEW_BYTES, GossipParameters
from protocols.gossip.records import (
    AcquaintanceLost,
    AcquaintanceMade,
    DrainsKept,
    IncarnationsReserved,
    StatementKept,
)
from protocols.gossip.statements import Statements
from protocols.hosting import HostingLimit, limit_of
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, NEVER, Instant, Now
from protocols.neighbours import Overlay
from protocols.outbox import Outbox
from protocols.signals import ClocksWanted, ContactLost, ContactResumed, JoinBegun, LoadChanged
from protocols.statements import IssuerNamed, Revocation, RootSucceeded, Statement, decode_statement
from protocols.trust import Trust
from protocols.wire import Signed, Verified, encode

_record_decoder = msgspec.msgpack.Decoder(MemberRecord)


class Gossip:
    """The membership protocol of one peer. Implements `protocols.machine.Machine`."""

    def __init__(
        self,
        keyring: Keyring,
        credential: bytes,
        boot: int,
        parameters: GossipParameters,
        rng: random.Random,
        trust: Trust | None = None,
        heard_at: Mapping[bytes, Instant] | None = None,
    ) -> None:
        """Create the machine from the peer's keys, credential, boot number and trust store.

        `heard_at` says when the last frame came from each peer, whichever machine it was for.
        """
        self.trust = trust = Trust(bytes(32)) if trust is None else trust
        self._me = keyring.peer
        self._parameters = parameters
        self._outbox = outbox = Outbox()
        self._contacts = Contacts(parameters, rng, outbox)
        health = LocalHealth(parameters.local_health_limit, parameters.local_health)
        self._roster = roster = Roster(self._me, parameters, self._contacts, outbox, trust, health)
        self.overlay: Overlay = roster.rings
        self._rumours = Dissemination(parameters, rng, outbox, roster, health)
        self._pinger = Pinger(rng, outbox, self._view)
        self._wall_offset_ms = 0
        """How far this peer's wall clock is ahead of its monotonic clock."""
        self._detector = FailureDetector(
            keyring, parameters, rng, roster, self._rumours, self._pinger, health, outbox,
            {} if heard_at is None else heard_at,
        )  # fmt: skip
        self._fetches = Fetches(parameters, health, roster, outbox)
        self._own = OwnRecord(keyring, credential, boot, parameters, health, outbox)
        self._statements = Statements(
            keyring, roster, self._own, self._contacts, self._detector, self._rumours, outbox
        )
        self._drains = Drains(outbox)
        self._listings = Listings(roster, outbox)
        self._anti_entropy = AntiEntropy(
            parameters, rng, roster, self._own, self._detector, self._pinger, self._drains, outbox
        )
        self._gossiped_envelope: Signed | None = None
        self._late = self._has_joined = self._has_lost_contact = False
        self._due = NEVER
        self._is_deadline_stale = True
        """Whether the cached deadline is outdated, because a step has begun or ended since."""
        self._begun_at: Instant = -1

    # Queries

    def members(self) -> tuple[MemberView, ...]:
        """Return all other known members in the order of their ids, also dead and left ones."""
        members = self._roster.members
        return tuple(members[peer].view(self._wall_offset_ms) for peer in sorted(members))

    def alive(self) -> tuple[bytes, ...]:
        """Return the other members that are alive or suspect, sorted."""
        return self._roster.alive()

    def myself(self) -> MemberView | None:
        """Return this peer's own `MemberView`, or None before its first `Advertise`."""
        record = self._own.record
        if record is None:
            return None
        state = LEFT if record.leaving else ALIVE
        return view_of(record, self._own.skills, state, self._pinger.load)

    def record_of(self, peer: bytes) -> MemberRecord | None:
        """Return the newest known record of a peer, which may be this one, or None."""
        if peer == self._me:
            return self._own.record
        member = self._roster.members.get(peer)
        return member.record if member is not None else None

    @property
    def signed_record(self) -> Signed | None:
        """This peer's newest record as it has signed it, or None before its first `Advertise`."""
        return self._own.envelope

    def credential_of(self, peer: bytes) -> bytes | None:
        """Return the credential in a peer's newest record, or None if no record is known."""
        record = self.record_of(peer)
        return None if record is None else record.credential

    def is_outbound_only(self) -> bool:
        """Return whether this peer's own record names relays."""
        return bool(self.relays_of(self._me))

    def relays_of(self, peer: bytes) -> tuple[bytes, ...]:
        """Return the relays that a peer's record names. It has some if it is outbound-only."""
        record = self.record_of(peer)
        return () if record is None else record.relays

    def is_alive(self, peer: bytes) -> bool:
        """Return whether a peer is among those that `alive` returns."""
        return self._roster.present(peer) is not None

    def is_direct(self, peer: bytes) -> bool:
        """Return whether routine messages for a member need no relay."""
        return self._roster.is_direct(peer)

    def has_dealings(self, peer: bytes, now: Instant) -> bool:
        """Return whether a member is a neighbour, or has recently sent this peer anything."""
        return self._detector.has_dealings(peer, now)

    def is_overloaded(self, now: Instant) -> bool:
        """Return whether the mesh is sparse, and this peer has recently woken late."""
        return self._detector.is_overloaded(now)

    def go_betweens(self, target: bytes) -> tuple[bytes, ...]:
        """Return the members through which this peer may try to reach a silent one."""
        return self._roster.go_betweens(target)

    def may_hold_replicas(self, peer: bytes) -> bool | None:
        """Return whether a peer's newest credential lets it hold replicas, or None if unknown."""
        member = self._roster.members.get(peer)
        if member is not None:
            return may_hold_replicas(member.record.credential)
        return may_hold_replicas(self._own.credential) if peer == self._me else None

    def clock_offset_ns(self, peer: bytes) -> int | None:
        """Return a member's wall clock minus this peer's monotonic clock, as of its last ack."""
        member = self._roster.members.get(peer)
        if member is None or member.clock_ms is None:
            return None
        return member.clock_ms * MILLISECOND_NS

    def hosting_limit(self, peer: bytes) -> HostingLimit | None:
        """Return the hosting limit of a peer's newest credential, or None if none is known."""
        if peer == self._me:
            return limit_of(self._own.credential)
        record = self.record_of(peer)
        return None if record is None else limit_of(record.credential)

    def contact(self, peer: bytes) -> KnownDoor | None:
        """Return the address of a member, acquaintance or contact; None if unknown or revoked."""
        if peer in self.trust.outcasts:
            return None
        member = self._roster.members.get(peer)
        if member is not None:
            return door_of(member.stale_record or member.record)
        return self._contacts.door(peer)

    def remembered_names(self) -> dict[bytes, str]:
        """Return the names of the members in the journal, including those that stopped cleanly."""
        return self._contacts.names()

    def confirmed_by(self, revocation: Signed) -> tuple[bytes, ...]:
        """Return the live members that have stored a revocation, since `ConfirmRevocation`."""
        return self._statements.confirmed_by(revocation)

    def with_other_view(self) -> tuple[bytes, ...]:
        """Return the live members whose last ack had a view checksum other than this peer's."""
        view, members = self._view(), self._roster.members
        return tuple(peer for peer in self.alive() if members[peer].acked_view != view)

    def drained(self) -> dict[bytes, int]:
        """Return the latest drained peers with their boots. Some may have come back since."""
        return {each.peer: each.boot for each in self._drains.entries}

    def unmet(self) -> tuple[KnownDoor, ...]:
        """Return the addresses of the acquaintances and contacts that are not in the roster yet."""
        known = {*self._contacts.acquaintances, *self._contacts.given} - {*self._roster.members}
        return tuple(door for peer in sorted(known) if (door := self.contact(peer)) is not None)

    def is_unaware(self, now: Now) -> bool:
        """Return whether this peer has yet to report that it has begun to join, or was paused.

        The reports are `JoinBegun` and `ContactResumed`. A client's request may be the first input
        after a pause, before gossip has had a step in which to notice it.
        """
        return not self._has_joined or self._was_paused(now)

    def _was_paused(self, now: Now) -> bool:
        """Return whether this peer was paused: it is far past its deadline, or its clock jumped.

        The wall clock is checked too, because the monotonic clock stops while a host is suspended.
        """
        at, limit = now.monotonic_ns, self._parameters.paused_after_ns
        jump = now.wall_ns - at - self._wall_offset_ms * MILLISECOND_NS
        is_late = at - self._begun_at > limit and at - self._soonest() > limit
        return (is_late or jump > limit) and not self._roster.is_alone and not self._own.left

    @property
    def local_health(self) -> int:
        """Lifeguard's local health score: 0 is healthy, and higher scores lengthen timeouts."""
        return self._detector.health.score

    def note_lateness(self, late_ns: int) -> None:
        """Note how late any machine's timer has gone off in a sparse mesh."""
        self._detector.health.woke(late_ns)

    def _view(self) -> int:
        """Return the view checksum, which is equal at peers with equal members and statements."""
        mine = self._own.record
        if mine is None or mine.leaving:
            return 0
        kept = sum(int.from_bytes(name[:VIEW_BYTES], "big") for name in self.trust.statements)
        return (mark_of(mine) + self._roster.marks + kept) % (1 << 8 * VIEW_BYTES)

    # Commands

    def submit(self, command: msgspec.Struct, now: Now) -> tuple[Effect, ...]:
        """Execute a command from `protocols.gossip.commands`, and return its effects.

        Raises:
            Refused: ``Left`` for a `Join` or `Advertise`, ``TooLarge`` for an `Advertise`,
                ``NotAuthorised`` for a `Proclaim`.
        """
        if isinstance(command, Join | Advertise):
            self._own.refuse_after_leaving()
        if isinstance(command, Advertise):
            self._own.refuse_unfit(command)
        if isinstance(command, Proclaim):
            self._statements.refuse_unfounded(command.envelope)
        at = self._begin(now)
        match command:
            case Join():
                unwanted = (self._me, *self.trust.outcasts)
                self._contacts.add(c for c in command.contacts if c.peer not in unwanted)
                self._contacts.begin(at)
                self._drains.report()
                self._report_first_join()
                for each in command.met:
                    author = each.envelope.author
                    self._take_record(author, author, each.message, each.envelope, at)
                    self._rumours.drop_member(author)
                self._attempt_to_join(at, {each.envelope.author for each in command.met})
            case Advertise():
                if self._own.advertise(command):
                    self._attempt_to_join(at)
            case SetLoad():
                self._pinger.load = max(0, command.load)
            case ClocksWanted():
                for peer in () if self._own.left else command.peers:
                    self._pinger.ping(peer, command.nonce, suspected=False)
            case Leave():
                self._leave(command.for_good, at)
            case LinkLost():
                if not self._own.left:
                    self._detector.link_lost(command.peer, command.refused, at)
            case DataMoved():
                self._detector.data_moved(command.peer)
            case Proclaim():
                self._statements.proclaim(command.envelope, at)
            case ConfirmRevocation():
                name = self._statements.await_confirmations(command.envelope)
                if name is not None and not self._own.left:
                    self._anti_entropy.ask_to_send_back(name, self.trust.statements[name])
            case ShowCredential():
                self._own.show(command.credential)
            case ShowKeys():
                self._own.show_keys(command.held)
            case OfferCredential():
                self._outbox.send(command.peer, NewCredential(command.credential))
            case CompareViews():
                for peer in () if self._own.left else self.with_other_view():
                    self._pinger.ping(peer, 0, suspected=False)
            case _:
                raise AssertionError(f"gossip takes no {type(command).__name__}")
        return self._end(None, at)

    def _report_first_join(self) -> None:
        if not self._has_joined:
            self._has_joined = True
            known, drained = self._contacts, self.drained()
            given = tuple(peer for peer in known.given if peer not in drained)
            self._outbox.emit(JoinBegun(given, tuple(known.acquaintances), tuple(known.stopped)))

    def _attempt_to_join(self, at: Instant, met: Container[bytes] = ()) -> None:
        if self._own.record is None:
            return  # A join waits for the first `Advertise`.
        for peer in self._contacts.attempt(at, met):
            self._anti_entropy.introduce(peer)

    def _leave(self, for_good: bool, at: Instant) -> None:
        if self._own.left:
            return
        self._own.leave(for_good)
        if for_good and self._own.record is not None:
            self._drains.note(self._me, self._own.record.boot)
        self._contacts.wanted = False
        self._detector.stop()
        if self._own.envelope is not None:
            for peer in self.alive():
                if self.has_dealings(peer, at):
                    self._outbox.send(peer, self._own.envelope)

    # Messages

    def receive(
        self, link: bytes, author: bytes, message: msgspec.Struct, now: Now
    ) -> tuple[Effect, ...]:
        """Handle a gossip message or a `Verified` rumour from `link`, and return its effects."""
        at = self._begin(now)
        if link == self._me:
            return self._end(None, at)
        self._pinger.wall_ms = max(0, now.wall_ns // MILLISECOND_NS)
        was_silent = self._detector.hears_nobody(at) and not self._roster.is_alone
        if (was_silent or self._has_lost_contact) and not self._own.left:
            self._resume_contact()
        self._detector.heard(at)
        match message:
            case Ping():
                self._take_ping(link, message, at)
            case _ if self._own.left:
                pass
            case Ack():
                self._take_ack(link, message, at)
            case Verified(message=MemberRecord() as record, envelope=envelope):
                self._take_record(link, author, record, envelope, at)
            case Verified(message=Revocation() | IssuerNamed() | RootSucceeded()):
                self._statements.take(link, message.message, message.envelope, at)
            case Verified(message=Accusation() as accusation, envelope=envelope):
                self._take_accusation(link, author, accusation, envelope, at)
            case Nack():
                self._detector.nacked(link, message.nonce)
            case PingRequest():
                self._take_ping_request(link, message, at)
            case Digest():
                self._anti_entropy.answer(link, message, at)
            case News():
                if self.is_alive(link):
                    self._fetches.announced(link, message.members, at)
            case AskRecords():
                if self.is_alive(link):
                    self._anti_entropy.show_records(link, message)
            case AskListing():
                self._anti_entropy.show_listing(link, message.digest, at)
            case Listing():
                self._listings.take(link, message, at)
            case NewCredential():
                if self._roster.present(link) is not None:
                    self._outbox.emit(CredentialOffered(link, message.credential))
            case DrainedPeers():
                if self.may_hold_replicas(link):
                    self._drains.merge(message.entries)
            case _:
                self._outbox.blame(link, "gossip-unexpected-message")
        return self._end(link, at)

    def _take_ping(self, link: bytes, ping: Ping, at: Instant) -> None:
        self._pinger.ack(link, ping.nonce)
        if self._own.left:
            return
        member = self._roster.members.get(link)
        if member is None:
            self._anti_entropy.ask_unknown(link, at)
            return
        if member.present:
            member.in_touch_at = at
            self._take_load(member, ping.load)
        else:
            self._anti_entropy.answer_lost(member, at)
        if ping.suspected:
            self._anti_entropy.show_record(link, at)

    def _take_ack(self, link: bytes, ack: Ack, at: Instant) -> None:
        member = self._roster.present(link)
        if member is not None:
            member.in_touch_at = at
            self._take_load(member, ack.load)
            member.acked_view = ack.view
            if ack.wall_ms:
                member.clock_ms = ack.wall_ms - self._pinger.wall_ms + self._wall_offset_ms
            if ack.view and ack.view != self._view():
                self._anti_entropy.views_differ(link, at)
        self._detector.acked(link, ack.nonce, at)

    def _take_load(self, member: Member, load: int) -> None:
        """Record a member's load, and emit `LoadChanged` if it has changed significantly."""
        member.load = load
        # No later ack would correct what a member says that is not probed.
        is_distant = self.overlay.is_sparse and not self._roster.is_reported(member.peer)
        if is_distant or load == member.told_load:
            return
        step = max(self._parameters.load_step_ms, member.told_load // 4)
        emptied_or_filled = (load == 0) != (member.told_load == 0)
        if emptied_or_filled or abs(load - member.told_load) >= step:
            member.told_load = load
            self._outbox.emit(LoadChanged(member.peer, load))

    def _take_ping_request(self, link: bytes, request: PingRequest, at: Instant) -> None:
        if self._roster.present(link) is None:
            return
        if request.target == self._me:
            self._pinger.ack(link, request.nonce)
        elif request.target != link:
            self._detector.probe_for(link, request.nonce, request.target, at)

    # Signed messages: the sender of a forged one is blamed, and a stale one is ignored.

    def _take_record(
        self, link: bytes, author: bytes, record: MemberRecord, envelope: Signed, at: Instant
    ) -> None:
        """Merge a signed member record into the roster, and gossip it if it is newer.

        A record that its subject has not signed gets `link` blamed.
        """
        if author != record.peer:
            self._outbox.blame(link, "gossip-record-of-another", encode(envelope))
            return
        if not 1 <= record.incarnation < INCARNATION_LIMIT:
            self._outbox.blame(author, "gossip-incarnation-out-of-bounds", encode(envelope))
            return
        if record.peer == self._me:
            self._take_own_record(link, record, envelope, at)
            return
        before = self._roster.members.get(record.peer)
        if before is not None and before.envelope == envelope:
            if link == author:
                before.stale_record = None
            self._rumours.heard_again(record.peer, link)
            return  # The same rumour arrives from many members.
        if self._roster.is_refused(record):
            return  # The sender has not heard of the revocation yet.
        was = before.state if before is not None else None
        if self._roster.merge(record, envelope, at) is not Merge.NEWER:
            if link == author and before is not None and not before.present:
                # The member can supersede its newer record only after that record has reached it at
                # its current address.
                before.stale_record = record
                self._anti_entropy.answer_lost(before, at)
            return
        others = self._fetches.arrived(record.peer, record.incarnation, at)
        self._rumours.add_record(record.peer, envelope, (link, *others), at)
        if record.listing:
            self._listings.ask(at)
        if record.leaving and record.for_good:
            self._drains.note(record.peer, record.boot)
        is_new = was not in PRESENT and not record.leaving
        self._detector.announced(record.peer, is_new, at)
        if was in (DEAD, LEFT) and not record.leaving:
            self._anti_entropy.member_returned(record.peer, at)

    def _take_own_record(
        self, link: bytes, record: MemberRecord, envelope: Signed, at: Instant
    ) -> None:
        """Handle a record of this peer itself that arrives from `link`.

        An older record is answered with the current one. A newer or different one, as after a
        restore of this peer's disk, is superseded with a higher incarnation.
        """
        mine = self._own.record
        if mine is None:
            return
        if record.incarnation < mine.incarnation:
            self._anti_entropy.show_record(link, at)
        elif self._own.envelope is not None and envelope.body != self._own.envelope.body:
            self._own.refute(record.incarnation, at)

    def _take_accusation(
        self, link: bytes, author: bytes, accusation: Accusation, envelope: Signed, at: Instant
    ) -> None:
        """Validate a signed accusation, and refute it or pass it to the failure detector.

        An accusation counts only once, and only if its accuser has signed it.
        """
        if author != accusation.accuser:
            self._outbox.blame(link, "gossip-accusation-by-another", encode(envelope))
            return
        if accusation.suspect == author:
            self._outbox.blame(author, "gossip-accuses-itself", encode(envelope))
            return
        if accusation.suspect == self._me:
            self._take_accusation_of_me(link, accusation, at)
            return
        if author == self._me:
            return
        member = self._roster.present(accusation.suspect)
        if member is None or self._roster.present(author) is None:
            return
        if accusation.incarnation == member.incarnation:
            self._detector.take_accusation(member, author, envelope, link, at)
        elif accusation.incarnation > member.incarnation:
            self._detector.watch(member.peer, at)

    def _take_accusation_of_me(self, link: bytes, accusation: Accusation, at: Instant) -> None:
        """Refute an accusation of this peer's incarnation, or send its record if that is outdated.

        An accusation of an incarnation that this peer has not announced is ignored. It is either
        false, or follows a restore from a backup, and then this peer's own signed record will reach
        it.
        """
        mine = self._own.record
        if mine is None:
            return
        if accusation.incarnation == mine.incarnation:
            self._own.refute(accusation.incarnation, at)
        elif accusation.incarnation < mine.incarnation:
            self._anti_entropy.show_record(link, at)

    # Time

    def wake(self, now: Now) -> tuple[Effect, ...]:
        """Run the refutations, probes, listing requests and join attempts that are due."""
        at = self._begin(now)
        self._late = False
        if not self._own.left:
            self._own.wake(at)
            if self._detector.wake(at):
                self._each_interval(at)
            self._review_contact(at)
            if self._listings.due <= at:
                self._listings.ask(at)
            if self._fetches.due <= at:
                self._fetches.wake(at)
            if self._contacts.due <= at:
                self._attempt_to_join(at)
        return self._end(None, at, is_wake_up=True)

    def _each_interval(self, at: Instant) -> None:
        """Do the housekeeping once per probe interval, so that it needs no timers of its own.

        This forgets old members, pings dead ones and starts push-pulls.
        """
        if self._detector.health.score and not self.overlay.is_sparse:
            self.note_lateness(0)  # The mesh may have been large until lately.
        if self._roster.lost():
            self._roster.forget_old(at)
            self._anti_entropy.retry_lost(at)
        self._contacts.forget_unmet(self._roster.members, self._roster.is_alone, at)
        if self._roster.suspects():
            self._anti_entropy.ask_about_suspects(at)
        self._anti_entropy.meet_stranger(at)
        absent = (peer for peer in self._contacts.given if self._roster.present(peer) is None)
        self._anti_entropy.push_pull(absent, at)
        self._anti_entropy.forget_answers(at)
        if not self._roster.members:
            self._detector.stop()

    def deadline(self) -> Instant | None:
        """Return the next instant at which anything is due."""
        if self._is_deadline_stale:
            self._due = self._soonest()
            self._is_deadline_stale = False
        return self._due if self._due < NEVER else None

    def _soonest(self) -> Instant:
        oneself, least = self._own, self._rumours.due
        if oneself.left:
            return least
        if oneself.record is not None:
            least = min(least, self._contacts.due)
        least = min(least, self._fetches.due, self._roster.report_due)
        return min(least, oneself.due, self._listings.due, self._detector.deadline())

    def _begin(self, now: Now) -> Instant:
        """Start a step: detect whether this peer was paused or woke late, and return the time."""
        at = now.monotonic_ns
        if self._was_paused(now):
            self._resume_contact()
        self._wall_offset_ms = (now.wall_ns - at) // MILLISECOND_NS
        # Check for lateness only once for all the messages of a frame.
        is_first, self._begun_at = at != self._begun_at, at
        may_be_late = is_first and self._parameters.lateness_rule and not self._late
        if may_be_late and not self._own.left:
            due = self.deadline()
            if due is not None and at - due > self._parameters.late_after_ns:
                self._late = True  # Report each delay once. The next wake-up ends it.
                self._detector.came_late(at)
        self._is_deadline_stale = True
        return at

    def _resume_contact(self) -> None:
        self._has_lost_contact = False
        self._outbox.emit(ContactResumed())

    def _review_contact(self, at: Instant) -> None:
        """Report a total silence before most members are suspects. It ends if none is left."""
        if self._roster.is_alone:
            if self._has_lost_contact:
                self._has_lost_contact = False
                self._outbox.emit(ContactLost(is_lost=False))
        elif not self._has_lost_contact and self._detector.has_lost_contact(at):
            self._has_lost_contact = True
            self._outbox.emit(ContactLost())

    def _end(self, link: bytes | None, at: Instant, is_wake_up: bool = False) -> tuple[Effect, ...]:
        """End a step: gossip this peer's record if it changed, send due rumours, return effects."""
        envelope = self._own.envelope
        if envelope is not None and envelope is not self._gossiped_envelope:
            self._gossiped_envelope = envelope
            if not self._own.left and self._own.record is not None:
                self._roster.take_own_record(self._own.record)
                self._rumours.add_record(self._me, envelope, (self._me,), at)
                if link is not None:
                    self._outbox.send(link, envelope)
        if self._roster.rings.has_changed:
            self._roster.plan_report(at)
        if is_wake_up and self._roster.report_due <= at:
            self._roster.report_neighbours(at)
        if not self._roster.is_alone:
            self._contacts.due = NEVER
        else:
            self._contacts.settle(at)
        if self._rumours.due <= at:
            self._rumours.flush(at)
        self._is_deadline_stale = True
        return self._outbox.take()

    # Disk

    def snapshot(self) -> Iterator[msgspec.Struct]:
        """Yield the reserved incarnations, authorities' statements, contacts and drains."""
        if self._own.incarnations.reserved:
            yield IncarnationsReserved(self._own.incarnations.reserved)
        for envelope in self.trust.statements.values():
            yield StatementKept(envelope)
        for envelope in self._contacts.on_disk().values():
            yield AcquaintanceMade(envelope)
        if self._drains.entries:
            yield DrainsKept(self._drains.entries)

    def restore(self, records: Iterable[msgspec.Struct], now: Now) -> None:
        """Rebuild the state from the records in the journal.

        Raises:
            StorageCorrupt: a record is not one of gossip's.
        """
        for record in records:
            match record:
                case IncarnationsReserved():
                    self._own.incarnations.restore(record.last)
                case AcquaintanceMade():
                    self._contacts.restore(_decode_stored_record(record.envelope), record.envelope)
                case AcquaintanceLost():
                    self._contacts.forget_member(record.peer, restoring=True)
                case StatementKept():
                    self.trust.restore(_decode_stored_statement(record.envelope), record.envelope)
                case DrainsKept():
                    self._drains.restore(record.entries)
                case _:
                    raise StorageCorrupt(
                        f"the journal has a {type(record).__name__} record, which the gossip "
                        "protocol never writes"
                    )

    def check(self) -> None:
        """Assert the invariants that the module docstring lists."""
        self._roster.check()
        self._own.check()
        self._detector.check()
        self._rumours.check()
        self._fetches.check()
        self._anti_entropy.check()
        self._contacts.check()
        self._drains.check()
        self._statements.check()
        if not self._own.left:
            self._listings.check()
        assert self._is_deadline_stale or self._due == self._soonest(), (
            "deadlines-are-known: gossip"
        )


def _decode_stored_record(envelope: Signed) -> MemberRecord:
    try:
        return _record_decoder.decode(envelope.body)
    except UNDECODABLE as error:
        raise StorageCorrupt(f"a stored member record does not decode: {error}") from None


def _decode_stored_statement(envelope: Signed) -> Statement:
    said = decode_statement(envelope)
    if said is None:
        raise StorageCorrupt(f"a stored statement does not decode: {envelope.domain}")
    return said
