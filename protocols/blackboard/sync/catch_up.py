"""Lets a reader wait until this copy includes the ops that another peer had seen.

Tasks, locks, reactions and posted chains pass a version vector to the peer that acts next, like a
session in Bayou. The vector's ops have nearly always arrived by then. Otherwise that peer asks for
them, without waiting for its next round of anti-entropy, and then at growing intervals. It gives up
after `WAIT_NS`, because the ops may have been lost with their writer.

A lock's holder that has given up on some ops passes them on, marked as *missed*. Later holders do
not wait for those ops again, but are stale as long as they lack them. Otherwise a holder that gives
up and tries again would mistake its old copy for the current one.
"""

from collections.abc import Iterable, Iterator
from itertools import islice

from msgspec.structs import astuple, replace

from protocols.blackboard.log.version_vectors import (
    CHAINS_LIMIT,
    Chain,
    IntervalSet,
    Reach,
    vector_of,
)
from protocols.blackboard.store import DotKey, Store
from protocols.blackboard.sync.anti_entropy import AntiEntropy
from protocols.blackboard.sync.freshness import Freshness
from protocols.blackboard.sync.short_digests import ShortDigests
from protocols.blackboard.values.former_writers import is_former
from protocols.board_vectors import Dependency, dependencies_in, vector_with
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.neighbours import Overlay, stretched
from protocols.outbox import Outbox
from protocols.signals import VECTOR_BYTES_LIMIT, VectorAwaited
from protocols.wire import encode

PASSED_CHAINS_LIMIT = 30
"""The most chains in a vector that is passed on, so that it fits a `signals.VectorField`."""
REACH_BYTES = VECTOR_BYTES_LIMIT // PASSED_CHAINS_LIMIT
WAITS_LIMIT = 1024
"""The most different vectors that are awaited at once. A further wait ends immediately."""
WAIT_NS = 5 * SECOND_NS
FIRST_ASK_NS, ASK_NS = 20 * MILLISECOND_NS, 200 * MILLISECOND_NS
ASK_WRITER_NS = 400 * MILLISECOND_NS
"""In a mesh that forwards, only neighbours are asked for this long, which needs no new link."""


