"""One holder of a shard: a member of a Raft group, whose leader is the shard's custodian.

    follower     it has a leader, or waits for one
    asking       it asks the others whether they would vote for it (pre-vote)
    candidate    it asks for votes in a term of its own
    leader       it takes entries, and has them counted

Sections are those of Ongaro's thesis (2014). It deviates where a disk may have forgotten what it
held: see `_has_won` and `_judge`. A member remembers all that it wrote since its *life* began; a
wiped disk, or one that lost something, begins a new one. Its answers name the life, so that what
an earlier life acknowledged is not counted once a newer one was heard.

Invariants:
    few-voters: a group has three voters at most; see `parameters.VOTERS_LIMIT`.
    counted-is-kept: no entry that counts is replaced, and none counts that is not here.
    leader-knows-all: a leader knows something of each other member, and of nobody else.
"""

import random
from collections.abc import Container, Iterator
from typing import assert_never

import msgspec

from protocols.custody.log import (
    Log,
    encode_state,
    entries_of,
    is_state,
    members_entry,
    pieces,
)
from protocols.custody.messages import (
    BLANK,
    Append,
    Appended,
    AskVote,
    DiskJudged,
    Entry,
    Members,
    PartTaken,
    Replaced,
    SnapshotPart,
    TimeoutNow,
    Vote,
)
from protocols.custody.parameters import (
    BATCH_BYTES,
    CLOCK_LIMIT_NS,
    CLOCK_NS,
    LATE_NS,
    LEAP_LIMIT,
    PIECE_BYTES,
    QUICK_NS,
    QUICK_TRIES,
    VOTERS_LIMIT,
    CustodyParameters,
)
from protocols.custody.progress import LONG_AGO, Progress
from protocols.custody.records import (
    ClockRecord,
    DoubtRecord,
    EntriesRecord,
    GroupRecord,
    PartRecord,
    SnapshotRecord,
    TermRecord,
)
from protocols.errors import StorageCorrupt
from protocols.machine import NEVER, Instant, Now
from protocols.outbox import Outbox

LATE_LIMIT = 4
"""So many heartbeats in a row must say that the shard's clock was put back."""
FOLLOWER, ASKING, CANDIDATE, LEADER = "follower", "asking", "candidate", "leader"
NOBODY = b""

Heard = (
    Append | Appended | AskVote | Vote | SnapshotPart | PartTaken | TimeoutNow | DiskJudged
    | Replaced
)  # fmt: skip
GroupRecords = TermRecord | EntriesRecord | PartRecord | SnapshotRecord | DoubtRecord | ClockRecord


