"""Pauses work and sets current versions for an operator. See docs/design/tasks.md#pauses.

1. The leader of partition `HOME` changes the table, if it still has the revision that the request
   expects. So a repeated or late request changes nothing.
2. After the commit, that leader sends the table to itself. A peer that receives a newer table
   applies it, and stores it in its journal and in every partition that it leads.
3. A peer sends its table to each neighbour until that one has stored it. If all members are
   neighbours, only the leaders do.
4. The operator's peer asks the leaders who has the table. Each then sends it to its share of the
   members (`Leaders.serving`), because only a member's own confirmation counts.

The operator's peer answers once every partition and every live member has the table, or else after
a few seconds with those that are missing.

A new leader finds the table in its partition, before it starts any task. The copy in the journal
serves the local store, which works without a leader. That copy may be old after a start, a freeze
or a time without contact. The peer then holds its local tasks, sends its table to its neighbours,
and confirms none of theirs. It goes on as soon as one of these things happens:

- A member confirms a revision that this peer has. One with a newer table sends that first.
- This peer begins to lead a partition, or a majority confirms that it still leads one.
- All other peers have sent their tables, as when a small mesh starts together.
- `ALONE_NS` has passed and no member is up, or `UNANSWERED_NS` has passed. A peer that is cut off
  has to go on working.

A table is not signed, so only a peer that may hold replicas passes one on. Any other asks with an
empty table, which needs no right.

Invariants:
    partitions-have-pauses: no partition that is led here has an older table than this peer.
"""

from collections.abc import Iterable, Iterator

import msgspec
from msgspec.structs import replace

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.signals import MemberDown, MemberUp, NeighboursChanged
from protocols.tasks.context import LeaderContext
from protocols.tasks.messages import ANY_PARTITION, PausesStored, PausesTold
from protocols.tasks.parameters import MEMBERS_LIMIT, NEVER
from protocols.tasks.parts import TimedPart, WorkLists
from protocols.tasks.pause_table import (
    PAUSES_LIMIT,
    CurrentVersion,
    Pause,
    PauseTable,
)
from protocols.tasks.placement.backlog import Overflow
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.versions import Versions
from protocols.tasks.records import PausesRecorded
from protocols.tasks.request_table import ANY_MEMBER, Administrator, RequestTable
from protocols.tasks.routing.resender import Pace, Request, Resender
from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.tables import decoded
from protocols.wire import CountField, encode

HOME = 0
"""The partition that orders the changes of the table."""
REGISTER = "pauses"
PACE = Pace(250 * MILLISECOND_NS, 4 * SECOND_NS)
ALONE_NS, UNANSWERED_NS = 2 * SECOND_NS, 5 * SECOND_NS
"""How long local tasks wait for the latest table while no member is up, and at most."""


class ReadPauses(msgspec.Struct, frozen=True, array_like=True, tag="pauses.read"):
    """Asks a partition's leader for its table of operators' pauses and current versions."""


class ChangePause(msgspec.Struct, frozen=True, array_like=True, tag="pauses.change"):
    """Adds or removes a pause if the table has this revision. The answer is the table."""

    revision: CountField
    pause: Pause
    is_paused: bool


class SetVersion(msgspec.Struct, frozen=True, array_like=True, tag="pauses.set-version"):
    """Sets a skill's current version if the table has this revision. "" removes the setting."""

    revision: CountField
    current: CurrentVersion


class AwaitPauses(msgspec.Struct, frozen=True, array_like=True, tag="pauses.await"):
    """Asks to be answered once a partition has committed this revision of the table of pauses.

    The answer is `PausesSpread`.
    """

    revision: CountField


class PausesSpread(msgspec.Struct, frozen=True):
    """The answer to `AwaitPauses`: the peers known to have stored that revision of the table."""

    peers: tuple[bytes, ...]


