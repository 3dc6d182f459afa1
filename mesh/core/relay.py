"""Carries all messages for a member through a third one while the direct link is cut.

See docs/design/membership.md. The machines know nothing of it: `Relay.divert` rewrites the core's
outputs, and a message that arrives in an envelope is admitted as if its origin had sent it
directly.

A *detour* to a member begins when the link to it breaks or does not open, when gossip reaches it
only through a helper, or when the member probes this peer through a relay.

    state      event                                              next state
    none       one of the reasons above                           searching
    searching  the direct link answers a probe                    none
    searching  a relay answers, the direct link has not for long  relaying
    relaying   the relay is overdue, and another one answers      relaying, through that one
    relaying   the direct link answers a probe promptly           none
    any        no relay answers for long, or the member is down   none

An outbound-only member to which no link is open has *standing* relays, those of its record. A
detour to it begins with the first message, which waits for the first answer. It tries only those
relays, rests while nothing is sent, and then ends.

A searching peer probes the link and three other members after 250 ms, and again at intervals that
grow by half. In a large mesh those are neighbours of the member (`Gossip.go_betweens`). A link that
was dialled only for a search starts no search itself, or one slow peer would set off all others. A
peer that seems slow itself first gives the link up to eight seconds more (`Overlay.patience_ns`).
The peer takes a relay after 500 ms without a direct answer. It then probes both paths every second,
tries other members after 1.5 s of silence, and gives up after 4 s. Each of the two peers chooses
its own detour, and logs changes as `core.detour-changed`.

A relay checks the signature, and passes the envelope on over its direct link. It accepts envelopes
only from their origin, so there is never a second hop. The target treats the messages as if the
origin had sent them directly, provided that it has the origin's gossip record with a valid
credential.

Tickets keep a relay from replaying or reordering batches. A *ticket* consists of a random number
that the target's process chose when it started, and a reading of that process's clock. The target
issues one with each answer to a probe, and accepts it for 10 s. It accepts a batch only if the pair
of ticket time and sequence number is higher than in the last batch from that origin. So a batch is
delivered at most once, to only one process, and never after a later batch. This does not depend on
the clocks of different peers agreeing.

Messages also stay in order when the path changes. After a batch, the target drops the origin's
direct messages, except gossip, until `core.detour-ended` arrives, the origin restarts, or the
ticket expires. The protocols retransmit what was lost on the old path.

Gossip travels through the relay too, so only these probes can show that the direct link works
again. An unused detour to an outbound-only member ends after five seconds, and is not logged.
`mesh peers` probes every path twice, and shows the second round trip.

Invariants:
    relayed-at-most-once: a batch is taken once at most, and only by the process that it is for.
    relayed-in-order: a batch is never taken after a later one, nor after direct messages that were
        sent later, and direct messages are not taken after a batch that was sent later.
    relay-state-bounded: the detours, and the members that send through relays, have a limit.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass, field

import msgspec

from mesh.core.bulk.traffic import BulkTraffic
from mesh.core.events import DetourChanged
from mesh.core.outward import Notify, Outward, Transmit
from mesh.core.relay_messages import (
    BODIES,
    BODY_LIMIT,
    AnswerAround,
    Batch,
    DetourEnded,
    PathAnswer,
    PathProbe,
    Relayed,
    Stamp,
    envelope_for,
    in_batches,
)
from protocols.gossip.gossip import Gossip
from protocols.gossip.parameters import MEMBERS_LIMIT
from protocols.identity import Keyring
from protocols.machine import NEVER, SECOND_NS, Instant
from protocols.wire import encode

TICK_NS = SECOND_NS // 4
"""The interval between the first probes of a search for a relay."""
SEARCH_NS = 2 * TICK_NS
"""The direct link has this long to answer before a relay is used."""
PROBE_NS = SECOND_NS
"""The interval between probes while the relay answers."""
OVERDUE_NS = PROBE_NS + 2 * TICK_NS
"""Other relays are tried when the one in use has not answered for this long, plus a round trip."""
GIVE_UP_NS = 4 * SECOND_NS
"""A detour ends when no relay has answered for this long, plus a round trip."""
OVERLOADED_SEARCH_NS = 60 * SECOND_NS
"""An overloaded peer of a large mesh begins at most one detour in this time."""
CANDIDATES = 3
"""How many members are tried as relays at a time."""
TICKET_NS = 10 * SECOND_NS
"""A ticket is good for this long. That is longer than a link holds a message back."""
QUIET_NS = 2 * SECOND_NS
"""After a detour has ended, the member's probes start no new one for this long. Otherwise two peers
would keep restarting each other's detours."""
REST_NS = TICKET_NS // 2
"""A detour over standing relays ends when it has rested for this long, before its ticket is old."""
HELD_LIMIT, HELD_BYTES_LIMIT = 4096, 8 * 1024 * 1024
"""The most messages, and bytes, that wait for a standing relay's first answer. Further messages are
lost, as on a link that has not opened yet."""
DIAL_AGAIN_NS, DIALS_APART_NS = 300 * SECOND_NS, 2 * SECOND_NS
"""An outbound-only member may be on the same local network, so it is dialled now and then: each one
this often, and all of them this far apart, because such dials hold up others."""
PROCESS_BITS = 62


