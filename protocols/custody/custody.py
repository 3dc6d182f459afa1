"""The custody machine of one peer: the shards that it holds, its own among them.

A *shard* is what the tasks of one peer write, and is named by that peer. It is held by a group
(`raft.py`), whose leader is the shard's custodian: the tasks machine of that peer goes on with it.
The own shard has no group until two others can hold it: nothing is written or awaited for it.

What the tasks machine hears: `CustodyTaken` when this peer is custodian of a shard, with all that
counts; `RecordsCounted` as what it writes counts; `CustodyLost` when another may be custodian.

Invariants:
    one-group-a-shard: a peer is in one group of a shard at most, and in so many in all.
    keeper-leads: whoever the tasks machine knows as custodian leads the group in that term.
"""

import random
from collections import deque
from collections.abc import Container, Iterable, Iterator

import msgspec

from protocols.custody.commands import HandOver
from protocols.custody.holding import Holding
from protocols.custody.known import Known
from protocols.custody.messages import (
    Append,
    AskVote,
    GroupMessage,
    Members,
    Replaced,
    ShardTold,
    SnapshotPart,
    WhoKeeps,
)
from protocols.custody.parameters import (
    LEAP_LIMIT,
    QUICK_NS,
    SHARDS_LIMIT,
    CustodyParameters,
)
from protocols.custody.peers import Peers
from protocols.custody.raft import LEADER, NOBODY, Group, GroupRecords
from protocols.custody.records import (
    DoubtRecord,
    DroppedRecord,
    GroupRecord,
    KnownRecord,
    TermRecord,
)
from protocols.effects import Effect
from protocols.machine import NEVER, Instant, Now
from protocols.outbox import Outbox
from protocols.signals import (
    REVOKED,
    CustodianKnown,
    CustodyLost,
    CustodyTaken,
    DiskDoubted,
    MemberDown,
    MemberSuspected,
    MemberUp,
    RecordsCounted,
    RecordsWritten,
    ShardShown,
    ShardWanted,
    host_of,
)

TOLD_AGAIN = (2, 10)
"""So many heartbeats after a change all members are told again."""
ASKED = 4
"""Members that are asked who holds a shard, where there is nobody to believe alone."""
DELAYS_LIMIT = 3
"""So many heartbeats the own shard waits for a mesh in which members still appear."""
IMPOSSIBLE = "a term that no election can have led to"
ALONE = 0
"""The term of a shard that its own peer keeps alone."""


class ShardView(msgspec.Struct, frozen=True):
    """What is known of a shard, for people.

    Attributes:
        shard: whose tasks.
        custodian: who keeps them; empty while nobody does.
        term: of that custodian; 0 where the shard's own peer keeps it alone.
        holders: who has them on disk.
        copies: how many have all of it.
        why: why they are fewer than wanted; empty where they are not.
    """

    shard: bytes
    custodian: bytes
    term: int
    holders: tuple[bytes, ...]
    copies: int
    why: str = ""


class Keeping:
    """One shard of which this peer is custodian.

    Attributes:
        term: of the custodian.
        is_wanted: whether its state is to be shown, and was not yet.
    """

    def __init__(self, term: int, index: int) -> None:
        """Begins after the entry at `index`."""
        self.term = term
        self.is_wanted = False
        self._newest = (index, 0)
        self._waiting: deque[tuple[int, int]] = deque()

    def written(self, index: int, number: int) -> None:
        """What the custodian wrote under `number` counts with the entry at `index`."""
        self._newest = index, number
        self._waiting.append(self._newest)

    def counted(self, index: int) -> int | None:
        """The newest number that counts now, if any does that did not before."""
        number = None
        while self._waiting and self._waiting[0][0] <= index:
            _, number = self._waiting.popleft()
        return number

    def index_of(self, number: int) -> int | None:
        """Where that was written, if it is the last."""
        return self._newest[0] if self._newest[1] == number else None


