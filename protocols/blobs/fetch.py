"""One blob that is being fetched: what is missing, and who has been asked for what.

    index wanted -> place wanted -> chunks wanted -> closing

One source at a time is asked for the index; the chunks are asked of all of them, a
window each. A source that says nothing in time is asked for less and less often, and
what it owes is asked of the others; one that lacks the blob or lied is asked no more.

The number of sources is limited. Further peers wait as candidates, and take the places of
dropped sources when none of the remaining ones can be asked.

A fetch takes these steps:

1. The peer asks one member after another for the index, starting with the one that the blob's
   reference names. It fails with `QuotaExceeded` if the blob does not fit.
2. It requests the chunks from up to 16 sources at once. It replaces a source that lacks the blob or
   stays silent, and blames one that sends a wrong chunk.
3. It syncs the file and records it in its journal, and only then reports the blob as fetched.

While a member is unreachable, the peer keeps trying for as long as a client waits. So `NoHolder`
means that every member has been asked. A source verifies what it reads, and answers `Lacks` if its
file is damaged.
"""

from itertools import islice

import msgspec

from protocols.blobs.naming import CHUNK_BYTES, Index
from protocols.blobs.parameters import BlobParameters
from protocols.lags import Lags
from protocols.machine import Instant

INDEX_WANTED, PLACE_WANTED, CHUNKS_WANTED, CLOSING = "index", "place", "chunks", "closing"
CANDIDATES_LIMIT = 1024
"""How many peers may wait to become sources of one fetch. No mesh has more members."""


class Source(msgspec.Struct):
    """A peer that may have the blob.

    Attributes:
        asked: chunks that it owes, or that have come from it and are not yet written.
        unanswered: how many more times each chunk was asked of it than it has sent it.
        due: when it will have said nothing for too long, or None.
        heard_at: since when it has said nothing.
        rests_until: it is not asked before; 0 where it may be asked.
        strikes: how often it said nothing, since it last said something.
    """

    asked: dict[int, None] = {}
    unanswered: dict[int, int] = {}
    due: Instant | None = None
    heard_at: Instant = 0
    rests_until: Instant = 0
    strikes: int = 0


