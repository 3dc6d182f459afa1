"""Takes the submissions of this peer's clients to where their tasks belong.

A submission is checked here first. A call on the fast path, and work for which no partition is
reachable, is then accepted in the local store. Everything else is split by partition and sent to
the leaders, again and again until they answer, which is safe because the ids are fixed beforehand.

A refusal must mean that nothing has happened. So a submission of several parts, or for a leader
that has not been heard lately, starts with a dry run. Work without a caller's key can go on in the
local store only after such a refusal. So unless it takes the fast path, its leader must also have
been confirmed by a majority lately, even if that leader is this peer.

If a real part is refused all the same, nothing more is sent, and the answers to the other parts are
awaited. If a real one has gone unanswered, or one part has been accepted, the only refusal is
`Unconfirmed`, which names the tasks that no leader can have accepted. A client that repeats a
submission is in doubt already, and has to learn which task is refused. So it gets the plain refusal
whenever no other part of this submission can have been accepted.

A *dry run*, in which leaders validate without accepting, keeps `Unconfirmed` rare. The peer makes
one first if a submission has several parts, or if it has not heard in the last 250 ms that the
leader is working. A leader answers a dry run only if a majority has confirmed it within that time.
Steady work is its own confirmation, and needs no extra message.

Invariants:
    answered-once: a submission is answered once, and then nothing of it is left here.
"""

from collections.abc import Callable, Iterable

import msgspec
from msgspec.structs import replace

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.commands import SubmitTasks, TaskSpec
from protocols.tasks.context import ClientContext
from protocols.tasks.events import ChildrenAccepted, ChildrenSettled, SubmissionRefused
from protocols.tasks.ids import drawn_hint, keyed_id
from protocols.tasks.lifecycle.submission import Group, Submissions, refusal_of
from protocols.tasks.local_store.admission import LocalAdmission, suits_fast_path
from protocols.tasks.messages import ANY_PARTITION, BATCH_LIMIT, Redirect, SubmitAnswer, SubmitBatch
from protocols.tasks.parameters import MESSAGE_BYTES, NEVER, PARKED_SUBMISSIONS_LIMIT
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.routing.agenda import Agenda
from protocols.tasks.routing.resender import (
    RETRY_NS,
    SOON_NS,
    Outcome,
    Pace,
    Request,
    Resender,
)
from protocols.tasks.routing.result_watches import CLIENTS, ResultWatches, failure
from protocols.tasks.state.task import FAILED
from protocols.wire import encode

UNAVAILABLE, UNCONFIRMED = "Unavailable", "Unconfirmed"
ORDERS_LIMIT = 8192
ORDERS_BYTES = 256 * 1024 * 1024
"""Submissions that wait for leaders, and the bytes of their inputs."""
PART_BYTES = 4 * 1024 * 1024
"""Inputs in one message, unless a single one is longer."""
PAUSE_BYTES = 256 * 1024
"""A message waits one more pause for so many bytes before it is repeated. Its leader may have to
replicate it over a slow line, which causes no lag that this peer could see."""
DRAWN_PATIENCE_NS = 2 * SECOND_NS
"""How long work without a caller's key waits for a leader before it may start locally."""
OVERTIME_NS = 500 * MILLISECOND_NS
"""How long a submission waits for its leaders beyond its deadline. A client waits for longer."""
LAGGING = ("UnknownSkill", "UnknownPeer", "MissingLabel")
"""Refusals of a leader that may only mean that gossip has not reached it yet."""


class _Part(Request):
    """The tasks of a submission that go to one leader in one message."""

    __slots__ = ("copies", "indexes", "order")

    def __init__(self, order: "_Order", partition: int, pace: Pace) -> None:
        super().__init__(partition, pace, order.outcome)
        self.order = order
        self.indexes: list[int] = []
        self.copies = 0
        """Above zero once the leader has agreed."""


