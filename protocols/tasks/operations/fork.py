"""Starts a new run with the earlier steps of another, in the partition of that run.

The task and its inherited steps are committed together. The request's key decides the new id, so a
request that comes again finds its task. The original's history is not changed.
`workflows/fork_plan.py` chooses the steps, and `fork_groups.py` decides which run may undo them.
"""

import re
from collections.abc import Callable, Mapping
from itertools import islice

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import TAGS_LIMIT, merged_tags
from mesh.definitions.quantities import size_text
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.bounds import UNBOUND, Terms
from protocols.tasks.causes import is_shared
from protocols.tasks.commands import SubmitTasks, TaskSpec
from protocols.tasks.context import LeaderContext
from protocols.tasks.ids import LOCAL
from protocols.tasks.lifecycle.fork_groups import ForkGroups
from protocols.tasks.lifecycle.submission import Group, Submissions
from protocols.tasks.messages import (
    CALL,
    NIL,
    PENDING,
    UNDO,
    UNREPEATABLE_LIMIT,
    ForkTold,
    ForkWanted,
)
from protocols.tasks.options import converter, with_fixed_version
from protocols.tasks.parts import Part
from protocols.tasks.records import Envelope, StepSnapshot
from protocols.tasks.state.annotations import annotation_size
from protocols.tasks.state.mailbox import taken_by
from protocols.tasks.state.steps import PARTLY_ERASED, Steps, busy, size_of
from protocols.tasks.state.task import UNFINISHED, Task, steps_of
from protocols.tasks.state.unrepeatable import is_repeatable, unrepeatable
from protocols.tasks.stored.descendants import Descendants
from protocols.tasks.workflows.fork_plan import HistorySplit
from protocols.wire import encode

FORKED_FROM = "forked_from"
"""The tag that names the original of a fork."""
FORK_KEY = re.compile(r"fork/[^/]{10,}/")
"""The start of the key that a fork is given, which has the id of its original."""
LOCAL_USER = "operator"
"""Who has submitted a fork of a token's run, if that fork was made without a token."""
INHERITED_LIMIT = 10_000
INHERITED_BYTES = 16 * 1024 * 1024
"""The most steps, and the most bytes in them, that one commit copies."""
STEPS_PER_TASK = 4
"""A portion of a plan has this many steps for each of the `portion_tasks`."""
PLANS_LIMIT = 8
PLAN_NS = 2 * SECOND_NS
"""This many unfinished plans are kept, each for this long after its last portion."""
_spec_of = converter(Envelope, TaskSpec)
_state_decoder = msgspec.msgpack.Decoder(list[msgspec.Raw] | None)


class _Plan(msgspec.Struct):
    split: HistorySplit
    below: Descendants | None = None
    asked_at: int = 0


