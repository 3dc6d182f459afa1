"""SWIM's failure detector, which probes members, accuses silent ones and declares them dead.

In each interval, `Prober` pings one member, first directly and then through helpers. `Watches`
pings a doubtful member many times in quick succession before this peer accuses it. An outbound-only
peer and its relays are *partners*: they probe each other only after a silence, and no other member
probes that peer or is probed by it.

`FailureDetector` applies the rule for a death, which is step 5 below. With `observers_rule` off,
the expiry of the suspicion timer is enough (SWIM section 4.2).

A failure is detected in these steps:

1. Probe. Every second or two, a peer pings the next neighbour of a shuffled list. After 500 ms
   without an ack, it asks three helpers to try. If only they succeed, it looks for a relay. An
   outbound-only peer and its relays probe each other only after some seconds of silence, and nobody
   else probes it while one of them is alive.
2. Watch. A peer that has reason for doubt, such as an accusation or a refused connection, pings the
   member about 16 times a second until it answers. An accusation is such a reason only for the
   member's neighbours, and for peers that have dealings with it.
3. Accuse. An observer accuses the member after 16 unanswered pings, and any other peer after 24 or
   a failed probe. The member is then a suspect.
4. Refute. A member that hears of an accusation announces a higher incarnation.
5. Declare dead. A peer does so when three observers have accused the suspect or the suspicion timer
   has expired, provided that four of its own pings went unanswered. A peer without dealings sends
   those pings only now, slowly, and after the suspect has had a second to refute. So a member that
   is merely slow is not dialled by the whole mesh, and no message can make a peer give up a member
   that answers it.

The suspicion timer shrinks from 18 s to 3 s as more peers accuse, and is longer in meshes of over
ten peers. With fewer than four peers, it always has to expire. A peer that seems to be slow or cut
off itself waits longer, so one that is cut off from a large mesh takes minutes to give up on the
others.
"""

import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from protocols.gossip.dissemination import Dissemination
from protocols.gossip.events import AnsweredIndirectly
from protocols.gossip.local_health import LocalHealth
from protocols.gossip.members import Member, Roster, Suspicion
from protocols.gossip.messages import Accusation, Ack, Nack, Ping, PingRequest
from protocols.gossip.parameters import INDIRECT_PROBES_LIMIT, GossipParameters
from protocols.identity import Keyring
from protocols.machine import NEVER, Instant
from protocols.outbox import Outbox
from protocols.wire import Signed, seal

NONCE_BITS = 48
NACK_PERCENT = 80
"""A helper sends a nack after this share of the probe timeout (Lifeguard IV-A)."""
PATIENCE = 3, 2
"""A non-observer watches 3/2 times as long as an observer, so that observers accuse first."""
REMINDER_PINGS = 4
"""A watch sends a suspect its accusation again once in this many pings."""


class Pinger:
    """Sends pings and acks, which carry this peer's load.

    Nonces count up from a random number, so that they do not repeat those of an earlier boot.
    """

    def __init__(self, rng: random.Random, outbox: Outbox, view: Callable[[], int]) -> None:
        self._next_nonce = rng.getrandbits(NONCE_BITS)
        self._outbox = outbox
        self._view = view
        self.load = 0
        self.wall_ms = 0
        """This peer's wall clock at the current step, which acks report."""

    def nonce(self) -> int:
        """Return a fresh nonce for a ping."""
        self._next_nonce += 1
        return self._next_nonce

    def ping(self, to: bytes, nonce: int, suspected: bool) -> None:
        """Send a ping with this peer's load. `suspected` tells the target that it is a suspect."""
        self._outbox.send(to, Ping(nonce, self.load, suspected), prompt=True)

    def ack(self, to: bytes, nonce: int) -> None:
        """Send an ack for `nonce`, with this peer's load, wall clock and view checksum."""
        self._outbox.send(to, Ack(nonce, self.load, self.wall_ms, self._view()), prompt=True)

    def show_accusation(self, to: bytes, accusation: Signed) -> None:
        """Send a suspect an accusation of it, so that it can refute (Lifeguard's buddy system)."""
        self._outbox.send(to, accusation)


