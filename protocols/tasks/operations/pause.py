"""Pauses work and sets current versions for an operator. See docs/design/tasks.md#pauses.

1. The leader of partition `HOME` changes the table, if it still has the revision that the request
   expects. So a repeated or late request changes nothing.
2. After the commit, that leader sends the table to itself. A peer that receives a newer table
   applies it, and stores it in its journal and in every partition that it leads.
3. Leaders send their table to each member until that member has stored it. In a large mesh, the
   leaders tell each other, and share out the other members (`Leaders.serving`).
4. The operator's peer waits until every partition has committed the table.

A new leader finds the table in its partition, before it starts any task. The copy in the journal
serves the local store, which works without a leader.

The operator's peer answers once every partition and every live member has the table, or else after
a few seconds with those that are missing.

Invariants:
    partitions-have-pauses: no partition that is led here has an older table than this peer.
"""

from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.signals import MemberDown, MemberUp
from protocols.tasks.context import LeaderContext
from protocols.tasks.messages import ANY_PARTITION, PausesStored, PausesTold
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.pause_table import (
    PAUSES_LIMIT,
    CurrentVersion,
    Pause,
    PauseTable,
)
from protocols.tasks.placement.backlog import Overflow
from protocols.tasks.placement.gate import Gate
from protocols.tasks.records import PausesRecorded
from protocols.tasks.routing.registers import decoded
from protocols.tasks.routing.resender import Pace, Request, Resender
from protocols.tasks.rows.partition import Partition
from protocols.wire import CountField, encode

HOME = 0
"""The partition that orders the changes of the table."""
REGISTER = "pauses"
PACE = Pace(250 * MILLISECOND_NS, 4 * SECOND_NS)
STAND_IN_NS = 2 * SECOND_NS
"""How long a leader waits before it tells the members of a partition that has no leader."""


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


PauseTableRequest = ReadPauses | ChangePause | SetVersion | AwaitPauses


class _Member(Request):
    """A live member, and the revision that it has stored."""

    __slots__ = ("peer", "revision")

    def __init__(self, peer: bytes) -> None:
        super().__init__(ANY_PARTITION, PACE)
        self.peer = peer
        self.revision = 0


class PauseReplication(Part):
    """Changes, stores and spreads the table of pauses at one peer."""

    def __init__(self, context: LeaderContext, gate: Gate, followers: tuple[Part, ...]) -> None:
        self._me = context.me
        self._portion = context.parameters.portion_tasks
        self._catalogue = context.catalogue
        self._leaders = context.leaders
        self._partitions = context.partitions
        self._gate = gate
        self._pauses = gate.pauses
        self._followers = followers
        self._outbox = context.outbox
        self._members: dict[bytes, _Member] = {}
        self._resender: Resender[_Member] = Resender(context.leaders, context.outbox)

    # An operator's requests.

    def answer(
        self, partition: Partition, request: PauseTableRequest, now: Now
    ) -> msgspec.Struct | None:
        """Read, change or await the table of pauses. Return None to have the request repeated."""
        table = _table_of(partition)
        if isinstance(request, AwaitPauses):
            if self._pauses.table.revision < request.revision:
                return None
            have = [one.peer for one in self._members.values() if one.revision >= request.revision]
            return PausesSpread((self._me, *have))
        if isinstance(request, ChangePause | SetVersion) and request.revision == table.revision:
            if partition.number != HOME:
                raise Refused("InvalidInput", f"only partition {HOME} changes the table of pauses")
            table = _changed(table, request, now.wall_ns // MILLISECOND_NS)
            partition.set_register(REGISTER, encode(table))
            self._outbox.send_for(HOME, self._me, PausesTold(table))
        return table

    # Spreading the table.

    def told(self, link: bytes, message: PausesTold, now: Now) -> None:
        """Adopt a peer's table of pauses if it is newer, and answer with the revision held here."""
        self._adopt(message.table, now)
        self._send(link, PausesStored(self._pauses.table.revision))

    def stored(self, link: bytes, message: PausesStored) -> None:
        """Note which revision of the table of pauses a member has stored."""
        if (member := self._members.get(link)) is not None:
            member.revision = max(member.revision, message.revision)

    def leadership_started(self, partition: int, now: Now) -> None:
        """Adopt a newly led partition's table of pauses if it is newer, or else store this one."""
        self._adopt(_table_of(self._partitions.by_number[partition]), now)
        self._spread(now)

    def leaders_changed(self, peer: bytes, partition: int, now: Now) -> None:
        """Tell the members that this leader now looks after, as another has come or gone."""
        if self._leaders.asks_few and not self._catalogue.is_here(peer):
            self._spread(now)

    def member_up(self, member: MemberUp, now: Now) -> None:
        """Send the table to a member, which may have missed it or lost its disk."""
        self._drop(member.peer)
        if self._pauses.table.revision:
            self._send_soon(member.peer, self._leaders.every(), now)

    def member_down(self, member: MemberDown, now: Now) -> None:
        """Stop sending the table of pauses to a member that is gone."""
        self._drop(member.peer)

    def _drop(self, peer: bytes) -> None:
        if (member := self._members.pop(peer, None)) is not None:
            self._resender.finish(member)

    def _send(self, peer: bytes, message: PausesTold | PausesStored) -> None:
        """Send a message without waiting for any partition, because the table is committed."""
        mark = self._outbox.mark()
        self._outbox.send(peer, message)
        self._outbox.rests_on(mark)

    def _send_soon(self, peer: bytes, leaders: list[bytes], now: Now) -> None:
        if (wait_ns := self._wait_for(peer, leaders)) is not None:
            member = self._members.setdefault(peer, _Member(peer))
            self._resender.schedule(member, wait_ns and now.monotonic_ns + wait_ns)

    def _wait_for(self, peer: bytes, leaders: list[bytes]) -> int | None:
        """Return how long to wait before telling a member, or None if another leader does that."""
        if not self._leaders.asks_few or peer in leaders:
            return 0
        leader, stands_in = self._leaders.serving(peer)
        return STAND_IN_NS * stands_in if leader == self._me else None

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
            for follower in self._followers:
                follower.hosts_changed(now)
            self._spread(now)

    def _spread(self, now: Now) -> None:
        table = self._pauses.table
        if not table.revision:
            return
        for number, led in self._partitions.by_number.items():
            if _table_of(led).revision < table.revision:
                self._partitions.change(number).set_register(REGISTER, encode(table))
        leaders = self._leaders.every()
        for peer in self._catalogue.members if self._partitions.by_number else ():
            self._send_soon(peer, leaders, now)

    def work_lists(self) -> WorkLists:
        """Return the tasks to check again, and the members that lack the table."""
        return self._gate.unchecked, self._resender.times

    def deadline(self) -> int:
        """Return when waiting tasks have to be rechecked, or the table of pauses sent again."""
        return 0 if self._gate.unchecked else self._resender.due

    def wake(self, now: Now) -> None:
        """Recheck a batch of waiting tasks against the pauses, and send members a newer table."""
        if portion := self._gate.unchecked[: self._portion]:
            del self._gate.unchecked[: self._portion]
            self._gate.recheck([task for task in portion if not isinstance(task.window, Overflow)])
        table = self._pauses.table
        for member in self._resender.due_requests(now.monotonic_ns):
            is_behind = self._partitions.by_number and member.revision < table.revision
            if is_behind and self._wait_for(member.peer, self._leaders.every()) is not None:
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