class _Order:
    """A submission that has not been answered.

    Attributes:
        specs: Its tasks with their ids and versions; empty until it has been checked.
        outcome: That of all its parts. It ends once all deadlines of its tasks have passed.
        since: When it began to wait for its present leaders.
        has_callers_keys: Others may submit the same tasks, or call the same actors.
        lacks_host: This peer knows no host for it, so only tasks that exist already are wanted.
        taken: The indexes of the tasks that a leader has reported as accepted.
    """

    __slots__ = (
        "begun", "command", "has_callers_keys", "ids", "is_dry_run", "is_fast", "lacks_host",
        "outcome", "parts", "since", "size", "specs", "taken",
    )  # fmt: skip

    def __init__(self, command: SubmitTasks, begun: int) -> None:
        self.command = command
        self.begun = self.since = begun
        if command.request and command.tasks and all(spec.deadline_ms for spec in command.tasks):
            longest_ms = max([spec.deadline_ms for spec in command.tasks])
            ends = begun + longest_ms * MILLISECOND_NS + OVERTIME_NS
            self.outcome = Outcome(ends, may_have_happened=command.again, has_deadline=True)
        else:
            self.outcome = Outcome(may_have_happened=command.again)
        self.size = sum([len(spec.input) for spec in command.tasks])
        self.specs: list[TaskSpec] = []
        self.ids: list[str] = []
        self.parts: list[_Part] = []
        self.is_dry_run = self.is_fast = self.lacks_host = False
        self.taken: set[int] = set()
        self.has_callers_keys = any(spec.key and not drawn_hint(spec.key) for spec in command.tasks)

    @property
    def is_followed(self) -> bool:
        """Whether the submission itself asks for the result, which saves a call a round trip."""
        command = self.command
        is_wanted = self.has_callers_keys if command.is_awaited else command.is_followed
        return is_wanted and len(self.ids) == 1

    @property
    def unanswered(self) -> set[int]:
        """The indexes of the tasks in real messages that have no answer."""
        return {index for copy in self.outcome.open_writes for index in copy.request.indexes}


