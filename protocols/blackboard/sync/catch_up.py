"""Lets a reader wait until this copy includes what another peer had seen.

Leases, exclusive keys and reactions pass a version vector to the peer that acts next. Its ops have
nearly always arrived by then. Otherwise that peer asks for them, without waiting for its next round
of anti-entropy. It gives up after a while, because they may have been lost with their writer.
"""

from collections.abc import Iterable

import msgspec

from protocols.blackboard.log.version_vectors import Chain, IntervalSet, Reach, Vector, vector_of
from protocols.blackboard.store import DotKey, Store
from protocols.blackboard.sync.anti_entropy import AntiEntropy
from protocols.errors import Malformed
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.outbox import Outbox
from protocols.signals import VectorAwaited
from protocols.versions import ActiveVersion
from protocols.wire import decode_as, encode

PASSED_VECTORS = "board.passed-vectors"
PASSED_CHAINS_LIMIT = 30
"""The chains in a vector that is passed on, so that it fits into a `signals.VectorField`."""
WAITS_LIMIT = 1024
"""The different vectors that are awaited. A further one is given up at once."""
WAIT_NS = 5 * SECOND_NS
FIRST_ASK_NS, ASK_NS = 20 * MILLISECOND_NS, 200 * MILLISECOND_NS

_decoder = msgspec.msgpack.Decoder(Vector)


class CatchUp:
    """Makes the vectors that are passed on, and waits for them. Implements `BoardCopy`."""

    def __init__(
        self,
        me: bytes,
        store: Store,
        anti_entropy: AntiEntropy,
        outbox: Outbox,
        version: ActiveVersion,
    ) -> None:
        self._me = me
        self._store = store
        self._anti_entropy = anti_entropy
        self._outbox = outbox
        self._version = version
        self._waits: dict[bytes, tuple[Instant, DotKey]] = {}
        """By vector, oldest first: when it is given up, and one op that is still missing."""
        self._ask_at: Instant = 0

    def seen(self) -> bytes:
        """Return a vector of what this copy has, or no bytes until the upgrade is finalised.

        If there are too many chains, it keeps this peer's current one, then those of the members,
        and then the youngest others.
        """
        prefixes = self._store.chains.prefixes()
        if not prefixes or not self._version.allows(PASSED_VECTORS):
            return b""
        if len(prefixes) > PASSED_CHAINS_LIMIT:
            current, members = dict(sorted(prefixes)), self._anti_entropy.members

            def rank(chain: Chain) -> tuple[bool, bool, int]:
                writer, generation = chain
                is_current = current[writer] == generation
                return (
                    is_current and writer == self._me,
                    is_current and writer in members,
                    generation,
                )

            kept = sorted(prefixes, key=rank)[-PASSED_CHAINS_LIMIT:]
            prefixes = {chain: prefixes[chain] for chain in kept}
        return encode(vector_of(prefixes))

    @staticmethod
    def of_dots(dots: Iterable[DotKey]) -> bytes:
        """Return a vector that names only the newest of these ops in each chain."""
        last = {(writer, generation): number for writer, generation, number in sorted(dots)}
        kept = sorted(last, key=lambda chain: chain[1])[-PASSED_CHAINS_LIMIT:]
        return encode([Reach(*chain, 0, ((last[chain], last[chain]),)) for chain in kept])

    def includes(self, vector: bytes) -> bool:
        """Return whether this copy has all that a vector names. An invalid one names nothing."""
        return not vector or self._missing(vector) is None

    def _missing(self, vector: bytes) -> DotKey | None:
        try:
            reaches = decode_as(_decoder, vector, "a version vector")
        except Malformed:
            return None
        for reach in reaches:
            state = self._store.chains.get(reach.chain)
            known = IntervalSet() if state is None else state.known
            for first, last in IntervalSet.of(reach).stretches:
                if gaps := known.missing(first, last):
                    return reach.writer, reach.generation, gaps[-1][1]
        return None

    def wait_for(self, vector: bytes, now: Instant) -> None:
        """Begin to wait for a vector. All who wait for the same one get one answer."""
        if vector in self._waits:
            return
        missing = self._missing(vector)
        if missing is None or len(self._waits) >= WAITS_LIMIT:
            self._outbox.emit(VectorAwaited(vector, missing is None))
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
                self._outbox.emit(VectorAwaited(vector, missing is None))
            else:
                self._waits[vector] = (ends, missing)
        if self._waits and self._ask_at <= at:
            self._ask_at = at + ASK_NS
            _, (writer, _, _) = next(iter(self._waits.values()))
            self._anti_entropy.hurry(writer, now)

    def deadline(self) -> Instant | None:
        """Return when `finish_input` is due, even if nothing else happens."""
        return min(self._ask_at, next(iter(self._waits.values()))[0]) if self._waits else None
