"""Repairs what version vectors cannot show: forks, withheld ops, and peers that were away too long.

If two peers have equal version vectors but different live ops, either a writer has forked, or a
member has omitted ops that nothing supersedes. The two peers then compare all their live ops by set
reconciliation (`reconciliation`), or by listing all hashes if much differs, and send each other the
missing ops. This is also how both branches of a fork spread.

Reading a large blackboard takes a long time, so ops are hashed, sent and dropped a slice at a time.
An op that is added or removed in the meantime may be missed, as it would be if the two peers read
their ops at different times.

In two cases a peer cannot work out by itself which ops were removed:

- Its version vector does not dominate the floors of f + 1 members, so it has missed tombstones.
- At the same version vector, f + 1 members share a checksum of live ops that differs from its own,
  and they outnumber the peers that share its checksum.

The peer is then *reset*: it adopts one member's set of live ops, but only within the version vector
that those f + 1 members have signed (`statements`). It keeps its ops beyond that vector, which the
others lack. Those are mainly its own writes.

Invariants:
    board-comparisons-bounded: The number of comparisons in progress is limited.
    board-reset-is-agreed: A peer is reset only on the signed statements of f + 1 members, and drops
        no op beyond their version vectors.
"""

import random
from collections.abc import Callable, Iterator, Sequence
from itertools import islice

import msgspec

from protocols.blackboard.events import PeerReset
from protocols.blackboard.log.kept_segments import DOT_BYTES
from protocols.blackboard.log.version_vectors import Chain, is_all_told
from protocols.blackboard.messages import (
    HASHES_BYTES_LIMIT,
    AskHashes,
    AskOps,
    AskSketch,
    BoardDigest,
    Hashes,
    Push,
    Sketch,
)
from protocols.blackboard.parameters import COLLECTED_LIMIT, BoardParameters
from protocols.blackboard.records import GivenUp, OpsDropped, SpanPassed
from protocols.blackboard.store import Store
from protocols.blackboard.sync.anti_entropy import AntiEntropy, Turns, take_parts
from protocols.blackboard.sync.garbage_collection import GarbageCollector
from protocols.blackboard.sync.reconciliation import (
    FIRST_SYMBOLS,
    ITEM_BYTES,
    SYMBOLS_LIMIT,
    Symbols,
    grown,
    item_of,
)
from protocols.blackboard.sync.statements import Agreement, Statements
from protocols.blackboard.writes.remote_writes import RemoteWrites
from protocols.errors import Malformed
from protocols.machine import MILLISECOND_NS, Instant, Now
from protocols.outbox import Outbox

SLICE = 512
"""The most ops that are hashed in one step."""
JOBS_LIMIT = 16
"""The most hashing jobs in progress. Further requests are dropped, and members repeat them."""
TIMEOUT_OPS = 10_000
"""A comparison's timeout grows by `compare_timeout_ns` for every so many live ops."""
COUNTED_LIMIT = 10_000
"""The highest count of this peer's own ops that `PeerReset` reports."""
HASHES_PER_PAGE = 65_536
MORE_HASHES_LIMIT = 2**21
"""How many hashes a member may send beyond twice the number of live ops here."""
SLICE_NS = 10 * MILLISECOND_NS
"""The pause between two slices of a comparison, in which other work can run."""
_BUCKET_SHIFT = 8 * (ITEM_BYTES - 1)