class CatchUp:
    """Builds the version vectors that tasks carry, and waits for them. Implements `BoardCopy`."""

    def __init__(
        self,
        me: bytes,
        store: Store,
        anti_entropy: AntiEntropy,
        outbox: Outbox,
        freshness: Freshness,
        short_digests: ShortDigests,
        overlay: Overlay,
    ) -> None:
        self._short_digests = short_digests
        self._overlay = overlay
        self._freshness = freshness
        self._me = me
        self._store = store
        self._anti_entropy = anti_entropy
        self._outbox = outbox
        self._waits: dict[bytes, tuple[Instant, DotKey]] = {}
        """Each awaited vector's deadline and one op that is still missing, the oldest first."""
        self._ask_at: Instant = 0

    @property
    def is_stale(self) -> bool:
        """Whether this peer serves reads from its copy although the copy may lack writes."""
        return bool(self._freshness.why_stale)

    @property
    def wall_ms(self) -> int:
        """The blackboard's current time, against which the dependencies in a vector expire."""
        return self._store.wall_ms

    def seen(self, inherited: bytes = b"", size: int = VECTOR_BYTES_LIMIT) -> bytes:
        """Return an encoded version vector of what this copy has, for the peer that acts next.

        It also lists, as missed, what this copy lacks of the vector `inherited`. If there are too
        many chains for `size` bytes, it keeps this peer's current chain, then the missed ones, then
        the members' current ones, and then the others. Of equals it keeps those that have advanced
        last, because their ops are the likeliest to be still on their way to the next peer.
        """
        room = min(size // REACH_BYTES, PASSED_CHAINS_LIMIT)
        if room < 1:
            return b""
        known = self._store.chains.known()
        prefixes = {it: spans.prefix for it, spans in self._store.retirement.listed(known).items()}
        if len(prefixes) < len(known):  # An op of a retired chain may just have turned up.
            prefixes |= {chain: known[chain].prefix for chain in self._advanced(room)}
        missed = self._missed(inherited)[: room - 1] if inherited else []
        room -= len(missed)
        if len(prefixes) > room:
            current, members = dict(sorted(prefixes)), self._anti_entropy.members
            order = {chain: at for at, chain in enumerate(reversed(self._advanced(CHAINS_LIMIT)))}

            def rank(chain: Chain) -> tuple[bool, bool, int]:
                writer, generation = chain
                is_current = current[writer] == generation
                return (
                    is_current and writer == self._me,
                    is_current and writer in members,
                    order.get(chain, -1),
                )

            kept = sorted(prefixes, key=rank)[-room:]
            prefixes = {chain: prefixes[chain] for chain in kept}
        rows = [astuple(each)[:-1] for each in missed]  # These expire by when they were missed.
        return encode([*vector_of(prefixes), *rows]) if prefixes or inherited else b""

    def _advanced(self, count: int) -> list[Chain]:
        """Return the chains that have advanced last, the latest first."""
        return list(islice(reversed(self._short_digests.tree.chains()), count))

    def missed(self, vector: bytes) -> bytes:
        """Return the part of a vector that this copy lacks, marked so that no peer waits again."""
        return vector_with(self._missed(vector, has_intervals=True))

    def awaited(self, vector: bytes) -> bytes:
        """Return what this copy lacks of a vector and is not marked as missed. It never expires."""
        lacking = [each for each, _ in self._lacking(vector) if not each.missed_ms]
        return vector_with([replace(each, since_ms=0) for each in lacking]) if lacking else b""

    def _missed(self, vector: bytes, has_intervals: bool = False) -> list[Dependency]:
        wall_ms = self.wall_ms
        return [
            replace(
                each, beyond=each.beyond if has_intervals else (),
                missed_ms=min(each.missed_ms or wall_ms, wall_ms),
            )
            for each, _ in self._lacking(vector)
        ]  # fmt: skip

    def own_writes(self) -> bytes:
        """Return a vector of this peer's own writes in its last two generations.

        It covers two because one may have just ended.
        """
        states = self._store.chains.states
        own = [(self._me, it) for it in self._store.retirement.generations_of(self._me)[-2:]]
        return encode([(*it, states[it].known.prefix) for it in own if states[it].known.prefix])

    @staticmethod
    def of_dots(dots: Iterable[DotKey]) -> bytes:
        """Return an encoded vector that names only the newest of these dots in each chain."""
        last = {(writer, generation): number for writer, generation, number in sorted(dots)}
        kept = sorted(last, key=lambda chain: chain[1])[-PASSED_CHAINS_LIMIT:]
        return encode([Reach(*chain, 0, ((last[chain], last[chain]),)) for chain in kept])

    def includes(self, vector: bytes) -> bool:
        """Return whether this copy has every op that a vector names. An invalid one names none."""
        return not (vector and any(self._lacking(vector)))

    def writers_of(self, vector: bytes) -> Iterator[bytes]:
        """Yield the writers of the ops that a vector names and this copy lacks."""
        for reach, _ in self._lacking(vector):
            yield reach.writer

    def _missing(self, vector: bytes) -> DotKey | None:
        """Return one op of a vector that this copy lacks and is not marked as missed, or None."""
        return next((dot for reach, dot in self._lacking(vector) if not reach.missed_ms), None)

    def _lacking(self, vector: bytes) -> Iterator[tuple[Dependency, DotKey]]:
        for reach in dependencies_in(vector):
            state = self._store.chains.get((reach.writer, reach.generation))
            known = IntervalSet() if state is None else state.known
            is_here = reach.prefix <= known.prefix and not reach.beyond
            if is_here or reach.has_expired(self.wall_ms) or self._is_former(reach.writer):
                continue
            for first, last in ((1, reach.prefix), *reach.beyond):
                if 0 < first <= last and (gaps := known.missing(first, last)):
                    yield reach, (reach.writer, reach.generation, gaps[-1][1])
                    break

    def _is_former(self, writer: bytes) -> bool:
        """No member can pass off a writer as a former one, once any of its ops has arrived."""
        store = self._store
        return writer not in store.chains.generations and is_former(store.replica, writer)

    def wait_for(self, vector: bytes, now: Instant) -> None:
        """Start waiting for a vector's ops, and emit `VectorAwaited` on arrival or timeout.

        All readers that wait for the same vector share one event.
        """
        if vector in self._waits:
            return
        missing = self._missing(vector)
        if missing is None or len(self._waits) >= WAITS_LIMIT:
            self._outbox.emit(VectorAwaited(vector, self.includes(vector)))
            return
        if not self._waits:
            self._ask_at = now + FIRST_ASK_NS + self._overlay.patience_ns // 4
        self._ask_at = min(self._ask_at, now + stretched(ASK_NS, self._overlay))
        self._waits[vector] = (now + WAIT_NS, missing)

    def finish_input(self, now: Now) -> None:
        """Complete the waits that are satisfied or timed out, and request the ops still missing."""
        if not self._waits:
            return
        at = now.monotonic_ns
        for vector, (ends, awaited) in tuple(self._waits.items()):
            missing = self._missing(vector) if self._store.chains.knows(*awaited) else awaited
            if missing is None or ends <= at:
                del self._waits[vector]
                self._outbox.emit(VectorAwaited(vector, self.includes(vector)))
            else:
                self._waits[vector] = (ends, missing)
        if self._waits and self._ask_at <= at:
            newest_began = next(reversed(self._waits.values()))[0] - WAIT_NS
            self._ask_at = at + max(stretched(ASK_NS, self._overlay), at - newest_began)
            ends, (writer, _, _) = next(iter(self._waits.values()))
            if self._overlay.forwards:
                is_overdue = at - (ends - WAIT_NS) >= stretched(ASK_WRITER_NS, self._overlay)
                self._short_digests.hurry(writer if is_overdue else None, now)
            if not self._overlay.forwards or self._anti_entropy.is_asking(at):
                self._anti_entropy.hurry(writer, now)

    def deadline(self) -> Instant | None:
        """Return when `finish_input` must next run even without input, or None if none waits."""
        return min(self._ask_at, next(iter(self._waits.values()))[0]) if self._waits else None