class Forks(Part):
    """Starts new runs that inherit the first steps of another run, at that run's leader."""

    def __init__(
        self, context: LeaderContext, submissions: Submissions, fork_groups: ForkGroups
    ) -> None:
        self._portion = STEPS_PER_TASK * context.parameters.portion_tasks
        self._plans: dict[tuple[Task, str, str], _Plan] = {}
        """The plans that take several portions, by original, place and key."""
        self._store = context.store
        self._partitions = context.partitions
        self._leaders = context.leaders
        self._submissions = submissions
        self._catalogue = context.catalogue
        self._fork_groups = fork_groups
        self._outbox = context.outbox

    def fork(
        self,
        link: bytes,
        wanted: ForkWanted,
        original: Task,
        envelope_for: Callable[[], Envelope],
        now: Now,
    ) -> ForkTold | None:
        """Fork a workflow, or return None if the request has to be sent again shortly.

        `envelope_for` gives the options of the new run, and is not needed if that exists already.

        Raises:
            Refused: Nothing has changed.
        """
        if original.bounds.turn is not None:
            raise Refused(
                "InvalidInput",
                "a turn of an actor cannot be forked, because the actor's memory has moved on: "
                "make a new call instead",
            )
        if original.partition == LOCAL:
            raise busy("it is not replicated yet: try again once its partition has a leader")
        key = f"fork/{original.id}/{wanted.key}"
        task_id = self._submissions.id_below(original, original.envelope.space, key)
        there = self._partitions.locate(task_id, original.partition, now, must_confirm=False)
        if isinstance(there, Task):
            return ForkTold(task_id, there.envelope.version)
        if there == PENDING:
            return None
        if self._partitions.has_erased_any([task_id]):
            raise Refused(
                "KeyConflict",
                "this fork was made already and has been erased, and its key stays blocked for 24 "
                "hours after that; use another key for a new fork",
            )
        if PARTLY_ERASED in steps_of(original).status.warnings:
            raise Refused("NotForkable", PARTLY_ERASED)
        envelope = envelope_for()
        if (planned := self._plan(original, wanted, now.monotonic_ns)) is None:
            return None
        inherited, others, below = planned
        kin = self._fork_groups.plan(original, task_id, inherited, now)
        told = self._told(original, envelope, inherited, others, below)
        if told.unrepeatable and not (wanted.is_dry_run or wanted.may_repeat):
            raise Refused(
                "Unrepeatable",
                f"it would repeat steps that are not repeatable: {', '.join(told.unrepeatable)}",
            )
        steps = _history(original, inherited, now)
        command = SubmitTasks(
            0, (replace(_spec(original, envelope, wanted.user), key=key, id=task_id),)
        )
        groups = self._submissions.checks.plan(command, now)
        if isinstance(groups, bytes):
            self._catalogue.want(groups, now.monotonic_ns)
            return None
        self._leaders.require_space((original.partition,))
        if wanted.is_dry_run:
            return told
        groups = [_as_fork(group, original) for group in groups]
        self._submissions.accept(command, groups, original.partition, link, now)
        task = self._store.tasks[task_id]
        task.steps = steps
        self._fork_groups.add(kin, original, task, now)
        # A redrive changes the order of a history, and only a redriven run's replay allows for it.
        task.redriven_wall = now.wall_ns if original.is_rewound else 0
        self._store.steps_bytes += steps.size
        self._outbox.touch(task)
        return replace(told, task=task_id)

    def _plan(
        self, original: Task, wanted: ForkWanted, now: int
    ) -> tuple[list[StepSnapshot], list[StepSnapshot], Mapping[str, Task]] | None:
        """Plan a portion. The last returns the inherited steps, the rest, and their children."""
        key = (original, wanted.place, wanted.key)
        plan = self._plans.pop(key, None)
        if plan is None or not plan.split.is_current:
            plan = _Plan(HistorySplit(original, wanted.place))
        if plan.split.go_on(self._portion):
            partition = self._partitions.by_number[original.partition]
            plan.below = plan.below or Descendants(partition, self._store.tasks, plan.split.others)
            if plan.below.read_on(self._portion):
                plan.split.check()
                return plan.split.inherited, plan.split.others, plan.below.tasks
        if len(self._plans) < PLANS_LIMIT:
            plan.asked_at, self._plans[key] = now, plan
        return None

    def wake(self, now: Now) -> None:
        """Drop the unfinished plans for forks whose requests are no longer being repeated."""
        for key in [
            key for key, plan in self._plans.items() if plan.asked_at + PLAN_NS <= now.monotonic_ns
        ]:
            del self._plans[key]

    def _told(
        self,
        original: Task,
        envelope: Envelope,
        inherited: list[StepSnapshot],
        others: list[StepSnapshot],
        below: Mapping[str, Task],
    ) -> ForkTold:
        calls = [step for step in others if step.kind == CALL]
        found = islice(unrepeatable(others, below), UNREPEATABLE_LIMIT)
        return ForkTold(
            "",
            envelope.version,
            inherited=len(inherited),
            inherited_calls=sum(step.kind == CALL for step in inherited),
            repeated_calls=len(calls),
            keyed_calls=sum(step.place.startswith("=") for step in calls),
            unrepeatable=tuple(found),
            is_original_open=original.state in UNFINISHED,
            has_undo_steps=bool(inherited) and UNDO in steps_of(original).by_place,
        )


