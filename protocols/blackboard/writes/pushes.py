"""Pushes segments to the members: at once, or in batches to those that ask for that.

In a small mesh, the writer sends a segment to every member. In a mesh that forwards, it sends it to
its branches in the overlay's tree, and each peer that stores it passes it on to its other branches.
`short_digests` repairs what a silent or lying peer keeps back.

The writer also sends it to its *confirmers*, which answer the writer and forward it too. They are
random members, because all neighbours could lie or share a host. They are kept for `CONFIRMERS_NS`
unless one falls silent, so that a steady writer does not keep a link to every member.

    prompt --the mesh is busy, and nothing here has used this copy for `UNUSED_NS`--> batched
    batched --something uses this copy, or the request is not renewed--> prompt

Each peer chooses for itself, and tells the writers with `AskBatches`. A peer *uses* its copy if it
leads a partition, or if a client or a task reads it or deletes from it. A wait for a version vector
only fetches what the writers hold, unless such waits are frequent.

The mesh is *busy* while its peers together write more than `BUSY_RATE` segments a second, once a
burst of a second's worth has been used up. A peer that seems slow finds it busy at a few segments a
second. A writer holds a segment only while it finds the mesh busy itself, and never for the members
that it asks to confirm the write.

In a mesh that forwards, only a leaf of the tree asks for batches, and it asks its one branch. So a
batch delays nobody else.

The receiver has to choose, and not the writer. Each hop of a chain of reactions waits for all the
writes that the previous hop's peer had, so a peer that takes part in the work must not lag.

Invariants:
    board-batches-bounded: A batch is sent within `BATCH_NS`, and before it exceeds `BATCH_BYTES`.
"""

import random
from collections.abc import Callable, Collection, Iterable

from protocols.blackboard.log.segments import SegmentPart
from protocols.blackboard.messages import AskBatches, Push
from protocols.blackboard.parameters import ACKS_WANTED, PART_BYTES
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant
from protocols.neighbours import Overlay
from protocols.outbox import Outbox

CONFIRMERS_NS = 60 * SECOND_NS
BUSY_RATE = 100
SLOW_SEGMENTS = 4
"""A peer that seems slow finds the mesh busy at this many segments in the time of its patience."""
BATCH_NS = 500 * MILLISECOND_NS
BATCH_BYTES = 64 * 1024
UNUSED_NS = 10 * SECOND_NS
REQUEST_NS = 2 * UNUSED_NS
"""How long a request for batches is valid, so that a lost withdrawal does little harm."""
WAITS_LIMIT = 50
"""More waits for a version vector within `UNUSED_NS` count as a use of the copy.

Each wait costs many messages.
"""