@dataclass(slots=True)
class Probe:
    """This peer's current probe of a member. `indirect_at` is `NEVER` once helpers were asked."""

    target: bytes
    nonce: int
    indirect_at: Instant
    helpers: tuple[bytes, ...] = ()
    nacked: list[bytes] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class IndirectProbe:
    """A ping that this peer has sent as a helper, on behalf of `requester`."""

    requester: bytes
    nonce: int
    target: bytes
    nack_at: Instant


class Prober:
    """Probes members in a shuffled round robin, and helps other peers with indirect probes.

    SWIM section 3.1.
    """

    def __init__(
        self,
        parameters: GossipParameters,
        rng: random.Random,
        health: LocalHealth,
        pinger: Pinger,
        roster: Roster,
        outbox: Outbox,
    ) -> None:
        self._parameters = parameters
        self._rng = rng
        self._health = health
        self._pinger = pinger
        self._roster = roster
        self._outbox = outbox
        self._ring: list[bytes] = []
        self._priority_targets: list[bytes] = []
        self._probe: Probe | None = None
        self._indirect: dict[int, IndirectProbe] = {}
        self._next_at = NEVER
        self.late_at: Instant | None = None
        """When this peer last woke late."""

    def start(self, now: Instant) -> None:
        """Schedule the first probe at a random moment within an interval, unless one is set."""
        if self._next_at == NEVER:
            self._next_at = now + self._rng.randrange(self._parameters.probe_interval_ns)

    def add(self, peer: bytes) -> None:
        """Insert a new or returned member at a random place in the probe order (SWIM 4.3)."""
        if not self._roster.rings.is_sparse:
            self._ring.insert(self._rng.randrange(len(self._ring) + 1), peer)

    def stop(self) -> None:
        """Stop probing, and abandon the probes in flight."""
        self._next_at = NEVER
        self.discard()

    def discard(self) -> None:
        """Abandon all probes in flight, so that their missing acks do not count as failures."""
        self._probe = None
        self._indirect.clear()

    def drop_probe_of(self, peer: bytes) -> None:
        """Abandon the current probe if its target is `peer`, which is known to be alive."""
        if self._probe is not None and self._probe.target == peer:
            self._probe = None

    def put_first(self, peer: bytes) -> None:
        """Queue a member to be probed ahead of the round robin."""
        if peer not in self._priority_targets:
            self._priority_targets.append(peer)

    def deadline(self) -> Instant:
        """Return when the probe interval ends, the direct ping times out or a nack is due."""
        least, probe = self._next_at, self._probe
        if probe is not None and probe.indirect_at < least:
            least = probe.indirect_at
        for indirect in self._indirect.values():
            least = min(least, indirect.nack_at)
        return least

    # The probe

    def interval_ended(self, now: Instant) -> bool:
        """Whether it is time for the next probe."""
        return now >= self._next_at

    def next_probe(self, now: Instant) -> bytes | None:
        """End the probe interval and start the next probe.

        Return the target of the previous probe if no ack came for it, and otherwise None.
        """
        failed = None
        if self._probe is not None:
            failed = self._probe.target
            self._score_failed_probe(self._probe)
        interval_ns = self._parameters.probe_period_ns(self._roster.population())
        self._next_at = now + self._health.scale(interval_ns)
        self._probe = None
        target = self._next_target(now)
        if target is not None:
            self._begin(target, now)
        return failed

    def _score_failed_probe(self, probe: Probe) -> None:
        """Worsen local health after a failed probe, by one for each missing nack (Lifeguard IV-A).

        Helpers that send no nack suggest that this peer is at fault. Without helpers, the score
        rises by one, unless the target was already a suspect.
        """
        member = self._roster.present(probe.target)
        if probe.helpers:
            self._health.apply(len(probe.helpers) - len(probe.nacked))
        elif member is not None and member.suspicion is None:
            self._health.apply(1)

    def _begin(self, target: bytes, now: Instant) -> None:
        nonce = self._pinger.nonce()
        timeout = self._health.scale(self._parameters.probe_timeout_ns)
        if (member := self._roster.present(target)) is not None:
            member.probed = (nonce, now)
            timeout += member.distance_ns
            self._next_at += 2 * member.distance_ns  # A helper's ping travels as far.
        self._probe = Probe(target, nonce, now + timeout)
        self._pinger.ping(target, nonce, self._suspected(target))

    def _next_target(self, now: Instant) -> bytes | None:
        """Choose whom to probe: a queued member, a silent partner, or the next in the ring."""
        while self._priority_targets:
            peer = self._priority_targets.pop(0)
            if self._roster.present(peer) is not None:
                return peer
        roster, interval_ns = self._roster, self._parameters.probe_interval_ns
        partners = roster.partners()
        for partner in sorted(partners, key=lambda member: member.in_touch_at):
            if now - partner.in_touch_at > roster.quiet_intervals(partner) * interval_ns:
                partner.in_touch_at = now
                return partner.peer
        neighbours = roster.rings.neighbours()
        if roster.rings.is_sparse and all(map(roster.is_suspect, neighbours)):
            return self._rng.choice(roster.alive())  # Either they have failed, or it is cut off.
        for _ in range(2):
            while self._ring:
                peer = self._ring.pop()
                is_partner = any(partner.peer == peer for partner in partners)
                if peer in neighbours and roster.is_direct(peer) and not is_partner:
                    return peer
            self._ring = list(neighbours)
            self._rng.shuffle(self._ring)
        return None

    def timed_out(self, now: Instant) -> bytes | None:
        """Ask helpers if the direct ping has timed out, and return its target; otherwise None."""
        probe = self._probe
        if probe is None or now < probe.indirect_at:
            return None
        probe.indirect_at = NEVER
        if self._roster.present(probe.target) is None:
            return None
        probe.helpers = self.ask_helpers(probe.target, probe.nonce, now)
        return probe.target

    def is_overloaded(self, now: Instant) -> bool:
        """Return whether the mesh is sparse, and this peer has recently woken late."""
        is_recent = self.late_at is not None and now - self.late_at < self._parameters.overload_ns
        return is_recent and self._roster.rings.is_sparse

    def ask_helpers(self, target: bytes, nonce: int, now: Instant) -> tuple[bytes, ...]:
        """Ask a few helpers to ping `target`, and return them.

        The target's observers are preferred, because their accusations count towards its death.
        An overloaded peer asks only its own neighbours, so that it opens no links.
        """
        wanted = self._parameters.indirect_probes
        able = [peer for peer in self._roster.go_betweens(target) if self._can_help(peer, target)]
        if self.is_overloaded(now):
            able = [peer for peer in able if peer in self._roster.rings.neighbours()]
        pool: list[bytes] = []
        if self._parameters.observers_rule:
            pool = [peer for peer in self._roster.observers(target) if peer in able]
            self._rng.shuffle(pool)
        if len(pool) < wanted:
            rest = [peer for peer in able if peer not in pool]
            pool += self._rng.sample(rest, min(wanted - len(pool), len(rest)))
        helpers = tuple(pool[:wanted])
        for helper in helpers:
            self._outbox.send(helper, PingRequest(nonce, target), prompt=True)
        return helpers

    def _can_help(self, peer: bytes, target: bytes) -> bool:
        member = self._roster.present(peer)
        return peer != target and member is not None and member.suspicion is None

    def _suspected(self, peer: bytes) -> bool:
        member = self._roster.present(peer)
        return self._parameters.buddy and member is not None and member.suspicion is not None

    # Answers

    def acked(self, link: bytes, nonce: int) -> bytes | None:
        """Match an ack to a probe, and return the member that it proves alive, or None.

        If this peer sent the ping as a helper, it forwards the ack to the requester.
        """
        indirect = self._indirect.get(nonce)
        if indirect is not None and link == indirect.target:
            del self._indirect[nonce]
            self._pinger.ack(indirect.requester, indirect.nonce)
            return link
        probe = self._probe
        if probe is None or probe.nonce != nonce:
            return None
        if link != probe.target and link not in probe.helpers:
            return None
        self._probe = None
        self._health.apply(-1)
        if link != probe.target:
            self._outbox.emit(AnsweredIndirectly(probe.target, link))
        return probe.target

    def nacked(self, link: bytes, nonce: int) -> None:
        """Record that the helper `link` has sent a nack for the current probe."""
        probe = self._probe
        if probe is None or probe.nonce != nonce or link not in probe.helpers:
            return
        if link not in probe.nacked:
            probe.nacked.append(link)

    # Helping others

    def probe_for(self, requester: bytes, nonce: int, target: bytes, now: Instant) -> None:
        """Ping `target` on behalf of `requester`, or send a nack at once if this peer cannot."""
        if self._roster.present(target) is None or len(self._indirect) >= INDIRECT_PROBES_LIMIT:
            self._outbox.send(requester, Nack(nonce), prompt=True)
            return
        mine = self._pinger.nonce()
        nack_after = self._parameters.probe_timeout_ns * NACK_PERCENT // 100
        self._indirect[mine] = IndirectProbe(requester, nonce, target, now + nack_after)
        self._pinger.ping(target, mine, self._suspected(target))

    def send_nacks(self, now: Instant) -> None:
        """Send a nack to each requester whose target has not answered this helper in time."""
        for mine, indirect in list(self._indirect.items()):
            if now >= indirect.nack_at:
                del self._indirect[mine]
                self._outbox.send(indirect.requester, Nack(indirect.nonce), prompt=True)

    def check(self) -> None:
        """Assert that the indirect probes for other peers are bounded."""
        assert len(self._indirect) <= INDIRECT_PROBES_LIMIT, "gossip-relays-bounded"


