"""A leader takes the submissions that other peers, or this one, forward for their clients."""

import msgspec
from msgspec.structs import replace

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, Now
from protocols.tasks.commands import SubmitTasks, TaskSpec
from protocols.tasks.context import LeaderContext
from protocols.tasks.ids import is_unkeyed_id, keyed_id
from protocols.tasks.lifecycle.addressing import disagreement
from protocols.tasks.lifecycle.result_watchers import ResultWatchers
from protocols.tasks.lifecycle.submission import InputRefused, Submissions
from protocols.tasks.local_store.admission import LocalAdmission
from protocols.tasks.messages import (
    ANY_PARTITION,
    NOT_HERE,
    PENDING,
    UNKNOWN,
    Redirect,
    SubmitAnswer,
    SubmitBatch,
)
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.rows.tombstones import ERASED_KEY
from protocols.tasks.state.task import Task
from protocols.tasks.workflows.key_claims import KeyClaims
from protocols.wire import TEXT_LIMIT

_decoder = msgspec.msgpack.Decoder(tuple[TaskSpec, ...])


class ForwardedSubmissions:
    """Accepts the tasks that clients' peers send to this leader. A repeat changes nothing."""

    def __init__(
        self,
        context: LeaderContext,
        admission: LocalAdmission,
        claims: KeyClaims,
        submissions: Submissions,
        watchers: ResultWatchers,
    ) -> None:
        self._catalogue = context.catalogue
        self._leaders = context.leaders
        self._store = context.store
        self._partitions = context.partitions
        self._admission = admission
        self._claims = claims
        self._submissions = submissions
        self._watchers = watchers
        self._outbox = context.outbox

    def submit(self, link: bytes, message: SubmitBatch, now: Now) -> None:
        """Accept the tasks of a message, all or none, or else refuse or redirect it.

        The answer waits for the commit, except for calls on the fast path. A dry run only checks.
        """
        try:
            specs = _decoder.decode(message.specs)
        except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError) as error:
            self._outbox.blame(link, f"a submission that does not decode: {error}")
            return
        if not all(_is_well_formed(spec) for spec in specs):
            self._outbox.blame(link, "a submission of tasks without proper ids")
            return
        ids = [spec.id or keyed_id(spec.space, spec.key) for spec in specs]
        mark = self._outbox.mark()
        answer = self._redirect(message, ids, now)
        if answer is not None:
            self._outbox.send(link, answer, prompt=isinstance(answer, Redirect))
            self._partitions.answered(mark, message.partition)
            return
        try:
            answer = self._accept(link, message, specs, now)
        except Refused as refused:
            retry_ns = refused.retry_after_ns
            answer = SubmitAnswer(
                message.request, 0, refused.kind, refused.message[:TEXT_LIMIT],
                -1 if retry_ns is None else retry_ns // MILLISECOND_NS,
                refused.index if isinstance(refused, InputRefused) else -1,
            )  # fmt: skip
        tasks = [self._store.tasks.get(task) for task in ids]
        # This refusal rests on no commit, and must not wait for the slow disks that cause it.
        is_busy = isinstance(answer, SubmitAnswer) and answer.refusal == "Busy"
        # A call that this submission has moved into its partition is local until the step ends.
        is_single = not isinstance(answer, SubmitAnswer) or answer.copies <= 1
        if isinstance(answer, SubmitAnswer) and answer.refusal and not is_busy:
            self._partitions.confirm(message.partition)  # A successor may have these tasks.
        self._outbox.send(link, answer, prompt=is_busy and all(task is None for task in tasks))
        if is_single and self._admission.needs_no_commit(message, tasks):
            self._outbox.rests_on(mark)
        else:
            self._partitions.answered(mark, message.partition)

    def _redirect(
        self, message: SubmitBatch, ids: list[str], now: Now
    ) -> Redirect | SubmitAnswer | None:
        """Return why tasks cannot be accepted here, or None if they can."""
        partition = message.partition
        if partition != ANY_PARTITION and partition not in self._partitions.by_number:
            is_loading = partition in self._partitions.loading
            return Redirect(message.request, PENDING if is_loading else NOT_HERE)
        moved: list[tuple[int, int]] = []
        led = self._partitions.by_number.get(partition)
        must_load = led is None or led.index.may_have_any(ids)
        for index, task in enumerate(ids):
            if must_load:
                # Several long histories could push each other out of memory while they wait.
                found = self._partitions.locate(
                    task, partition, now, must_confirm=False, can_wait=len(ids) == 1
                )
            else:
                found = self._partitions.look_for(task, partition, must_confirm=False)
            if isinstance(found, Task):
                self._partitions.confirm(found.partition)
                obstacle = self._admission.obstacle(found, partition)
                if obstacle == PENDING:
                    return Redirect(message.request, PENDING)
                if obstacle is not None:
                    moved.append((index, obstacle))
            elif found == PENDING:
                return Redirect(message.request, PENDING)
            elif found >= 0:
                self._claims.verify(partition, task)
                moved.append((index, found))
            elif found != UNKNOWN or self._leaders.partition_of(task) != partition:
                moved.append((index, NOT_HERE))  # Only its own partition may accept it.
        return SubmitAnswer(message.request, moved=tuple(moved)) if moved else None

    def _accept(
        self, link: bytes, message: SubmitBatch, specs: tuple[TaskSpec, ...], now: Now
    ) -> Redirect | SubmitAnswer:
        self._refuse_erased(message.partition, specs)
        for parent in dict.fromkeys([spec.parent for spec in specs if spec.parent]):
            if not self._partitions.page_in_ancestors(parent, message.partition, now):
                return Redirect(message.request, PENDING)
        command = SubmitTasks(0, specs, again=True, is_awaited=message.is_awaited)
        groups = self._submissions.checks.plan(command, now)
        if isinstance(groups, bytes):
            self._catalogue.want(groups, now.monotonic_ns)
            return Redirect(message.request, PENDING)
        for group in groups:
            if group.known is not None and group.known.actor is None:
                for planned in group.tasks:
                    if planned.spec.key and planned.spec.id:  # Only turns have ids beside keys.
                        raise disagreement(planned.spec)
        self._leaders.require_space(message.partition for group in groups if group.is_new_work)
        partition, is_fast = self._admission.place(message, groups)
        if message.is_dry_run:
            # Tasks in the log of a leader without a majority are in doubt until it has one again.
            if not self._leaders.was_confirmed(partition, now.monotonic_ns):
                self._partitions.confirm(partition)
            return SubmitAnswer(message.request, 1)
        ids = self._submissions.accept(
            replace(command, is_awaited=is_fast), groups, partition, link, now
        )
        for task in ids if message.is_followed else ():
            self._watchers.add(link, task)
            self._outbox.may_postpone = True
            self._outbox.may_linger = link in self._catalogue.members and self._is_short(task)
        return SubmitAnswer(message.request, self._admission.copies(ids, partition))

    def _is_short(self, task_id: str) -> bool:
        task = self._store.tasks.get(task_id)
        return task is not None and 0 < pool_of(task).estimate_us() < pool_of(task).target_us

    def _refuse_erased(self, partition: int, specs: tuple[TaskSpec, ...]) -> None:
        led = self._partitions.by_number.get(partition)
        if led is None or not led.tombstones.may_exist:
            return
        for index, spec in enumerate(specs):
            task = spec.id or keyed_id(spec.space, spec.key)
            if task not in self._store.tasks and led.tombstones.has(task):
                raise InputRefused(
                    index, "KeyConflict", f"the key {(spec.key or task)[:64]!r} {ERASED_KEY}"
                )


def _is_well_formed(spec: TaskSpec) -> bool:
    return not (spec.place or spec.stands_for) and bool(spec.key or is_unkeyed_id(spec.id))