class Group:
    """One member of one group.

    Attributes:
        shard, founded: which group.
        role, term: see the module.
        leader: who leads in this term, as far as is known.
        log: what this member has.
        counted: up to which index entries count.
        life: since when this member's disk remembers.
        is_doubtful: whether it may have forgotten something, and nobody has judged it since.
        is_leaving: whether it asks to be replaced.
        others: a leader's knowledge of the other members.
        ahead_ns: how far the shard's clock, that of its own peer, is ahead of the one here.
    """

    def __init__(
        self, me: bytes, first: GroupRecord, parameters: CustodyParameters, out: Outbox,
        rng: random.Random, outcasts: Container[bytes] = (),
    ) -> None:  # fmt: skip
        """A member that has nothing yet; `outcasts` are those that were revoked."""
        self._me = me
        self._parameters = parameters
        self._out = out
        self._rng = rng
        self._outcasts = outcasts
        self.shard, self.founded = first.shard, first.founded
        self.role = FOLLOWER
        self.term = 0
        self.leader = NOBODY
        self.log = Log(first.members)
        self.counted = 0
        self.life, self.is_doubtful = first.life, first.is_doubtful
        self.is_leaving = False
        self.others: dict[bytes, Progress] = {}
        self.ahead_ns = 0
        self._vote = NOBODY
        self._votes: dict[bytes, bool] = {}
        """Who has voted for this candidate, and whether that one's disk is sound."""
        self._heard: Instant = LONG_AGO
        self._campaign_at: Instant = NEVER
        self._patience = parameters.election_ns
        self._late_at: Instant = NEVER
        """When holders are told that have heard nothing of the newest entries yet."""
        self._quick_tries = 0
        self._begun = 0
        self._round = 0
        self._says_ns = 0
        self._late = LATE_LIMIT - 1  # what is heard first is believed
        self._handing: tuple[bytes, Instant] | None = None
        self._former: tuple[bytes, ...] = ()
        self._shown: tuple[int, bytes] | None = None
        self._parts = bytearray()
        self._parts_of = (0, 0)

    # What others may know of it.

    @property
    def members(self) -> Members:
        """Who holds the shard."""
        return self.log.members

    @property
    def is_keeping(self) -> bool:
        """Whether it is the custodian: it leads, and what came before counts."""
        return (
            self.role == LEADER
            and self.counted >= self._begun
            and self.members.is_open
            and self._handing is None
        )

    @property
    def custodian(self) -> bytes:
        """Who is the custodian in this term, as far as this member can tell by itself."""
        if self.role == LEADER:
            return self._me if self.is_keeping else NOBODY
        return self.leader if self.log.term_at(self.counted) == self.term else NOBODY

    @property
    def standing(self) -> tuple[object, ...]:
        """All that others may be told of it: as long as this is the same, there is no news."""
        about = self.copies if self.role == LEADER else self.log.term_at(self.counted)
        is_keeping = self.is_keeping and self.counted >= self.log.members_since
        return self.term, self.role, self.leader, self.log.members_since, about, is_keeping

    @property
    def may_change(self) -> bool:
        """Whether the members may change: one at a time, after an entry of this term (2015)."""
        return (
            self.role == LEADER
            and self.counted >= self._begun
            and self.counted >= self.log.members_since
            and self._handing is None
        )

    @property
    def copies(self) -> int:
        """How many voters have all that counts, the leader included: of three, one may be lost."""
        voters = (each for peer, each in self.others.items() if peer in self.members.voters)
        return 1 + sum(each.current_since is not None and not each.is_doubtful for each in voters)

    @property
    def may_hold(self) -> bool:
        """Whether a custodian may have written anything: it does once an open group counts."""
        log = self.log
        is_open = self._committed_members().is_open
        return is_open or (self.members.is_open and log.last > log.members_since)

    def _committed_members(self) -> Members:
        # After a restart it is not known what counts; the change before the newest one does.
        return self.log.members_at(max(self.counted, self.log.members_since - 1))

    @property
    def departing(self) -> tuple[bytes, ...]:
        """The third voter, as long as its removal is not known here to be committed."""
        return self._removed_since(self._committed_members())

    @property
    def ends_with_removal(self) -> bool:
        """Whether the newest change removed the third voter, so a restart makes it `departing`."""
        log = self.log
        return bool(self._removed_since(log.members_at(max(log.base, log.members_since - 1))))

    def _removed_since(self, before: Members) -> tuple[bytes, ...]:
        voters = self.members.voters
        removed = [peer for peer in before.voters if peer not in voters] if len(voters) == 2 else []
        return tuple(peer for peer in removed if peer not in self._outcasts)

    def is_contradicted(self, said: Append | SnapshotPart) -> bool:
        """Whether the leader of a newer term has an entry in the place of one that counts here."""
        if isinstance(said, Append):
            index, term = said.before, said.before_term
            overlap = said.entries[: max(0, self.counted - index)]
            term = overlap[-1].term if overlap else term
        else:
            index, term = said.index, said.index_term
        is_newer = index <= self.counted and term > (self.log.term_at(self.counted) or 0)
        return is_newer and self.counted > 0 and said.term >= max(self.term, term)

    def records(self) -> tuple[bytes, ...]:
        """What custodians wrote, as far as it counts."""
        return self.log.records(self.counted)

    # What its peer asks of it.

    def start(self, now: Now) -> None:
        """Begins after a restart, or as a new member; a lone member leads at once."""
        if self.members.voters == (self._me,):
            self._stand(now)
        else:
            self._wait(now.monotonic_ns)

    def index_after(self, data: bytes) -> int:
        """The index under which it counts what is written next."""
        return self.log.last + len(pieces(data))

    def write(self, data: bytes, now: Now) -> None:
        """Leader: takes what its custodian wrote."""
        assert self.role == LEADER, "only a leader takes entries"
        self._append(entries_of(self.term, data), now, may_wait=True)

    def change_members(self, members: Members, now: Now) -> None:
        """Leader: others hold the shard from here on; see `may_change` (4.1)."""
        assert self.may_change, "one change at a time"
        before = self.members
        assert len({*before.voters} ^ {*members.voters}) <= 1, "one vote at a time"
        self._former = tuple(peer for peer in before.all if peer not in members.all)
        self._append([members_entry(self.term, members)], now)

    def show(self, index: int, records: tuple[bytes, ...], now: Now) -> None:
        """Leader: this is the shard's state after `index`; the log begins there once it counts."""
        self._shown = index, encode_state(records)
        self._cut(now)

    @property
    def is_long(self) -> bool:
        """Whether the log is long enough for a snapshot, and none is awaited."""
        least = max(self._parameters.log_bytes, 2 * len(self.log.state))
        return self._shown is None and self.log.size > least

    def hand_over(self, to: bytes, now: Now) -> None:
        """Leader: another member takes over as soon as it has everything (3.10)."""
        assert self.role == LEADER, "only a leader hands over"
        self._handing = to, now.monotonic_ns + self._parameters.election_ns
        self._feed_all(now)

    def peer_gone(self, peer: bytes, now: Now) -> None:
        """A member's process is gone, or gossip holds it dead."""
        if self.role == LEADER:
            progress = self.others.get(peer)
            if progress is not None:
                progress.is_gone = True
                progress.current_since = None
                if not self._has_quorum(now):
                    self._follow(self.term, NOBODY, now)
                self._feed_all(now)

    def leader_gone(self, delay: Instant, now: Now) -> None:
        """The leader's process is gone for certain: there is no need to wait for its silence."""
        if self.role == FOLLOWER and self.leader:
            self.leader = NOBODY
            self._quick_tries = QUICK_TRIES
            self._campaign_at = now.monotonic_ns + delay

    def peer_back(self, peer: bytes, now: Now) -> None:
        """A member can be reached again: it hears at once what it missed."""
        if self.role == LEADER:
            progress = self.others.get(peer)
            if progress is not None:
                progress.back_off(progress.match)
                self._feed_all(now)
        elif not self.leader and peer in self.members.voters and self.role != CANDIDATE:
            # The shard's own peer first.
            delay = 0 if self._me == self.shard else self._random(QUICK_NS)
            self._quick_tries = QUICK_TRIES
            self._campaign_at = min(self._campaign_at, now.monotonic_ns + delay)

    def report(self, leader: bytes) -> None:
        """Tells a leader that this member is still there: it may have been replaced."""
        self._answer(leader, 0, 0)

    def outvoted(self, term: int, now: Now) -> None:
        """Others have a newer term."""
        self._follow(term, NOBODY, now)

    def retire(self, now: Now) -> None:
        """It is a member no more."""
        self._follow(self.term, NOBODY, now)

    def doubt(self, now: Now) -> None:
        """Its disk may have forgotten something: a new life begins."""
        self.life = max(self.life + 1, now.wall_ns)
        self.is_doubtful = True
        self._out.persist(DoubtRecord(self.shard, self.life, True), sync=True)
        if self.role != FOLLOWER:
            self._follow(self.term, NOBODY, now)

    # Time.

    def deadline(self) -> Instant:
        """When it campaigns, or tells holders what has waited; it beats with all of its peer."""
        return min(self._campaign_at, self._late_at)

    def wake(self, now: Now) -> None:
        """Does what is due."""
        if now.monotonic_ns >= self._campaign_at:
            self._campaign(now)
        if now.monotonic_ns >= self._late_at:
            self._feed_all(now)

    def beat(self, now: Now) -> None:
        """Leader: a heartbeat to all, unless a majority has been silent for too long (6.2)."""
        if self.role != LEADER:
            return
        has_failed = self._handing is not None and now.monotonic_ns >= self._handing[1]
        if has_failed or not self._has_quorum(now):
            self._follow(self.term, NOBODY, now)
            return
        self._mind_silence(now)
        self._beat(now)

    def _mind_silence(self, now: Now) -> None:
        silent_since = now.monotonic_ns - self._parameters.election_ns
        for progress in self.others.values():
            if not progress.is_heard(silent_since):
                progress.current_since = None

    def _beat(self, now: Now) -> None:
        self._round += 1
        for progress in self.others.values():
            progress.beat(now.monotonic_ns)
        self._feed_all(now, is_beat=True)

    def _has_quorum(self, now: Now) -> bool:
        since = now.monotonic_ns - self._parameters.election_ns
        return self._is_majority(
            peer == self._me or self.others[peer].is_heard(since) for peer in self.members.voters
        )

    def _is_majority(self, agreeing: Iterator[bool]) -> bool:
        return 2 * sum(agreeing) > len(self.members.voters)

    # Messages.

    def receive(self, link: bytes, message: Heard, now: Now) -> None:
        """Takes what another holder says."""
        match message:
            case Append():
                self._on_append(link, message, now)
            case Appended():
                self._on_appended(link, message, now)
            case AskVote():
                self._on_ask_vote(link, message, now)
            case Vote():
                self._on_vote(link, message, now)
            case SnapshotPart():
                self._on_part(link, message, now)
            case PartTaken():
                self._on_part_taken(link, message, now)
            case TimeoutNow():
                if message.term == self.term and link == self.leader:
                    self._stand(now, is_handed=True)
            case DiskJudged():
                self._on_judged(link, message, now)
            case Replaced():
                pass  # the peer's business: see `custody.py`
            case _:
                assert_never(message)

    # Elections (3.4, 9.6).

    def _wait(self, now: Instant) -> None:
        """Sets when it campaigns, if nobody leads until then."""
        if self._me not in self.members.voters:
            self._campaign_at = NEVER
        elif self._quick_tries:
            self._quick_tries -= 1
            self._campaign_at = now + self._random(QUICK_NS)
        else:
            self._patience = self._random(self._parameters.election_ns)
            self._campaign_at = now + self._patience

    def _random(self, least: int) -> int:
        return least + self._rng.randrange(least)

    def _follow(self, term: int, leader: bytes, now: Now) -> None:
        """Another leads, or nobody."""
        if term > self.term:
            self._set_term(term, NOBODY)
        if self.role == LEADER:
            self.others.clear()
            self._handing = self._shown = None
            self._late_at = NEVER
        self.role = FOLLOWER
        self.leader = leader
        if leader:
            self._heard = now.monotonic_ns
            self._quick_tries = 0
        self._wait(now.monotonic_ns)

    def _set_term(self, term: int, vote: bytes) -> None:
        self.term, self._vote = term, vote
        self._out.persist(TermRecord(self.shard, term, vote), sync=True)

    def _campaign(self, now: Now) -> None:
        """Asks whether the others would vote: without a majority no term is begun (9.6)."""
        if self._me not in self.members.voters:
            self._wait(now.monotonic_ns)
        elif self._all_together() == (self._me,):
            self._stand(now)
        else:
            self.role, self.leader = ASKING, NOBODY
            self._ask_votes(self.term + 1, now, is_trial=True)

    def _stand(self, now: Now, is_handed: bool = False) -> None:
        """Stands for election in a new term."""
        if self._me not in self.members.voters:
            return
        self.role, self.leader = CANDIDATE, NOBODY
        self._set_term(self.term + 1, self._me)
        self._ask_votes(self.term, now, is_trial=False, is_handed=is_handed)

    def _ask_votes(self, term: int, now: Now, *, is_trial: bool, is_handed: bool = False) -> None:
        self._wait(now.monotonic_ns)
        self._votes = {self._me: not self.is_doubtful}
        log = self.log
        ask = AskVote(
            self.shard, self.founded, term, log.last, log.last_term, self.life, is_trial, is_handed
        )
        for peer in self.members.voters:
            if peer != self._me:
                self._out.send(peer, ask)
        for peer in self._may_have_votes():
            self._out.send(peer, msgspec.structs.replace(ask, is_for_newcomer=True))
        self._count_votes(now)

    def _on_ask_vote(self, link: bytes, ask: AskVote, now: Now) -> None:
        if self._is_led(link, now) and not ask.is_handed:
            if self.role == LEADER and link not in self.others:
                self.dismiss(link)
            return
        if not ask.is_trial and ask.term > self.term:
            self._follow(ask.term, NOBODY, now)
        has_all = (ask.last_term, ask.last) >= (self.log.last_term, self.log.last)
        if ask.is_for_newcomer and self._me not in self.members.voters:
            has_all = True  # nothing has counted by its word, and it cannot stand itself
        if ask.is_trial:
            is_given = has_all and ask.term > self.term
        else:
            is_given = has_all and ask.term == self.term and self._vote in (NOBODY, link)
            if is_given:
                self._set_term(self.term, link)
                self._wait(now.monotonic_ns)
        term = ask.term if is_given else self.term
        vote = Vote(
            self.shard, self.founded, term, ask.life, ask.is_trial, is_given, self.is_doubtful
        )
        self._out.send(link, vote)
        if not has_all and self.role == FOLLOWER and not self.leader:
            self._campaign_at = min(self._campaign_at, now.monotonic_ns)  # it is the better one

    def _is_led(self, link: bytes, now: Now) -> bool:
        """Whether there is a leader that others hear, so that whoever asks for votes does not."""
        if self.role == LEADER:
            return self._has_quorum(now)
        is_heard = now.monotonic_ns < self._heard + self._parameters.election_ns
        return self.leader not in (NOBODY, link) and is_heard

    def _on_vote(self, link: bytes, vote: Vote, now: Now) -> None:
        if not vote.is_given:
            if vote.term > self.term:
                self._follow(vote.term, NOBODY, now)
            return
        if self.role == ASKING:
            is_asked = vote.is_trial and vote.term == self.term + 1
        else:
            is_asked = self.role == CANDIDATE and not vote.is_trial and vote.term == self.term
        if is_asked and vote.life == self.life:
            self._votes[link] = not vote.is_doubtful
            self._count_votes(now)

    def _count_votes(self, now: Now) -> None:
        if self._has_won():
            if self.role == ASKING:
                self._stand(now)
            else:
                self._lead(now)

    def _has_won(self) -> bool:
        """A majority that remembers has voted, or all: these have whatever any two ever had.

        Who was revoked never votes again. What only such members had is lost with them.
        """
        return self._has_majority() or all(peer in self._votes for peer in self._all_together())

    def _all_together(self) -> tuple[bytes, ...]:
        return (*self._remaining(), *self._may_have_votes())

    def _may_have_votes(self) -> tuple[bytes, ...]:
        """The peers with which the other of two voters may have formed a majority.

        A newcomer may have been given its vote since. A voter that was removed can still be
        elected by a member that never received the removal.
        """
        learners = self.members.learners if len(self.members.voters) == 2 else ()
        return (*(peer for peer in learners if peer not in self._outcasts), *self.departing)

    def _has_majority(self) -> bool:
        return self._is_majority(self._votes.get(peer, False) for peer in self.members.voters)

    def _remaining(self) -> tuple[bytes, ...]:
        """The voters that were not revoked."""
        return tuple(peer for peer in self.members.voters if peer not in self._outcasts)

    def _lead(self, now: Now) -> None:
        self.role, self.leader = LEADER, self._me
        self._campaign_at = NEVER
        self._quick_tries = 0
        self._round = 0
        self._handing = self._shown = None
        self._former = ()
        self._parts.clear()
        if self.is_doubtful:
            self._be_sound()  # whoever voted has nothing that this member lacks
        self._begun = self.log.last + 1
        entries = [Entry(self.term, BLANK)]
        remaining = self._remaining()
        if remaining != self.members.voters and not self._has_majority():
            # All that are left have voted, and without a majority of the old ones nothing counts.
            entries.append(members_entry(self.term, Members(remaining, (), self.members.is_open)))
        self._append(entries, now)

    # The leader's log (3.5).

    def _append(self, entries: list[Entry], now: Now, may_wait: bool = False) -> None:
        self._put(self.log.last, tuple(entries))
        self._meet_members(now.monotonic_ns)
        self._count(now)
        self._feed_all(now, may_wait=may_wait)

    def _put(self, before: int, entries: tuple[Entry, ...]) -> None:
        self.log.append(before, entries)
        # No power cut takes from a peer who holds its shard: it would not know whom to believe.
        sync = self._me == self.shard and self.log.members_since > before and self.members.is_open
        self._out.persist(EntriesRecord(self.shard, before, entries), sync=sync)

    def _meet_members(self, now: Instant) -> None:
        """Begins to know those that are new, and forgets those that are members no more."""
        members = self.members.all
        for peer in members:
            if peer != self._me and peer not in self.others:
                self.others[peer] = Progress(self.log.last, self.log.base, now)
        for peer in [peer for peer in self.others if peer not in members]:
            del self.others[peer]

    def _feed_all(self, now: Now, is_beat: bool = False, may_wait: bool = False) -> None:
        """Sends each other member what it lacks; those that lack the same get one message."""
        made: dict[tuple[int, bool], Append] = {}
        self._says_ns = max(now.wall_ns + self.ahead_ns, 1) if is_beat else 0
        if not may_wait:
            self._late_at = NEVER
        for peer, progress in self.others.items():
            if not may_wait or not self._may_wait(peer, progress, now.monotonic_ns):
                self._feed(peer, progress, made, now.monotonic_ns, is_beat)
        self._says_ns = 0

    def _may_wait(self, peer: bytes, progress: Progress, now: Instant) -> bool:
        """Whether a holder may hear of new entries later: another one has them counted."""
        if progress.current_since is None or progress.is_probing or self._handing is not None:
            return False
        if 2 * self.log.bytes_between(progress.next - 1, self.log.last) > BATCH_BYTES:
            return False
        first = next((each for each in self.members.voters if self._is_quick(each)), peer)
        if first != peer and progress.next <= self.log.last:
            self._late_at = min(self._late_at, now + LATE_NS)
        return first != peer

    def _is_quick(self, peer: bytes) -> bool:
        """Whether a voter can be counted on to answer at once."""
        progress = self.others.get(peer)
        return (
            progress is not None
            and progress.current_since is not None
            and progress.waits_since is None
            and not progress.is_gone
        )

    def _feed(
        self, peer: bytes, progress: Progress, made: dict[tuple[int, bool], Append],
        now: Instant, is_beat: bool = False,
    ) -> None:  # fmt: skip
        log = self.log
        has_all = progress.next > log.last and progress.base == log.base
        if has_all and not (is_beat or progress.is_probing or self._handing):
            return
        if progress.base < log.base:
            self._feed_state(peer, progress, now)
        while progress.next > log.base and self._may_feed(progress):
            if progress.next > log.last and not is_beat and not progress.is_probing:
                break
            append = self._made(made, progress.next - 1, has_entries=True)
            is_beat = False
            self._out.send(peer, append)
            if append.entries or progress.is_probing:
                size = sum(len(entry.data) for entry in append.entries)
                progress.sent(len(append.entries), size > BATCH_BYTES, now)
            if not append.entries:
                break
        if is_beat:
            # What is long may still be under way: until it has come, nothing that rests on it is.
            is_known = progress.waits_since is None and progress.next > log.base
            before = progress.next - 1 if is_known else 0
            self._out.send(peer, self._made(made, before, has_entries=False))
        # A refused connection reports the peer as gone again, so sending to it would loop.
        is_successor = self._handing is not None and self._handing[0] == peer
        if is_successor and progress.match == log.last and not progress.is_gone:
            self._out.send(peer, TimeoutNow(self.shard, self.founded, self.term))

    def _may_feed(self, progress: Progress) -> bool:
        log = self.log
        after = max(progress.match, log.base)
        sent = max(progress.next - 1, after)
        return progress.may_take(log.bytes_between(after, sent), log.bytes_between(sent, log.last))

    def _made(self, made: dict[tuple[int, bool], Append], before: int, has_entries: bool) -> Append:
        append = made.get((before, has_entries))
        if append is None:
            term = self.log.term_at(before) or 0
            entries = self.log.batch(before) if has_entries else ()
            append = made[before, has_entries] = Append(
                self.shard, self.founded, self.term, before, term, self.counted, self._round,
                entries, self._says_ns,
            )  # fmt: skip
        return append

    def _on_appended(self, link: bytes, answer: Appended, now: Now) -> None:
        progress = self.others.get(link)
        if self.role == LEADER and progress is None:
            self.dismiss(link)
            return
        if answer.term > self.term:
            self._follow(answer.term, NOBODY, now)
            return
        if progress is None or answer.term < self.term:
            return
        is_possible = max(answer.last, answer.base) <= self.log.last and answer.round <= self._round
        if not is_possible or not progress.hear(answer, now.monotonic_ns):
            return
        if not answer.is_refused:
            progress.matched(answer.last, answer.round)
            self._count(now)
        elif progress.has_forgotten(answer):
            progress.forget()
            self._judge_disk(link, progress, is_sound=False)
        elif answer.last < progress.next - 1:
            last = self.log.back_off(answer.last, answer.last_term)
            progress.back_off(max(last, answer.base))
        is_current = progress.match >= self.counted and not answer.is_refused
        if is_current and progress.current_since is None:
            progress.current_since = now.monotonic_ns
        self._mind_doubts(now)
        if not self._may_wait(link, progress, now.monotonic_ns):
            self._feed(link, progress, {}, now.monotonic_ns)

    def dismiss(self, peer: bytes) -> None:
        """Leader: tells a peer that it is a member no more, once that counts."""
        if self.role == LEADER and self.counted >= max(self.log.members_since, self._begun):
            self._out.send(peer, Replaced(self.shard, self.founded, self.term))

    def _count(self, now: Now) -> None:
        """Counts what a majority has, and of this term: the rest counts with it (3.6.2)."""
        has = [self._has(peer) for peer in self.members.voters]
        if not has:
            return
        index = sorted(has, reverse=True)[len(has) // 2]
        # Nothing counts by the word of a member that does not know yet that it has a vote.
        is_news = index > self.counted and index >= self.log.members_since
        if is_news and self.log.term_at(index) == self.term:
            self.counted = index
            for peer in self._former:
                self.dismiss(peer)
            self._former = ()
            self._cut(now)

    def _has(self, peer: bytes) -> int:
        return self.log.last if peer == self._me else self.others[peer].match

    # A holder's log (3.5).

    def _on_append(self, link: bytes, append: Append, now: Now) -> None:
        if not self._hear_leader(link, append.term, now):
            self._answer(link, append.round, 0, is_refused=True)
            return
        ahead_ns = append.wall_ns - now.wall_ns
        if append.wall_ns and self._me != self.shard and abs(ahead_ns) < CLOCK_LIMIT_NS:
            self._set_clock(ahead_ns)
        before, entries, log = append.before, append.entries, self.log
        if before < log.base:  # what its snapshot stands for is the same in every log
            entries = entries[log.base - before :]
            before = log.base
        elif log.term_at(before) != append.before_term:
            last = log.back_off(min(before - 1, log.last), append.before_term)
            self._answer(link, append.round, max(last, self.counted), is_refused=True)
            return
        if entries and not self._take_entries(link, before, entries):
            return
        last = before + len(entries)
        self.counted = max(self.counted, min(append.counted, last))
        self._answer(link, append.round, last)

    def _set_clock(self, ahead_ns: int) -> None:
        """Keeps the shard's clock, which a message that was under way for long may not put back."""
        is_same = abs(ahead_ns - self.ahead_ns) < CLOCK_NS
        self._late = 0 if is_same or ahead_ns > self.ahead_ns else self._late + 1
        if not is_same and self._late in (0, LATE_LIMIT):
            self.ahead_ns, self._late = ahead_ns, 0
            self._out.persist(ClockRecord(self.shard, ahead_ns))

    def _take_entries(self, link: bytes, before: int, entries: tuple[Entry, ...]) -> bool:
        """Writes those that it does not have; False where it may not."""
        log = self.log
        known = 0
        while known < len(entries) and log.term_at(before + known + 1) == entries[known].term:
            known += 1
        if known == len(entries):
            return True
        terms = [log.term_at(before) or 0, *(entry.term for entry in entries), self.term]
        if terms != sorted(terms):
            self._out.blame(link, "a custodian that goes back in time")
            return False
        if before + known < self.counted:
            return False  # it may lead from an older copy of its disk, and know no better
        if log.size + len(log.state) + PIECE_BYTES > self._parameters.shard_bytes:
            return False
        members_since = log.members_since
        self._put(before + known, entries[known:])
        if log.members_since != members_since:
            self._wait(self._heard)
        return True

    def _hear_leader(self, link: bytes, term: int, now: Now) -> bool:
        """Whether this comes from the leader of the newest term; it is followed from now on."""
        if term == self.term and self.role == FOLLOWER and self.leader == link:
            self._heard = now.monotonic_ns
            if self._campaign_at < NEVER:
                self._campaign_at = self._heard + self._patience
            return True
        if term < self.term or (term == self.term and self.role == LEADER):
            return False
        self._follow(term, link, now)
        return True

    def _answer(self, link: bytes, heartbeat: int, last: int, *, is_refused: bool = False) -> None:
        last_term = (self.log.term_at(last) or 0) if is_refused else 0
        answer = Appended(
            self.shard, self.founded, self.term, heartbeat, last, last_term, is_refused,
            self.log.base, self.life, self.is_doubtful, self.is_leaving,
        )  # fmt: skip
        self._out.send(link, answer)

    # Snapshots (5.1.3: the leader's, for all).

    def _cut(self, now: Now) -> None:
        """Begins the log anew where the state was shown, once all that it rests on counts."""
        if self._shown is None or self._shown[0] > self.counted:
            return
        index, state = self._shown
        self._shown = None
        if index <= self.log.base:
            return
        term = self.log.term_at(index)
        assert term is not None, "what counts is here"
        for offset, piece in self._pieces(state):
            self._out.persist(PartRecord(self.shard, offset, piece))
        self._put_snapshot(index, term, self.log.members_at(index), state)
        self._feed_all(now)

    def _pieces(self, state: bytes) -> Iterator[tuple[int, bytes]]:
        return ((at * PIECE_BYTES, piece) for at, piece in enumerate(pieces(state)))

    def _put_snapshot(self, index: int, term: int, members: Members, state: bytes) -> None:
        self.log.put_snapshot(index, term, members, state)
        self.counted = max(self.counted, index)
        self._out.persist(SnapshotRecord(self.shard, index, term, members))

    def _feed_state(self, peer: bytes, progress: Progress, now: Instant, offset: int = 0) -> None:
        log = self.log
        if not progress.may_take_part(log.base, now):
            return
        progress.part_sent(log.base, now)
        part = SnapshotPart(
            self.shard, self.founded, self.term, log.base, log.base_term, log.members_at(log.base),
            offset, len(log.state), log.state[offset : offset + PIECE_BYTES],
        )  # fmt: skip
        self._out.send(peer, part)

    def _on_part(self, link: bytes, part: SnapshotPart, now: Now) -> None:
        if not self._hear_leader(link, part.term, now):
            self._answer(link, 0, 0, is_refused=True)
            return
        if part.index > self.log.base:
            if (part.index, part.size) != self._parts_of or part.offset == 0:
                self._parts_of = part.index, part.size
                self._parts.clear()
            self._take_part(link, part)
        taken = part.size if part.index <= self.log.base else len(self._parts)
        self._out.send(link, PartTaken(self.shard, self.founded, self.term, part.index, taken))

    def _take_part(self, link: bytes, part: SnapshotPart) -> None:
        is_next = part.offset == len(self._parts)
        end = part.offset + len(part.data)
        is_other = self.log.term_at(part.index) != part.index_term
        is_impossible = part.index_term > part.term or part.index > self.log.last + LEAP_LIMIT
        if is_impossible or (part.index <= self.counted and is_other):
            self._out.blame(link, "a snapshot that replaces what counts, or is of the future")
            return
        if not is_next or end > part.size or part.size > self._parameters.shard_bytes:
            return
        self._parts += part.data
        self._out.persist(PartRecord(self.shard, part.offset, part.data))
        if end < part.size:
            return
        state = bytes(self._parts)
        self._parts.clear()
        if is_state(state):
            self._put_snapshot(part.index, part.index_term, part.members, state)
            self._wait(self._heard)
        else:
            self._out.blame(link, "a snapshot that is none")

    def _on_part_taken(self, link: bytes, taken: PartTaken, now: Now) -> None:
        progress = self.others.get(link)
        log = self.log
        if progress is None or taken.term != self.term or taken.index != log.base:
            return
        progress.part_taken(now.monotonic_ns)
        if taken.offset >= len(log.state):
            progress.has_snapshot(log.base)
            self._count(now)
            self._feed_all(now)
        else:
            self._feed_state(link, progress, now.monotonic_ns, taken.offset)

    # Disks that may have forgotten.

    def _mind_doubts(self, now: Now) -> None:
        """Tells those that have all that counts, once it is certain that this peer still leads.

        Whoever led after it, and whatever counted there, a majority would know of it. That is
        asked by a heartbeat that leaves after the doubtful one was heard.
        """
        is_new = False
        for peer, progress in self.others.items():
            if not progress.is_doubtful:
                continue
            if not progress.doubted_in:
                progress.doubted_in = self._round + 1
                is_new = True
            elif self._is_confirmed(peer, progress.doubted_in) and self._has_all(progress):
                progress.doubted_in = self._round + 1  # told again if this is lost
                self._judge_disk(peer, progress, is_sound=True)
        if is_new:
            self._beat(now)

    def _has_all(self, progress: Progress) -> bool:
        return self.counted >= self._begun and progress.match >= self.counted

    def _is_confirmed(self, doubtful: bytes, heartbeat: int) -> bool:
        """Whether a majority that remembers has answered a heartbeat, or all but the one."""
        others = [peer for peer in self.members.voters if peer not in (self._me, doubtful)]
        has_answered = [peer for peer in others if self.others[peer].round >= heartbeat]
        sound = [peer for peer in has_answered if not self.others[peer].is_doubtful]
        return has_answered == others or self._is_majority(
            peer == self._me or peer in sound for peer in self.members.voters
        )

    def _judge_disk(self, peer: bytes, progress: Progress, *, is_sound: bool) -> None:
        judged = DiskJudged(self.shard, self.founded, self.term, progress.life, is_sound)
        self._out.send(peer, judged)

    def _on_judged(self, link: bytes, judged: DiskJudged, now: Now) -> None:
        if judged.term != self.term or link != self.leader or judged.life != self.life:
            return
        if not judged.is_sound:
            self.doubt(now)
        elif self.is_doubtful:
            self._be_sound()

    def _be_sound(self) -> None:
        self.is_doubtful = False
        self._out.persist(DoubtRecord(self.shard, self.life, False), sync=True)

    # The next life.

    def restore(self, record: GroupRecords) -> None:
        """Takes back what it wrote, in order."""
        match record:
            case TermRecord():
                self.term, self._vote = record.term, record.vote
            case EntriesRecord():
                self.log.append(record.before, record.entries)
            case PartRecord():
                if record.offset > len(self._parts):
                    raise StorageCorrupt("a part of a snapshot that follows none")
                del self._parts[record.offset :]
                self._parts += record.data
            case SnapshotRecord():
                state = bytes(self._parts)
                self._parts.clear()
                if not is_state(state):
                    raise StorageCorrupt("a snapshot that is none")
                self.log.put_snapshot(record.index, record.term, record.members, state)
                self.counted = record.index
            case DoubtRecord():
                self.life, self.is_doubtful = record.life, record.is_doubtful
            case ClockRecord():
                self.ahead_ns = record.ahead_ns
            case _:
                assert_never(record)

    def snapshot(self) -> Iterator[msgspec.Struct]:
        """The records that give the same member again."""
        log = self.log
        members = log.members_at(log.base)
        yield GroupRecord(self.shard, self.founded, self.life, self.is_doubtful, members)
        if self.term:
            yield TermRecord(self.shard, self.term, self._vote)
        if self.ahead_ns:
            yield ClockRecord(self.shard, self.ahead_ns)
        if log.base:
            for offset, piece in self._pieces(log.state):
                yield PartRecord(self.shard, offset, piece)
            yield SnapshotRecord(self.shard, log.base, log.base_term, members)
        for before, entries in log.entries():
            yield EntriesRecord(self.shard, before, entries)
        if self._parts:  # of one that is not whole yet; more may follow
            for offset, piece in self._pieces(bytes(self._parts)):
                yield PartRecord(self.shard, offset, piece)

    def check(self) -> None:
        """Asserts the invariants."""
        assert len(self.members.voters) <= VOTERS_LIMIT, "few-voters"
        assert self.log.base <= self.counted <= self.log.last, "counted-is-kept"
        if self.role == LEADER:
            others = {peer for peer in self.members.all if peer != self._me}
            assert others == self.others.keys(), "leader-knows-all"
        self.log.check()