class ClientSubmissions(Part):
    """Sends clients' submissions to their partitions' leaders, or accepts them locally."""

    def __init__(
        self,
        context: ClientContext,
        submissions: Submissions,
        watches: ResultWatches,
        may_submit: Callable[[str], bool],
        admission: LocalAdmission,
    ) -> None:
        """`may_submit(parent)` is False for what a draining peer refuses."""
        self._me = context.me
        self._parameters = parameters = context.parameters
        self._catalogue = context.catalogue
        self._leaders = context.leaders
        self._store = context.store
        self._submissions = submissions
        self._watches = watches
        self._outbox = context.outbox
        self._may_submit = may_submit
        self._admission = admission
        self._pace = Pace(parameters.resend_first_ns, parameters.resend_most_ns, RETRY_NS)
        self._resender: Resender[_Part] = Resender(
            context.leaders, context.outbox, local=context.me
        )
        self._orders: Agenda[_Order] = Agenda()
        """By when their patience ends, or at once after news that may concern them."""
        self._bytes = 0

    # From clients.

    def submit(self, command: SubmitTasks, now: Now) -> None:
        """Accept a submission here, or send it to the leaders.

        Raises:
            Refused: Nothing has changed.
        """
        if command.tasks and not self._may_submit(command.tasks[0].parent):
            raise Refused("Draining", "this peer is being stopped; submit to another one")
        order = _Order(command, now.monotonic_ns)
        if self._prepare(order, now):
            return
        waiting = 0 if order.parts else sum(not each.parts for each in self._orders)
        if waiting >= PARKED_SUBMISSIONS_LIMIT:
            raise Refused(
                "Busy",
                "too many submissions wait for a skill to become known at this peer: try again "
                "shortly",
                RETRY_NS,
            )
        is_full = len(self._orders) >= ORDERS_LIMIT or self._bytes + order.size > ORDERS_BYTES
        if (is_full and self._orders) or (self._watches.is_full and not command.is_detached):
            raise Refused(
                "Busy", "too many submissions wait for other peers: try again shortly", RETRY_NS
            )
        self._begin(order, now)

    def submit_again(self, lost: Iterable[tuple[TaskSpec, int]], now: Now) -> None:
        """Submit calls on the fast path again, because their leader was lost with them."""
        together: dict[int, list[TaskSpec]] = {}
        for spec, begun in lost:
            together.setdefault(begun, []).append(spec)
        for begun, specs in together.items():
            order = _Order(SubmitTasks(0, tuple(specs), again=True, is_awaited=True), begun)
            self._prepare(order, now)
            self._begin(order, now)

    def _begin(self, order: _Order, now: Now) -> None:
        self._bytes += order.size
        self._send(order, now.monotonic_ns)

    def _prepare(self, order: _Order, now: Now) -> bool:
        """Check a submission and split it. Return True if it was accepted here instead.

        Raises:
            Refused: Nothing has changed.
        """
        if (addressed := self._submissions.addressed(order.command.tasks)) is not None:
            if order.command.actors is not None:
                self._submissions.check_actors(addressed, order.command.actors)
            order.command, order.has_callers_keys = replace(order.command, tasks=addressed), True
        command, mono = order.command, now.monotonic_ns
        specs = list(command.tasks)
        is_fast = command.is_awaited and not order.has_callers_keys
        # What exists needs no check, and its skill may just not be up again.
        groups = None if command.again and specs else self._plan(order, now)
        if groups is not None:
            if isinstance(groups, bytes):
                self._catalogue.want(groups, mono)
                return False
            is_fast = is_fast and suits_fast_path(groups)
            if not order.has_callers_keys:
                may_wait = mono < order.begun + DRAWN_PATIENCE_NS and self._may_be_electing(mono)
                if self._admission.offer(command, groups, is_fast, may_wait, now):
                    return True
            specs = [spec for group in groups for spec in self._with_version(group)]
        hint = self._admission.hint_for_leader(command, is_fast, mono)
        draw = self._submissions.ids.next
        order.specs = [s if s.key or s.id else replace(s, id=draw(hint)) for s in specs]
        order.ids = [s.id or keyed_id(s.space, s.key) for s in order.specs]
        order.is_fast = is_fast and self._watches.has_room_for(order.size)
        order.parts = self._split(order, range(len(specs)), {})
        if order.is_fast or order.has_callers_keys:
            is_heard = self._leaders.was_heard(self._resender.leader_of(order.parts[0], mono), mono)
        else:
            is_heard = self._leaders.was_confirmed(order.parts[0].partition, mono)
        # A paused voter would read a real message later, and record a call that was taken over.
        may_take_over = order.is_fast and self._leaders.has_one_voter(order.parts[0].partition)
        needs_probe = not is_heard and (may_take_over or not command.again)
        order.is_dry_run = len(order.parts) > 1 or needs_probe
        return False

    def _plan(self, order: _Order, now: Now) -> list[Group] | bytes | None:
        """Check a submission. Return None if it has no host, but its keys may name tasks.

        A caller who repeats a key must get its task, and not a refusal that denies it.
        """
        try:
            return self._submissions.checks.plan(order.command, now)
        except Refused as refused:
            if refused.kind not in LAGGING or not order.has_callers_keys:
                raise
            order.lacks_host = True
            return None

    def _may_be_electing(self, now: int) -> bool:
        return self._leaders.may_be_electing(DRAWN_PATIENCE_NS, now)

    def _with_version(self, group: Group) -> list[TaskSpec]:
        """Name the version that this peer would take, because a leader may not know it yet."""
        envelope, known = group.envelope, group.known
        specs = [planned.spec for planned in group.tasks]
        if not envelope.is_version_open:
            implied = envelope.is_version_implied or msgspec.UNSET
            return [
                replace(it, version=envelope.version, is_version_implied=implied) for it in specs
            ]
        may_wait = known is None or known.actor is not None or known.waits_for_workers
        if may_wait or not self._catalogue.is_hosted(envelope.skill, envelope.version, envelope.to):
            return specs
        return [replace(spec, version=envelope.version, is_version_chosen=True) for spec in specs]

    def _split(self, order: _Order, indexes: Iterable[int], claims: dict[int, int]) -> list[_Part]:
        """Split tasks by partition. `claims` are the partitions that have claimed some ids."""
        # A call that its client has taken to another peer meanwhile may be replicated there.
        was_elsewhere = any(home != self._me for home in order.command.homes)
        parts: list[_Part] = []
        newest: dict[int, tuple[_Part, int]] = {}
        for index in indexes:
            task = self._store.tasks.get(order.ids[index])
            partition = claims.get(index, self._leaders.partition_of(order.ids[index]))
            if task is not None and not (task.is_awaited and was_elsewhere):
                partition = task.partition
            part, size = newest.get(partition, (None, 0))
            more = len(order.specs[index].input)
            if part is None or size + more > PART_BYTES or len(part.indexes) >= BATCH_LIMIT:
                part, size = _Part(order, partition, self._pace), 0
                parts.append(part)
            part.indexes.append(index)
            newest[partition] = (part, size + more)
            if pauses := (size + more) // PAUSE_BYTES:
                first_ns = min(self._pace.first_ns * (1 + pauses), self._pace.most_ns)
                part.pace = replace(self._pace, first_ns=first_ns)
        return parts

    # To the leaders.

    def _send(self, order: _Order, now: int) -> None:
        """Send the parts that are due, and say when the order is to be looked at again."""
        for part in order.parts:
            if part.copies or part.due > now:
                continue
            if self._admission.is_moving_any(order.ids[index] for index in part.indexes):
                self._resender.await_leader(part, now)
            elif self._resender.try_leader(part, now):
                self._send_part(order, part, now)
        self._orders.put(order, min(self._patience_ends(order), order.outcome.ends))

    def _send_part(self, order: _Order, part: _Part, now: int) -> None:
        number = self._outbox.next_request()
        specs = [_as_of(order.specs[index], now - order.begun) for index in part.indexes]
        if order.is_dry_run and len(order.parts) == 1 and order.size > MESSAGE_BYTES:
            specs = []  # It only probes the leader, which is not worth sending much twice.
        # A repeated call may be recorded already, which a deposed leader would not know.
        is_fast = order.is_fast and (part.partition == ANY_PARTITION or not order.command.again)
        batch = SubmitBatch(
            number, part.partition, msgspec.Raw(encode(specs)), is_fast, order.is_dry_run,
            order.is_followed,
        )  # fmt: skip
        self._resender.send_copy(part, part.leader, number, batch, is_write=not order.is_dry_run)

    def _patience_ends(self, order: _Order) -> int:
        if not order.parts:
            return order.begun + self._parameters.describe_ns
        if not order.command.request:
            return NEVER  # Its client has had its answer, and waits for the end.
        # A leader that is cut off steps down, so one that still leads has only slow replicas.
        is_led_here = all(part.partition in self._leaders.terms for part in order.parts)
        is_brief = not (order.has_callers_keys or order.outcome.is_in_doubt or is_led_here)
        patience_ns = DRAWN_PATIENCE_NS if is_brief else self._parameters.unavailable_ns
        return order.since + patience_ns + order.outcome.lag_ns

    # From the leaders.

    def _answered(
        self, link: bytes, number: int, now: int, *, is_accepted: bool = False
    ) -> _Part | None:
        """Return the part that an answer is for, unless it was dealt with or sent elsewhere."""
        copy = self._resender.answered(link, number, is_accepted=is_accepted)
        if copy is None:
            return None
        part, order = copy.request, copy.request.order
        if copy.is_write and is_accepted:
            order.taken.update(part.indexes)
        if order.outcome.refusal is not None:
            self._conclude(order, now)
            return None
        is_current = copy.is_write != order.is_dry_run and part in order.parts and not part.copies
        return part if is_current else None

    def redirected(self, link: bytes, message: Redirect, now: Now) -> None:
        """Retry a part of a submission soon, because the peer that got it cannot take it now."""
        part = self._answered(link, message.request, now.monotonic_ns)
        if part is not None:
            self._resender.redirected(part, link, message.partition, now.monotonic_ns)

    def answered(self, link: bytes, message: SubmitAnswer, now: Now) -> None:
        """Handle a leader's answer to one part of a submission, and reply once all are done."""
        is_accepted = not (message.refusal or message.moved)
        part = self._answered(link, message.request, now.monotonic_ns, is_accepted=is_accepted)
        if part is None:
            return
        order, mono = part.order, now.monotonic_ns
        self._leaders.heard(link, part.partition, mono)
        # The fast path needs no majority, and this peer learns of its own one from its commits.
        if is_accepted and not order.is_fast and link != self._me:
            self._leaders.confirmed(link, part.partition, mono)
        if message.refusal:
            self._refused(order, part, message, mono)
            return
        self._resender.stop(part)
        if message.moved:
            moved = {part.indexes[at]: to for at, to in message.moved if at < len(part.indexes)}
            claims = {index: moved.get(index, part.partition) for index in part.indexes}
            parts = self._split(order, claims, {i: to for i, to in claims.items() if to >= 0})
            for each in parts if min(moved.values(), default=0) < 0 else ():
                self._resender.schedule(each, mono + SOON_NS)
            if len(order.parts) == 1 and len(parts) > 1:
                order.is_dry_run = True
            order.parts = [*[each for each in order.parts if each is not part], *parts]
        else:
            part.leader, part.copies = link, max(1, message.copies)
        if all(each.copies for each in order.parts):
            if not order.is_dry_run:
                self._accepted(order, mono)
                return
            order.is_dry_run = False
            order.since += order.outcome.lag_ns  # The real parts may take as long again.
            for each in order.parts:
                each.copies = 0
        self._send(order, mono)

    def _accepted(self, order: _Order, now: int) -> None:
        parts = order.parts
        self._end(order)
        if order.command.request:
            copies = min([part.copies for part in parts])
            self._outbox.emit(
                ChildrenAccepted(order.command.request, tuple(order.ids), b"", copies)
            )
        if order.is_followed:
            self._watches.expect(order.ids, parts[0].leader, now)
            return
        for part in () if order.command.is_detached else parts:
            self._watches.add(CLIENTS, [order.ids[i] for i in part.indexes], part.leader, now)
            for index in part.indexes if order.is_fast and part.copies == 1 else ():
                self._watches.keep_spec(order.ids[index], order.specs[index], order.begun)

    def _refused(self, order: _Order, part: _Part, answer: SubmitAnswer, now: int) -> None:
        is_passing = answer.retry_ms >= 0
        # After the deadline, the refusal counts. Waiting on would end as `Unconfirmed` every time.
        lag_ends = min(order.begun + self._parameters.describe_ns, order.outcome.ends - OVERTIME_NS)
        is_lagging = answer.refusal in LAGGING and now < lag_ends
        if is_lagging and not order.lacks_host:
            self._resender.retry(part, now, answer.retry_ms)
            return
        index = part.indexes[answer.index] if 0 <= answer.index < len(part.indexes) else -1
        retry_ns = max(1, answer.retry_ms) * MILLISECOND_NS if is_passing else 0
        request = order.command.request
        refusal = SubmissionRefused(request, answer.refusal, answer.message, retry_ns, index)
        self._resender.refused(part, refusal, now, answer.retry_ms)
        if order.outcome.refusal is not None:
            self._conclude(order, now)

    def _conclude(self, order: _Order, now: int) -> None:
        """Answer a submission of which a part was refused, unless other answers are awaited."""
        outcome, refusal = order.outcome, order.outcome.refusal
        if order.command.again:
            is_unconfirmed = len(order.parts) > 1 and not order.is_dry_run
        elif outcome.has_failed(now):
            is_unconfirmed = outcome.is_in_doubt
        else:
            self._orders.put(order, outcome.ends)
            return
        if is_unconfirmed:
            self._unconfirmed(order, f"a part of it was refused: {refusal.message}")
        else:
            self._refuse(order, refusal)

    def _unconfirmed(self, order: _Order, why: str) -> None:
        text = f"it may or may not have been accepted, because {why}"
        is_safe = all(spec.key for spec in order.command.tasks)
        advice = (
            "submitting it again is safe"
            if is_safe
            else ("check `mesh tasks` before you submit it again")
        )
        unaccepted = set(range(len(order.ids))) - order.taken - order.unanswered
        refusal = SubmissionRefused(
            order.command.request, UNCONFIRMED, f"{text}; {advice}", RETRY_NS if is_safe else 0,
            unaccepted=() if order.command.again else tuple(sorted(unaccepted)),
        )  # fmt: skip
        self._refuse(order, refusal)

    def _refuse(self, order: _Order, refusal: SubmissionRefused) -> None:
        self._end(order)
        if order.command.request:
            self._outbox.emit(refusal)
        else:
            ends = [failure(task, FAILED, refusal.kind, refusal.message) for task in order.ids]
            self._outbox.emit(ChildrenSettled(tuple(ends)))

    def _end(self, order: _Order) -> None:
        self._orders.discard(order)
        self._bytes -= order.size
        self._forget_sent(order)
        order.parts = []  # They refer to the order, and would be left to the garbage collector.

    def _forget_sent(self, order: _Order) -> None:
        for part in order.parts:
            self._resender.finish(part)

    # Time, and news.

    def leaders_changed(self, peer: bytes, partition: int, now: Now) -> None:
        """Resend at once the submissions whose partition has a new leader or a new term."""
        self._resender.leaders_changed(now.monotonic_ns, partition)
        self.specs_changed(now)

    def specs_changed(self, now: Now) -> None:
        """Have all waiting submissions checked again at the end of this input."""
        for order in self._orders:
            self._orders.put(order, 0)

    def send_due(self, now: Now) -> None:
        """Resend the submissions that are due, and refuse those that have waited too long."""
        mono = now.monotonic_ns
        if self._orders.due > mono and self._resender.due > mono:
            return
        due = {part.order for part in self._resender.due_requests(mono)}
        due.update(self._orders.due_items(mono))
        # Submissions that have waited for the same leader reach it in the order of their arrival.
        for order in [each for each in self._orders if each in due]:
            try:
                self._look_at(order, now)
            except Refused as refused:
                self._refuse(order, refusal_of(order.command.request, refused))

    def _look_at(self, order: _Order, now: Now) -> None:
        mono = now.monotonic_ns
        if order.outcome.refusal is not None:
            self._conclude(order, mono)
            return
        for part in order.parts if self._outbox.lags else ():
            self._resender.allow_for_lag(part, mono)
        if order.is_dry_run and mono >= self._patience_ends(order):
            for copy in order.outcome.unanswered.values():
                self._leaders.silent(copy.request.leader, mono)
        is_stranded = self._is_stranded(order, mono)
        may_go_elsewhere = not (order.outcome.is_in_doubt or order.has_callers_keys)
        if not order.parts or (is_stranded and may_go_elsewhere):
            self._forget_sent(order)
            if self._prepare(order, now):
                self._end(order)
                return
            is_stranded = self._is_stranded(order, mono)
            if order.parts and not is_stranded:
                order.since = mono
        elif is_stranded and self._accept_without_voter(order, now):
            return
        is_hopeless = is_stranded and may_go_elsewhere and not self._may_be_electing(mono)
        waited_ms = (mono - order.begun) // MILLISECOND_NS
        is_overdue = is_stranded and 0 < order.command.wait_ms <= waited_ms
        if is_hopeless or is_overdue or mono >= min(self._patience_ends(order), order.outcome.ends):
            self._give_up(order)
        else:
            self._send(order, mono)

    def _is_stranded(self, order: _Order, now: int) -> bool:
        """Return whether a part that has yet to be accepted has no leader."""
        return not all(part.copies or self._resender.leader_of(part, now) for part in order.parts)

    def _accept_without_voter(self, order: _Order, now: Now) -> bool:
        """Offer stranded fast-path calls to the local store, and return whether it took them."""
        if not order.is_fast or self._may_be_electing(now.monotonic_ns):
            return False
        parts = ((part.partition, [order.ids[i] for i in part.indexes]) for part in order.parts)
        if not self._admission.take_over(order.command, parts, now):
            return False
        self._end(order)
        return True

    def _give_up(self, order: _Order) -> None:
        if not order.parts:
            text = "the peers that host the skill did not send its schema in time; try again"
            raise Refused("UnknownSkill", text, self._parameters.describe_ns)
        partition = next(part.partition for part in order.parts if not part.copies)
        why = self._leaders.why_unavailable(partition)
        if order.outcome.is_in_doubt:
            self._unconfirmed(order, why)
        else:
            raise Refused(UNAVAILABLE, f"nothing was submitted, because {why}", RETRY_NS)

    def work_lists(self) -> WorkLists:
        """Return the open submissions and their parts."""
        return self._orders.times, self._resender.times

    def deadline(self) -> int:
        """Return when the next waiting submission is sent again or refused."""
        return min(self._orders.due, self._resender.due)

    def check(self) -> None:
        """Assert that nothing is left of the submissions that have been answered."""
        self._resender.check()
        waiting = {part for order in self._orders for part in order.parts if not part.copies}
        assert waiting == set(self._resender), "answered-once: the wrong parts are repeated"
        assert self._bytes == sum(order.size for order in self._orders), "answered-once: bytes"


def _as_of(spec: TaskSpec, waited_ns: int) -> TaskSpec:
    """Return a task with what is left of its deadline."""
    if not spec.deadline_ms or waited_ns < MILLISECOND_NS:
        return spec
    return replace(spec, deadline_ms=max(1, spec.deadline_ms - waited_ns // MILLISECOND_NS))
