"""The queue of rumours, which sends each a bounded number of times, the least sent first.

SWIM section 4.1: lambda * log(n) transmissions make it near certain that an
epidemic reaches everybody. A new rumour leaves at once; the rest of its
transmissions follow at intervals, and an empty queue causes no wake-up.

News reaches the members in these ways:

- Rumours. While all members are neighbours, a peer sends each new record, accusation or statement
  to three members at once. It repeats that every 200 ms, until it has sent the rumour about
  `4 · log₁₀ n` times in a mesh of n peers, and at least eight times.
- Flooding. In a larger mesh, a peer sends each rumour once to every neighbour. Of another member's
  record it sends only the id, and the neighbour fetches the record if it lacks it (`fetching.py`).
- View checksums. An ack carries a checksum of the members and statements that its sender knows. If
  the receiver's own checksum differs, it sends its digest, so a missed rumour arrives about a
  second later.
- Push-pull. Every 15 s, or less often in large meshes, a peer sends its digest to a random member,
  which answers with whatever the sender lacks.
- Healing. A peer keeps telling dead members that it considers them dead, at intervals that grow to
  8 s. A member that is alive refutes that, and so the two sides of a network split find each other
  again.
"""

import random
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from protocols.gossip.local_health import LocalHealth
from protocols.gossip.members import Roster
from protocols.gossip.messages import MemberVersion, News
from protocols.gossip.parameters import BATCH_BYTES_LIMIT, RUMOURS_LIMIT, GossipParameters
from protocols.machine import NEVER, Instant
from protocols.outbox import Outbox
from protocols.wire import Signed

ENVELOPE_OVERHEAD_BYTES = 140

Key = tuple[bytes, bytes]
"""(subject, accuser), with an empty accuser for the subject's own record; or a statement's id."""


@dataclass(slots=True)
class Rumour:
    """A signed record, accusation or statement that this peer is spreading."""

    key: Key
    envelope: Signed
    known_to: dict[bytes, None]
    """The members from which this peer received the rumour, and to which it is not sent."""
    order: int
    sent: int = 0

    @property
    def size(self) -> int:
        """The approximate size of the rumour on the wire, in bytes."""
        return len(self.envelope.body) + ENVELOPE_OVERHEAD_BYTES