def _spec(original: Task, envelope: Envelope, user: str) -> TaskSpec:
    """Return a top-level task with the options of a run, and its limits from the start."""
    bounds, deadline_ms, tags = original.bounds, 0, envelope.tags
    if envelope.deadline_wall_ns:
        began = original.redriven_wall or original.accepted_wall
        deadline_ms = max(1, (envelope.deadline_wall_ns - began) // MILLISECOND_NS)
    user, shared = user or (envelope.submitted_by and LOCAL_USER), None
    own = [it for it in bounds.budgets if not is_shared(it, original.envelope.cause)]
    bounds = replace(bounds, budgets=tuple(own))
    if user and bounds.budgets and bounds.budgets[0].principal:
        shared = replace(bounds.budgets[0], payer="", is_undoing=False, spared=0)
        bounds = replace(bounds, budgets=bounds.budgets[1:])
    terms = Terms(
        budget=bounds.limits,
        ask=any(budget.asks for budget in bounds.budgets),
        repeats=bounds.repeats,
        depth=bounds.deepest and max(1, bounds.deepest - envelope.depth),
    )
    if (limits := envelope.bid_limits) is not None:
        cost = msgspec.UNSET if limits.max_cost is None else limits.max_cost
        terms = replace(terms, max_cost=cost, min_confidence=limits.min_confidence)
    if envelope.worth is not None:
        second, error = [msgspec.UNSET if each is None else each for each in envelope.worth]
        terms = replace(terms, usd_per_second=second, usd_per_error=error)
    if len(marked := merged_tags(tags, ((FORKED_FROM, original.id),))) <= TAGS_LIMIT:
        tags = marked
    return _spec_of(
        envelope, input=original.input, parent="", depth=0, deadline_ms=deadline_ms, tags=tags,
        terms=None if terms == Terms() else terms, submitted_by=user, token_budget=shared,
    )  # fmt: skip


def _as_fork(group: Group, original: Task) -> Group:
    """Give a fork its original's event and chain, and no cache, which would end it at once."""
    bounds = group.envelope.bounds
    if original.bounds.event is not None:
        bounds = replace(bounds or UNBOUND, event=original.bounds.event)
    if shared := [
        replace(it, payer="", is_undoing=False)
        for it in original.bounds.budgets
        if is_shared(it, original.envelope.cause)
    ]:
        bounds = bounds or UNBOUND
        bounds = replace(bounds, budgets=(*shared, *bounds.budgets))
    if bounds is not None:
        bounds = replace(bounds, skill=replace(bounds.skill, cache_ms=0))
    # The inherited steps have to be replayed by the rules under which they were recorded.
    began_in = original.envelope.mesh_version
    envelope = replace(group.envelope, bounds=bounds, mesh_version=began_in)
    # The fork's spec has a value for every option, also for those that no caller gave.
    envelope = replace(envelope, stated=with_fixed_version(original.envelope.stated))
    return replace(group, envelope=replace(envelope, cause=original.envelope.cause))


def _history(original: Task, inherited: list[StepSnapshot], now: Now) -> Steps:
    """Return the first history of a fork. Its steps took no time, and have no children.

    Raises:
        Refused: TooLarge, or NoHistory.
    """
    sizes = (size_of(step) - annotation_size(step.annotation) for step in inherited)
    if len(inherited) > INHERITED_LIMIT or sum(sizes) > INHERITED_BYTES:
        raise Refused(
            "TooLarge",
            f"a fork can inherit at most {INHERITED_LIMIT} steps with "
            f"{size_text(INHERITED_BYTES)}: fork from an earlier place",
        )
    steps = Steps()
    steps.clear(_state(original))
    for wall, step in enumerate(inherited, now.wall_ns - len(inherited)):
        copy = replace(
            step, child="", source=(step.child or step.source) if step.kind == CALL else "",
            begun_wall_ns=wall, ended_wall_ns=wall, signature=b"", is_own=False,
            is_repeatable=is_repeatable(step), is_inherited=True,
        )  # fmt: skip
        steps.put(copy)
        # The message's key is remembered too, so that a sender's retry is not delivered again.
        for taken in filter(None, map(steps_of(original).taken.get, taken_by(step))):
            steps.post(taken)
    closed_at = steps_of(original).status.mailbox_closed_at
    if closed_at == "" or closed_at in steps.by_place:
        steps.status = replace(steps.status, mailbox_closed_at=closed_at)
    return steps


def _state(original: Task) -> msgspec.Raw:
    """Return the continue-as-new count and state, and the id that seeds `ctx.random`."""
    try:
        times, state, *seed = _state_decoder.decode(steps_of(original).state) or (0, NIL)
    except (msgspec.MsgspecError, RecursionError, ValueError):
        raise Refused("NoHistory", "the state that it passed to go_on cannot be read") from None
    fields: list[object] = [times, state, *seed] if seed else [times, state, original.id]
    return msgspec.Raw(encode(fields))