class SketchJob:
    """One pass that hashes this peer's live ops under a salt, to compare them with a member's.

    Attributes:
        peer: The member that the comparison is with.
        by_item: The ids of the ops by their salted hashes, as far as they are needed.
        wanted: The hashes of the ops whose ids are needed, or None for all that are not in
            `theirs`.
        theirs: The member's hashes that have not been found here yet.
        after: If a page of hashes is wanted, the hash after which that page begins.
        is_done: Whether all ops have been hashed.
    """

    def __init__(
        self, peer: bytes, session: int, salt: bytes, first: int, count: int, store: Store
    ) -> None:
        """`count` is the number of coded symbols to compute, or 0 if only hashes are wanted."""
        self.peer = peer
        self.session = session
        self.salt = salt
        self.first = first
        self.symbols = Symbols(count)
        self.by_item: dict[int, bytes] = {}
        self.after: bytes | None = None
        self.wanted: dict[int, None] | None = None
        self.theirs: dict[int, None] = {}
        self.is_done = False
        self._store = store
        self._last = b""
        self._buckets: dict[int, list[int]] = {}
        """The salted hashes by their first byte, so that a page need not sort them all."""

    def work(self) -> None:
        """Hash the next slice of live ops, including tombstones, which a member may lack too."""
        items = []
        for op_id in islice(self._store.live_ids(self._last), SLICE):
            item = item_of(self.salt, op_id[DOT_BYTES:])
            self._last = op_id
            if self.after is not None:
                self._buckets.setdefault(item >> _BUCKET_SHIFT, []).append(item)
            elif item in self.theirs:
                del self.theirs[item]
            elif self.wanted is None or item in self.wanted:
                self.by_item[item] = op_id
            items.append(item)
        self.is_done = len(items) < SLICE
        self.symbols.add(items)

    def hashes(self, most: int) -> tuple[bytes, bool]:
        """Return up to `most` sorted hashes that follow `after`, and whether there are more."""
        start = int.from_bytes(self.after, "big") if self.after else -1
        found: list[int] = []
        for bucket in sorted(self._buckets):
            if bucket >= start >> _BUCKET_SHIFT and len(found) <= most:
                found += sorted([item for item in self._buckets[bucket] if item > start])
        return b"".join([item.to_bytes(ITEM_BYTES) for item in found[:most]]), len(found) > most


class Comparison(msgspec.Struct):
    """A comparison of live ops that this peer has begun with a member.

    Attributes:
        agreed: In a reset, who supports it. This peer drops the ops within their version vector
            that the member lacks. None if the two peers only send each other their missing ops.
        left_out: The ranges that the member has omitted, which count as known after the reset.
    """

    peer: bytes
    number: int
    salt: bytes
    ends: Instant
    count: int
    agreed: Agreement | None
    left_out: Sequence[tuple[Chain, int, int]]
    theirs: bytes = b""
    is_by_hashes: bool = False
    their_hashes: dict[int, None] | None = {}
    """The member's hashes that have arrived so far, or None once its last page has arrived."""
    only_mine: list[bytes] = []
    """At the end of a reset, the ids of the ops that the member lacks, until they are dropped."""


def items_in(hashes: bytes) -> Iterator[int]:
    """Yield the salted hashes in a message's concatenated bytes, as integers."""
    for at in range(0, len(hashes) - ITEM_BYTES + 1, ITEM_BYTES):
        yield int.from_bytes(hashes[at : at + ITEM_BYTES], "big")


