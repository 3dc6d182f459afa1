"""Moves a task to another version of its skill.

That happens when a workflow continues as new in another version, and when a call that named no
version and has recorded no step finds its version replaced: nobody hosts it any more, or an
operator has made another one current. An actor's turn and the delivery of an event take the newest
version when they start. A delivery whose skill is gone follows its subscription to the skill that
declares it now. After `renamed_from=`, so does a run that has begun, which keeps its version.

Each version of a skill has its own queue and slots. A task that names no version gets the highest
one that is hosted when it is accepted, passing over those that are sick everywhere if it can. If an
operator has set a current version, only that one counts. Queued tasks move at once, and the others
when they next pass the gate.

Otherwise a task keeps its skill's version, and waits while no peer hosts it. A workflow can change
its version when it continues as new or is moved.

A workflow's call is accepted without a live host if the leader has stored the skill's spec before.
If the call named no version and has recorded no step, it takes the highest version that comes up.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import UNDECODABLE
from mesh.definitions.replay_rules import Rule
from protocols.errors import Refused
from protocols.machine import Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.messages import NIL, UNDO
from protocols.tasks.options import (
    StatedOptions,
    with_fixed_version,
)
from protocols.tasks.parts import Part
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.scheduler import Pool, pool_of
from protocols.tasks.records import Envelope, StepsRecorded
from protocols.tasks.skill_specs import KnownSkill, fault_of
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.task import Task

Option = TypeVar("Option")

LATEST = "latest"
_NOTHING_SHARED = (NIL, msgspec.Raw(msgspec.msgpack.encode(([], []))))


def needed_version(task: Task) -> int:
    """Return the mesh version that a worker must support to read a workflow's history."""
    if task.steps is None:
        return 0
    if not task.steps.by_place:
        return Rule.GAPS.since if _carries_gaps(task.steps.state) else 0
    undo = task.steps.by_place.get(UNDO)
    # Even a run from before that rule must skip what it shares with a later fork.
    must_skip = undo is not None and undo.value not in _NOTHING_SHARED
    return max(task.envelope.mesh_version, Rule.SHARED_UNDO.since if must_skip else 0)


def _carries_gaps(state: msgspec.Raw) -> bool:
    """Return whether the state of `go_on` has a sixth element, which an older worker misreads."""
    try:
        return state != NIL and len(msgspec.msgpack.decode(state, type=list[msgspec.Raw])) > 5
    except UNDECODABLE:
        return False


