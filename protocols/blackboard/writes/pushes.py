"""Pushes this peer's segments to the members: at once, or in batches to those that ask for that.

    prompt --the mesh is busy, and nothing here has used this copy for `UNUSED_NS`--> batched
    batched --something uses this copy, or the request is not renewed--> prompt

Each peer chooses for itself, and tells the writers with `AskBatches`. A peer *uses* its copy if it
leads a partition, or if a client or a task reads it or deletes from it. A wait for a version vector
only fetches what the writers hold, unless such waits are frequent.

The mesh is *busy* while its peers together write more than `BUSY_RATE` segments a second, once a
burst of a second's worth has been used up. A writer holds a segment only while it finds the mesh
busy itself, and never for the members that it asks to confirm the write.

The writer cannot choose instead. Each hop of a chain waits for all the writes that the previous
hop's peer had, so a peer that takes part in the work must not be behind the others.

Invariants:
    board-batches-bounded: a batch leaves within `BATCH_NS`, and before it exceeds `BATCH_BYTES`.
"""

import random
from collections.abc import Callable, Collection, Iterable

from protocols.blackboard.log.segments import SegmentPart
from protocols.blackboard.messages import AskBatches, Push
from protocols.blackboard.parameters import ACKS_WANTED, PART_BYTES
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant
from protocols.outbox import Outbox
from protocols.versions import ActiveVersion

BUSY_RATE = 100
BATCH_NS = 500 * MILLISECOND_NS
BATCH_BYTES = 64 * 1024
UNUSED_NS = 10 * SECOND_NS
REQUEST_NS = 2 * UNUSED_NS
"""How long a request for batches holds, so that a lost withdrawal does not matter for long."""
WAITS_LIMIT = 50
"""More waits than this within `UNUSED_NS` count as a use, because each costs many messages."""


class Pushes:
    """Sends this peer's segments, and says how it wants those of the others.

    Attributes:
        is_used: Whether a use of this copy has been noted since it last considered batches.
    """

    def __init__(
        self,
        rng: random.Random,
        members: Collection[bytes],
        outbox: Outbox,
        version: ActiveVersion,
        is_leader: Callable[[], bool],
    ) -> None:
        self._is_leader = is_leader
        self._rng = rng
        self._members = members
        self._outbox = outbox
        self._version = version
        self._spent_until: Instant = 0
        """A leaky bucket of the writes of all peers: the instant at which it will be empty."""
        self._batched: dict[bytes, Instant] = {}
        """The members that have asked for batches, and when their requests end."""
        self._held: list[SegmentPart] = []
        self._held_bytes = 0
        self._behind: dict[bytes, int] = {}
        """For each member that waits for the batch, the first of `_held` that it lacks."""
        self.due: Instant | None = None
        """When the batch leaves."""
        self.is_used = False
        self._waits = 0
        self._considers_at: Instant = 0
        self._asked_until: Instant = 0

    def _count(self, segments: int, now: Instant) -> bool:
        """Count new segments, and return whether the mesh is busy."""
        spent_until = max(self._spent_until, now) + segments * SECOND_NS // BUSY_RATE
        self._spent_until = min(spent_until, now + 2 * SECOND_NS)
        return self._spent_until > now + SECOND_NS

    # As a writer.

    def push(self, part: SegmentPart, now: Instant, *, is_ack_wanted: bool) -> None:
        """Send a segment to all members, and perhaps ask a few of them to confirm it."""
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
            self._behind.setdefault(peer, len(self._held))
        if self._behind:
            self._held.append(part)
            self._held_bytes += size
            self.due = now + BATCH_NS if self.due is None else self.due
        return alive[:count]

    def _send_held(self, peer: bytes) -> None:
        if (first := self._behind.pop(peer, None)) is not None:
            self._outbox.send(peer, Push(tuple(self._held[first:])))

    def send_batch(self) -> None:
        """Send all that is held."""
        whole = Push(tuple(self._held))  # The same message is encoded only once.
        for peer, first in self._behind.items():
            self._outbox.send(peer, Push(whole.parts[first:]) if first else whole)
        self._held, self._held_bytes, self._behind, self.due = [], 0, {}, None

    def take_request(self, link: bytes, request: AskBatches, now: Instant) -> None:
        """Send a member what is held for it, and note how it wants further segments."""
        self.end_batches(link)
        if request.is_wanted and link in self._members:
            self._batched[link] = now + REQUEST_NS

    def end_batches(self, peer: bytes) -> None:
        """Send a member what is held for it, and push to it at once from now on."""
        self._batched.pop(peer, None)
        self._send_held(peer)

    def member_down(self, peer: bytes) -> None:
        """Forget a member. If it returns, it compares version vectors."""
        self._batched.pop(peer, None)
        self._behind.pop(peer, None)

    # As a receiver.

    def received(self, segments: int, now: Instant) -> None:
        """Count a member's segments, and ask for batches if that costs nobody here any time."""
        if now < self._asked_until and self._is_leader():
            self.copy_used(now)
        if not self._count(segments, now) or now < self._considers_at:
            return
        may_wait = not (self.is_used or self._is_leader()) and len(self._members) > ACKS_WANTED
        self.is_used, self._waits, self._considers_at = False, 0, now + UNUSED_NS
        if may_wait and self._version.allows("board.ask-batches"):
            self._asked_until = now + REQUEST_NS
            self._ask(self._members, AskBatches(True))

    def copy_used(self, now: Instant) -> None:
        """Have the writers send what they hold, and push at once from now on."""
        self.is_used = True
        if now < self._asked_until:
            self._asked_until = 0
            self._ask(self._members, AskBatches(False))

    def awaited(self, writers: Iterable[bytes], now: Instant) -> None:
        """Have some writers send what they hold, because something here waits for that."""
        self._waits += 1
        if self._waits > WAITS_LIMIT:
            self.copy_used(now)
        elif now < self._asked_until:
            self._asked_until = now + REQUEST_NS
            self._ask(dict.fromkeys(writers), AskBatches(True))

    def _ask(self, peers: Iterable[bytes], request: AskBatches) -> None:
        for peer in peers:
            if peer in self._members:
                self._outbox.send(peer, request)

    def check(self) -> None:
        """Assert the invariant."""
        assert self._held_bytes <= BATCH_BYTES, "board-batches-bounded"
        assert self.due is not None or not self._behind, "board-batches-bounded: no deadline"