class Path(msgspec.Struct, frozen=True):
    """The latest answer of a member to a probe. `relay` has no bytes if no relay took part."""

    asked_at: Instant
    round_trip_ns: int
    relay: bytes


@dataclass(slots=True)
class Detour:
    """The path through a relay to one member whose direct link may be broken.

    Attributes:
        candidate: The member that is tried first as a relay, or no bytes.
        answered_at: When the newest probe was sent that a relay has answered, or `begun_at`.
        round_trip_ns: How long that answer took.
        relay: The member that carries the messages, or no bytes while they still go directly.
        ticket: The target's stamp from that answer.
        is_broken: The link to the relay has closed since.
        used_at: When the last message for the member left the core.
        held: The messages that wait for a standing relay to answer.
    """

    candidate: bytes
    begun_at: Instant
    answered_at: Instant
    probed_at: Instant
    round_trip_ns: int = 0
    relay: bytes = b""
    ticket: Stamp | None = None
    is_broken: bool = False
    used_at: Instant = 0
    held: list[bytes] = field(default_factory=list)
    held_bytes: int = 0

    @property
    def is_quiet(self) -> bool:
        """Whether the relay has answered a probe that was sent after the last message."""
        is_sound = bool(self.relay) and not self.is_broken
        return is_sound and self.used_at <= self.probed_at <= self.answered_at

    def hold(self, messages: Sequence[bytes]) -> None:
        """Keep messages until a relay has answered, if there is room."""
        size = self.held_bytes + sum(map(len, messages))
        if len(self.held) + len(messages) <= HELD_LIMIT and size <= HELD_BYTES_LIMIT:
            self.held += messages
            self.held_bytes = size

    def silence_ns(self, now: Instant) -> int:
        """Return the time since a relay's last answer, less an allowance of two round trips."""
        return now - self.answered_at - 2 * self.round_trip_ns

    def pause_ns(self, now: Instant) -> int:
        """Return the time between probes."""
        if not self.needs_relay(now):
            return PROBE_NS
        silence_ns = self.probed_at - self.answered_at - (OVERDUE_NS if self.relay else 0)
        return min(PROBE_NS, max(TICK_NS, silence_ns // 2))

    def needs_relay(self, now: Instant) -> bool:
        """Return whether the detour has no relay, or has a relay that may have failed."""
        return not self.relay or self.is_broken or self.silence_ns(now) >= OVERDUE_NS


@dataclass(slots=True)
class Origin:
    """The newest batch that this peer has accepted from one member through a relay.

    Attributes:
        position: The time of the newest batch's ticket, and its sequence number.
        boot: The boot that sends through a relay, or None once it has returned to the direct link.
    """

    position: tuple[Instant, int]
    boot: int | None


class Relay:
    """Sends, forwards and receives envelopes: this peer as their origin, relay and target.

    Attributes:
        due: When to call `wake`, or `NEVER`.
        is_active: Whether `divert` has anything to do.
        origins: The members that have sent batches recently.
        linked: The peers to which the last link has opened, and has not failed since.
        outbound_only: The outbound-only members, each with the time when it may be dialled again.
        paths: Each member's latest answer to a probe.
    """

    def __init__(
        self, keyring: Keyring, boot: int, rng: random.Random, gossip: Gossip, bulk: BulkTraffic
    ) -> None:
        self._keyring = keyring
        self._me = keyring.peer
        self._boot = boot
        self._rng = rng
        self._process = rng.getrandbits(PROCESS_BITS)
        self._gossip = gossip
        self._bulk = bulk
        self._detours: dict[bytes, Detour] = {}
        self._ended: dict[bytes, tuple[Instant, bytes]] = {}
        """When the last detour to a member ended, and its `DetourEnded` if it used a relay."""
        self._sought: dict[bytes, None] = {}
        """The members without an open link to which this peer last sent only an envelope from or
        for another member."""
        self._sequence = 0
        self._outward: list[Outward] = []
        self.origins: dict[bytes, Origin] = {}
        self.linked: dict[bytes, None] = {}
        self.outbound_only: dict[bytes, Instant] = {}
        self._dial_at: Instant = 0
        self._search_at: Instant = 0
        self.paths: dict[bytes, Path] = {}
        self.due: Instant = NEVER
        self.is_active = False

    def relay_for(self, peer: bytes) -> bytes:
        """Return the member that carries the messages for a peer, or no bytes."""
        detour = self._detours.get(peer)
        return b"" if detour is None else detour.relay

    # As an origin.

    def doubt(self, peer: bytes, candidate: bytes, now: Instant) -> None:
        """Probe the direct link to a member, and try `candidate`, if given, as the first relay."""
        if peer in self._detours or not self._gossip.is_alive(peer) or self._standing(peer):
            return
        if self._gossip.is_overloaded(now):
            if now < self._search_at:
                return
            self._search_at = now + OVERLOADED_SEARCH_NS
        search_at = now + self._gossip.overlay.patience_ns
        self._detours[peer] = Detour(candidate, now, search_at, search_at)
        self._send(peer, encode(PathProbe(self._stamp(now))))
        self._tick_soon(now)

    def measure(self, now: Instant) -> None:
        """Probe the path that is in use to each live member."""
        for peer in self._gossip.alive():
            detour = self._detour_in_use(peer, now)
            if detour is None:
                self._send(peer, encode(PathProbe(self._stamp(now))))
            elif detour.probed_at < now:
                self._probe(peer, detour, now)

    def link_opened(self, peer: bytes, now: Instant) -> None:
        """Note that a link is open, and send over it the messages that waited for a relay."""
        self.linked[peer] = None
        self._sought.pop(peer, None)
        if (detour := self._detours.get(peer)) is not None and detour.held:
            self._end(peer, now)

    def link_failed(self, peer: bytes) -> None:
        """Note that the link to a member is down, so that any standing relays of it are used."""
        if peer in self.linked and peer in self.outbound_only:
            self.outbound_only[peer] = 0
        self.linked.pop(peer, None)

    def link_unanswered(self, peer: bytes, now: Instant) -> None:
        """Look for a relay to a member that cannot be dialled, unless the dial was for a search."""
        self.link_failed(peer)
        if peer in self._sought:
            del self._sought[peer]
        else:
            self.doubt(peer, b"", now)

    def member_up(self, peer: bytes, is_outbound_only: bool) -> None:
        """Record whether a member is outbound-only, and so has standing relays."""
        if is_outbound_only:
            self.outbound_only[peer] = 0
        else:
            self.outbound_only.pop(peer, None)

    def forget(self, peer: bytes) -> None:
        """Drop what is kept about a member that gossip has forgotten."""
        for known in (self.linked, self.outbound_only, self.paths, self._sought):
            known.pop(peer, None)

    def link_closed(self, peer: bytes) -> None:
        """Mark the detours through a member as broken, so that they look for another relay."""
        for detour in self._detours.values():
            if detour.relay == peer:
                detour.is_broken = True

    def member_down(self, peer: bytes, now: Instant) -> None:
        """End the detour to a member that is down, and replace it as a relay."""
        self.link_closed(peer)
        self._sought.pop(peer, None)
        if peer in self._detours:
            self._end(peer, now)

    def wake(self, now: Instant) -> None:
        """Send the probes that are due, and forget what has expired."""
        for peer, detour in list(self._detours.items()):
            if self._is_resting(peer, detour):
                if now - detour.probed_at >= REST_NS:
                    self._end(peer, now)
            elif detour.silence_ns(now) >= GIVE_UP_NS:
                self._end(peer, now)
            elif not detour.relay and not self._gossip.is_alive(peer):
                continue  # Every peer keeps trying the dead, so each time must cost little.
            elif now - detour.probed_at >= detour.pause_ns(now):
                self._probe(peer, detour, now)
        # The clocks of two peers may run at different rates, hence twice a ticket's time.
        self._ended = {p: end for p, end in self._ended.items() if now - end[0] < 2 * TICKET_NS}
        self.origins = {p: o for p, o in self.origins.items() if now - o.position[0] < TICKET_NS}
        expiries = [at + 2 * TICKET_NS for at, _ in self._ended.values()]
        expiries += [origin.position[0] + TICKET_NS for origin in self.origins.values()]
        self.due = now + TICK_NS if self._detours else min(expiries, default=NEVER)

    def divert(self, outward: list[Outward], now: Instant) -> list[Outward]:
        """Return the core's outputs, with the messages for cut links wrapped in envelopes."""
        for each in outward:
            if type(each) is Transmit:
                self._reroute(each, now)
            else:
                self._outward.append(each)
        diverted, self._outward = self._outward, []
        self.is_active = bool(self._detours or self._ended or self._sought)
        return sorted(diverted, key=lambda each: type(each) is not Transmit)

    def _reroute(self, transmit: Transmit, now: Instant) -> None:
        to, detour = transmit.to, self._detour_in_use(transmit.to, now)
        self._sought.pop(to, None)
        if detour is not None and detour.ticket is not None:
            self._send_batches(to, detour.relay, detour.ticket, transmit.messages)
        elif detour is not None and (detour.held or self._standing(to)):
            detour.hold(transmit.messages)
        else:
            self._send_directly(transmit)

    def _send_directly(self, transmit: Transmit) -> None:
        # Any frame may be lost, so each one says it until the target cannot be waiting for it.
        _, notice = self._ended.get(transmit.to, (0, b""))
        noticed = Transmit(transmit.to, (notice, *transmit.messages)) if notice else transmit
        self._outward.append(noticed)

    def _send_batches(
        self, to: bytes, relay: bytes, ticket: Stamp, messages: Sequence[bytes]
    ) -> None:
        envelopes = []
        for group in in_batches(messages):
            self._sequence += 1
            batch = Batch(self._boot, ticket, self._sequence, group)
            envelopes.append(envelope_for(self._keyring, to, batch))
        self._outward.append(Transmit(relay, tuple(envelopes)))

    def _standing(self, peer: bytes) -> list[bytes]:
        """Return the live relays of an outbound-only member, unless a link to it is open."""
        if peer not in self.outbound_only or peer in self.linked:
            return []
        is_alive = self._gossip.is_alive
        return [p for p in self._gossip.relays_of(peer) if is_alive(p) and self._may_relay(p)]

    def _is_resting(self, peer: bytes, detour: Detour) -> bool:
        return detour.is_quiet and bool(self._standing(peer))

    def _detour_in_use(self, peer: bytes, now: Instant) -> Detour | None:
        """Return the detour for a message, if any. One over standing relays begins or resumes."""
        detour = self._detours.get(peer)
        if detour is None:
            if not (relays := self._standing(peer)):
                return None
            first = self._rng.choice([p for p in relays if p in self.linked] or relays)
            detour = self._detours[peer] = Detour(first, now, now - 1, now)
            self._probe(peer, detour, now)
            self._tick_soon(now)
        elif detour.is_quiet and self._standing(peer):  # Its rest was no silence of the relay.
            detour.answered_at = max(detour.answered_at, now - PROBE_NS)
        detour.used_at = now
        return detour

    def _probe(self, peer: bytes, detour: Detour, now: Instant) -> None:
        detour.probed_at = now
        probe, standing = PathProbe(self._stamp(now)), self._standing(peer)
        if not standing or self._takes_turn_to_dial(peer, now):
            self._send(peer, encode(probe))
        first = detour.relay or detour.candidate
        relays = [first] if self._may_relay(first) else []
        if detour.needs_relay(now) and now > detour.begun_at:
            unfit = {peer, *relays, *filter(self.relay_for, self._detours), *self.outbound_only}
            near = self._gossip.go_betweens(peer)
            fit = [p for p in near if p not in unfit and self._may_relay(p)]
            others = [p for p in standing if p not in relays] if standing else fit
            relays += self._rng.sample(others, min(CANDIDATES - len(relays), len(others)))
        envelope = envelope_for(self._keyring, peer, probe)
        for relay in relays:
            self._send_on_behalf(relay, envelope)

    def _takes_turn_to_dial(self, peer: bytes, now: Instant) -> bool:
        if now < max(self._dial_at, self.outbound_only[peer]):
            return False
        self._dial_at, self.outbound_only[peer] = now + DIALS_APART_NS, now + DIAL_AGAIN_NS
        return True

    def _may_relay(self, peer: bytes) -> bool:
        """A relay reads what it carries, so it must be known to have no hosting limit."""
        return self._gossip.hosting_limit(peer) == ()

    def _answered(self, peer: bytes, answer: PathAnswer, back: bytes, now: Instant) -> None:
        """Handle the answer to a probe. `back` is the relay that delivered it, or no bytes."""
        there = answer.relay if isinstance(answer, AnswerAround) else back
        if not there:
            self._answered_directly(peer, answer, now)
        elif self._may_relay(there):
            self._answered_through(there, peer, answer, now)
        is_in_use = there == self.relay_for(peer) and self._gossip.is_alive(peer)
        if is_in_use and self._is_mine(answer.echo, 0, now):
            self.paths[peer] = Path(answer.echo.at, now - answer.echo.at, there or back)

    def _answered_directly(self, peer: bytes, answer: PathAnswer, now: Instant) -> None:
        detour = self._detours.get(peer)
        if detour is None or not self._is_mine(answer.echo, detour.begun_at, now):
            return
        is_prompt = now - answer.echo.at <= max(PROBE_NS, detour.round_trip_ns)
        if detour.needs_relay(now) or is_prompt:
            self._end(peer, now)

    def _answered_through(
        self, relay: bytes, peer: bytes, answer: PathAnswer, now: Instant
    ) -> None:
        detour = self._detours.get(peer)
        if detour is None or not self._is_mine(answer.echo, detour.answered_at + 1, now):
            return
        if relay != detour.relay:
            is_standing = bool(self._standing(peer))
            is_early = now - detour.begun_at < SEARCH_NS and not is_standing
            if not detour.needs_relay(now) or is_early:
                return
            if detour.relay or not detour.held:  # What was held has not been lost.
                self._path_changed(peer, relay)
            detour.relay = relay
        detour.answered_at, detour.ticket, detour.is_broken = answer.echo.at, answer.ticket, False
        detour.round_trip_ns = now - answer.echo.at
        if detour.held:
            self._send_batches(peer, relay, answer.ticket, detour.held)
            detour.held, detour.held_bytes = [], 0

    def _end(self, peer: bytes, now: Instant) -> None:
        detour = self._detours.pop(peer)
        ticket = detour.ticket
        _, notice = self._ended.pop(peer, (0, b""))
        if ticket is not None:
            self._sequence += 1
            notice = encode(DetourEnded(ticket, self._sequence))
            if not self._is_resting(peer, detour):
                self._path_changed(peer, b"")
        if len(self._ended) >= MEMBERS_LIMIT:
            del self._ended[next(iter(self._ended))]
        self._ended[peer] = (now, notice)
        if detour.held and not self._standing(peer):
            self._send_directly(Transmit(peer, tuple(detour.held)))

    def _path_changed(self, peer: bytes, relay: bytes) -> None:
        self._bulk.restart(peer)
        if peer not in self.outbound_only:
            self._outward.append(Notify(DetourChanged(peer, relay)))
        self.is_active = True

    # As a relay.

    def forward(self, envelope: Relayed) -> None:
        """Pass on an authentic envelope, always over the direct link, so that it makes one hop."""
        target = envelope.target
        has_way = target not in self.outbound_only or target in self.linked
        if target != envelope.origin and has_way and self._gossip.is_alive(target):
            self._send_on_behalf(target, encode(envelope))

    # As a target.

    def receive(self, link: bytes, message: msgspec.Struct, now: Instant) -> None:
        """Handle a probe, its answer or a `DetourEnded` that has arrived over the direct link."""
        match message:
            case PathProbe():
                self._answer(link, message.stamp, b"", now)
            case PathAnswer():
                self._answered(link, message, b"", now)
            case DetourEnded():
                self._advance(link, message.ticket, message.sequence, None, now)

    def open(self, relay: bytes, envelope: Relayed, now: Instant) -> tuple[msgspec.Raw, ...]:
        """Open an authentic envelope for this peer, and return its messages if they are new.

        Raises:
            Malformed: Its origin has signed a body that does not decode.
        """
        origin = envelope.origin
        match BODIES.decode(envelope.body, BODY_LIMIT):
            case PathProbe(stamp):
                self._answer(origin, stamp, relay, now)
                is_usual = relay in self._gossip.relays_of(self._me)
                is_quiet = origin in self._ended and now - self._ended[origin][0] < QUIET_NS
                if not is_usual and not is_quiet:
                    self.doubt(origin, relay, now)
            case PathAnswer() as answer:
                self._answered(origin, answer, relay, now)
            case Batch(boot, ticket, sequence, messages) if boot == self._boot_of(origin):
                if self._advance(origin, ticket, sequence, boot, now):
                    return messages
        return ()

    def _answer(self, prober: bytes, stamp: Stamp, relay: bytes, now: Instant) -> None:
        """Answer over the path of the probe, unless the prober cannot be reached over that."""
        answer = PathAnswer(stamp, self._stamp(now))
        relays = [relay] if relay else []
        if prober in self.outbound_only and relay not in self._gossip.relays_of(prober):
            standing = self._standing(prober)
            relays = [p for p in standing if p in self.linked] or standing
            if relay or relays:
                answer = AnswerAround(stamp, answer.ticket, relay)
        if not relays:
            self._send(prober, encode(answer))
        for each in relays:
            self._send(each, envelope_for(self._keyring, prober, answer))

    def is_superseded(self, link: bytes) -> bool:
        """Return whether a peer's direct messages are older than its accepted relayed batches."""
        origin = self.origins.get(link)
        return origin is not None and origin.boot is not None and origin.boot == self._boot_of(link)

    def _advance(
        self, peer: bytes, ticket: Stamp, sequence: int, boot: int | None, now: Instant
    ) -> bool:
        """Move a member's position forward. Return False for a replayed or late batch."""
        if not self._is_mine(ticket, now - TICKET_NS + 1, now):
            return False
        known, position = self.origins.get(peer), (ticket.at, sequence)
        if len(self.origins) >= MEMBERS_LIMIT if known is None else position <= known.position:
            return False
        self.origins[peer] = Origin(position, boot)
        self._tick_soon(now)
        return True

    # Shared by the roles.

    def _boot_of(self, peer: bytes) -> int | None:
        record = self._gossip.record_of(peer)
        return None if record is None else record.boot

    def _stamp(self, now: Instant) -> Stamp:
        return Stamp(self._process, now)

    def _is_mine(self, stamp: Stamp, since: Instant, now: Instant) -> bool:
        return stamp.process == self._process and since <= stamp.at <= now

    def _send(self, to: bytes, message: bytes) -> None:
        """Send over the direct link. The message depends on no record, so it bypasses the gate."""
        self._outward.append(Transmit(to, (message,)))
        self.is_active = True

    def _send_on_behalf(self, to: bytes, envelope: bytes) -> None:
        """Send an envelope that is from or for another member."""
        if to not in self.linked and self._gossip.is_alive(to):
            self._sought[to] = None
        self._send(to, envelope)

    def _tick_soon(self, now: Instant) -> None:
        self.due = min(self.due, now + TICK_NS)

    def check(self) -> None:
        """Assert that what is kept about members is bounded."""
        for kept in (
            self._detours, self._ended, self.origins, self.outbound_only, self.paths, self._sought,
        ):  # fmt: skip
            assert len(kept) <= MEMBERS_LIMIT, "relay-state-bounded"