class Versions(Part):
    """Moves one leader's tasks between the versions of their skills."""

    def __init__(self, context: LeaderContext, pools: Pools, gate: Gate) -> None:
        self._catalogue = context.catalogue
        self._pools = pools
        self._gate = gate
        self._outbox = context.outbox
        self._mesh_version = context.version

    def envelope_for(self, task: Task, version: str, inputs: msgspec.Raw | None = None) -> Envelope:
        """Return the envelope that a task would have in a version, or in the `LATEST` one.

        Options that the caller did not set take the defaults of the new version. `inputs` are
        checked instead of its own, if the move replaces those.

        Raises:
            Refused: The mesh does not know that version, or that version cannot run this task.
        """
        old, catalogue = task.envelope, self._catalogue
        stays_open = version == LATEST and _is_untied(task)
        skill, version = latest_of(task, catalogue) if version == LATEST else (old.skill, version)
        if (skill, version) == (old.skill, old.version):
            return old
        name = f"{skill}@{version}"
        new = catalogue.hosted_or_remembered(skill, version)
        if new is None:
            raise Refused("UnknownSkill", f"cannot move to {name}: no peer has hosted that version")
        if old.is_workflow and task.attempts and not new.is_workflow:
            raise Refused("InvalidInput", f"cannot move to {name}: that version is not a workflow")
        is_fitted_at_gate = task.bounds.event is not None and follows_deployments(task)
        if not is_fitted_at_gate and (fault := fault_of(new.check_input, inputs or task.input)):
            raise Refused(
                "InvalidInput", f"cannot move to {name}, which refuses its input: {fault}"
            )
        was = catalogue.remembered(old.skill, old.version) or new
        if _actor_in(was) != _actor_in(new):
            raise Refused("InvalidInput", f"cannot move to {name}, whose actor or key is different")
        bounds = old.bounds
        if bounds is not None and bounds.skill.cache_ms and _is_untied(task):
            bounds = replace(bounds, skill=replace(bounds.skill, cache_ms=new.terms.cache_ms))
        stated = old.stated or StatedOptions()
        asked = set(old.requires).difference(was.spec.requires).union(stated.requires)
        return replace(
            old,
            skill=skill,
            version=version,
            timeout_ms=_follow(
                old.timeout_ms, stated.timeout, was.spec.timeout_ms, new.spec.timeout_ms
            ),
            retries=_follow(old.retries, stated.retries, was.spec.retries, new.spec.retries),
            backoff=_follow(old.backoff, stated.backoff, was.backoff, new.backoff),
            requires=tuple(sorted({*asked, *new.spec.requires})),
            is_workflow=new.is_workflow,
            retention_ms=new.retention_ms,
            is_version_open=(stays_open and old.is_version_open) or follows_deployments(task),
            stated=old.stated if stays_open else with_fixed_version(old.stated),
            bounds=bounds,
        )

    def envelope_to_continue(self, task: Task, version: str) -> Envelope:
        """Return the envelope with which a workflow continues as new in `version`.

        The rules and refusals of `envelope_for` apply.
        """
        envelope = self.envelope_for(task, version)
        is_open = envelope.is_version_open and _is_turn_or_delivery(task)
        return replace(
            envelope,
            mesh_version=self._mesh_version.number,
            is_version_open=is_open,
            stated=with_fixed_version(envelope.stated),
        )

    def move(self, task: Task, envelope: Envelope, now: Now) -> None:
        """Give a task that is in no queue a new envelope, and record the change."""
        if envelope != task.envelope:
            self.assign(task, envelope)
            record = StepsRecorded(now.wall_ns, task.id, (), envelope=envelope)
            self._outbox.record(task, record)
            self._gate.touch(task)  # It belongs to another lane of the backlog now.

    def assign(self, task: Task, envelope: Envelope) -> None:
        """Give a task that is in no queue a new envelope, and move it to the matching pool."""
        task.envelope = envelope
        self._pools.transfer(task, self._pools.of(envelope))

    def hosts_changed(self, now: Now) -> None:
        """Move queued calls that named no version to the latest one, if theirs is replaced."""
        self.review(self._pools.all(), now)

    def review(self, pools: Iterable[Pool], now: Now) -> None:
        """Move the queued calls in these pools to their skill's latest version, where needed.

        That is if their own version is no longer hosted, or an operator has made another current.
        A call that has named its version, or has recorded a step, stays.
        """
        for pool in pools:
            if len(pool.queue) and self._is_replaced(pool):
                self._move_queued(pool, pool.queue.upcoming(), now)

    def follow_subscriptions(self, now: Now) -> None:
        """Move the queued deliveries whose skill is gone, if another has their subscription."""
        catalogue = self._catalogue
        for pool in self._pools.all():
            if pool.skill in catalogue.subscribers and catalogue.newest(pool.skill) is None:
                queued = pool.queue.upcoming()
                moving = [
                    task
                    for task in queued
                    if renamed_skill(task, catalogue) or latest_of(task, catalogue)[0] != pool.skill
                ]
                self._move_queued(pool, moving, now)

    def _move_queued(self, pool: Pool, queued: Iterable[Task], now: Now) -> None:
        moves = {task: new for task in queued if (new := self._latest_or_aside(task))}
        pool.queue.purge(moves)
        for task, envelope in moves.items():
            if task.bounds.skill.cache_ms and task.bounds.event is None:
                self._gate.take_back(task)  # Its key in the cache changes with its version.
                continue
            self.move(task, envelope, now)
            if task.bounds.event is None:
                pool_of(task).queue.push(task)
            else:
                self._gate.enter(task)

    def follow_host(self, task: Task, now: Now) -> None:
        """Update a call that is about to pass the gate, if its skill is renamed or replaced.

        The call must not be in a queue yet.
        """
        if self._catalogue.renamed and (skill := renamed_skill(task, self._catalogue)):
            self.move(task, replace(task.envelope, skill=skill), now)
        is_stranded = task.envelope.may_change_version and self._is_replaced(pool_of(task))
        if is_stranded and (envelope := self._latest_or_aside(task)):
            self.move(task, envelope, now)

    def follow_deployment(self, task: Task, now: Now) -> None:
        """Move a turn or a delivery that is not tied to a version yet to its skill's newest one.

        The task keeps its version if the newest cannot run it.
        """
        if follows_deployments(task):
            with suppress(Refused):
                self.move(task, self.envelope_for(task, LATEST), now)

    def _is_replaced(self, pool: Pool) -> bool:
        return self._catalogue.is_replaced(pool.skill, pool.version, pool.to)

    def _latest_or_aside(self, task: Task) -> Envelope | None:
        """Return a call's envelope in the latest version, or None if it has to keep its own.

        If others in its lane may be able to move, it gives up its place in the window.
        """
        if skill := renamed_skill(task, self._catalogue):
            return replace(task.envelope, skill=skill)
        if not may_leave_version(task.envelope, self._catalogue):
            return None
        try:
            if _is_untied(task):
                return self.envelope_for(task, LATEST)
        except Refused as error:
            if error.kind == "UnknownSkill":
                return None  # That version has yet to be described, so no call can move.
        # Otherwise all suspended runs of a version without a host would be loaded when they wake.
        if not task.is_resuming or _is_untied(task):
            self._gate.backlog.set_aside(task)
        return None


