"""When this peer joined and when it last slept, which it tells the leaders.

Nothing else tells a laptop from a server. Both dates are stored, so a restart makes no server a
newcomer. A founder has no stored date of joining, and so is never a newcomer.

A peer stores its two dates, and reports them in its answer to an announcement. With more than 16
peers, they take turns to answer the repeats, so that a leader gets about 16 answers every 5 s. A
new route, a changed answer and a leader's first announcement are always answered, and the peers
that hold its replicas answer the second one too. A peer that is down counts for another 60 s, and
for as long as it is a voter, so a restart moves nothing.

In a mesh that forwards, a leader announces only to the peers that hold its replicas and to those on
its shortlist. They always answer, and tell it unasked when their answer changes.
"""

import msgspec

from protocols.machine import MILLISECOND_NS, Now
from protocols.partitions.messages import Available, AvailableForNow
from protocols.partitions.storage.layout import PEER_SPACE, TENURE_KEY, TenureRecord, decode_stored
from protocols.partitions.storage.store import Change, ChangeRows, Store
from protocols.partitions.storage.write_queue import WriteQueue
from protocols.wire import encode

NEWCOMER_MS = 24 * 3600 * 1000
"""A peer is a newcomer for this long. A laptop is seldom awake for longer."""
SLEEPER_MS = 7 * NEWCOMER_MS
"""A peer that has slept is expected to sleep again for this long."""
SLEEP_NS = 60_000 * MILLISECOND_NS
"""A peer has slept if either of its clocks has advanced by this much between two heartbeats."""


class Tenure:
    """This peer's two dates."""

    def __init__(self, writes: WriteQueue) -> None:
        self._writes = writes
        self._record = TenureRecord()
        self._last: Now | None = None

    def restore(self, store: Store) -> None:
        """Read the dates."""
        if (data := store.get(PEER_SPACE, TENURE_KEY)) is not None:
            self._record = decode_stored(data, TenureRecord)

    def note_joined(self, now: Now) -> None:
        """Note that this peer has heard of the partitions for the first time."""
        self._store(msgspec.structs.replace(self._record, joined_ms=_date_ms(now)))

    def note_date_corrected(self) -> None:
        """Note that the majority's date replaces this peer's own, which is no sign of a sleep."""
        self._last = None

    def tick(self, now: Now) -> bool:
        """Return whether this peer has slept since the last heartbeat."""
        last, self._last = self._last or now, now
        # On Linux, the monotonic clock stands still while the host is suspended.
        if max(now.monotonic_ns - last.monotonic_ns, now.wall_ns - last.wall_ns) < SLEEP_NS:
            return False
        self._store(msgspec.structs.replace(self._record, slept_ms=_date_ms(now)))
        return True

    def answer(self, now: Now) -> Available:
        """Return the answer to a leader's announcement."""
        record, date_ms = self._record, _date_ms(now)
        is_new = record.joined_ms > 0 and abs(date_ms - record.joined_ms) < NEWCOMER_MS
        has_slept = record.slept_ms > 0 and abs(date_ms - record.slept_ms) < SLEEPER_MS
        if is_new or has_slept:
            return AvailableForNow(record.joined_ms if is_new else 0, has_slept)
        return Available()

    def _store(self, record: TenureRecord) -> None:
        self._record = record
        self._writes.add(ChangeRows(PEER_SPACE, (Change(TENURE_KEY, encode(record)),)))


def _date_ms(now: Now) -> int:
    return max(1, now.wall_ns // MILLISECOND_NS)