@dataclass(slots=True)
class Watch:
    """A series of pings to one doubtful member. They share a nonce, so any ack ends the watch."""

    peer: bytes
    nonce: int
    begun_at: Instant
    stride: int = 1
    """It pings in one of this many ticks."""
    pings: int = 0
    ticks: int = 0
    earlier_pings: int = 0
    """Those that it had sent before this peer woke late."""


class Watches:
    """Pings doubtful members rapidly until they answer, with at most one watch per member.

    All share one tick, so that ten doubtful peers cause no more wake-ups than one. A watch
    of a suspect that stays unanswered slows down to one ping per probe interval.
    """

    def __init__(
        self,
        parameters: GossipParameters,
        health: LocalHealth,
        pinger: Pinger,
        roster: Roster,
    ) -> None:
        self._parameters = parameters
        self._health = health
        self._pinger = pinger
        self._roster = roster
        self._watches: dict[bytes, Watch] = {}
        self.due = NEVER
        """When the next tick is due, or `NEVER` if no watch is in its rapid phase."""

    def __len__(self) -> int:
        return len(self._watches)

    def __contains__(self, peer: bytes) -> bool:
        return peer in self._watches

    def peers(self) -> list[bytes]:
        """Return the watched members, in the order in which their watches began."""
        return list(self._watches)

    def begin(self, peer: bytes, now: Instant, stride: int = 1) -> None:
        """Start watching a live member with a first ping, unless it is already watched."""
        if peer in self._watches or self._roster.present(peer) is None:
            return
        watch = Watch(peer, self._pinger.nonce(), now, stride)
        self._watches[peer] = watch
        self._ping(watch)
        if self.due == NEVER:
            self.due = now + self._health.scale(self._parameters.watch_interval_ns)

    def answered(self, peer: bytes, nonce: int) -> bool:
        """End the watch of `peer` if the ack has its nonce, and return whether it did."""
        watch = self._watches.get(peer)
        if watch is None or watch.nonce != nonce:
            return False
        del self._watches[peer]
        return True

    def end(self, peer: bytes) -> None:
        """Stop watching a member, if it is watched."""
        self._watches.pop(peer, None)

    def begin_anew(self, now: Instant) -> None:
        """Restart every watch from zero pings, because this peer may have missed the acks."""
        for peer in self.peers():
            self.begin(peer, now, self._watches.pop(peer).stride)

    def came_late(self, now: Instant) -> None:
        """Restart the watches, but not for ever, or a peer that is always late would see no death.

        That of a suspect goes on once it has sent as many pings as would justify an accusation.
        Any other always restarts, or peers that are all late would accuse each other.
        """
        for peer, watch in list(self._watches.items()):
            pings = watch.earlier_pings + watch.pings
            if pings < self.patience_pings() or not self._roster.is_suspect(peer):
                self.begin(peer, now, self._watches.pop(peer).stride)
                if peer in self._watches:
                    self._watches[peer].earlier_pings = pings

    def lasted(self, peer: bytes, pings: int, now: Instant) -> bool:
        """Whether `peer` has left `pings` pings of its watch unanswered, and had time to answer."""
        watch = self._watches.get(peer)
        if watch is None or watch.pings < pings:
            return False
        spread = self._health.scale(self._parameters.watch_interval_ns) * pings * watch.stride
        member = self._roster.present(peer)
        return now - watch.begun_at >= spread + (0 if member is None else member.distance_ns)

    def patience_pings(self) -> int:
        """Return after how many unanswered pings a peer that is not an observer may accuse."""
        return self._parameters.watch_pings * PATIENCE[0] // PATIENCE[1]

    def tick(self, now: Instant) -> bool:
        """Ping each member whose watch is in its rapid phase. Return whether a tick was due."""
        if now < self.due:
            return False
        limit = self.patience_pings()
        rapid = False
        for watch in list(self._watches.values()):
            if self._roster.present(watch.peer) is None:
                del self._watches[watch.peer]
            elif not self.lasted(watch.peer, limit, now):
                watch.ticks += 1
                if watch.ticks % watch.stride == 0:
                    self._ping(watch)
                rapid = True
        interval = self._health.scale(self._parameters.watch_interval_ns)
        self.due = now + interval if rapid else NEVER
        return True

    def remind(self) -> None:
        """Ping each watched member once, if no watch is rapid.

        This runs once per probe interval.
        """
        if self.due == NEVER:
            for watch in self._watches.values():
                self._ping(watch)

    def _ping(self, watch: Watch) -> None:
        member = self._roster.present(watch.peer)
        if member is None:
            return
        suspected = member.suspicion is not None and self._parameters.buddy
        self._pinger.ping(watch.peer, watch.nonce, suspected)
        if suspected and watch.pings % REMINDER_PINGS == 0:
            self._pinger.show_accusation(watch.peer, member.accusations[0])
        watch.pings += 1

    def check(self) -> None:
        """Assert that there are no more watches than members."""
        assert len(self._watches) <= len(self._roster.members), "gossip-watches-bounded"


