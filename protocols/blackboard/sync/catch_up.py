"""Lets a reader wait until this copy includes what another peer had seen.

Leases, exclusive keys and reactions pass a version vector to the peer that acts next. Its ops have
nearly always arrived by then. Otherwise that peer asks for them, without waiting for its next round
of anti-entropy. It gives up after a while, because they may have been lost with their writer.

The holder of a lock that has gone on without some ops passes them on as *missed*. Later holders do
not wait for those again, but are stale as long as they lack them. Otherwise a holder that gives up
and tries again would take its old copy for the current one.
"""

from collections.abc import Iterable, Iterator

import msgspec

from protocols.blackboard.log.version_vectors import Chain, IntervalSet, Reach, vector_of
from protocols.blackboard.store import DotKey, Store
from protocols.blackboard.sync.anti_entropy import AntiEntropy
from protocols.blackboard.sync.freshness import Freshness
from protocols.errors import Malformed
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.outbox import Outbox
from protocols.signals import MISSED_FOR_MS, VECTOR_BYTES_LIMIT, VectorAwaited
from protocols.versions import ActiveVersion
from protocols.wire import CountField, decode_as, encode

PASSED_VECTORS = "board.passed-vectors"
PASSED_CHAINS_LIMIT = 30
"""The chains in a vector that is passed on, so that it fits into a `signals.VectorField`."""
REACH_BYTES = VECTOR_BYTES_LIMIT // PASSED_CHAINS_LIMIT
WAITS_LIMIT = 1024
"""The different vectors that are awaited. A further one is given up at once."""
WAIT_NS = 5 * SECOND_NS
FIRST_ASK_NS, ASK_NS = 20 * MILLISECOND_NS, 200 * MILLISECOND_NS


class PassedReach(Reach, frozen=True, array_like=True, gc=False):
    """One chain of a passed vector. `missed_ms` is when a holder first went on without it, or 0."""

    missed_ms: CountField = 0


_decoder = msgspec.msgpack.Decoder(tuple[PassedReach, ...])


class CatchUp:
    """Makes the vectors that are passed on, and waits for them. Implements `BoardCopy`."""

    def __init__(
        self,
        me: bytes,
        store: Store,
        anti_entropy: AntiEntropy,
        outbox: Outbox,
        version: ActiveVersion,
        freshness: Freshness,
    ) -> None:
        self._freshness = freshness
        self._me = me
        self._store = store
        self._anti_entropy = anti_entropy
        self._outbox = outbox
        self._version = version
        self._waits: dict[bytes, tuple[Instant, DotKey]] = {}
        """By vector, oldest first: when it is given up, and one op that is still missing."""
        self._ask_at: Instant = 0

    @property
    def is_stale(self) -> bool:
        """Whether this copy is served although it may be behind."""
        return bool(self._freshness.why_stale)

    def seen(self, inherited: bytes = b"", size: int = VECTOR_BYTES_LIMIT) -> bytes:
        """Return a vector of what this copy has, or no bytes until the upgrade is finalised.

        It also names what this copy lacks of the vector `inherited`. If there are too many chains
        for `size` bytes, it keeps this peer's current one, then the missed ones, then those of the
        members, and then the youngest others.
        """
        room = min(size // REACH_BYTES, PASSED_CHAINS_LIMIT)
        if room < 1 or not self._version.allows(PASSED_VECTORS):
            return b""
        prefixes, wall_ms = self._store.chains.prefixes(), self._store.wall_ms
        missed = [
            PassedReach(*reach.chain, reach.prefix, (), min(reach.missed_ms or wall_ms, wall_ms))
            for reach, _ in self._lacking(inherited)
        ][: room - 1]
        room -= len(missed)
        if len(prefixes) > room:
            current, members = dict(sorted(prefixes)), self._anti_entropy.members

            def rank(chain: Chain) -> tuple[bool, bool, int]:
                writer, generation = chain
                is_current = current[writer] == generation
                return (
                    is_current and writer == self._me,
                    is_current and writer in members,
                    generation,
                )

            kept = sorted(prefixes, key=rank)[-room:]
            prefixes = {chain: prefixes[chain] for chain in kept}
        return encode([*vector_of(prefixes), *missed]) if prefixes or inherited else b""

    def own_writes(self) -> bytes:
        """Return a vector of this peer's last two generations, as one may have just ended."""
        states = self._store.chains.states
        own = sorted(chain for chain in states if chain[0] == self._me)[-2:]
        return encode([(*it, states[it].known.prefix) for it in own if states[it].known.prefix])

    @staticmethod
    def of_dots(dots: Iterable[DotKey]) -> bytes:
        """Return a vector that names only the newest of these ops in each chain."""
        last = {(writer, generation): number for writer, generation, number in sorted(dots)}
        kept = sorted(last, key=lambda chain: chain[1])[-PASSED_CHAINS_LIMIT:]
        return encode([Reach(*chain, 0, ((last[chain], last[chain]),)) for chain in kept])

    def includes(self, vector: bytes) -> bool:
        """Return whether this copy has all that a vector names. An invalid one names nothing."""
        return not any(self._lacking(vector))

    def _missing(self, vector: bytes) -> DotKey | None:
        """Return an op that is worth waiting for."""
        return next((dot for reach, dot in self._lacking(vector) if not reach.missed_ms), None)

    def _lacking(self, vector: bytes) -> Iterator[tuple[PassedReach, DotKey]]:
        try:
            reaches = decode_as(_decoder, vector, "a version vector") if vector else ()
        except Malformed:
            return
        for reach in reaches:
            if 0 < reach.missed_ms <= self._store.wall_ms - MISSED_FOR_MS:
                continue
            state = self._store.chains.get(reach.chain)
            known = IntervalSet() if state is None else state.known
            for first, last in IntervalSet.of(reach).stretches:
                if gaps := known.missing(first, last):
                    yield reach, (reach.writer, reach.generation, gaps[-1][1])
                    break

    def wait_for(self, vector: bytes, now: Instant) -> None:
        """Begin to wait for a vector. All who wait for the same one get one answer."""
        if vector in self._waits:
            return
        missing = self._missing(vector)
        if missing is None or len(self._waits) >= WAITS_LIMIT:
            self._outbox.emit(VectorAwaited(vector, self.includes(vector)))
            return
        if not self._waits:
            self._ask_at = now + FIRST_ASK_NS
        self._waits[vector] = (now + WAIT_NS, missing)

    def finish_input(self, now: Now) -> None:
        """End the waits that are over, and ask a member for what the others lack."""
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
            self._ask_at = at + ASK_NS
            _, (writer, _, _) = next(iter(self._waits.values()))
            self._anti_entropy.hurry(writer, now)

    def deadline(self) -> Instant | None:
        """Return when `finish_input` is due, even if nothing else happens."""
        return min(self._ask_at, next(iter(self._waits.values()))[0]) if self._waits else None
