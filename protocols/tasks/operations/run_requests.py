"""Answers requests to show a run's steps, export its history, fork it, or change its version.

A move is a compare-and-set. The caller has replayed the history against the new code, and names the
revision that it replayed. The answer leaves once the new version is committed. A request that
comes twice is harmless.

The leader refuses a move if the history has changed, an attempt is running, undo steps are due, the
run has ended, or its result will be cached.

Invariants:
    moved-as-replayed: a run changes its version on request only while no attempt at it is out, and
        only if its history is still the one that was replayed.
"""

from functools import partial

import msgspec

from protocols.errors import Refused
from protocols.machine import Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.delivery_updates import DeliveryUpdates
from protocols.tasks.messages import (
    PENDING,
    DetailsWanted,
    ExportWanted,
    ForkWanted,
    MoveWanted,
    Redirect,
    RunAnswer,
)
from protocols.tasks.operations.export import check_history, check_workflow, page_of, revision_of
from protocols.tasks.operations.fork import Forks
from protocols.tasks.operations.step_details import details_of
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.placement.versions import LATEST, Versions
from protocols.tasks.records import Envelope
from protocols.tasks.state.task import ACCEPTED, RUNNING, UNFINISHED, WAITING, Task, steps_of
from protocols.tasks.stored.reading import peek
from protocols.tasks.workflows.open_steps import OpenSteps

MESSAGE_LIMIT = 4096


class RunRequests:
    """Shows, exports, forks and moves the runs of one leader."""

    def __init__(
        self,
        context: LeaderContext,
        versions: Versions,
        open_steps: OpenSteps,
        forks: Forks,
        deliveries: DeliveryUpdates,
    ) -> None:
        self._store = context.store
        self._partitions = context.partitions
        self._open_steps = open_steps
        self._forks = forks
        self._deliveries = deliveries
        self._catalogue = context.catalogue
        self._versions = versions
        self._outbox = context.outbox

    def answer(
        self, link: bytes, wanted: ExportWanted | DetailsWanted | MoveWanted, task: Task, now: Now
    ) -> None:
        """Answer a request to export a run's history, show its steps, or change its version."""
        answer = RunAnswer(wanted.request)
        try:
            if isinstance(wanted, ExportWanted):
                inputs = task.input
                if wanted.version and wanted.with_sensitive:
                    inputs = self._deliveries.input_for(task, wanted.version)
                page = page_of(task, inputs, wanted, self._catalogue)
                answer = RunAnswer(wanted.request, page=page)
            elif isinstance(wanted, DetailsWanted):
                steps, child_of = steps_of(task), partial(self._read_child, task)
                details = details_of(
                    task, steps.by_place, wanted, child_of, self._catalogue, steps.mail,
                    steps.annotations,
                )  # fmt: skip
                answer = RunAnswer(wanted.request, details=details)
            else:
                self._move(task, wanted, now)
        except Refused as error:
            answer = RunAnswer(wanted.request, error.kind, error.message[:MESSAGE_LIMIT])
        self._outbox.send(link, answer)

    def _read_child(self, caller: Task, child: str) -> Task | None:
        """Return a child with its input, without paging it in."""
        task, led = self._store.tasks.get(child), self._partitions.by_number.get(caller.partition)
        peeked = None if task or led is None else peek(led, child, with_input=True)
        return task if peeked is None else peeked.task

    def fork(self, link: bytes, wanted: ForkWanted, task: Task, now: Now) -> bool:
        """Answer a member's request to fork a task. Return False if it has to ask again."""
        version = wanted.version or task.envelope.version
        if version == LATEST:
            version = self._catalogue.newest(task.envelope.skill) or task.envelope.version
        try:
            check_history(task)
            envelope_for = partial(self._envelope_for, task, version, task.input)
            told = self._forks.fork(link, wanted, task, envelope_for, now)
        except Refused as error:
            refusal = RunAnswer(wanted.request, error.kind, error.message[:MESSAGE_LIMIT])
            self._outbox.send(link, refusal)
            return True
        if told is None:
            self._outbox.send(link, Redirect(wanted.request, PENDING), prompt=True)
        else:
            self._outbox.send(link, RunAnswer(wanted.request, fork=told))
        return told is not None

    def _move(self, task: Task, wanted: MoveWanted, now: Now) -> None:
        check_workflow(task)
        if task.envelope.version == wanted.version:
            return
        _check_waiting(task)
        if revision_of(task) != wanted.revision:
            raise Refused(
                "HistoryChanged", "its history has grown since it was replayed: try again"
            )
        inputs = self._deliveries.input_for(task, wanted.version)
        envelope = self._envelope_for(task, wanted.version, inputs)
        if wanted.is_dry_run:
            return
        is_queued = task.state == ACCEPTED and not task.is_aside
        if is_queued:
            pool_of(task).queue.purge((task,))
        self._deliveries.set_input(task, inputs)
        self._versions.move(task, envelope, now)
        if is_queued:
            pool_of(task).queue.push(task)
        elif task.state == WAITING and task.steps is not None and task.steps.awaited:
            self._open_steps.go_on(task)  # The new code may have undo steps to announce.

    def _envelope_for(self, task: Task, version: str, inputs: msgspec.Raw) -> Envelope:
        """Return a task's envelope for another version, or refuse if no peer can run that."""
        skill = task.envelope.skill
        if not self._catalogue.hosts(skill, version):
            raise Refused("UnknownSkill", f"no live peer hosts {skill}@{version}")
        envelope = self._versions.envelope_for(task, version, inputs)
        if not envelope.is_workflow:
            raise Refused("NoWorkflow", f"{skill}@{version} is not a workflow")
        hosts = self._catalogue.hosts(skill, version, envelope.requires)
        if not hosts:
            labels = " and ".join(envelope.requires)
            raise Refused("UnknownSkill", f"no host of {skill}@{version} has the label {labels}")
        if envelope.to and envelope.to not in hosts:
            peer = self._catalogue.name_of(envelope.to)
            raise Refused("UnknownSkill", f"it must run on {peer}, which lacks {skill}@{version}")
        return envelope


def _check_waiting(task: Task) -> None:
    if task.state not in UNFINISHED:
        raise Refused("Ended", f"it has ended: it is {task.state}")
    if task.ending is not None:
        raise Refused(
            "Compensating", "it has to run its undo steps, which must run under its current version"
        )
    if task.bounds.skill.cache_ms:
        raise Refused("Cached", "its result will be cached under its current version")
    if task.state == RUNNING:
        raise Refused("Running", "an attempt is running: try again when the workflow is suspended")