class FailureDetector:
    """Probes members, accuses those that do not answer, and declares suspects dead."""

    def __init__(
        self,
        keyring: Keyring,
        parameters: GossipParameters,
        rng: random.Random,
        roster: Roster,
        rumours: Dissemination,
        pinger: Pinger,
        health: LocalHealth,
        outbox: Outbox,
        heard_at: Mapping[bytes, Instant],
    ) -> None:
        self._keyring = keyring
        self._frames_at = heard_at
        self._me = keyring.peer
        self._parameters = parameters
        self._roster = roster
        self._rumours = rumours
        self._pinger = pinger
        self.health = health
        self._prober = Prober(parameters, rng, self.health, pinger, roster, outbox)
        self._watches = Watches(parameters, self.health, pinger, roster)
        self._heard_at = NEVER
        self._missed_at: Instant = 0
        """When a probe last timed out."""

    # Time

    def deadline(self) -> Instant:
        """Return when the next probe step, watch tick or suspicion timeout is due."""
        return min(self._prober.deadline(), self._watches.due, self._timers_due())

    def _timers_due(self) -> Instant:
        least = NEVER
        for member in self._roster.suspects():
            suspicion = member.suspicion
            if suspicion is not None and not suspicion.ended:
                least = min(least, suspicion.ends_at, suspicion.check_at)
        return least

    def came_late(self, now: Instant) -> None:
        """Handle a late wake-up: worsen local health, abandon probes and restart watches.

        This peer was not running, so the acks that it has missed prove nothing.
        """
        self.health.apply(1)
        self._prober.late_at = now
        self._prober.discard()
        self._watches.came_late(now)

    def hears_nobody(self, now: Instant) -> bool:
        """Return whether no peer at all has been heard for several probe intervals.

        Slow peers of a large mesh probe so rarely that a silence counts only if a ping was missed.
        """
        if now - self._heard_at <= self._parameters.cut_off_after_ns:
            return False
        return self._missed_at > self._heard_at or not self._roster.rings.patience_ns

    def has_lost_contact(self, now: Instant) -> bool:
        """Return whether this peer hears nobody, although it has probed since it last did."""
        return self._missed_at > self._heard_at and self.hears_nobody(now)

    def heard(self, now: Instant) -> None:
        """Note that a message has arrived, and restart failure detection after a long silence.

        If no member was heard for long, this peer was probably the one that was cut off. When it
        has only brief contacts between long outages, a refutation may arrive two contacts later,
        and suspicion timers that kept running would expire before then.
        """
        was_silent, self._heard_at = self.hears_nobody(now), now
        if not was_silent or not self._parameters.lateness_rule:
            return
        self._prober.discard()
        self._watches.begin_anew(now)
        for suspect in self._roster.suspects():
            if suspect.suspicion is not None and suspect.suspicion.restart(now):
                self._set_timer(suspect)

    def _is_cut_off(self, now: Instant) -> bool:
        """Whether this peer hears nobody in a mesh so large that it is probably cut off itself."""
        parameters = self._parameters
        return (
            parameters.lateness_rule
            and self._roster.population() > parameters.observers
            and parameters.cut_off_after_ns < now - self._heard_at < parameters.cut_off_limit_ns
        )

    def wake(self, now: Instant) -> bool:
        """Advance probes, watches and suspicion timers. Return True if a probe interval began."""
        silent = self._prober.timed_out(now)
        if silent is not None:
            self._missed_at = now
            if self._is_observer_of(silent):
                self._watches.begin(silent, now)
        self._prober.send_nacks(now)
        if self._watches.tick(now):
            for peer in self._watches.peers():
                self._review_watch(peer, now)
        if has_ended := self._prober.interval_ended(now):
            failed = self._prober.next_probe(now)
            if failed is not None:
                self._probe_failed(failed, now)
            self._watches.remind()
        while self._timers_due() <= now:  # A death can shorten the timers of other suspects.
            for member in self._roster.suspects():
                self._begin_check(member, now)
                self._expire_suspicion(member, now)
        return has_ended

    def _is_observer_of(self, peer: bytes) -> bool:
        return self._parameters.observers_rule and self._me in self._roster.observers(peer)

    def stop(self) -> None:
        """Stop probing, and end all watches."""
        self._prober.stop()
        for peer in self._watches.peers():
            self._watches.end(peer)

    # Members

    def announced(self, peer: bytes, is_new: bool, now: Instant) -> None:
        """Stop watching a member that has announced a newer record, and make sure probing runs.

        `is_new` says that the member was not live before, and adds it to the probe order.
        """
        self._watches.end(peer)
        self._prober.start(now)
        if is_new:
            self._prober.add(peer)

    def forget(self, peer: bytes) -> None:
        """Stop watching a peer that is no longer a member."""
        self._watches.end(peer)

    # Suspecting

    def has_dealings(self, peer: bytes, now: Instant) -> bool:
        """Return whether a member is a neighbour, or has recently sent this peer anything."""
        if not self._roster.rings.is_sparse or peer in self._roster.rings.neighbours():
            return True
        return (
            peer in self._frames_at and now - self._frames_at[peer] < self._parameters.dealings_ns
        )

    def is_overloaded(self, now: Instant) -> bool:
        """Return whether the mesh is sparse, and this peer has recently woken late."""
        return self._prober.is_overloaded(now)

    def watch(self, peer: bytes, now: Instant) -> None:
        """Start pinging a member rapidly on others' word, if this peer has dealings with it."""
        if self._parameters.observers_rule and self.has_dealings(peer, now):
            self._watches.begin(peer, now)

    def _begin_check(self, member: Member, now: Instant) -> None:
        """Start pinging a suspect that has not refuted in time, with or without dealings."""
        suspicion = member.suspicion
        if suspicion is not None and suspicion.check_at <= now:
            suspicion.check_at = NEVER
            self.watch(member.peer, now)
            if self._parameters.observers_rule:
                self._watches.begin(member.peer, now, self._parameters.distant_stride)

    def link_lost(self, peer: bytes, refused: bool, now: Instant) -> None:
        """React to a broken connection by probing the member next.

        If reconnecting was `refused`, the member's process is gone. This peer then asks helpers and
        starts a watch at once, without waiting for a timeout.
        """
        if self._roster.present(peer) is None:
            return
        if not refused or not self._parameters.observers_rule:
            self._prober.put_first(peer)
            return
        if peer not in self._watches:
            self._prober.ask_helpers(peer, self._pinger.nonce(), now)
            self._watches.begin(peer, now)

    def probe_for(self, requester: bytes, nonce: int, target: bytes, now: Instant) -> None:
        """Ping `target` for `requester`, and also watch it if this peer is one of its observers."""
        self._prober.probe_for(requester, nonce, target, now)
        if self._is_observer_of(target):
            self._watches.begin(target, now)

    def _probe_failed(self, peer: bytes, now: Instant) -> None:
        member = self._roster.present(peer)
        if member is None:
            return
        if self._is_observer_of(peer):
            self._watches.begin(peer, now)  # An observer accuses only after its watch.
        elif self._accusation_wanted(member):
            self._accuse(member, now)

    def _accusation_wanted(self, member: Member) -> bool:
        """Whether this peer's accusation would start a suspicion or add a wanted confirmation."""
        suspicion = member.suspicion
        if suspicion is None:
            return True
        if not self._parameters.dynamic_suspicion or self._me in suspicion.accusers:
            return False
        return suspicion.confirmations < self._parameters.confirmations_wanted

    def _review_watch(self, peer: bytes, now: Instant) -> None:
        """Accuse a member whose watch has gone unanswered long enough, and check if it is dead."""
        member = self._roster.present(peer)
        if member is None:
            return
        if self._is_observer_of(peer):
            accused = member.suspicion is not None and self._me in member.suspicion.accusers
            if not accused and self._watches.lasted(peer, self._parameters.watch_pings, now):
                self._accuse(member, now)
        elif self._accusation_wanted(member) and self._watches.lasted(
            peer, self._watches.patience_pings(), now
        ):
            self._accuse(member, now)
        self._declare_dead_if_confirmed(member, now)

    # Accusations

    def _accuse(self, member: Member, now: Instant) -> None:
        accusation = Accusation(member.peer, member.incarnation, self._me)
        envelope = seal(self._keyring, accusation)
        if self._parameters.buddy:
            self._pinger.show_accusation(member.peer, envelope)
        self.take_accusation(member, self._me, envelope, self._me, now)

    def take_accusation(
        self, member: Member, accuser: bytes, envelope: Signed, link: bytes, now: Instant
    ) -> None:
        """Record and gossip a valid accusation against a live member's current incarnation.

        The first accusation makes the member a suspect, and later ones shorten its suspicion timer.
        This peer also watches the member, and may declare it dead. The accuser must be a live
        member or this peer.
        """
        is_observer = self._parameters.observers_rule and accuser in self._roster.observers(
            member.peer
        )
        suspicion = member.suspicion
        if suspicion is None:
            suspicion = Suspicion(now, now)
            suspicion.add(accuser, envelope, is_observer)
            self._roster.suspect(member, suspicion, now)
            self._set_timers()  # One member fewer can confirm the other suspicions.
        elif suspicion.add(accuser, envelope, is_observer):
            self._set_timer(member)
        else:
            return
        self._rumours.add_accusation(member.peer, accuser, envelope, link, now)
        self.watch(member.peer, now)
        is_confirmed = len(suspicion.by_observers) >= self._parameters.accusers_needed
        if is_confirmed and member.peer not in self._watches and not suspicion.ended:
            grace_ns = self.health.scale(self._parameters.refutation_grace_ns)
            suspicion.check_at = max(now, suspicion.started_at + grace_ns)
            self._begin_check(member, now)
        self._declare_dead_if_confirmed(member, now)

    def _set_timers(self) -> None:
        for suspect in self._roster.suspects():
            self._set_timer(suspect)

    def _set_timer(self, member: Member) -> None:
        """Recompute when a suspect's timer expires, from its confirmations (Lifeguard IV-B).

        K, the number of expected confirmations, is limited to the members that can still confirm.
        """
        suspicion = member.suspicion
        if suspicion is None:
            return
        wanted = self._parameters.confirmations_wanted
        hoped_for = suspicion.confirmations
        if hoped_for < wanted:
            accusers = suspicion.accusers
            hoped_for += 0 if self._me in accusers else 1
            for peer in self._roster.alive():
                if hoped_for >= wanted:
                    break
                other = self._roster.members[peer]
                if other.suspicion is None and peer not in accusers:
                    hoped_for += 1
        timeout = self._parameters.suspicion_timeout_ns(
            self._roster.population(), suspicion.confirmations, min(hoped_for, wanted)
        )
        suspicion.ends_at = suspicion.started_at + timeout

    # Answers

    def acked(self, link: bytes, nonce: int, now: Instant) -> None:
        """Handle an ack for a watch, a probe or an indirect probe, and measure the round trip."""
        member = self._roster.present(link)
        if member is not None and member.probed is not None and member.probed[0] == nonce:
            member.answered_in_ns = (*member.answered_in_ns[-1:], now - member.probed[1])
            member.probed = None
        if self._watches.answered(link, nonce):
            self._answered(link, directly=True, now=now)
            return
        target = self._prober.acked(link, nonce)
        if target is not None:
            self._answered(target, directly=target == link, now=now)

    def data_moved(self, peer: bytes) -> None:
        """End the watch and the probe of a member whose data shows that it is alive.

        A suspect is not affected, because it still has to refute.
        """
        member = self._roster.present(peer)
        if member is not None and member.suspicion is None:
            self._watches.end(peer)
            self._prober.drop_probe_of(peer)

    def nacked(self, link: bytes, nonce: int) -> None:
        """Record a helper's nack, which says that the probe's target did not answer the helper."""
        self._prober.nacked(link, nonce)

    def _answered(self, peer: bytes, directly: bool, now: Instant) -> None:
        """End the watch of a member that has acked, `directly` or through a helper.

        For a suspect, only a direct ack counts. If its timer has expired, the suspicion is cleared.
        Otherwise it is sent its accusation again, so that it refutes.
        """
        member = self._roster.members.get(peer)
        suspicion = member.suspicion if member is not None else None
        if member is None or suspicion is None:
            self._watches.end(peer)
            return
        if directly and self._parameters.observers_rule:
            self._watches.end(peer)
            if suspicion.ended:
                self._roster.clear_suspicion(member, now)
                self._rumours.drop_accusations(peer)
            elif self._parameters.buddy:
                # The suspect must have missed the accusation, or it would have refuted by now.
                self._pinger.show_accusation(peer, suspicion.envelopes[0])

    def is_undecided(self, now: Instant) -> bool:
        """Whether some suspect has not answered this peer's pings, but is not yet declared dead."""
        return self._parameters.observers_rule and any(
            self._watches.lasted(member.peer, self._parameters.own_pings, now)
            for member in self._roster.suspects()
        )

    # Deaths

    def _expire_suspicion(self, member: Member, now: Instant) -> None:
        """Mark a suspicion timer as expired if it is due, unless this peer seems to be cut off."""
        suspicion = member.suspicion
        if suspicion is None or suspicion.ended or now < suspicion.ends_at:
            return
        if self._is_cut_off(now):
            suspicion.ends_at = now + self._parameters.probe_interval_ns
            return
        suspicion.ended, suspicion.check_at = True, now
        self._begin_check(member, now)
        self._declare_dead_if_confirmed(member, now)

    def _declare_dead_if_confirmed(self, member: Member, now: Instant) -> None:
        """Declare a suspect dead if enough observers have accused it, or its timer has expired.

        With `observers_rule`, this peer's own pings must have gone unanswered too.
        """
        suspicion = member.suspicion
        if suspicion is None:
            return
        if self._parameters.observers_rule:
            if not self._watches.lasted(member.peer, self._parameters.own_pings, now):
                return
            observers = self._roster.observers(member.peer)
            count = sum(1 for accuser in suspicion.accusers if accuser in observers)
            if count >= self._parameters.accusers_needed:
                self._declare_dead(member, count, now)
                return
        if suspicion.ended:
            self._declare_dead(member, 0, now)

    def _declare_dead(self, member: Member, confirmations: int, now: Instant) -> None:
        self._watches.end(member.peer)
        is_accuser = member.suspicion is not None and self._me in member.suspicion.accusers
        is_retried = is_accuser or member.peer in self._roster.rings.neighbours()
        retry_at = now + self._parameters.lost_retry_ns if is_retried else NEVER
        self._roster.declare_dead(member, confirmations, retry_at, now)
        self._set_timers()

    def check(self) -> None:
        """Assert that probes and watches are bounded."""
        self._prober.check()
        self._watches.check()
