"""Tasks that a client has from another peer: found there and followed, or accepted anew.

A client that lost its home comes with all that had not ended. Who knows these tasks? All
members are asked at once, and again each second until it is clear:

- their custodian: it tells how they end;
- whoever has an attempt at one, or its result, while its custodian is away: that result is the
  task's, and its custodian will have the same;
- nobody: all members say so, and the peers that may have accepted it have had some time to come
  back. It is accepted here.

A task whose custodian is lost later is sought again, in the same way. See docs/protocols/runs.md.

Invariants:
    joined-until-ended: a task is sought or followed until its end is told, or until this peer
        keeps it itself.
"""

from collections.abc import Collection, Mapping

import msgspec

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.signals import REVOKED, MemberDown
from protocols.tasks.catalogue import Catalogue
from protocols.tasks.commands import AttachTasks, SubmitTasks, TaskSpec
from protocols.tasks.events import ChildrenAccepted, ChildrenSettled, Settled, TasksAttached
from protocols.tasks.following import settled_of
from protocols.tasks.jobs import HANDED, PARKED
from protocols.tasks.keepers import NamingOutbox
from protocols.tasks.messages import (
    BATCH_LIMIT,
    LATER,
    NIL,
    OPEN,
    CancelTask,
    FollowTasks,
    TaskEnd,
    TasksEnded,
)
from protocols.tasks.parameters import MEMBERS_LIMIT, NEVER, TaskParameters
from protocols.tasks.queries import Queries
from protocols.tasks.store import TaskStore
from protocols.tasks.submission import Submissions, refusal_of
from protocols.tasks.task import CANCELLED, FAILED, SETTLED, keyed_id

JOINED_LIMIT = 65_536
"""Tasks that are sought or followed here; beyond, clients are asked to come back later."""
JOINED_BYTES = 64 * 1024 * 1024
"""Bytes of their inputs, which are kept in case they have to be accepted here after all."""
BACK_NS = 5 * SECOND_NS
"""How long a peer that may have accepted a task is waited for, before it is accepted anew."""
UNMET_NS = 20 * SECOND_NS
"""And how long where this peer has not met it yet: the whole mesh may be coming up."""
MEET_NS = SECOND_NS
"""So long after its start a peer may not know yet who has what its disk has not."""
MET_NS = 100 * MILLISECOND_NS
"""A member that has just come is asked again so soon, then after twice as long, and so on: its
link to here may not be up yet."""
STOPPED_NS = SECOND_NS
"""A peer that wakes so late was stopped, or its machine slept."""
BUSY_RETRY_NS = 100 * MILLISECOND_NS
HELD = (HANDED, PARKED)
KNOWN = (OPEN, LATER, *SETTLED)
"""What those say who can tell how a task ends."""


class _Order:
    """A client's command, answered once it is known of each of its tasks who has it."""

    __slots__ = ("command", "ids", "left", "sought")

    def __init__(self, command: SubmitTasks | AttachTasks, ids: tuple[str, ...]) -> None:
        self.command = command
        self.ids = ids
        """Of its tasks; "" for those that nobody else can know."""
        self.left: dict[str, None] = {}
        self.sought: list[_Sought] = []


class _Sought:
    """A task that another peer has, or may have."""

    __slots__ = (
        "begun", "custodian", "held", "homes", "id", "is_call", "is_unwanted", "orders", "silent",
        "since", "spec", "unanswered",
    )  # fmt: skip

    def __init__(self, task: str, spec: TaskSpec | None, is_call: bool, now: int) -> None:
        self.id = task
        self.is_call = is_call
        """Whoever submitted it awaited it, so it may have been on one disk alone."""
        self.spec = spec
        """What it takes to accept it here; None where nobody here has submitted it."""
        self.begun = now
        self.since = now
        """When its custodian was lost."""
        self.homes: tuple[bytes, ...] = ()
        """Peers that may have accepted it."""
        self.custodian = b""
        """Who tells how it ends; empty while nobody is known who can."""
        self.held: dict[bytes, str] = {}
        """Members that have an attempt at it, and its state there."""
        self.silent: dict[bytes, None] = {}
        """Members that have not answered yet."""
        self.orders: list[_Order] = []
        """Of those that want to know who has it."""
        self.unanswered = 0
        """Orders with it that are not answered: whoever gave them is to be told its end after."""
        self.is_unwanted = False
        """It was cancelled while its custodian was away."""


