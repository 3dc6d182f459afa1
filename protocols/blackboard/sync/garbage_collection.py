"""Garbage collection: a tombstone is dropped once it is causally stable (all members have it).

The stable *frontier* is the version vector that every peer in the quorum (`roster`) has signed for
(`proposals`). A tombstone or an expired op may be collected once it and its causal context are
within the frontier, because every member has then dropped the ops that it supersedes. It must also
hide no late put (`turns`). A peer proposes a new frontier only while it has such an op that the
last one does not cover.

The *floor* is the highest sequence number that a peer has collected in each chain. A peer that was
absent for longer than the horizon may still hold superseded ops. Its vector does not dominate the
floor, so it is reset when it returns (`repair`).

Invariants:
    board-floor-is-known: This peer's own version vector dominates its floor.
"""

from collections.abc import Callable, Collection, Iterator

import msgspec

from protocols.blackboard.log.kept_segments import CHAIN_BYTES
from protocols.blackboard.log.merkle import HASH_BYTES
from protocols.blackboard.log.ops import Op, OrderedOp, decode_stored
from protocols.blackboard.log.version_vectors import Chain, covers, least, prefixes_of
from protocols.blackboard.parameters import COLLECT_PAUSE_NS, COLLECTED_LIMIT, BoardParameters
from protocols.blackboard.records import OpsDropped
from protocols.blackboard.storage.rows import end_of
from protocols.blackboard.storage.tables import ENDS, TOMBSTONES
from protocols.blackboard.store import Store
from protocols.blackboard.sync.proposals import Proposals, Stable
from protocols.blackboard.sync.roster import Roster
from protocols.blackboard.sync.shared_clock import SharedClock
from protocols.blackboard.values.attempts import ORDERED_TYPES
from protocols.blackboard.values.crdts import resets_to_restate
from protocols.blackboard.values.receipts import is_receipt
from protocols.blackboard.values.resets import (
    RESET_SUFFIX,
    SUMS,
    WRITER_FIELD_BYTES,
    is_reset,
    sum_field,
)
from protocols.identity import PEER_ID_BYTES
from protocols.machine import MILLISECOND_NS, Instant, Now
from protocols.outbox import Outbox

EXPIRED_FOR_MS = 60_000
"""How long after its expiry an op may be collected, which allows for clock skew."""


