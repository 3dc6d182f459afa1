"""Each agent's track record at each skill, shared by all leaders. See docs/design/market.md.

A leader adds what it sees to its own `Share` of a record, and writes that to the blackboard in
batches. A record is the sum of all shares, so it outlasts any leader. What is known of an agent's
single hosts stays in this leader's memory.

A share is written within a second, or at once after a failure or a score. Every member gets each
write, so both pauses grow with the mesh, to at most ten times as long. A leader loads a record when
it first ranks its agent, and reads a share again after it has changed. The counts of attempts and
scores are Lamport clocks, which travel in the shares. Shares of peers with a hosting limit are
ignored.
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Annotated, NamedTuple
from zlib import crc32

import msgspec

from mesh.definitions.limits import CATEGORY_LIMIT, RECORDS_PREFIX, UNDECODABLE
from protocols.board_view import BoardView
from protocols.identity import text_id
from protocols.machine import MILLISECOND_NS, NEVER, SECOND_NS, Now
from protocols.quotes import Quote
from protocols.scores import MILLION
from protocols.tasks.awards import Claim
from protocols.tasks.context import LeaderContext
from protocols.tasks.events import ScoreCommitted, SharesChanged
from protocols.tasks.parts import TimedPart
from protocols.tasks.placement.quote_failures import (
    QuoteFailures,
    after_answer,
    after_failure,
    has_failed,
    summed,
)
from protocols.tasks.placement.tallies import (
    SCORED,
    Clocks,
    Moment,
    Reading,
    Totals,
    Track,
    merged,
)
from protocols.wire import NameField, encode

RECORDS_LIMIT = 16_384
"""How many records are in memory. The one that was loaded first makes room, and can come back."""
CATEGORIES_LIMIT, OTHERS = 32, "…"
"""An agent's further categories of one skill share the last one."""
HOSTS_LIMIT = 256
"""How many hosts of an agent are told apart. The one that was seen first is forgotten."""
SHARES_LIMIT = 1024
WRITE_NS, URGENT_NS = SECOND_NS, 20 * MILLISECOND_NS
MEMBERS_PER_PAUSE, PAUSES_LIMIT = 16, 10
"""The pause between two batches of shares, and that before one with a failure or a score."""
BATCH, BATCH_BYTES = 16, 32 * 1024
READING_MS, READING_TICKS = 1000, 8
"""For how long, and for how many attempts of rivals, a reading is reused."""

Key = tuple[str, str, str]
"""A skill, its version and an agent."""
Host = tuple[bytes, str]
"""A peer, and the seller or bidder there."""
_Category = Annotated[str, msgspec.Meta(max_length=CATEGORY_LIMIT)]


class Share(msgspec.Struct, array_like=True):
    """One leader's contribution to an agent's track record at one skill, by category."""

    skill: NameField
    version: NameField
    agent: NameField
    clocks: Clocks
    tracks: Annotated[dict[_Category, Track], msgspec.Meta(max_length=CATEGORIES_LIMIT + 1)]


class ShareWithFailures(Share, array_like=True):
    """A `Share` with the agent's failed quotes.

    Every share is decoded as this type, but is written as one only while those quotes fail.
    """

    quote_failures: QuoteFailures | None = None


_share = msgspec.msgpack.Decoder(ShareWithFailures)


class RecordView(NamedTuple):
    """An agent's track record at one skill and in one category, as it is shown to users."""

    skill: str
    version: str
    agent: str
    category: str
    totals: Totals
    reading: Reading