class Pushes:
    """Pushes and forwards segments, and asks others to batch theirs while this peer reads none.

    Attributes:
        is_used: Whether this copy has been used since the peer last considered asking for batches.
    """

    def __init__(
        self,
        rng: random.Random,
        members: Collection[bytes],
        outbox: Outbox,
        is_leader: Callable[[], bool],
        overlay: Overlay,
        is_outbound_only: Callable[[], bool],
    ) -> None:
        self._overlay = overlay
        self._is_outbound_only = is_outbound_only
        self._confirmers: list[bytes] = []
        self._confirmers_until: Instant = 0
        self._is_leader = is_leader
        self._rng = rng
        self._members = members
        self._outbox = outbox
        self._spent_until: Instant = 0
        """A leaky bucket of the writes of all peers: the instant at which it will be empty."""
        self._batched: dict[bytes, Instant] = {}
        """The members that have asked for batches, and when each one's request expires."""
        self._held: list[SegmentPart] = []
        self._held_bytes = 0
        self._batch_start: dict[bytes, int] = {}
        """For each member that waits for the batch, the index in `_held` from which it lacks."""
        self.due: Instant | None = None
        """When the pending batch must be sent, or None if there is none."""
        self.is_used = False
        self._waits = 0
        self._considers_at: Instant = 0
        self._asked_until: Instant = 0

    def _count(self, segments: int, now: Instant) -> bool:
        """Count new segments, and return whether the mesh is busy."""
        cost_ns = SECOND_NS // BUSY_RATE + self._overlay.patience_ns // SLOW_SEGMENTS
        spent_until = max(self._spent_until, now) + segments * cost_ns
        self._spent_until = min(spent_until, now + 2 * SECOND_NS)
        return self._spent_until > now + SECOND_NS

    def is_busy(self, now: Instant) -> bool:
        """Return whether the peers together write so much that batches are worth their delay."""
        return self._spent_until > now + SECOND_NS

    # As a writer or a forwarder.

    def push(self, part: SegmentPart, now: Instant, *, is_ack_wanted: bool) -> None:
        """Send this peer's segment on its way to all members.

        If `is_ack_wanted`, `ACKS_WANTED` of the members are asked to acknowledge it.
        """
        if self._overlay.forwards:
            confirmers = self._choose_confirmers(now) if is_ack_wanted else []
            confirmed = Push((part,), is_ack_wanted=True)
            for peer in confirmers:
                self._outbox.send(peer, confirmed)
            self._count(1, now)
            self._send_to_branches([part], confirmers, now)
            return
        alive = list(self._members)
        if is_ack_wanted and alive:
            start = self._rng.randrange(len(alive))
            alive = alive[start:] + alive[:start]
        acks = ACKS_WANTED if is_ack_wanted else 0
        is_busy = self._count(1, now)
        if self._batched:
            alive = self._hold(part, alive, acks, now, is_busy)
        confirmed, plain = Push((part,), is_ack_wanted=True), Push((part,))
        for index, peer in enumerate(alive):
            self._outbox.send(peer, confirmed if index < acks else plain)

    def _choose_confirmers(self, now: Instant) -> list[bytes]:
        if now >= self._confirmers_until:
            self._confirmers, self._confirmers_until = [], now + CONFIRMERS_NS
        if wanted := ACKS_WANTED - len(self._confirmers):
            others = [peer for peer in self._members if peer not in self._confirmers]
            self._confirmers += self._rng.sample(others, min(wanted, len(others)))
        return self._confirmers

    def member_silent(self, peer: bytes) -> None:
        """Have another member confirm further writes, if this one is a confirmer."""
        if peer in self._confirmers:
            self._confirmers.remove(peer)

    def forward(self, link: bytes, parts: list[SegmentPart], now: Instant) -> None:
        """Pass on segments that have come from `link`, and that this peer has newly stored."""
        if now >= self._asked_until and not self._is_outbound_only():
            self._send_to_branches(parts, (link,), now)

    def _send_to_branches(
        self, parts: list[SegmentPart], informed: Collection[bytes], now: Instant
    ) -> None:
        members = self._members
        branches = [it for it in self._overlay.branches() if it in members and it not in informed]
        for group in [[part] for part in parts] if self._batched else [parts]:
            push, prompt = Push(tuple(group)), branches
            if self._batched:
                prompt = self._hold(group[0], branches, 0, now, self.is_busy(now))
            for peer in prompt:
                self._outbox.send(peer, push)

    def _hold(
        self, part: SegmentPart, alive: list[bytes], acks: int, now: Instant, is_busy: bool
    ) -> list[bytes]:
        """Add a segment to the batch, and return the members that have to get it at once."""
        self._batched = {peer: end for peer, end in self._batched.items() if now < end}
        size = PART_BYTES + sum(map(len, part.ops))
        if not is_busy or self._held_bytes + size > BATCH_BYTES:
            self.send_batch()
            return alive
        alive = sorted(alive, key=self._batched.__contains__)
        count = max(acks, sum(peer not in self._batched for peer in alive))
        for peer in alive[:count]:
            self._send_held(peer)
        for peer in alive[count:]:
            self._batch_start.setdefault(peer, len(self._held))
        if self._batch_start:
            self._held.append(part)
            self._held_bytes += size
            self.due = now + BATCH_NS if self.due is None else self.due
        return alive[:count]

    def _send_held(self, peer: bytes) -> None:
        if (first := self._batch_start.pop(peer, None)) is not None:
            self._outbox.send(peer, Push(tuple(self._held[first:])))

    def send_batch(self) -> None:
        """Send each member the segments that have been batched for it, and empty the batch."""
        whole = Push(tuple(self._held))  # The same message is encoded only once.
        for peer, first in self._batch_start.items():
            self._outbox.send(peer, Push(whole.parts[first:]) if first else whole)
        self._held, self._held_bytes, self._batch_start, self.due = [], 0, {}, None

    def take_request(self, link: bytes, request: AskBatches, now: Instant) -> None:
        """Handle `AskBatches`: flush the member's batch, then start or stop batching for it."""
        self.end_batches(link)
        if request.is_wanted and link in self._members:
            self._batched[link] = now + REQUEST_NS

    def end_batches(self, peer: bytes) -> None:
        """Flush a member's batch, and push further segments to it at once."""
        self._batched.pop(peer, None)
        self._send_held(peer)

    def member_down(self, peer: bytes) -> None:
        """Forget a member's batch. If the member returns, anti-entropy brings it up to date."""
        self._batched.pop(peer, None)
        self._batch_start.pop(peer, None)
        self.member_silent(peer)

    # As a receiver.

    def received(self, segments: int, now: Instant) -> None:
        """Count members' segments, and ask for batches if the mesh is busy and this copy idle."""
        if now < self._asked_until and self._is_needed_promptly():
            self.copy_used(now)
        if not self._count(segments, now) or now < self._considers_at:
            return
        is_idle = not (self.is_used or self._is_needed_promptly())
        may_wait = is_idle and len(self._members) > ACKS_WANTED
        self.is_used, self._waits, self._considers_at = False, 0, now + UNUSED_NS
        if may_wait:
            self._asked_until = now + REQUEST_NS
            self._ask(self._overlay.branches(), AskBatches(True))

    def _is_needed_promptly(self) -> bool:
        """Return whether this peer leads a partition, or others get their writes through it."""
        return self._is_leader() or (self._overlay.forwards and len(self._overlay.branches()) > 1)

    def copy_used(self, now: Instant) -> None:
        """Record a use of this copy, and withdraw any request for batches from the writers."""
        self.is_used = True
        if now < self._asked_until:
            self._asked_until = 0
            self._ask(self._overlay.branches(), AskBatches(False))

    def awaited(self, writers: Iterable[bytes], now: Instant) -> None:
        """Ask these writers to flush their batches, because a reader here waits for their ops."""
        self._waits += 1
        if self._waits > WAITS_LIMIT:
            self.copy_used(now)
        elif now < self._asked_until:
            self._asked_until = now + REQUEST_NS
            holders = self._overlay.branches() if self._overlay.forwards else writers
            self._ask(dict.fromkeys(holders), AskBatches(True))

    def _ask(self, peers: Iterable[bytes], request: AskBatches) -> None:
        for peer in peers:
            if peer in self._members:
                self._outbox.send(peer, request)

    def check(self) -> None:
        """Assert the invariant stated in the module docstring."""
        assert self._held_bytes <= BATCH_BYTES, "board-batches-bounded"
        assert self.due is not None or not self._batch_start, "board-batches-bounded: no deadline"