class Custody:
    """The custody machine; see the module.

    Attributes:
        known: who keeps which shard.
    """

    def __init__(
        self, me: bytes, parameters: CustodyParameters, rng: random.Random,
        outcasts: Container[bytes] = (),
    ) -> None:  # fmt: skip
        """A peer that holds nothing yet; `outcasts` are those that were revoked, as they come."""
        self._me = me
        self._parameters = parameters
        self._rng = rng
        self._out = Outbox()
        self._outcasts = outcasts
        self._peers = Peers(outcasts)
        self._holding = Holding(me, self._peers, parameters)
        self._groups: dict[bytes, Group] = {}
        self._keeping: dict[bytes, Keeping] = {}
        self.known = Known()
        self._told_since: dict[bytes, int] = {}
        """How many heartbeats ago all members were told of each shard that is kept here."""
        self._asked: dict[bytes, Instant] = {}
        """When others were asked of a shard, so that nobody can have them asked all the time."""
        self._standing: dict[bytes, tuple[object, ...]] = {}
        """How each group stood when others were told of it last."""
        self._delays = 0
        self._tick_at: Instant = NEVER
        self._is_leaving = False
        self._has_restored = False

    # The machine.

    def submit(self, command: msgspec.Struct, now: Now) -> tuple[Effect, ...]:
        """Takes what the peer's other machines tell, and `HandOver`."""
        self._start(now)
        match command:
            case RecordsWritten():
                self._on_written(command, now)
            case ShardShown():
                self._on_shown(command, now)
            case MemberUp():
                self._on_up(command, now)
            case MemberSuspected():
                self._peers.suspected(command.peer)
            case MemberDown():
                self._on_down(command, now)
            case HandOver():
                self._is_leaving = True
                for group in self._groups.values():
                    group.is_leaving = True
                self._mind_all(now)
            case DiskDoubted():
                for group in self._groups.values():
                    group.doubt(now)
                self._mind_all(now)
            case _:
                raise AssertionError(f"custody takes no {type(command).__name__}")
        return self._end(now)

    def receive(
        self, link: bytes, author: bytes, message: msgspec.Struct, now: Now
    ) -> tuple[Effect, ...]:
        """Takes what other holders say, and what members tell of shards."""
        del author
        self._start(now)
        if isinstance(message, ShardTold):
            self._on_told(link, message, now)
        elif isinstance(message, WhoKeeps):
            self._on_question(link, message)
        elif isinstance(message, GroupMessage):
            self._on_group_message(link, message, now)
        return self._end(now)

    def wake(self, now: Now) -> tuple[Effect, ...]:
        """Campaigns and heartbeats that are due."""
        self._start(now)
        for group in tuple(self._groups.values()):
            if group.deadline() > now.monotonic_ns:
                continue
            if self._is_half_founded(group):
                self._drop(group, now)  # it is founded anew, with whoever is there
            else:
                group.wake(now)
                self._conclude(group, now)
        if self._tick_at <= now.monotonic_ns:
            self._tick_at = NEVER
            self._tick(now)
        return self._end(now)

    def deadline(self) -> Instant | None:
        """The next campaign or heartbeat."""
        if self._has_restored:
            return 0
        due = self._tick_at
        for group in self._groups.values():
            due = min(due, group.deadline())
        return due if due < NEVER else None

    def _end(self, now: Now) -> tuple[Effect, ...]:
        if self._tick_at == NEVER and self._wants_tick():
            self._tick_at = now.monotonic_ns + self._parameters.beat_ns
        return self._out.take()

    def _wants_tick(self) -> bool:
        if any(group.role == LEADER for group in self._groups.values()):
            return True
        if self._is_stranded():
            return True
        return self._parameters.holders > 1 and (self._may_found() or bool(self._peers.silent()))

    def _tick(self, now: Now) -> None:
        """Once a second: the heartbeats of all shards that this peer leads, and who holds them."""
        for peer in self._peers.silent():
            if self._peers.beat(peer):
                self._introduce(peer)
        if self._is_stranded():
            self._drop(self._groups[self._me], now)
        elif self._may_found():
            self._found(now)
        for group in tuple(self._groups.values()):
            group.beat(now)
            self._mind(group, now)
        self._tell_again()

    def _tell_again(self) -> None:
        """Says a few times who keeps a shard: some link may have broken meanwhile."""
        for shard in self._keeping:
            beats = self._told_since[shard] = self._told_since[shard] + 1
            known = self.known.of(shard)
            if beats in TOLD_AGAIN and known is not None:
                self._out.broadcast(_told(known))

    # The own shard.

    def _may_found(self) -> bool:
        """Whether the own shard may get a group: others are there, and nobody has one already."""
        return (
            self._parameters.holders > 1
            and self._me not in self._groups
            and not self._is_leaving
            and not self._is_held_elsewhere()
            and len(self._peers.able(NEVER)) >= min(2, self._parameters.holders - 1)
        )

    def _is_held_elsewhere(self) -> bool:
        """Whether somebody knows of another holder of the own shard, who may come back."""
        _, holders = self.known.of_own(self._me)
        return any(peer != self._me and not self._peers.is_gone(peer) for peer in holders)

    def _is_half_founded(self, group: Group) -> bool:
        """Whether the own shard's second voter fell silent before anything could be copied."""
        return (
            group.shard == self._me
            and group.role != LEADER
            and not group.may_hold
            and self.known.of(self._me) is None
        )

    def _is_stranded(self) -> bool:
        """Whether this peer was called into a half-founded group of its shard that is no more."""
        group = self._groups.get(self._me)
        return (
            group is not None
            and not group.log.last
            and self._is_half_founded(group)
            and not self._is_held_elsewhere()
        )

    def _found(self, now: Now) -> None:
        since = now.monotonic_ns - self._parameters.settle_ns
        if len(self._peers.able(since)) < min(2, self._parameters.holders - 1):
            return
        if self._peers.is_settling(since) and self._delays < DELAYS_LIMIT:
            self._delays += 1  # there may soon be better ones, on other hosts
            return
        founded = now.wall_ns
        first = GroupRecord(self._me, founded, founded, False, Members((self._me,)))
        term, _ = self.known.of_own(self._me)
        self._join(first, now, term)

    def _join(self, first: GroupRecord, now: Now, term: int = 0) -> Group:
        """Is in a group from now on, with nothing yet; its terms are newer than `term`."""
        self._out.persist(first, sync=True)
        group = self._put(first)
        group.restore(TermRecord(first.shard, term, NOBODY))
        group.start(now)
        return group

    def _put(self, first: GroupRecord) -> Group:
        group = Group(self._me, first, self._parameters, self._out, self._rng, self._outcasts)
        group.is_leaving = self._is_leaving
        self._groups[first.shard] = group
        return group

    # What follows from a group's step.

    def _mind_all(self, now: Now) -> None:
        for group in tuple(self._groups.values()):
            self._mind(group, now)

    def _mind(self, group: Group, now: Now) -> None:
        """Changes who holds a shard or keeps it, where that is due."""
        while self._steer(group, now):
            pass
        self._conclude(group, now)

    def _steer(self, group: Group, now: Now) -> bool:
        """Takes one step to that; whether there may be another."""
        if not group.may_change:
            return False
        if self._is_leaving:
            heir = self._holding.successor(group)
        else:
            members = self._holding.next_members(group, now.monotonic_ns)
            if members is not None:
                group.change_members(members, now)
                return True
            heir = self._holding.heir(group, now.monotonic_ns)
        if heir is not None:
            group.hand_over(heir, now)
        return False

    def _conclude(self, group: Group, now: Now) -> None:
        """Tells of what has changed, the tasks machine first of all."""
        members = group.members
        if members.learners or (members.is_open and len(members.voters) < self._parameters.holders):
            while self._steer(group, now):
                pass
        standing = group.standing
        if standing != self._standing.get(group.shard):
            self._standing[group.shard] = standing
            self._tell_standing(group)
        kept = self._keeping.get(group.shard)
        if kept is not None:
            self._count(group, kept)

    def _tell_standing(self, group: Group) -> None:
        """Says who keeps a shard now, and whether this peer does."""
        shard = group.shard
        kept = self._keeping.get(shard)
        is_lost = kept is not None and not (group.is_keeping and kept.term == group.term)
        has_settled = group.is_keeping and group.counted >= group.log.members_since
        is_taken = (kept is None or is_lost) and has_settled
        self._tell(group, is_taken or (kept is not None and not is_lost))
        if is_lost:
            del self._keeping[shard], self._told_since[shard]
            self._out.emit(CustodyLost(shard))
        if is_taken:
            self._keeping[shard] = Keeping(group.term, group.counted)
            self._out.emit(CustodyTaken(shard, group.term, group.records(), group.ahead_ns))

    def _count(self, group: Group, kept: Keeping) -> None:
        number = kept.counted(group.counted)
        if number is not None:
            self._out.emit(RecordsCounted(group.shard, number))
        if group.is_long and not kept.is_wanted:
            kept.is_wanted = True
            self._out.emit(ShardWanted(group.shard))

    def _tell(self, group: Group, is_keeping: bool) -> None:
        """Says who keeps a shard, where that has changed; a custodian says it to all."""
        if not group.may_hold:
            return
        before = self.known.of(group.shard)
        copies = group.copies if is_keeping else before.copies if before else 0
        custodian = self._me if is_keeping else group.custodian if group.role != LEADER else NOBODY
        if before is not None and not is_keeping:
            is_told = before.term == group.term and before.custodian == group.leader != NOBODY
            is_nobody = not before.custodian and not custodian
            if before.term > group.term or is_told or is_nobody:
                return
        known = CustodianKnown(group.shard, group.term, custodian, copies, group.members.all)
        if self._know(known) and is_keeping:
            self._out.broadcast(_told(known))
            self._told_since[group.shard] = 0

    def _know(self, known: CustodianKnown) -> bool:
        """Remembers who keeps a shard; whether that is news."""
        is_news, is_elsewhere = self.known.put(known)
        if is_elsewhere:
            self._out.persist(KnownRecord(known.shard, known.term, known.holders))
        if is_news:
            self._out.emit(known)
        return is_news

    # The tasks machine.

    def _on_written(self, written: RecordsWritten, now: Now) -> None:
        kept = self._keeping.get(written.shard)
        if kept is not None:
            group = self._groups[written.shard]
            # Under which index it counts must be known before it does.
            kept.written(group.index_after(written.data), written.number)
            group.write(written.data, now)
            self._conclude(group, now)

    def _on_shown(self, shown: ShardShown, now: Now) -> None:
        kept = self._keeping.get(shown.shard)
        index = None if kept is None else kept.index_of(shown.number)
        if kept is not None and index is not None:
            kept.is_wanted = False
            group = self._groups[shown.shard]
            group.show(index, shown.records, now)
            self._conclude(group, now)

    # Members.

    def _on_up(self, member: MemberUp, now: Now) -> None:
        peer = member.peer
        if peer == self._me:
            self._holding.host = host_of(member.door)
            return
        is_restarted = self._peers.is_older(peer, member.boot)
        if not self._peers.up(member, now.monotonic_ns):
            return
        self._greet(peer)
        for group in tuple(self._groups.values()):
            if peer in group.members.all:
                if is_restarted and group.leader == peer:
                    # It asks for votes at once, so the others leave it the time.
                    group.leader_gone(2 * QUICK_NS + self._turn(group), now)
                group.peer_back(peer, now)
                self._mind(group, now)

    def _turn(self, group: Group) -> Instant:
        """How long this peer waits so that not all holders campaign at once."""
        others = [peer for peer in group.members.voters if peer != group.leader]
        turn = others.index(self._me) if self._me in others else len(others)
        return turn * QUICK_NS + self._rng.randrange(QUICK_NS // 4)

    def _on_down(self, member: MemberDown, now: Now) -> None:
        peer = member.peer
        self._peers.down(member, now.monotonic_ns)
        # What it said of the own shard stands while it may come back: else there were two groups.
        self.known.withdraw(peer, but=NOBODY if self._peers.is_gone(peer) else self._me)
        if member.reason == REVOKED and peer in self._groups:
            self._drop(self._groups[peer], now)
        for group in tuple(self._groups.values()):
            if peer in group.members.all:
                if self._peers.is_gone(peer):
                    self._mind(group, now)  # it is needed for no majority any more
                if member.has_ended and group.leader == peer:
                    group.leader_gone(self._turn(group), now)
                group.peer_gone(peer, now)
                self._mind(group, now)

    def _drop(self, group: Group, now: Now) -> None:
        """Holds a shard no more."""
        shard = group.shard
        group.retire(now)
        self._conclude(group, now)
        del self._groups[shard]
        self._standing.pop(shard, None)
        self._out.persist(DroppedRecord(shard))

    # What members say.

    def _greet(self, peer: bytes) -> None:
        """Tells a member of the own shard, and of all that it might not know from their peers."""
        if self._parameters.holders < 2:
            return
        self._introduce(peer)
        theirs = self.known.of(peer)
        if theirs is not None:
            self._out.send(peer, _told(theirs))  # its disk may have been wiped
        for known in self.known.all():
            if known.shard not in (self._me, peer, known.custodian):
                self._out.send(peer, _told(known))

    def _introduce(self, peer: bytes) -> None:
        """Tells a member of the own shard, and with it that this peer can hold others."""
        mine = self.known.of(self._me)
        if mine is None:
            mine = CustodianKnown(self._me, ALONE, self._me, 1, (self._me,))
        is_question = not self._peers.is_capable(peer)
        self._out.send(peer, msgspec.structs.replace(_told(mine), is_question=is_question))

    def _on_told(self, link: bytes, told: ShardTold, now: Now) -> None:
        self._peers.heard(link)
        if told.is_question and self._parameters.holders > 1:
            self._introduce(link)
        if told.term == ALONE or told.custodian not in (NOBODY, *told.holders):
            return
        kept = self._keeping.get(told.shard)
        if kept is not None and told.term <= kept.term:
            return  # nobody knows better than the custodian
        before = self.known.of(told.shard)
        term = ALONE if before is None else before.term
        if told.term > term + LEAP_LIMIT:
            self._out.blame(link, IMPOSSIBLE)
        elif not self._may_speak(link, told.shard):
            if told.shard == self._me and before is None and not self.known.is_claimed(self._me):
                self._await_holders(now)
            self.known.claim(link, told)
        else:
            self.known.name(told.shard, told.holders)
            self._standing.pop(told.shard, None)  # it may have to be told otherwise
            if told.term > term or (told.term == term and told.custodian):
                self._believe(told, now)

    def _await_holders(self, now: Now) -> None:
        """Others may hold the own shard: this peer founds no second group, and denies no task."""
        group = self._groups.get(self._me)
        if group is not None and group.members.voters == (self._me,) and not group.may_hold:
            self._drop(group, now)
        if self._me not in self._groups:
            self._out.emit(CustodianKnown(self._me, ALONE, NOBODY, 0, ()))

    def _believe(self, told: ShardTold, now: Now) -> None:
        """Somebody who may speak of a shard has news of it."""
        group = self._groups.get(told.shard)
        if group is not None and told.term > group.term and group.role == LEADER:
            group.outvoted(told.term, now)
            self._conclude(group, now)
        custodian = told.custodian
        if custodian == self._me and told.shard not in self._keeping:
            custodian = NOBODY  # it was, before it stepped down or was started again
        self._know(CustodianKnown(told.shard, told.term, custodian, told.copies, told.holders))
        if group is not None and custodian and self._me not in told.holders:
            group.report(custodian)

    def _knows_nothing(self, shard: bytes) -> bool:
        """Whether there is nobody whom this peer could believe alone."""
        if shard == self._me:
            return shard not in self._groups or not self._groups[shard].members.all
        return self.known.of(shard) is None and not self._peers.is_up(shard, NEVER)

    def _may_speak(self, link: bytes, shard: bytes) -> bool:
        """Whether a peer is known to hold a shard."""
        group = self._groups.get(shard)
        return (
            self.known.is_holder(link, shard)
            or (group is not None and (link in group.members.all or link in group.departing))
            or (self._knows_nothing(shard) and self.known.is_named(link, shard))
        )

    def _ask(self, shard: bytes, now: Now) -> None:
        """Asks whom it believes, or a few members, who holds a shard."""
        if now.monotonic_ns < self._asked.get(shard, 0) + self._parameters.beat_ns:
            return
        self._asked.pop(shard, None)
        self._asked[shard] = now.monotonic_ns
        if len(self._asked) > SHARDS_LIMIT:
            del self._asked[next(iter(self._asked))]
        group, known = self._groups.get(shard), self.known.of(shard)
        believed = {shard: None}
        believed |= dict.fromkeys(group.members.all if group is not None else ())
        believed |= dict.fromkeys(known.holders if known is not None else ())
        if self._knows_nothing(shard):
            believed |= dict.fromkeys(self._peers.able(NEVER)[:ASKED])
        for peer in believed:
            if peer != self._me:
                self._out.send(peer, WhoKeeps(shard))

    def _on_question(self, link: bytes, question: WhoKeeps) -> None:
        known, group = self.known.of(question.shard), self._groups.get(question.shard)
        if known is not None:
            told = _told(known)
            if group is not None and group.members.all:
                told = msgspec.structs.replace(told, holders=group.members.all)
            self._out.send(link, told)

    def _on_group_message(self, link: bytes, message: GroupMessage, now: Now) -> None:
        group = self._groups.get(message.shard)
        if not self._may_speak(link, message.shard):
            if group is not None and group.role == LEADER:
                group.dismiss(link)
            else:
                self._ask(message.shard, now)
            return
        if group is not None and group.founded != message.founded:
            if group.may_hold or message.shard not in (self._me, link):
                self._answer_other_group(link, group)
                return
            if message.shard == self._me:
                self._ask(self._me, now)  # whether anything was copied in the other one
            self._drop(group, now)  # nothing was copied there, and nothing will be
            group = None
        if group is None:
            if len(self._groups) >= SHARDS_LIMIT or not isinstance(
                message, Append | AskVote | SnapshotPart
            ):
                return
            group = self._join(_newcomer(message.shard, message.founded, now), now)
        if isinstance(message, Replaced):
            self._on_replaced(link, group, message, now)
            return
        if message.term > group.term + LEAP_LIMIT:
            self._out.blame(link, IMPOSSIBLE)
            return
        if isinstance(message, Append | SnapshotPart) and group.is_contradicted(message):
            # An older copy of a disk has voted. Whoever held on would never be of use again.
            group = self._begin_anew(group, now)
        group.receive(link, message, now)  # type: ignore[arg-type]
        self._conclude(group, now)

    def _answer_other_group(self, link: bytes, group: Group) -> None:
        """Tells a shard's own peer that it is not the first to found a group for it."""
        known = self.known.of(group.shard)
        if link == group.shard and known is not None:
            self._out.send(link, _told(known))

    def _on_replaced(self, link: bytes, group: Group, replaced: Replaced, now: Now) -> None:
        if replaced.term < group.term or not group.log.last:
            return
        known = self.known.of(group.shard)
        if group.role == LEADER or known is None or known.custodian != link:
            # A former holder may say so, too. The custodian says it again.
            self._ask(group.shard, now)
            return
        if group.shard == self._me:
            # Nobody founds another group for it; those who hold it give it back.
            self._begin_anew(group, now)
        else:
            self._drop(group, now)

    def _begin_anew(self, group: Group, now: Now) -> Group:
        """Forgets all of a shard but who holds it, and has no vote before it has caught up."""
        self._drop(group, now)
        life, holders = max(group.life + 1, now.wall_ns), Members((), group.members.all)
        return self._join(GroupRecord(group.shard, group.founded, life, True, holders), now)

    # The next life.

    def restore(self, records: Iterable[msgspec.Struct], now: Now) -> None:
        """Takes back what this peer holds."""
        for record in records:
            match record:
                case GroupRecord():
                    self._put(record)
                case DroppedRecord():
                    self._groups.pop(record.shard, None)
                case DoubtRecord(shard=b""):
                    for group in self._groups.values():
                        life = max(group.life + 1, now.wall_ns)
                        group.restore(DoubtRecord(group.shard, life, True))
                case KnownRecord():
                    self.known.restore(record)
                case _:
                    assert isinstance(record, GroupRecords), "custody wrote nothing else"
                    self._groups[record.shard].restore(record)
        mine = self._groups.get(self._me)
        if mine is not None and mine.members.voters and not mine.members.is_open:
            # Nothing was copied yet. On an older copy of the disk, others may have gone on since.
            del self._groups[self._me]
        self._has_restored = bool(self._groups)

    def tell_restored(self) -> tuple[Effect, ...]:
        """Says after a restart which shards are held here, before anything else happens."""
        for group in self._groups.values():
            if group.may_hold:
                members = group.members.all
                known = CustodianKnown(group.shard, group.term, NOBODY, 0, members)
                self.known.put(known)
                self._out.emit(known)
        return self._out.take()

    def _start(self, now: Now) -> None:
        """Begins to take part in the groups that were restored."""
        if self._has_restored:
            self._has_restored = False
            for group in tuple(self._groups.values()):
                if group.shard in self._outcasts:
                    self._drop(group, now)
                    continue
                group.start(now)
                self._conclude(group, now)

    def snapshot(self) -> Iterator[msgspec.Struct]:
        """The records that give the same state again."""
        yield from self.known.snapshot()
        for group in self._groups.values():
            yield from group.snapshot()

    # For people.

    def group(self, shard: bytes) -> Group | None:
        """This peer's part in the group of a shard, if it holds it."""
        return self._groups.get(shard)

    def listed(self) -> list[ShardView]:
        """What is known of each shard, the own one first."""
        mine = self.known.of(self._me) or CustodianKnown(self._me, ALONE, self._me, 1, (self._me,))
        others = (known for known in self.known.all() if known.shard != self._me)
        return [self._view(known) for known in (mine, *others)]

    def _view(self, known: CustodianKnown) -> ShardView:
        return ShardView(
            known.shard, known.custodian, known.term, known.holders, known.copies, self._why(known)
        )

    def _why(self, known: CustodianKnown) -> str:
        """Why a shard has fewer copies than wanted; empty where it has enough."""
        wanted = self._parameters.holders
        if known.copies >= wanted and known.custodian:
            return ""
        if wanted == 1:
            return "tasks are not copied"
        if known.term == ALONE and self.known.is_claimed(known.shard):
            return "others have held these tasks, and are awaited"
        if not known.custodian:
            return "fewer than two of its holders can be reached"
        if len(self._peers.able(NEVER)) + 1 < wanted:
            return "fewer than three members can hold tasks"
        return "a holder is away, or has yet to catch up"

    def check(self) -> None:
        """Asserts the invariants."""
        assert len(self._groups) <= SHARDS_LIMIT, "one-group-a-shard"
        for shard, group in self._groups.items():
            assert group.shard == shard, "one-group-a-shard"
            group.check()
        for shard, kept in self._keeping.items():
            group = self._groups[shard]
            assert (group.role, group.term) == (LEADER, kept.term), "keeper-leads"
        self.known.check()


def _newcomer(shard: bytes, founded: int, now: Now) -> GroupRecord:
    """The record of a holder that knows nothing of what it may have held before."""
    return GroupRecord(shard, founded, now.wall_ns, True, Members())


def _told(known: CustodianKnown) -> ShardTold:
    return ShardTold(known.shard, known.term, known.custodian, known.copies, known.holders)
