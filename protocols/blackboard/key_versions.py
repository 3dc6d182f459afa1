"""The versions of single keys, by which reactions tell new states from old ones."""

from hashlib import blake2b

import msgspec

from protocols.blackboard.keys import COUNTER, PHEROMONE
from protocols.blackboard.log.ops import Op, cause_of
from protocols.blackboard.log.version_vectors import (
    INTERVALS_LIMIT,
    Chain,
    Reach,
    Vector,
    covers,
    decode_vector,
    vector_of,
)
from protocols.blackboard.store import Store
from protocols.blackboard.sync.anti_entropy import AntiEntropy
from protocols.blackboard.sync.catch_up import CatchUp
from protocols.blackboard.sync.shared_clock import SharedClock
from protocols.blackboard.values.crdts import Entry, is_correction, is_there
from protocols.blackboard.values.turns import without_late
from protocols.board_view import Extent, KeyVersion
from protocols.scores import MILLION
from protocols.signals import VECTOR_BYTES_LIMIT
from protocols.wire import encode

DIGEST_BYTES = 8
EXTENT_CHAINS_LIMIT = 256
"""The most chains in one vector of an extent."""

_vector = msgspec.msgpack.Decoder(Vector)


class KeyVersions:
    """Implements `protocols.board_view.BoardView`."""

    def __init__(
        self, store: Store, clock: SharedClock, anti_entropy: AntiEntropy, catch_up: CatchUp
    ) -> None:
        self._store = store
        self._clock = clock
        self._anti_entropy = anti_entropy
        self._catch_up = catch_up
        self._prefixes: tuple[str, ...] = ()

    def watch(self, prefixes: tuple[str, ...]) -> None:
        """Replace the watched prefixes."""
        self._prefixes = prefixes

    def watched_among(self, keys: list[str]) -> tuple[str, ...]:
        """Return those of some keys that are watched."""
        prefixes = self._prefixes
        return prefixes and tuple([key for key in keys if key.startswith(prefixes)])

    def keys_under(self, prefix: str, after: str, limit: int) -> list[str]:
        """Return the next keys that have live ops, in order."""
        return self._store.replica.keys_under(prefix, after, limit)

    def is_catching_up(self, now: int) -> bool:
        """Return whether this peer is fetching ops from a member."""
        return self._anti_entropy.is_asking(now)

    def includes(self, ops: bytes) -> bool:
        """Return whether this copy knows all the ops of a version vector."""
        return self._catch_up.includes(ops)

    def version(self, key: str, recorded: Extent, wall_ms: int) -> KeyVersion:
        """Return the present version of a key. `wall_ms` is the time by this peer's clock."""
        replica = self._store.replica
        read_ms = max(wall_ms + self._clock.ahead_ms, recorded.expired_ms)
        state = replica.state(key)
        cells = [] if state is None else list(state.cells())
        ops = [op for cell in cells for op, _ in cell]
        version = self._compared(ops, recorded, read_ms)
        is_shown = replica.mask(key, read_ms)
        shown: list[Op] = []
        for cell in cells:
            unmasked = [op for op, _ in cell if is_shown is None or is_shown(op.writer)]
            counting = without_late(unmasked) if len(unmasked) > 1 else unmasked
            shown += [op for op in counting if not is_correction(op)]
        version.needs = version.extent.ops
        if len(version.needs) > VECTOR_BYTES_LIMIT:
            version.needs = self._catch_up.of_dots([op.dot for op in shown])
        if (newest := max(shown, key=lambda op: (op.stamp, op.dot), default=None)) is not None:
            version.stamp_ms, version.cause = newest.stamp >> 16, cause_of(newest)
        if (entry := replica.read(key, read_ms)) is not None:
            version.digest = _digest_of(entry, [op for op in shown if is_there(op, read_ms)])
            version.value, version.half_life_ms = entry.value, entry.half_life_ms
            if entry.type == COUNTER:
                version.level = msgspec.msgpack.decode(entry.value)
            elif entry.type == PHEROMONE:
                version.level = msgspec.msgpack.decode(entry.value) / MILLION
                version.value = encode(version.level)
        else:
            certain_ms = max(recorded.expired_ms, read_ms - self._clock.doubt_ms)
            version.is_in_doubt = version.extent.expired_ms > certain_ms
        return version

    def _compared(self, ops: list[Op], recorded: Extent, read_ms: int) -> KeyVersion:
        """Return a version without its value."""
        live: dict[Chain, int] = {}
        clock: dict[Chain, int] = {}
        expired_ms = recorded.expired_ms
        for op in ops:
            live[op.chain] = max(op.sequence, live.get(op.chain, 0))
            for writer, generation, sequence in (op.dot, *op.context):
                clock[writer, generation] = max(sequence, clock.get((writer, generation), 0))
            if expired_ms < op.expires_ms <= read_ms:
                expired_ms = op.expires_ms
        is_explained = all(
            clock.get(each.chain, 0) >= (each.beyond[-1][1] if each.beyond else each.prefix)
            for each in (_vector.decode(recorded.ops) if recorded.ops else ())
        )
        before = decode_vector(recorded.clock) if recorded.clock else {}
        clock |= {chain: max(last, clock.get(chain, 0)) for chain, last in before.items()}
        reaches = [self._known_until(*each) for each in sorted(live.items())[:EXTENT_CHAINS_LIMIT]]
        known = encode(reaches) if reaches else b""
        extent = Extent(known, encode(vector_of(clock)[:EXTENT_CHAINS_LIMIT]), expired_ms)
        return KeyVersion(
            extent=extent, live_ops=len(ops), is_new=not covers(before, live), read_ms=read_ms,
            is_included=extent.ops == recorded.ops or self.includes(recorded.ops),
            is_explained=is_explained,
        )  # fmt: skip

    def _known_until(self, chain: Chain, last: int) -> Reach:
        """Return what is known of a chain up to a number. Gaps stay, because they may be lost."""
        known = self._store.chains.make(chain).known
        if last <= known.prefix:
            return Reach(*chain, last)
        beyond = [(low, min(high, last)) for low, high in known.beyond if low <= last]
        return Reach(*chain, known.prefix, tuple(beyond[-INTERVALS_LIMIT:]))


def _digest_of(entry: Entry, puts: list[Op]) -> bytes:
    """Identify a version by stamps, which a restore keeps although it signs all ops again."""
    stamps = [op.stamp for op in puts if op.type == entry.type]
    if entry.type == PHEROMONE:  # Its value changes by itself.
        identity = encode(sorted(stamps))
    else:
        identity = encode((max(stamps, default=0), entry.value))
    return blake2b(identity, digest_size=DIGEST_BYTES).digest()