class Dissemination:
    """Queues rumours, and sends them in batches to a few members at a time (SWIM section 4.1)."""

    def __init__(
        self,
        parameters: GossipParameters,
        rng: random.Random,
        outbox: Outbox,
        roster: Roster,
        health: LocalHealth,
    ) -> None:
        self._parameters = parameters
        self._rng = rng
        self._outbox = outbox
        self._roster = roster
        self._health = health
        self._rings = roster.rings
        self._rumours: dict[Key, Rumour] = {}
        self._accusations: dict[bytes, list[Key]] = {}
        """The keys under which accusations of each suspect have been queued."""
        self._ring: list[bytes] = []
        self._ring_of: tuple[bytes, ...] = ()
        self._order = 0
        self._last_at: Instant = -parameters.eager_interval_ns
        self.due = NEVER
        """When the next batch is due."""

    def __len__(self) -> int:
        return len(self._rumours)

    def add_record(
        self, subject: bytes, envelope: Signed, sources: Iterable[bytes], now: Instant
    ) -> None:
        """Queue a member's newest record, replacing its older record and the accusations of it."""
        self.drop_member(subject)
        self._add(Rumour((subject, b""), envelope, dict.fromkeys(sources), self._order), now)

    def heard_again(self, subject: bytes, source: bytes) -> None:
        """Note that `source` has the queued record of `subject`, and need not be sent it."""
        rumour = self._rumours.get((subject, b""))
        if rumour is not None:
            rumour.known_to[source] = None

    def add_accusation(
        self, suspect: bytes, accuser: bytes, envelope: Signed, source: bytes, now: Instant
    ) -> None:
        """Queue an accusation against a member's current incarnation, for gossiping."""
        self._accusations.setdefault(suspect, []).append((suspect, accuser))
        self._add(Rumour((suspect, accuser), envelope, {source: None}, self._order), now)

    def add_statement(self, name: bytes, envelope: Signed, source: bytes, now: Instant) -> None:
        """Queue an authority's statement under its id `name`. No later rumour replaces it."""
        self._add(Rumour((name, b""), envelope, {source: None}, self._order), now)

    def drop_member(self, subject: bytes) -> None:
        """Drop all queued rumours about a peer that is no longer a member."""
        self._rumours.pop((subject, b""), None)
        self.drop_accusations(subject)

    def drop_accusations(self, suspect: bytes) -> None:
        """Drop the queued accusations against a suspect that has answered this peer."""
        for key in self._accusations.pop(suspect, ()):
            self._rumours.pop(key, None)

    def _add(self, rumour: Rumour, now: Instant) -> None:
        self._order += 1
        if len(self._rumours) >= RUMOURS_LIMIT and rumour.key not in self._rumours:
            most_sent = max(self._rumours.values(), key=lambda r: (r.sent, -r.order))
            del self._rumours[most_sent.key]
        self._rumours[rumour.key] = rumour
        pause_ns = self._parameters.eager_interval_ns
        if self._rings.forwards:
            pause_ns = self._health.scale(self._parameters.flood_interval_ns)
        self.due = min(self.due, max(now, self._last_at + pause_ns))

    def flush(self, now: Instant) -> None:
        """Send a batch of rumours, and schedule the next one if any are left."""
        if not self._roster.is_alone:
            self._last_at = now
        if self._rings.forwards or self._roster.is_alone:
            self._flood()
        else:
            self._gossip()
        if self._rumours:
            self.due = now + self._parameters.rumour_interval_ns
        else:
            self.due = NEVER
            self._accusations.clear()

    def _flood(self) -> None:
        """Send each rumour, or its id, to every neighbour that is not known to have it."""
        members, whole, ids = self._roster.members, [], []
        for (subject, accuser), rumour in self._rumours.items():
            if not accuser and (member := members.get(subject)) is not None:
                ids.append((rumour, MemberVersion(subject, member.incarnation, int(member.state))))
            else:
                whole.append(rumour)
        self._rumours = {}
        for target in self._rings.neighbours():
            for rumour in whole:
                if target not in rumour.known_to:
                    self._outbox.send(target, rumour.envelope)
            news = [it for rumour, it in ids if target not in rumour.known_to and it.peer != target]
            if news:
                self._outbox.send(target, News(tuple(news)))

    def _gossip(self) -> None:
        """Send the least-sent rumours to `fan_out` neighbours."""
        limit = self._parameters.retransmissions(len(self._rings.neighbours()) + 1)
        for target in self._targets():
            size = 0
            for rumour in sorted(self._rumours.values(), key=lambda r: (r.sent, -r.order)):
                if size > 0 and size + rumour.size > BATCH_BYTES_LIMIT:
                    break
                rumour.sent += 1
                if rumour.sent >= limit:
                    del self._rumours[rumour.key]
                if target in rumour.known_to or rumour.key == (target, b""):
                    continue  # The target has it. It still counts as sent, so that it expires.
                size += rumour.size
                self._outbox.send(target, rumour.envelope)

    def _targets(self) -> Iterator[bytes]:
        """Yield the next `fan_out` neighbours of a shuffled ring, which covers all in turn."""
        alive = self._rings.neighbours()
        if alive is not self._ring_of:
            self._ring_of = alive
            self._ring.clear()  # a ring without the newest members would leave them out for long
        for _ in range(min(self._parameters.fan_out, len(alive))):
            if not self._ring:
                self._ring = list(alive)
                self._rng.shuffle(self._ring)
            yield self._ring.pop()

    def check(self) -> None:
        """Assert that the queue of rumours is bounded."""
        assert len(self._rumours) <= RUMOURS_LIMIT, "gossip-rumours-bounded"