def may_leave_version(envelope: Envelope, catalogue: Catalogue) -> bool:
    """Return whether a call may move to another version of its skill.

    It may if its caller named no version, or passed a function whose version was rolled back.
    """
    return envelope.is_version_open or (
        envelope.is_version_implied and catalogue.holds_back(envelope.skill, envelope.version)
    )


def follows_deployments(task: Task) -> bool:
    """Return whether a task takes its skill's newest version when it starts.

    That holds for an actor's turn or a delivery that is not tied to a version yet.
    """
    return task.envelope.is_version_open and _is_turn_or_delivery(task) and _is_untied(task)


def _is_turn_or_delivery(task: Task) -> bool:
    return (task.bounds.turn or task.bounds.event) is not None


def _is_untied(task: Task) -> bool:
    """Return whether neither a task's caller nor its history has fixed its version."""
    steps, is_open = task.steps, task.envelope.may_change_version
    return is_open and (steps is None or (not steps and steps.state == NIL))


def renamed_skill(task: Task, catalogue: Catalogue) -> str:
    """Return the new skill in which a begun run of a renamed reaction has to go on, or "".

    There is one only if the run's version is hosted for the new skill, and no longer for the old.
    """
    old, event = task.envelope, task.bounds.event
    if event is None or event.change is None or follows_deployments(task):
        return ""
    new = catalogue.skill(catalogue.renamed.get(event.subscription, ""), old.version)
    if new is None or new.is_workflow != old.is_workflow or catalogue.hosts(old.skill, old.version):
        return ""
    return new.spec.name


def latest_of(task: Task, catalogue: Catalogue) -> tuple[str, str]:
    """Return the skill and version that a task would move to, or its own if none is hosted.

    The version is the one that `Catalogue.newest` prefers. If nobody hosts the skill, a delivery or
    a reaction's task that has not begun gets the skill that now has its subscription or reaction.
    """
    old, event = task.envelope, task.bounds.event
    skill, labels = old.skill, old.stated.requires if old.stated else ()
    version = catalogue.newest(skill, old.to, labels) or catalogue.newest(skill, old.to)
    if version is None and event is not None and follows_deployments(task):
        if event.change is not None:
            skill = catalogue.reactions.get(event.change.reaction, (skill,))[0]
            skill = catalogue.renamed.get(event.subscription, skill)
        else:
            skill = catalogue.subscriptions.get((event.topic, event.subscription), (skill,))[0]
        version = catalogue.newest(skill)
    return (old.skill, old.version) if version is None else (skill, version)


def _actor_in(known: KnownSkill) -> tuple[str, str, bool] | None:
    return None if known.actor is None else (known.actor.type, known.actor.key, known.actor.query)


def _follow(value: Option, is_stated: bool, old_default: Option, new_default: Option) -> Option:
    # For a task from before mesh version 9, only the difference shows that its caller gave it.
    return value if is_stated or value != old_default else new_default