class Record:
    """One agent's track record at one skill: its successes, scores, durations and spending.

    Each leader writes what it has seen, its *share*, to the blackboard. The record sums them.

    Attributes:
        unread: The keys, or prefixes of keys, of the shares that have changed on the blackboard.
        loads: The count of times that all shares were to be read again, as of its last reading.
        sums: By category, what the other leaders' shares add up to.
        quote_failures: The agent's failed quotes that this leader has seen.
        has_own_failures: Whether this leader has counted any since, so that its stored share is
            outdated.
    """

    def __init__(self, key: Key, clocks: Clocks) -> None:
        self.prefix = f"{_prefix_of(key[0])}{_digest(key[1:])}/"
        self.own = Share(*key, clocks, {})
        self.others: dict[str, ShareWithFailures] = {}
        self.quote_failures: QuoteFailures | None = None
        self.has_own_failures = False
        self.unread: dict[str, None] = {}
        self.loads = -1
        self.sums: dict[str, Track] = {}
        self.readings: dict[tuple[Host | None, str], tuple[Moment, Reading]] = {}
        self.hosts: dict[tuple[Host, str], Track] = {}

    def encoded(self) -> bytes:
        """Encode this leader's own observations of the agent, to be written to the blackboard."""
        if self.quote_failures is None:
            return encode(self.own)
        fields = msgspec.structs.asdict(self.own)
        return encode(ShareWithFailures(**fields, quote_failures=self.quote_failures))

    def moment(self, now: Now) -> Moment:
        """Return the wall-clock time and the event counts by which this record's tallies decay."""
        return Moment(now.wall_ns // MILLISECOND_NS, self.own.clocks.ticks)

    def listed(self, category: str) -> str:
        """Return the name under which the statistics for a `Bid.category` are kept.

        A category is a kind of task that the agent names in its bid. Once the record has
        `CATEGORIES_LIMIT` of them, further ones are counted together as `OTHERS`.
        """
        tracks = self.own.tracks
        return category if category in tracks or len(tracks) < CATEGORIES_LIMIT else OTHERS

    def track(self, category: str) -> Track:
        """Return this leader's statistics for one `Bid.category`, for the caller to update."""
        category = self.listed(category)
        self.readings.pop((None, category), None)
        if (track := self.own.tracks.get(category)) is None:
            track = self.own.tracks[category] = Track()
        return track

    def host_track(self, host: Host, category: str) -> Track:
        """Return the statistics of one of the agent's hosts, for the caller to update."""
        self.readings.pop((host, category), None)
        if (track := self.hosts.get((host, category))) is None:
            track = self.hosts[host, category] = Track()
            if len(self.hosts) > HOSTS_LIMIT:
                del self.hosts[oldest := next(iter(self.hosts))]
                self.readings.pop(oldest, None)
        return track

    def whole(self, category: str, at: Moment) -> Track | None:
        """Return the merged statistics of all leaders for a category, or None if there are none."""
        if (others := self.sums.get(category)) is None and self.others:
            tracks = [it.tracks[category] for it in self.others.values() if category in it.tracks]
            if tracks:
                others = self.sums[category] = merged(tracks, at)
        own = self.own.tracks.get(category)
        return others if own is None else own if others is None else merged((own, others), at)

    def read(self, category: str, now: Now, host: Host | None = None) -> Reading:
        """Return the estimates for the agent's next task in a category, overall or at `host`."""
        if not (self.own.tracks or self.others):
            return UNKNOWN
        key, at = (host, category if host else self.listed(category)), self.moment(now)
        if (known := self.readings.get(key)) is not None:
            then, reading = known
            is_recent = 0 <= at.wall_ms - then.wall_ms < READING_MS
            if is_recent and sum(at.ticks) - sum(then.ticks) < READING_TICKS:
                return reading
        track = self.whole(key[1], at) if host is None else self.hosts.get((host, category))
        if track is None:
            return UNKNOWN
        reading = track.read(at)
        self.readings[key] = (at, reading)
        return reading


UNKNOWN = Reading()


class AgentRecords(TimedPart):
    """Keeps and shares the agents' track records, by which one leader ranks their bids.

    Attributes:
        revision: It grows with each failure, score, overspending or foreign share, all of which
            outdate a ranking.
    """

    def __init__(self, context: LeaderContext, board: BoardView | None) -> None:
        self._me = text_id(context.me)
        self._catalogue = context.catalogue
        self._board = board
        self._outbox = context.outbox
        self._records: dict[Key, Record] = {}
        self._by_prefix: dict[str, Record] = {}
        self._clocks: dict[str, Clocks] = {}
        self._unwritten: dict[Record, None] = {}
        self._loads = 0
        self._has_failed_quotes = False
        self._written_at = -NEVER
        self.revision = 0
        self.due = NEVER

    def of(self, skill: str, version: str, agent: str) -> Record:
        """Return an agent's track record, including what other leaders have published so far."""
        if (record := self._records.get((skill, version, agent))) is None:
            record = self._add((skill, version, agent))
        if record.loads != self._loads:
            record.loads, record.unread = self._loads, {record.prefix: None}
        while record.unread:
            self._load(record, record.unread.popitem()[0])
        return record

    def _add(self, key: Key) -> Record:
        if len(self._records) >= RECORDS_LIMIT:
            del self._by_prefix[self._records.pop(next(iter(self._records))).prefix]
        clocks = self._clocks[key[0]] = self._clocks.pop(key[0], Clocks())
        if len(self._clocks) > RECORDS_LIMIT:
            del self._clocks[next(iter(self._clocks))]
        record = self._records[key] = Record(key, clocks)
        self._by_prefix[record.prefix] = record
        return record

    def _load(self, record: Record, prefix: str) -> None:
        for key, share in self._shares(prefix, "", SHARES_LIMIT):
            if share is None:
                continue
            record.own.clocks.follow(share.clocks)
            if not key.endswith(self._me):
                record.others[key] = share
            elif not record.own.tracks:
                record.own.tracks = share.tracks
                if not record.has_own_failures:
                    record.quote_failures = share.quote_failures
                    self._has_failed_quotes |= share.quote_failures is not None
        record.sums.clear()
        record.readings.clear()

    def _shares(
        self, prefix: str, after: str, limit: int
    ) -> list[tuple[str, ShareWithFailures | None]]:
        """Read shares. A peer with a hosting limit is not trusted with the records of others."""
        found: list[tuple[str, ShareWithFailures | None]] = []
        for key, writer, value in self._board.marks(prefix, after, limit) if self._board else ():
            try:
                share = None if writer in self._catalogue.limits else _share.decode(value)
            except UNDECODABLE:
                share = None
            found.append((key, share))
        return found

    def shares_changed(self, keys: tuple[str, ...] | None) -> None:
        """Mark other leaders' statistics on agents to be read again from these blackboard keys.

        None means all keys.
        """
        if keys is None:
            self._loads += 1
        for key in keys or ():
            prefix, _, writer = key.rpartition("/")
            if writer != self._me and (record := self._by_prefix.get(f"{prefix}/")) is not None:
                record.unread[key] = None
                self.revision += 1

    # Learning.

    def attempted(self, skill: str, version: str, claim: Claim, now: Now, count: int = 1) -> Record:
        """Add `count` ended attempts to the record of the claim's agent, and return the record."""
        record = self.of(skill, version, claim.agent)
        record.own.clocks.attempted(count, now.wall_ns // MILLISECOND_NS)
        record.track(claim.category).totals.wins += count
        if record not in self._unwritten:
            self._write_soon(record, WRITE_NS, now)
        return record

    def spent(self, record: Record, claim: Claim, principal: str, usd: int, now: Now) -> None:
        """Add an attempt's real cost in dollars, and its quoted cost, to its agent's record."""
        record.track(claim.category).spent(_hash(principal), claim.usd, usd, record.moment(now))
        self.revision += usd > claim.usd
        self._write_soon(record, WRITE_NS, now)

    def succeeded(
        self, record: Record, peer: bytes, claim: Claim, principal: str, took_us: int, now: Now,
        count: int = 1,
    ) -> None:  # fmt: skip
        """Add `count` successful attempts, which took `took_us` on average, to a record."""
        at, who, confidence = record.moment(now), _hash(principal), claim.confidence / MILLION
        for track in _tracks(record, peer, claim):
            track.succeeded(who, confidence, claim.duration_us, took_us, count, at)

    def failed(self, record: Record, peer: bytes, claim: Claim, principal: str, now: Now) -> None:
        """Count a failure that `blame.py` holds against the agent."""
        for track in _tracks(record, peer, claim):
            track.failed(_hash(principal), claim.confidence / MILLION, record.moment(now))
        self._changed(record, now)

    def cut_short(
        self, record: Record, claim: Claim, principal: str, ran_us: int, now: Now
    ) -> None:
        """Record the duration of a stopped attempt, if it had run for longer than expected.

        The attempt counts with twice its running time, as running attempts do in the ranking.
        """
        reading = record.read(claim.category, now)
        if ran_us > max(claim.duration_us * reading.multiplier, reading.expected_us(0)):
            track, at = record.track(claim.category), record.moment(now)
            track.took(_hash(principal), claim.duration_us, 2 * ran_us, 1, at)
            self._changed(record, now)

    def refused(self, record: Record, peer: bytes, claim: Claim, principal: str, now: Now) -> None:
        """Record in an agent's track record that its model provider has refused a request."""
        for track in _tracks(record, peer, claim):
            track.refused(_hash(principal), record.moment(now))
        self._changed(record, now)

    def quoted(
        self, skill: str, version: str, task: str, quotes: Iterable[Quote], now: Now
    ) -> None:
        """Record which agents failed to quote in one lot. A failure at any of its hosts counts."""
        failed: dict[str, Quote | None] = {}
        for quote in quotes:
            if quote.answer in ("bid", "abstained"):
                if self._has_failed_quotes and quote.agent not in failed:
                    failed[quote.agent] = None
            elif has_failed(quote):
                failed[quote.agent], self._has_failed_quotes = quote, True
        for agent, failure in failed.items():
            record = self.of(skill, version, agent)
            series, wall_ms = record.quote_failures, now.wall_ns // MILLISECOND_NS
            if failure is not None:
                record.quote_failures = after_failure(series, task, failure, wall_ms)
            elif series is not None:
                record.quote_failures = after_answer(series)
            if record.quote_failures != series:
                record.has_own_failures = True
                self._write_soon(record, WRITE_NS, now)

    def quote_failures(self, key: Key, now: Now) -> QuoteFailures | None:
        """Return what all leaders know of the recent failures of an agent's quotes."""
        record = self.of(*key)
        others = [share.quote_failures for share in record.others.values()]
        return summed((record.quote_failures, *others), now.wall_ns // MILLISECOND_NS)

    def scored(self, event: ScoreCommitted, now: Now) -> None:
        """Add a committed feedback score, or a correction of one, to its agent's record."""
        score, record = event.score, self.of(event.skill, event.version, event.score.agent)
        track, who = record.track(score.category), _hash(score.principal)
        if event.previous is None:
            record.own.clocks.tick(SCORED, now.wall_ns // MILLISECOND_NS)
            track.scored(who, score.confidence / MILLION, score.value / MILLION, record.moment(now))
        else:
            change = (score.value - event.previous) / MILLION
            track.rescored(who, change, score.wall_ms, score.tick, record.moment(now))
        self._changed(record, now)

    def _changed(self, record: Record, now: Now) -> None:
        self.revision += 1
        self._write_soon(record, URGENT_NS, now)

    # Sharing.

    def _write_soon(self, record: Record, pause_ns: int, now: Now) -> None:
        if self._board is not None:
            self._unwritten[record] = None
            since = now.monotonic_ns if pause_ns == WRITE_NS else self._written_at
            pauses = min(1 + len(self._catalogue.members) // MEMBERS_PER_PAUSE, PAUSES_LIMIT)
            self.due = min(self.due, max(now.monotonic_ns, since + pauses * pause_ns))

    def rewrite(self, keys: tuple[str, ...], now: Now) -> None:
        """Schedule another write of the agents' statistics that the blackboard has refused."""
        for key in keys:
            if (record := self._by_prefix.get(key.removesuffix(self._me))) is not None:
                self._write_soon(record, WRITE_NS, now)

    def wake(self, now: Now) -> None:
        """Write a batch of this leader's changed statistics on agents to the blackboard."""
        if now.monotonic_ns < self.due:
            return
        shares: list[tuple[str, bytes]] = []
        size = 0
        while self._unwritten and len(shares) < BATCH and size < BATCH_BYTES:
            del self._unwritten[record := next(iter(self._unwritten))]
            shares.append((record.prefix + self._me, record.encoded()))
            size += len(shares[-1][1])
        self._outbox.emit(SharesChanged(tuple(shares)))
        self._written_at = now.monotonic_ns
        self.due = now.monotonic_ns + URGENT_NS if self._unwritten else NEVER

    def views(self, skill: str, after: str, limit: int, now: Now) -> tuple[list[RecordView], str]:
        """Return a page of the records of `skill`, or of all skills if that is empty.

        The second value is the `after` of the next page, or an empty string after the last page.
        """
        prefix = _prefix_of(skill) if skill else RECORDS_PREFIX
        shares = self._shares(prefix, after, limit)
        last = shares[-1][0].rpartition("/")[0] + "/\x7f" if len(shares) == limit else ""
        keys = {(it.skill, it.version, it.agent): None for _, it in shares if it is not None}
        if not last:  # Some may not be on the blackboard yet.
            unshared = self._records.values() if self._board is None else self._unwritten
            keys |= {(it.own.skill, it.own.version, it.own.agent): None for it in unshared}
        views = []
        for key in [key for key in keys if skill in ("", key[0])]:
            record = self.of(*key)
            at, shares_of = record.moment(now), (record.own, *record.others.values())
            for category in dict.fromkeys([name for each in shares_of for name in each.tracks]):
                if (track := record.whole(category, at)) is not None:
                    views.append(RecordView(*key, category, track.totals, track.read(at)))
        return views, last


def reading_for(principal: str, reading: Reading) -> Reading:
    """Return the estimates of an agent's performance that apply to one principal's task.

    They leave out the failures that another principal's inputs may have caused.
    """
    if (excuse := reading.excuse) is None or excuse.principal == _hash(principal):
        return reading
    return reading._replace(correction=excuse.correction, availability=excuse.availability)


def _tracks(record: Record, peer: bytes, claim: Claim) -> tuple[Track, Track]:
    return record.track(claim.category), record.host_track((peer, claim.seller), claim.category)


def _hash(principal: str) -> int:
    return crc32(principal.encode())


def _digest(names: object) -> str:
    return blake2b(encode(names), digest_size=8).hexdigest()


def _prefix_of(skill: str) -> str:
    return f"{RECORDS_PREFIX}{_digest(skill)}/"