class Fetch:
    """The state of one fetch."""

    def __init__(self, parameters: BlobParameters) -> None:
        self._parameters = parameters
        self.numbers: dict[int, None] = {}
        self.sources: dict[bytes, Source] = {}
        self.candidates: dict[bytes, None] = {}
        """The peers that wait to become sources, in order."""
        self.is_any_silent = False
        """Somebody is asked no more for having said nothing; it may have it."""
        self.index: Index | None = None
        self.stage = INDEX_WANTED
        self.missing: dict[int, None] = {}
        self.writing: dict[int, None] = {}

    def add_source(self, peer: bytes) -> None:
        """Add a peer that may have the blob, as a candidate if there is no room for a source."""
        if peer in self.sources:
            return
        if len(self.sources) < self._parameters.sources:
            self.candidates.pop(peer, None)
            self.sources[peer] = Source()
        elif len(self.candidates) < CANDIDATES_LIMIT:
            self.candidates[peer] = None

    def promote_candidates(self) -> None:
        """Fill the free places of sources with candidates, if the fetch has come to a stop.

        Filling each place at once would make every large fetch ask the whole mesh. Pending writes
        finish first, because those of dropped sources count against no window.
        """
        if not self.candidates or self.writing or self.stage not in (INDEX_WANTED, CHUNKS_WANTED):
            return
        if all(source.rests_until for source in self.sources.values()):
            room = self._parameters.sources - len(self.sources)
            for peer in list(islice(self.candidates, room)):
                self.add_source(peer)

    def begin(self, have: bytes) -> None:
        """The disk has room for the blob, and holds these chunks of it already."""
        self.stage = CHUNKS_WANTED
        self.missing = {chunk: None for chunk, is_there in enumerate(have) if not is_there}

    def ask_for_index(self, now: Instant) -> bytes | None:
        """Whom to ask for the index now, if anybody: one at a time."""
        self._wake_rested(now)
        if self.stage != INDEX_WANTED or any(s.due is not None for s in self.sources.values()):
            return None
        for peer, source in self.sources.items():
            if not source.rests_until:
                source.heard_at, source.due = now, now + self._parameters.patience_ns
                return peer
        return None

    def ask_for_chunks(self, now: Instant) -> list[tuple[bytes, tuple[int, ...]]]:
        """Whom to ask for which chunks now, in turns."""
        self._wake_rested(now)
        if self.stage != CHUNKS_WANTED:
            return []
        ready = [peer for peer, s in self.sources.items() if not s.rests_until]
        wanted: dict[bytes, list[int]] = {}
        while self.missing and ready:
            for peer in list(ready):
                source = self.sources[peer]
                if len(source.asked) >= self._parameters.window:
                    ready.remove(peer)
                elif self.missing:
                    chunk = next(iter(self.missing))
                    del self.missing[chunk]
                    source.asked[chunk] = None
                    source.unanswered[chunk] = source.unanswered.get(chunk, 0) + 1
                    wanted.setdefault(peer, []).append(chunk)
        for peer in wanted:
            source = self.sources[peer]
            if source.due is None:
                source.heard_at, source.due = now, now + self._parameters.patience_ns
        return [(peer, tuple(chunks)) for peer, chunks in wanted.items()]

    def came(self, peer: bytes, chunk: int, now: Instant) -> bool:
        """Notes that a good chunk came; returns whether it is new.

        Only an answer to a request, however late, gives its source more time. Otherwise one member
        could keep every fetch open for ever by repeating a chunk.
        """
        source = self.sources.get(peer)
        if source is not None and (requests := source.unanswered.pop(chunk, 0)):
            if requests > 1:
                source.unanswered[chunk] = requests - 1
            source.strikes = 0
            source.rests_until = 0
            source.heard_at, source.due = now, now + self._parameters.patience_ns
        if chunk in self.writing or not self._is_wanted(chunk):
            return False
        self.missing.pop(chunk, None)
        self.writing[chunk] = None
        return True

    def written(self, chunk: int) -> None:
        """A chunk is on disk."""
        del self.writing[chunk]
        for source in self.sources.values():
            source.asked.pop(chunk, None)
            if not source.asked:
                source.due = None

    def strike_late(self, lags: Lags, now: Instant) -> None:
        """Strikes the sources that said nothing for too long; what they owe is asked of others."""
        late = [p for p, s in self.sources.items() if s.due is not None and s.due <= now]
        for peer in late:
            source = self.sources[peer]
            source.due = lags.postponed(peer, source.heard_at + self._parameters.patience_ns, now)
            if source.due <= now:
                self.strike(peer, now)

    def strike(self, peer: bytes, now: Instant) -> None:
        """Lets a source rest that did not answer; after too many times it is asked no more."""
        source = self.sources.get(peer)
        if source is None:
            return
        source.strikes += 1
        if source.strikes >= self._parameters.strikes:
            self.is_any_silent = True
            self.remove(peer)
            return
        self._take_back(source)
        source.rests_until = now + (self._parameters.patience_ns << (source.strikes - 1))

    def back(self, peer: bytes) -> None:
        """A source is there again, and may be asked at once."""
        source = self.sources.get(peer)
        if source is not None:
            source.strikes = 0
            source.rests_until = 0

    @property
    def arrived(self) -> int:
        """How many bytes are on disk, about."""
        if self.index is None or self.stage in (INDEX_WANTED, PLACE_WANTED):
            return 0
        owed = sum(len(source.asked) for source in self.sources.values())
        chunks = self.index.count - len(self.missing) - owed
        return min(self.index.size, max(0, chunks) * CHUNK_BYTES)

    def remove(self, peer: bytes) -> None:
        """Drop a source or a candidate."""
        self.candidates.pop(peer, None)
        source = self.sources.pop(peer, None)
        if source is not None:
            self._take_back(source)

    def deadline(self) -> Instant | None:
        """When a source is late, or has rested."""
        times = [s.due for s in self.sources.values() if s.due is not None]
        times += [s.rests_until for s in self.sources.values() if s.rests_until]
        return min(times, default=None)

    @property
    def is_complete(self) -> bool:
        """Whether every chunk is on disk."""
        owed = any(source.asked for source in self.sources.values())
        return self.stage == CHUNKS_WANTED and not (self.missing or self.writing or owed)

    def _is_wanted(self, chunk: int) -> bool:
        return chunk in self.missing or any(chunk in s.asked for s in self.sources.values())

    def _wake_rested(self, now: Instant) -> None:
        for source in self.sources.values():
            if source.rests_until <= now:
                source.rests_until = 0

    def _take_back(self, source: Source) -> None:
        for chunk in source.asked:
            if chunk not in self.writing:
                self.missing[chunk] = None
        source.asked = {}
        source.due = None