class Repair:
    """Reconciles live ops with members, and resets this peer if it has missed collected deletes."""

    def __init__(
        self,
        me: bytes,
        parameters: BoardParameters,
        rng: random.Random,
        store: Store,
        remote_writes: RemoteWrites,
        anti_entropy: AntiEntropy,
        collector: GarbageCollector,
        statements: Statements,
        outbox: Outbox,
    ) -> None:
        self._me = me
        self._parameters = parameters
        self._rng = rng
        self._store = store
        self._remote_writes = remote_writes
        self._anti_entropy = anti_entropy
        self._collector = collector
        self._statements = statements
        self._outbox = outbox
        self._number = rng.getrandbits(32)
        self._comparison: Comparison | None = None
        self._dropping: Comparison | None = None
        self._turns = Turns(parameters.want_timeout_ns)
        self._jobs: list[tuple[SketchJob, Callable[[SketchJob], None]]] = []
        self._work_at: Instant = 0
        self._to_push: dict[bytes, dict[bytes, None]] = {}
        """The ids of the ops that are still to be sent, by member."""
        self._compared_at: dict[bytes, Instant] = {}
        self._reset_source = b""
        """The member of the last reset, whose ops are accepted even if their numbers are known."""
        self._resetting: tuple[bytes, Agreement] | None = None

    # Detecting a difference.

    def check_digest(self, link: bytes, digest: BoardDigest, now: Now) -> bool:
        """Begin a comparison of live ops, or a reset, if a member's digest shows the need.

        Return whether anti-entropy may pull ops from that member.
        """
        if self._dropping is not None:
            return False
        if not self._anti_entropy.is_asking(now.monotonic_ns):
            self._resetting = None  # It was interrupted.
        if not self._store.chains.covers(digest.floor):
            return self._begin_reset(link, now)
        live, retirement = self._store.live_digest(), self._store.retirement
        is_level = retirement.has_vector(digest.vector, digest.retired)
        if not is_level or not self._turns.has(link, now.monotonic_ns):
            return True
        differs = bool(digest.live and live) and digest.live != live
        if differs and is_all_told(self._store.chains.known()) and retirement.is_all_told:
            self._compare_or_reset(link, digest.live, now)
        elif differs or self._expiring_differ(digest):
            # One peer may just know more than its vector can list, or differ only in expiring ops.
            # Neither justifies a reset.
            self._compare(link, now.monotonic_ns)
        return True

    def _expiring_differ(self, digest: BoardDigest) -> bool:
        """Return whether a member's checksum of expiring ops differs from this peer's."""
        mine = self._store.ending_digest(digest.ending_from)
        return bool(digest.ending and mine) and digest.ending != mine

    def _begin_reset(self, link: bytes, now: Now) -> bool:
        """Begin to reset this peer from a member if enough agree, and return whether it has."""
        at = now.monotonic_ns
        if self.is_resetting or self._resetting is not None:
            return False
        agreed = self._statements.floors_above(link, now)
        if agreed is None or self._anti_entropy.is_asking(at) or not self._turns.has(link, at):
            return False
        self._resetting = (link, agreed)
        return True

    @property
    def is_resetting(self) -> bool:
        """Whether a reset has fetched the new ops, and is finding or dropping the removed ones."""
        is_compared = self._comparison is not None and self._comparison.agreed is not None
        return is_compared or self._dropping is not None

    @property
    def timeout_ns(self) -> int:
        """How long one comparison of all live ops may take."""
        return self._parameters.compare_timeout_ns * (1 + self._store.live_ops // TIMEOUT_OPS)

    def is_reset_to(self, link: bytes) -> bool:
        """Return whether this peer is in a reset's first phase, pulling ops from this member."""
        return self._resetting is not None and self._resetting[0] == link

    def _compare_or_reset(self, link: bytes, theirs: bytes, now: Now) -> None:
        if not self.is_resetting:
            self._compare(link, now.monotonic_ns, self._statements.outvoting(link, theirs, now))

    # Comparing.

    def _compare(
        self,
        link: bytes,
        now: Instant,
        agreed: Agreement | None = None,
        left_out: Sequence[tuple[Chain, int, int]] = (),
    ) -> None:
        last = self._compared_at.get(link)
        is_soon = last is not None and now - last < self._parameters.compare_interval_ns
        if self._comparison is not None or (is_soon and agreed is None):
            return
        self._compared_at[link] = now
        self._number += 1
        salt = self._rng.randbytes(16)
        ends = now + self.timeout_ns
        self._comparison = Comparison(
            link, self._number, salt, ends, FIRST_SYMBOLS, agreed, left_out
        )
        self._outbox.send(link, AskSketch(self._number, salt, 0, FIRST_SYMBOLS))

    def answer_sketch(self, link: bytes, ask: AskSketch) -> None:
        """Queue a job that computes the coded symbols that a member asked for, and sends them."""
        if link not in self._anti_entropy.members or ask.first + ask.count > SYMBOLS_LIMIT:
            return
        job = self._sketch_job(link, ask.session, ask.salt, ask.first, ask.first + ask.count)
        job.wanted = {}
        self._enqueue(job, self._send_sketch)

    def _sketch_job(
        self, peer: bytes, session: int, salt: bytes, first: int, count: int
    ) -> SketchJob:
        return SketchJob(peer, session, salt, first, count, self._store)

    def _enqueue(self, job: SketchJob, then: Callable[[SketchJob], None]) -> None:
        self._jobs = [each for each in self._jobs if each[0].peer != job.peer or each[1] != then]
        if len(self._jobs) < JOBS_LIMIT:
            self._jobs.append((job, then))

    def _send_sketch(self, job: SketchJob) -> None:
        self._outbox.send(job.peer, Sketch(job.session, job.first, job.symbols.encoded(job.first)))

    def take_sketch(self, link: bytes, sketch: Sketch) -> None:
        """Store a member's coded symbols, and queue a job that decodes the difference."""
        comparison = self._comparison
        if (
            comparison is None
            or comparison.peer != link
            or comparison.number != sketch.session
            or comparison.is_by_hashes
            or len(comparison.theirs) // 16 != sketch.first
        ):
            return
        comparison.theirs += sketch.symbols
        job = self._sketch_job(link, sketch.session, comparison.salt, 0, comparison.count)
        self._enqueue(job, self._decode)

    def _decode(self, job: SketchJob) -> None:
        comparison = self._comparison
        if comparison is None or comparison.number != job.session:
            return
        try:
            found = job.symbols.difference(comparison.theirs)
        except Malformed as error:
            self._outbox.blame(comparison.peer, f"a malformed sketch: {error}")
            self._comparison = None
            return
        if found is not None:
            self._reconcile(comparison, job, *found)
            return
        first, comparison.count = comparison.count, grown(comparison.count)
        if comparison.count > SYMBOLS_LIMIT:
            comparison.is_by_hashes = True
            comparison.theirs = b""
            self._outbox.send(comparison.peer, AskHashes(comparison.number, comparison.salt))
        else:
            more = comparison.count - first
            self._outbox.send(
                comparison.peer, AskSketch(comparison.number, comparison.salt, first, more)
            )

    # Listing all hashes, if much differs.

    def answer_hashes(self, link: bytes, ask: AskHashes) -> None:
        """Queue a job that sends a member the next page of the hashes of all live ops."""
        if link in self._anti_entropy.members:
            job = self._sketch_job(link, ask.session, ask.salt, 0, 0)
            job.after = ask.after
            self._enqueue(job, self._send_hashes)

    def _send_hashes(self, job: SketchJob) -> None:
        hashes, is_more = job.hashes(HASHES_PER_PAGE)
        self._outbox.send(job.peer, Hashes(job.session, hashes, is_more))

    def take_hashes(self, link: bytes, hashes: Hashes) -> None:
        """Store a page of a member's hashes. Request the next one, or compare after the last."""
        comparison = self._comparison
        if (
            comparison is None
            or comparison.peer != link
            or comparison.number != hashes.session
            or not comparison.is_by_hashes
            or comparison.their_hashes is None
        ):
            return
        if len(comparison.their_hashes) > 2 * self._store.live_ops + MORE_HASHES_LIMIT:
            return  # The comparison times out, and another member has a turn.
        comparison.their_hashes.update(dict.fromkeys(items_in(hashes.hashes)))
        if hashes.is_more and hashes.hashes:
            after = hashes.hashes[-ITEM_BYTES:]
            self._outbox.send(link, AskHashes(comparison.number, comparison.salt, after))
            return
        job = self._sketch_job(link, hashes.session, comparison.salt, 0, 0)
        job.theirs, comparison.their_hashes = comparison.their_hashes, None
        self._enqueue(job, self._compare_hashes)

    def _compare_hashes(self, job: SketchJob) -> None:
        comparison = self._comparison
        if comparison is None or comparison.number != job.session:
            return
        self._reconcile(comparison, job, list(job.theirs), list(job.by_item))

    # Exchanging the difference.

    def _reconcile(
        self, comparison: Comparison, job: SketchJob, only_theirs: list[int], only_mine: list[int]
    ) -> None:
        """Request the ops that only the member has, and send it those that only this peer has.

        During a reset, drop the ops that only this peer has instead of sending them.
        """
        self._comparison = None
        self._turns.answered(comparison.peer)
        if only_theirs:
            most = HASHES_BYTES_LIMIT // ITEM_BYTES  # The next comparison finds the rest.
            wanted = b"".join(
                item.to_bytes(ITEM_BYTES, "big") for item in sorted(only_theirs[:most])
            )
            self._outbox.send(comparison.peer, AskOps(comparison.number, comparison.salt, wanted))
        mine = [job.by_item[item] for item in only_mine if item in job.by_item]
        if comparison.agreed is None:
            self._push_ops(comparison.peer, mine)
            return
        self._reset_source = comparison.peer
        self._dropping, comparison.only_mine = comparison, mine
        if len(mine) > COLLECTED_LIMIT:
            # On a replay, ops that waited for these ranges must apply before a slice drops them.
            self._store.give_up(list(comparison.left_out))
            for chain, first, last in comparison.left_out:
                self._outbox.persist(GivenUp(*chain, first, last))
        self._drop_some(comparison)

    def _drop_some(self, reset: Comparison) -> None:
        """Drop a slice of the ops that the member lacks, and finish the reset after the last."""
        assert reset.agreed is not None, "board-reset-is-agreed"
        agreed_by, within, floor = reset.agreed
        ids = reset.only_mine[-COLLECTED_LIMIT:]
        del reset.only_mine[-COLLECTED_LIMIT:]
        # Mark the omitted ranges as known only with the last slice, so that an interrupted reset
        # starts again. Do it before dropping: it applies held ops, which may have to go too.
        for chain, first, last in () if reset.only_mine else reset.left_out:
            self._store.mark_known(chain, first, last)
            self._outbox.persist(SpanPassed(*chain, first, last))
        gone = []
        for op_id in ids:
            writer, generation, sequence = self._store.chains.dot_of(op_id)
            if sequence <= within.get((writer, generation), 0):
                gone.append((writer, generation, sequence, op_id[DOT_BYTES:]))
        if gone:
            self._store.drop(tuple(gone))
            self._outbox.persist(OpsDropped(tuple(gone)))
        if not reset.only_mine:
            self._dropping = None
            self._collector.adopt_floor(floor)
            self._statements.reset_done()
            self._outbox.emit(PeerReset(agreed_by, self._count_own(within)))

    def _count_own(self, within: dict[Chain, int]) -> int:
        """Count this peer's own stored ops beyond a version vector, up to `COUNTED_LIMIT`."""
        found = (
            leaf
            for chain, state in self._store.chains.states.items()
            if chain[0] == self._me
            for leaf in state.kept.leaves(within.get(chain, 0) + 1, state.head_last)
        )
        return len(list(islice(found, COUNTED_LIMIT)))

    def _push_ops(self, peer: bytes, ids: list[bytes]) -> None:
        """Push ops and their Merkle proofs to a member, even if its version vector covers them."""
        wanted = self._to_push.pop(peer, {})
        wanted.update(dict.fromkeys(ids))
        if parts := take_parts(self._store, wanted):
            self._outbox.send(peer, Push(parts, is_reconciled=True))
        if wanted and len(self._to_push) < JOBS_LIMIT:
            self._to_push[peer] = wanted

    def answer_ops(self, link: bytes, wanted: AskOps) -> None:
        """Queue a job that finds the ops with the requested hashes, and sends them to a member."""
        if link in self._anti_entropy.members:
            job = self._sketch_job(link, wanted.session, wanted.salt, 0, 0)
            job.wanted = dict.fromkeys(items_in(wanted.hashes))
            self._enqueue(job, self._send_ops)

    def _send_ops(self, job: SketchJob) -> None:
        self._push_ops(job.peer, list(job.by_item.values()))

    def takes_by_hash(self, link: bytes) -> bool:
        """Return whether this peer was last reset from this member, and so trusts its repairs.

        Such a member's reconciled ops are accepted even if their sequence numbers are known.
        """
        return link == self._reset_source

    # A reset.

    def compare_for_reset(
        self, link: bytes, left_out: list[tuple[Chain, int, int]], now: Now
    ) -> None:
        """Begin a reset's second phase, which compares live ops once all new ops have arrived."""
        assert self._resetting is not None, "a reset is under way"
        _, agreed = self._resetting
        self._resetting = None
        self._comparison = None
        self._compare(link, now.monotonic_ns, agreed, left_out)

    def member_down(self, peer: bytes) -> None:
        """Abandon any comparison, reset or job that involves a member that is gone."""
        if self._comparison is not None and self._comparison.peer == peer:
            self._comparison = None
        if self._resetting is not None and self._resetting[0] == peer:
            self._resetting = None
        if self._reset_source == peer:
            self._reset_source = b""
        self._jobs = [each for each in self._jobs if each[0].peer != peer]
        self._compared_at.pop(peer, None)
        self._to_push.pop(peer, None)

    # Time.

    def wake(self, now: Instant) -> None:
        """Time out a stalled comparison, and drop, send or hash the next slice of ops."""
        if self._comparison is not None and self._comparison.ends <= now:
            self._turns.kept_waiting(self._comparison.peer, now)
            self._comparison = None
        if self._dropping is not None:
            self._drop_some(self._dropping)
            self._work_at = now + SLICE_NS
            return
        if self._to_push:
            self._push_ops(next(iter(self._to_push)), [])
            self._work_at = now + SLICE_NS
        if self._jobs:
            job, then = self._jobs[0]
            job.work()
            if job.is_done:
                del self._jobs[0]
                then(job)
            self._work_at = now + SLICE_NS

    def deadline(self) -> Instant | None:
        """Return when `wake` must next be called, or None if nothing is pending."""
        dues = []
        if self._jobs or self._to_push or self._dropping is not None:
            dues.append(self._work_at)
        if self._comparison is not None:
            dues.append(self._comparison.ends)
        return min(dues, default=None)

    def check(self) -> None:
        """Assert the invariants listed in the module docstring."""
        assert len(self._jobs) <= JOBS_LIMIT, "board-comparisons-bounded"