class _Member(Request):
    """A live member, and the revision that it has stored."""

    __slots__ = ("peer", "revision")

    def __init__(self, peer: bytes) -> None:
        super().__init__(ANY_PARTITION, PACE)
        self.peer = peer
        self.revision = 0


class _Doubt(msgspec.Struct):
    """The wait of a peer whose table may be old.

    Attributes:
        unheard: The other peers that have not sent their tables since it began.
        askers: Those that have, and are owed a confirmation.
    """

    since: int
    unheard: set[bytes]
    askers: dict[bytes, None]


class PauseReplication(TimedPart):
    """Changes, stores and spreads the table of pauses at one peer.

    Attributes:
        due: When to consider going on without the latest table.
    """

    def __init__(self, context: LeaderContext, gate: Gate, versions: Versions) -> None:
        self._me = context.me
        self._portion = context.parameters.portion_tasks
        self._catalogue = context.catalogue
        self._leaders = context.leaders
        self._partitions = context.partitions
        self._gate = gate
        self._pauses = gate.pauses
        self._versions = versions
        self._sources = context.hooks.sources
        self._outbox = context.outbox
        self._members: dict[bytes, _Member] = {}
        self._resender: Resender[_Member] = Resender(context.leaders, context.outbox)
        self._doubt: _Doubt | None = None
        self.due = NEVER

    # An operator's requests.

    def add_requests(self, table: RequestTable) -> None:
        """Have these requests answered."""
        table.add(ReadPauses, self._read, ANY_MEMBER)
        table.add(AwaitPauses, self._await_spread, ANY_MEMBER)
        table.add(ChangePause, self._change, Administrator("pause or resume work"))
        table.add(SetVersion, self._change, Administrator("set a skill's version"))

    def _read(self, link: bytes, partition: Partition, request: ReadPauses, now: Now) -> PauseTable:
        return _table_of(partition)

    def _await_spread(
        self, link: bytes, partition: Partition, request: AwaitPauses, now: Now
    ) -> PausesSpread | None:
        """Return the peers that have a revision of the table, or None while this one lacks it."""
        if self._pauses.table.revision < request.revision:
            return None
        self._collect_confirmations()
        have = [one.peer for one in self._members.values() if one.revision >= request.revision]
        return PausesSpread((self._me, *have))

    def _change(
        self, link: bytes, partition: Partition, request: ChangePause | SetVersion, now: Now
    ) -> PauseTable:
        """Change the table if it is still at the request's revision, and return the table."""
        table = _table_of(partition)
        if request.revision == table.revision:
            if partition.number != HOME:
                raise Refused("InvalidInput", f"only partition {HOME} changes the table of pauses")
            table = _changed(table, request, now.wall_ns // MILLISECOND_NS)
            partition.set_register(REGISTER, encode(table))
            self._outbox.send_for(HOME, self._me, PausesTold(table))
        return table

    # Spreading the table.

    def told(self, link: bytes, message: PausesTold, now: Now) -> None:
        """Adopt a peer's table if it is newer, or else send it this one, and confirm the revision.

        A peer that may have missed a change confirms nothing until it has caught up.
        """
        self._note(link, message.table.revision)
        self._adopt(message.table, now)
        if message.table.revision < self._pauses.table.revision and self._leaders.may_lead:
            self._send(link, PausesTold(self._pauses.table))
        if not self._pauses.may_be_old:
            self._send(link, PausesStored(self._pauses.table.revision))
        elif self._doubt is not None:
            if len(self._doubt.askers) < MEMBERS_LIMIT:
                self._doubt.askers[link] = None
            self._doubt.unheard.discard(link)
            if not self._doubt.unheard:
                self._end_doubt()

    def stored(self, link: bytes, message: PausesStored) -> None:
        """Note which revision of the table a member has stored, and holds to be the latest."""
        self._note(link, message.revision)
        if message.revision <= self._pauses.table.revision:
            self._end_doubt()

    def leadership_started(self, partition: int, now: Now) -> None:
        """Adopt a newly led partition's table of pauses if it is newer, or else store this one."""
        self._adopt(_table_of(self._partitions.by_number[partition]), now)
        self._spread()
        self._end_doubt()

    def neighbours_changed(self, change: NeighboursChanged) -> None:
        """Send the table to new neighbours, which may have missed it or lost their disks."""
        if self._doubt is not None or self._tells_neighbours:
            self._send_soon(change.added)

    def member_up(self, member: MemberUp, now: Now) -> None:
        """Forget what a member has stored, because it may have lost its disk."""
        self._drop(member.peer)

    def member_down(self, member: MemberDown, now: Now) -> None:
        """Stop sending the table of pauses to a member that is gone."""
        self._drop(member.peer)

    def _note(self, peer: bytes, revision: int) -> None:
        if revision and peer in self._catalogue.members:
            member = self._members.setdefault(peer, _Member(peer))
            member.revision = max(member.revision, revision)

    def _drop(self, peer: bytes) -> None:
        if (member := self._members.pop(peer, None)) is not None:
            self._resender.finish(member)

    def _send(self, peer: bytes, message: PausesTold | PausesStored) -> None:
        """Send a message without waiting for any partition, because the table is committed."""
        mark = self._outbox.mark()
        self._outbox.send(peer, message)
        self._outbox.rests_on(mark)

    def _send_soon(self, peers: Iterable[bytes]) -> None:
        for peer in peers:
            if peer in self._catalogue.members:
                self._resender.schedule(self._members.setdefault(peer, _Member(peer)))

    @property
    def _tells_neighbours(self) -> bool:
        """Whether this peer passes on its table. If all are neighbours, the leaders suffice."""
        has_table = self._pauses.table.revision > 0 and self._leaders.may_lead
        return has_table and (self._leaders.asks_few or bool(self._partitions.by_number))

    def _collect_confirmations(self) -> None:
        """Send the table to the other leaders, and to the members that this leader looks after."""
        leaders, revision = self._leaders.every(), self._pauses.table.revision
        for peer in self._catalogue.members:
            known = self._members.get(peer)
            is_asked = known is not None and (known.due or known.revision >= revision)
            if not is_asked and (peer in leaders or self._leaders.serving(peer) == self._me):
                self._send_soon((peer,))

    # Catching up.

    def await_start(self) -> None:
        """Hold the local store's tasks until `catch_up` knows whom this peer could ask."""
        self._pauses.may_be_old = True

    def catch_up(self, others: Iterable[bytes], now: Now) -> None:
        """Hold the local store's tasks, and ask for the table, as this peer has been out of touch.

        `others` are the peers that may have changed it meanwhile.
        """
        askers = {} if self._doubt is None else self._doubt.askers
        self._doubt = _Doubt(now.monotonic_ns, {*others} - {self._me}, askers)
        self._pauses.may_be_old = True
        self.due = now.monotonic_ns + ALONE_NS
        if not self._doubt.unheard:
            self._end_doubt()
            return
        self._send_soon(self._leaders.neighbours())
        for number in list(self._partitions.by_number)[:1]:
            self._partitions.confirm(number)
            self._outbox.send_for(number, self._me, PausesStored(self._pauses.table.revision))

    def _end_doubt(self) -> None:
        if (doubt := self._doubt) is not None:
            self._doubt, self.due = None, NEVER
            self._gate.trust_pauses()
            for peer in doubt.askers:
                self._send(peer, PausesStored(self._pauses.table.revision))

    # Applying the table.

    def apply(self, table: PauseTable, wall_ns: int = 0) -> None:
        """Put a table's pauses and current versions into effect at this peer.

        `wall_ns` is the time of the change, or 0 for a table that was read from the journal.
        """
        self._pauses.replace(table, wall_ns)
        self._catalogue.current = {each.skill: each.version for each in table.versions}

    def _adopt(self, table: PauseTable, now: Now) -> None:
        if table.revision > self._pauses.table.revision:
            self.apply(table, now.wall_ns)
            self._outbox.persist(PausesRecorded(table), sync=True)
            self._gate.recheck_all()
            self._versions.hosts_changed(now)
            for source in self._sources:
                source.hosts_changed(now)
            self._spread()

    def _spread(self) -> None:
        table = self._pauses.table
        if not table.revision:
            return
        for number, led in self._partitions.by_number.items():
            if _table_of(led).revision < table.revision:
                self._partitions.change(number).set_register(REGISTER, encode(table))
        if self._tells_neighbours:
            self._send_soon(self._leaders.neighbours())

    def work_lists(self) -> WorkLists:
        """Return the tasks to check again, and the members that lack the table."""
        return self._gate.unchecked, self._resender.times

    def deadline(self) -> int:
        """Return when waiting tasks have to be rechecked, or the table of pauses sent again."""
        return 0 if self._gate.unchecked else min(self.due, self._resender.due)

    def wake(self, now: Now) -> None:
        """Recheck a batch of waiting tasks against the pauses, and send members a newer table."""
        if portion := self._gate.unchecked[: self._portion]:
            del self._gate.unchecked[: self._portion]
            self._gate.recheck([task for task in portion if not isinstance(task.window, Overflow)])
        if self._doubt is not None and self.due <= now.monotonic_ns:
            self.due = self._doubt.since + UNANSWERED_NS
            if self.due <= now.monotonic_ns or not self._catalogue.members:
                self._end_doubt()
        table = self._pauses.table if self._leaders.may_lead else PauseTable()
        for member in self._resender.due_requests(now.monotonic_ns):
            if self._doubt is not None or member.revision < table.revision:
                self._send(member.peer, PausesTold(table))
                self._resender.await_answer(member, now.monotonic_ns)
            else:
                self._resender.finish(member)

    def snapshot(self) -> Iterator[PausesRecorded]:
        """Yield the journal's record of the table, if a pause or a version has ever been set."""
        if self._pauses.table.revision:
            yield PausesRecorded(self._pauses.table)

    def check(self) -> None:
        """Assert that no partition led here has an older table of pauses than this peer."""
        for led in self._partitions.by_number.values():
            is_current = _table_of(led).revision >= self._pauses.table.revision
            assert is_current, f"partitions-have-pauses: partition {led.number} is behind"


def _table_of(partition: Partition) -> PauseTable:
    return decoded(partition.registers.get(REGISTER), PauseTable, PauseTable())


def _changed(table: PauseTable, request: ChangePause | SetVersion, wall_ms: int) -> PauseTable:
    # The clock keeps revisions rising even if a recovery has lost the newest tables.
    table = replace(table, revision=max(table.revision + 1, wall_ms))
    if isinstance(request, SetVersion):
        return _with_version(table, replace(request.current, wall_ms=wall_ms))
    pauses, target = table.pauses, request.pause.target
    if not request.is_paused:
        pauses = tuple([pause for pause in pauses if pause.target != target])
    elif table.find(target) is None:
        if len(pauses) >= PAUSES_LIMIT:
            raise Refused(
                "TooLarge",
                f"there are {PAUSES_LIMIT} pauses already, which is the limit: resume some of "
                "those that `mesh queue` lists, or pause a whole skill or type of actor instead",
            )
        pauses += (replace(request.pause, wall_ms=wall_ms),)
    return replace(table, pauses=pauses)


def _with_version(table: PauseTable, current: CurrentVersion) -> PauseTable:
    others = tuple([each for each in table.versions if each.skill != current.skill])
    if current.version and len(others) >= PAUSES_LIMIT:
        raise Refused(
            "TooLarge",
            f"{PAUSES_LIMIT} skills have a current version already, which is the limit: clear "
            "some of those that `mesh queue version` lists",
        )
    return replace(table, versions=(*others, current) if current.version else others)