class Joining:
    """Tasks of clients that came from another peer."""

    def __init__(
        self,
        me: bytes,
        parameters: TaskParameters,
        catalogue: Catalogue,
        store: TaskStore,
        submissions: Submissions,
        queries: Queries,
        outbox: NamingOutbox,
    ) -> None:
        self._me = me
        self._parameters = parameters
        self._catalogue = catalogue
        self._members = catalogue.members
        self._store = store
        self._submissions = submissions
        self._queries = queries
        self._outbox = outbox
        self._tasks: dict[str, _Sought] = {}
        self._open: dict[str, _Sought] = {}
        """Those of them without a custodian."""
        self._met: dict[bytes, None] = {}
        """Peers that were members since this one began; the first makes room."""
        self._bytes = 0
        self._pause = parameters.resend_first_ns
        self._seek_at = NEVER
        self._poll_at = NEVER
        self._news_at = 0
        """Until then answers may be from before this process was stopped."""
        self._strange_until = 0
        """Until then this peer may not have met whoever has its tasks."""

    def started(self, now: int) -> None:
        """This peer was started without a task on its disk, which may be another than before."""
        self._strange_until = now + MEET_NS

    def may_be_elsewhere(self, tasks: Collection[str], now: int) -> bool:
        """Whether others may have tasks that this peer had accepted, and does not know."""
        return self._store.is_partial or (
            now < self._strange_until and self._store.tasks.keys().isdisjoint(tasks)
        )

    # What clients want.

    def submit(self, command: SubmitTasks, now: Now) -> bool:
        """Takes a submission of tasks that were accepted before, as far as anybody knows.

        Answered by `ChildrenAccepted` with the ids of those that there are, and "" for those
        of which `TasksAccepted`, or `SubmissionRefused`, tells next.

        Returns:
            False where none of them can be known to anybody.

        Raises:
            Refused: too many are sought already; nothing has changed.
        """
        is_call = command.is_awaited and not command.again
        if self._store.is_partial and not is_call and any(spec.key for spec in command.tasks):
            # What this peer accepted before may be with another one now.
            command = msgspec.structs.replace(command, again=True, homes=(*command.homes, self._me))
        if not (command.again or self._tasks):
            return False
        ids = tuple([keyed_id(spec.space, spec.key) if spec.key else "" for spec in command.tasks])
        specs = {
            task: spec
            for task, spec in zip(ids, command.tasks, strict=True)
            if task in self._tasks or (command.again and task and task not in self._store.tasks)
        }
        order = _Order(command, ids)
        if specs:
            is_waited_for = self._is_changing(now.monotonic_ns)
            homes = [home for home in command.homes if home != self._me or is_waited_for]
            self._begin(order, specs, tuple(homes), now)
        elif command.again and not self._store.tasks.keys().isdisjoint(ids):
            # What is here needs no check: its skill may just not be up again.
            self._answer(order, now)
        else:
            return False
        return True

    def attach(self, command: AttachTasks, now: Now) -> None:
        """Somebody wants to be told the ends of tasks of others; answered by `TasksAttached`.

        Raises:
            Refused: too many are sought already; nothing has changed.
        """
        homes = (self._me,) if self._is_changing(now.monotonic_ns) else ()
        self._begin(_Order(command, command.tasks), dict.fromkeys(command.tasks), homes, now)

    def _is_changing(self, now: int) -> bool:
        """Whether somebody is about to keep this peer's shard, perhaps itself."""
        return self._store.is_partial and now < self._store.partial_since + BACK_NS

    def _begin(
        self,
        order: _Order,
        specs: Mapping[str, TaskSpec | None],
        homes: tuple[bytes, ...],
        now: Now,
    ) -> None:
        new = {task: spec for task, spec in specs.items() if task not in self._tasks}
        size = sum([len(spec.input) for spec in new.values() if spec is not None])
        if len(self._tasks) + len(new) > JOINED_LIMIT or self._bytes + size > JOINED_BYTES:
            text = f"{len(self._tasks)} tasks of other peers are looked for, or followed, already"
            raise Refused("Busy", text, BUSY_RETRY_NS)
        self._bytes += size
        is_call = isinstance(order.command, SubmitTasks) and order.command.is_awaited
        for task, spec in new.items():
            self._tasks[task] = _Sought(task, spec, is_call, now.monotonic_ns)
        for task in specs:
            sought = self._tasks[task]
            sought.orders.append(order)
            sought.unanswered += 1
            order.sought.append(sought)
            order.left[task] = None
        self._seek([self._tasks[task] for task in new], homes, now)
        for task in specs:
            sought = self._tasks[task]
            if sought.custodian:
                self._decided(sought, now)
            else:
                self._look_at(sought, now)

    def cancel(self, task: str) -> None:
        """A client cancels a task: where its custodian is away, it is stopped on its return."""
        sought = self._open.get(task)
        if sought is not None and not sought.orders and not sought.is_unwanted:
            sought.is_unwanted = True
            self._tell(sought, CANCELLED, "Cancelled", "while the peer that keeps it was away")

    # What members say, and whether they are there.

    def told(self, link: bytes, message: TasksEnded, now: Now) -> None:
        """A member says what it knows of tasks."""
        self._notice(now.monotonic_ns)
        for end in message.ends if self._tasks else ():
            sought = self._tasks.get(end.task)
            if sought is None:
                continue
            if not end.state and not self._outbox.is_sure(link, now.monotonic_ns):
                continue
            sought.silent.pop(link, None)
            was_held = sought.held.pop(link, None) is not None
            if end.state in KNOWN:
                self._found(sought, link, end, now)
            elif sought.custodian == link:
                self._seek([sought], (), now)
            elif not sought.custodian:
                if end.state in HELD:
                    sought.held[link] = end.state
                elif was_held:
                    # Its custodian may be back, and have the result: it has time to say so.
                    sought.since = now.monotonic_ns
                self._look_at(sought, now)

    def _found(self, sought: _Sought, link: bytes, end: TaskEnd, now: Now) -> None:
        if sought.is_unwanted:
            self._outbox.send(link, CancelTask(0, sought.id))
            self._drop(sought)
        elif end.state in SETTLED and not sought.unanswered:
            self._drop(sought)
            self._outbox.emit(ChildrenSettled((settled_of(end),)))
        else:
            if not sought.custodian:
                del self._open[sought.id]
                sought.custodian = link
                pause = self._parameters.resend_most_ns
                self._poll_at = min(self._poll_at, now.monotonic_ns + pause)
            if end.state == LATER and not sought.unanswered:
                self._ask((link,), (sought.id,))
            self._decided(sought, now)

    def member_up(self, peer: bytes, now: Now) -> None:
        """A member is there, or back: it may know some, and has forgotten who follows which."""
        self._met[peer] = None
        if len(self._met) > MEMBERS_LIMIT:
            del self._met[next(iter(self._met))]
        for sought in self._open.values():
            sought.silent[peer] = None
        self._ask((peer,), [s.id for s in self._tasks.values() if s.custodian in (b"", peer)])
        if self._open:
            self._pause = MET_NS
            self._seek_at = min(self._seek_at, now.monotonic_ns + MET_NS)

    def member_down(self, member: MemberDown, shards: Collection[bytes], now: Now) -> None:
        """A member is gone: what it kept, of these shards, is sought anew."""
        for sought in self._open.values():
            for shard in shards:
                sought.silent.pop(shard, None)
            sought.held.pop(member.peer, None)
        for shard in shards:
            lost = [sought for sought in self._tasks.values() if sought.custodian == shard]
            self._seek(lost, () if member.reason == REVOKED else (shard,), now)

    # Who has a task?

    def _seek(self, tasks: Collection[_Sought], homes: tuple[bytes, ...], now: Now) -> None:
        """All members are asked for tasks that have no custodian, as far as is known."""
        for sought in tasks:
            self._open[sought.id] = sought
            sought.custodian = b""
            sought.homes = homes
            sought.since = now.monotonic_ns
            sought.silent = dict.fromkeys(self._everybody)
            if self._store.is_partial and not self._is_changing(now.monotonic_ns):
                del sought.silent[self._me]  # it says nothing of what it does not know
        if tasks:
            self._ask(self._everybody, [sought.id for sought in tasks])
            pause = self._parameters.resend_first_ns
            self._seek_at = min(self._seek_at, now.monotonic_ns + pause)

    @property
    def _everybody(self) -> tuple[bytes, ...]:
        """All who keep tasks, and this peer itself: it may run an attempt for another custodian."""
        others = self._catalogue.custodians()
        return (self._me, *[each for each in others if each != self._me])

    def _ask(self, members: Collection[bytes], tasks: Collection[str]) -> None:
        asked = tuple(tasks)
        for at in range(0, len(asked), BATCH_LIMIT):
            message = FollowTasks(asked[at : at + BATCH_LIMIT])
            for member in members:
                self._outbox.send(member, message)

    def _look_at(self, sought: _Sought, now: Now) -> None:
        """Is it clear by now that somebody has a task, or that nobody does?"""
        mono = now.monotonic_ns
        if sought.held and not self._is_stuck(sought, mono):
            self._decided(sought, now)
        elif not self._may_be_found(sought, mono):
            if sought.orders or sought.is_unwanted:
                self._drop(sought)
                self._decided(sought, now)
            else:
                self._accept(sought, now)

    def _is_stuck(self, sought: _Sought, now: int) -> bool:
        """Whether its attempts wait for what its custodian alone can tell, and that is lost."""
        is_parked = all(state == PARKED for state in sought.held.values())
        return is_parked and now >= sought.since + self._parameters.direct_patience_ns

    def _may_be_found(self, sought: _Sought, now: int) -> bool:
        if now < self._news_at or (
            sought.silent and now < sought.since + self._parameters.lookup_ns
        ):
            return True
        is_expected = now < self._strange_until or self._is_changing(now)
        if is_expected and any(map(_is_from_here, sought.orders)):
            return True
        return any(
            now < sought.since + self._patience(sought, home)
            for home in sought.homes
            if home in sought.silent or not self._catalogue.is_kept(home)
        )

    def _patience(self, sought: _Sought, home: bytes) -> int:
        """How long a peer that may have accepted a task is waited for, or who keeps its shard."""
        if home == self._me:
            return BACK_NS
        is_copied = not sought.is_call and self._outbox.is_held(home)
        return BACK_NS if home in self._met and not is_copied else UNMET_NS

    def _decided(self, sought: _Sought, now: Now) -> None:
        """Whoever wants to know who has it may be told."""
        orders, sought.orders = sought.orders, []
        for order in orders:
            del order.left[sought.id]
            if not order.left:
                self._answer(order, now)

    def _answer(self, order: _Order, now: Now) -> None:
        command = order.command
        for sought in order.sought:
            sought.unanswered -= 1
        told = tuple([task if task in self._tasks else "" for task in order.ids])
        is_new = isinstance(command, SubmitTasks) and not command.again
        here = [] if is_new else [task for task in order.ids if task in self._store.tasks]
        there = frozenset(here).union(told)
        if isinstance(command, AttachTasks):
            unknown = [task for task in order.ids if task not in there]
            self._outbox.emit(TasksAttached(command.request, tuple(unknown)))
        else:
            known = tuple([task if task in there else "" for task in order.ids])
            if any(known):
                self._outbox.emit(ChildrenAccepted(command.request, known))
            specs = zip(command.tasks, known, strict=True)
            rest = tuple([spec for spec, task in specs if not task])
            if rest:
                self._submit_rest(msgspec.structs.replace(command, tasks=rest), now)
        self._queries.tell_again(here)
        # Those that have ended were told as such before anybody here was to hear of it.
        custodians: dict[bytes, list[str]] = {}
        for task in told:
            if task and (custodian := self._tasks[task].custodian):
                custodians.setdefault(custodian, []).append(task)
        for custodian, tasks in custodians.items():
            self._ask((custodian,), tasks)

    def _submit_rest(self, command: SubmitTasks, now: Now) -> None:
        try:
            self._submissions.submit(command, now)
        except Refused as refused:
            self._outbox.emit(refusal_of(command.request, refused))

    # The end of a search.

    def _accept(self, sought: _Sought, now: Now) -> None:
        """Its custodian is lost, and whoever submitted it waits: it is accepted here."""
        spec = sought.spec
        if spec is None:
            return  # it may come back
        if sought.id not in self._store.tasks:
            if spec.deadline_ms:
                passed_ms = (now.monotonic_ns - sought.begun) // MILLISECOND_NS
                left_ms = max(1, spec.deadline_ms - passed_ms)
                spec = msgspec.structs.replace(spec, deadline_ms=left_ms)
            try:
                self._submissions.submit(SubmitTasks(0, (spec,)), now)
            except Refused as refused:
                if refused.retry_after_ns is None:
                    self._drop(sought)
                    self._tell(sought, FAILED, refused.kind, refused.message)
                return
        if sought.id in self._store.tasks:  # else a spec is on its way
            self._drop(sought)

    def _tell(self, sought: _Sought, state: str, kind: str, message: str) -> None:
        settled = Settled(sought.id, state, NIL, kind, message, 0, False, b"", -1, 0)
        self._outbox.emit(ChildrenSettled((settled,)))

    def _drop(self, sought: _Sought) -> None:
        del self._tasks[sought.id]
        self._open.pop(sought.id, None)
        self._bytes -= 0 if sought.spec is None else len(sought.spec.input)

    # Time.

    def wake(self, now: Now) -> None:
        """Seeks again, and asks custodians whose word may be lost."""
        mono = now.monotonic_ns
        self._notice(mono)
        if self._seek_at <= mono:
            for sought in tuple(self._open.values()):
                if sought.id in self._open:
                    self._look_at(sought, now)
            self._ask(self._everybody, self._open)
            self._pause = min(2 * self._pause, self._parameters.resend_first_ns)
            self._seek_at = mono + self._pause if self._open else NEVER
        if self._poll_at <= mono:
            custodians: dict[bytes, list[str]] = {}
            for sought in self._tasks.values():
                if sought.custodian:
                    custodians.setdefault(sought.custodian, []).append(sought.id)
            for custodian, tasks in custodians.items():
                self._ask((custodian,), tasks)
            self._poll_at = mono + self._parameters.resend_most_ns if custodians else NEVER

    def _notice(self, now: int) -> None:
        """While this process was stopped much may have changed, and old answers lie here unread."""
        if now - self._seek_at > STOPPED_NS:
            self._seek_at = now
            self._news_at = now + self._parameters.resend_first_ns
            for sought in self._open.values():
                sought.since = now

    def deadline(self) -> int:
        """When `wake` is wanted."""
        return min(self._seek_at, self._poll_at)

    def check(self) -> None:
        """Asserts what is said on top."""
        for sought in self._tasks.values():
            assert (sought.id in self._open) == (not sought.custodian), (
                "joined-until-ended: neither sought nor followed"
            )
        assert self._open.keys() <= self._tasks.keys(), "joined-until-ended: sought for nobody"
        specs = [sought.spec for sought in self._tasks.values()]
        assert self._bytes == sum([len(spec.input) for spec in specs if spec is not None]), (
            "joined-until-ended: the bytes are wrong"
        )


def _is_from_here(order: _Order) -> bool:
    """Whether a client asks for tasks that this very peer had accepted."""
    return isinstance(order.command, AttachTasks) and not order.command.everywhere