class GarbageCollector:
    """Drops causally stable tombstones and expired ops, and decides when to propose a frontier."""

    def __init__(
        self,
        parameters: BoardParameters,
        store: Store,
        roster: Roster,
        proposals: Proposals,
        clock: SharedClock,
        members: Collection[bytes],
        outbox: Outbox,
    ) -> None:
        self._clock = clock
        self._parameters = parameters
        self._store = store
        self._roster = roster
        self._proposals = proposals
        self._outbox = outbox
        self._members = members
        self._next_at: Instant | None = None
        self._resume_at = b""
        """The row at which collection resumes, if the last step did not examine all candidates."""
        self._needs_frontier = False
        """Whether this pass has met garbage that a new proposal could make collectable."""
        self._needed_since: Instant | None = None
        self._to_rewrite: dict[Op, None] = {}

    def adopt_floor(self, agreed: dict[Chain, int]) -> None:
        """After a reset, raise this peer's floor to what the agreeing members have collected."""
        known = self._store.chains.prefixes()
        self._outbox.persist(self._store.raise_floor(least([agreed, known])))

    # Causal stability.

    def _stable(self, peers: list[bytes]) -> Stable:
        """Return what these peers and this one have, which is nothing unless all have signed."""
        mine = self._store.chains.prefixes()
        if not peers:
            return Stable(mine, {})
        found = self._proposals.stable(peers)
        if found is None:
            return Stable({}, {})
        return Stable(least([mine, found.frontier]), found.written, found.passed_ms)

    def collect(self, now: Now) -> int:
        """Drop a portion of the causally stable tombstones and expired ops, and return how many."""
        store, start, self._resume_at = self._store, self._resume_at, b""
        peers = self._roster.quorum(now) if store.collectable else None
        if peers is None:
            return 0
        frontier, written, passed_ms = self._stable(peers)
        floor, mine = dict[Chain, int](), store.chains.prefixes()
        gone, is_needed = [], self._needed_receipts(len(peers), now)
        sums: list[Op] = []
        # If this peer has all that the signers had written, no late put of theirs is on its way.
        has_all = covers(mine, written)
        of_tombstones = frontier
        if stopped := self._roster.stopped(now):
            signed = self._stable([*peers, *(stop.peer for stop in stopped if not stop.vector)])
            stated = (prefixes_of(stop.vector) for stop in stopped if stop.vector)
            of_tombstones = least([frontier, signed.frontier, *stated])
        for identity, op in self._candidates(start, of_tombstones, passed_ms, now):
            if is_receipt(op) and is_needed(op):
                continue
            is_ordered = isinstance(op, OrderedOp) or op.type in ORDERED_TYPES
            if not _is_within(op, frontier) or (
                op.is_tombstone and op.sequence > of_tombstones.get(op.chain, 0)
            ):
                # No proposal helps beyond a gap of this peer's own, or without a stopped member.
                is_hopeless = bool(op.is_tombstone and stopped) or not _is_within(op, mine)
                self._needs_frontier |= not is_hopeless
                continue
            if op.type in SUMS:
                if is_reset(op) and self._may_be_needed(op, written, now):
                    continue
                sums.append(op)
            elif is_ordered and (not has_all or self._hides_a_put(op, now)):
                self._needs_frontier |= not has_all  # A signer may have lost those writes since.
                continue
            gone.append((*op.dot, identity))
            # Nothing proves any more that its context is superseded, so the floor covers that too.
            for writer, generation, sequence in (*op.context, op.dot):
                chain = (writer, generation)
                floor[chain] = max(sequence, floor.get(chain, 0))
        if gone:
            store.drop(tuple(gone))
            self._outbox.persist(OpsDropped(tuple(gone)))
            self._outbox.persist(store.raise_floor(floor))
        for op in sums:
            self._review_resets(op, now)
        return len(gone)

    def _candidates(
        self, start: bytes, frontier: dict[Chain, int], passed_ms: int, now: Now
    ) -> Iterator[tuple[bytes, Op]]:
        """Yield the next expired ops, and then the tombstones, as (hash, op).

        Of the tombstones beyond `frontier`, it yields only the first in each chain. If this peer
        hears only some clocks, an op must also have expired by `passed_ms`, the signers' time.
        """
        rows, left = self._store.replica.rows, COLLECTED_LIMIT
        for table in (ENDS, TOMBSTONES):
            found = rows.under(table, start)
            while row := next(found, None):
                key, op = row[0], decode_stored(row[1])
                if (left := left - 1) < 0:
                    self._resume_at = key
                    return
                if table == ENDS:
                    due_ms = op.expires_ms + EXPIRED_FOR_MS
                    if not self._clock.has_passed(due_ms, now):
                        break
                    if self._clock.is_sampled and due_ms >= passed_ms:
                        self._needs_frontier = True
                        break
                elif op.sequence > frontier.get(op.chain, 0):
                    found = rows.under(table, end_of(key[: 1 + CHAIN_BYTES]))
                yield key[-HASH_BYTES:], op

    def _hides_a_put(self, op: Op, now: Now) -> bool:
        """Return whether an op's cell has late puts, and queue those to be deleted first."""
        wall_ms = self._clock.shared(now).wall_ns // MILLISECOND_NS
        late = self._store.replica.late_beside(op, wall_ms)
        puts = [each for each in late if not each.is_tombstone]
        if len(self._to_rewrite) < COLLECTED_LIMIT:
            self._to_rewrite.update(dict.fromkeys(puts))
        return bool(puts)

    def _may_be_needed(self, reset: Op, written: dict[Chain, int], now: Now) -> bool:
        """Return whether a reset's series has survived, or may have in an op still in transit."""
        field = reset.field
        chain = (field[:PEER_ID_BYTES], int.from_bytes(field[PEER_ID_BYTES:WRITER_FIELD_BYTES]))
        state = self._store.chains.get(chain)
        if state is not None and state.known.prefix < written.get(chain, 0):
            self._needs_frontier = True
            return True
        return reset in self._review_resets(reset, now)

    def _review_resets(self, op: Op, now: Now) -> list[Op]:
        """Queue and return the resets of an op's sum that must be rewritten in their other form."""
        replica, field = self._store.replica, sum_field(op)
        is_shown = replica.mask(op.key, self._clock.shared(now).wall_ns // MILLISECOND_NS)

        def shown_in(field: bytes) -> list[Op]:
            live = replica.beside(msgspec.structs.replace(op, field=field))
            return [each for each, _ in live if is_shown is None or is_shown(each.writer)]

        found = resets_to_restate(shown_in(field), shown_in(field + RESET_SUFFIX))
        if len(self._to_rewrite) < COLLECTED_LIMIT:
            self._to_rewrite.update(dict.fromkeys(found))
        return found

    def take_to_rewrite(self) -> list[Op]:
        """Return and forget the queued late puts to delete, and the resets to rewrite."""
        found, self._to_rewrite = list(self._to_rewrite), {}
        return found

    def _needed_receipts(self, counted: int, now: Now) -> Callable[[Op], bool]:
        """Return a test of whether an expired receipt must still be kept.

        A duplicate write needs its receipts until it has been corrected. And a peer that is away
        may have tried the same write, even if it has been away for longer than the horizon.
        """
        replica, wall_ms = self._store.replica, self._clock.shared(now).wall_ns // MILLISECOND_NS
        needed = {
            op
            for each, _ in replica.uncorrected(wall_ms)
            for op in replica.receipts.of_edit(each.write, each.index, each.key)
        }
        wait_ms = self._parameters.horizon_ms if len(self._roster.returning(now)) > counted else 0
        return lambda op: op in needed or op.expires_ms + wait_ms > wall_ms

    # Time.

    def wake(self, now: Now) -> None:
        """When due, collect garbage, and propose a new frontier if some of it needs one."""
        at = now.monotonic_ns
        if self._next_at is None or at < self._next_at:
            return
        if not self._resume_at:
            self._needs_frontier = False
            self._roster.note_absences(now)
        self.collect(now)
        if self._resume_at:
            # Continue after a short pause, so that other work can run in between.
            self._next_at = at + COLLECT_PAUSE_NS
            return
        self._next_at = None
        if not (self._needs_frontier and self._can_all_sign(now)):
            self._needed_since = None
            return
        self._needed_since = at if self._needed_since is None else self._needed_since
        turn_at = self._proposals.turn_at(self._needed_since)
        if turn_at <= at:
            self._proposals.propose(now)
        else:
            self._next_at = min(turn_at, at + self._parameters.frontier_interval_ns)

    def _can_all_sign(self, now: Now) -> bool:
        """Return whether there is a quorum, and every peer in it is a live member."""
        peers = self._roster.quorum(now)
        return peers is not None and all(peer in self._members for peer in peers)

    def look_at(self, at: Instant) -> None:
        """Begin the next pass no later than at this time, unless one is under way."""
        if self._next_at is None or (at < self._next_at and not self._resume_at):
            self._next_at = at

    def schedule(self, now: Instant) -> None:
        """Schedule `wake`, if any op may become garbage."""
        if self._next_at is None and self._store.collectable:
            self._next_at = now + self._parameters.frontier_interval_ns

    def deadline(self) -> Instant | None:
        """Return when `wake` must next be called, or None if nothing is pending."""
        return self._next_at

    def check(self) -> None:
        """Assert the invariant stated in the module docstring."""
        assert covers(self._store.chains.prefixes(), self._store.floor), "board-floor-is-known"


def _is_within(op: Op, vector: dict[Chain, int]) -> bool:
    """Return whether a version vector covers an op and its causal context."""
    dots = (*op.context, op.dot)
    return all(number <= vector.get((writer, it), 0) for writer, it, number in dots)
