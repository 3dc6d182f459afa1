"""Keeps the version, the input and the budget of a delivery in step with the deployed code.

A delivery is a task that a topic's event or a blackboard entry has caused (`feeder.py`). At the
gate, one without recorded steps moves to the newest version, or to the skill that declares its
subscription now if nobody hosts its own. Its input is reduced to the fields that this version
takes, and that input is checked. If it does not fit, the task is dead without an attempt.
"""

from itertools import repeat

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import AMOUNT_LIMIT
from mesh.definitions.topic_format import TopicEvent
from protocols.errors import Refused
from protocols.machine import Now
from protocols.tasks.bounds import NO_TERMS, ReactionTerms, SubscriptionTerms
from protocols.tasks.context import LeaderContext
from protocols.tasks.hooks import DeliverySource
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.placement.versions import Versions, follows_deployments
from protocols.tasks.skill_specs import KnownSkill, fault_of
from protocols.tasks.state.task import DEAD, FINISHED, Task
from protocols.wire import encode

fields_decoder = msgspec.msgpack.Decoder(dict[str, msgspec.Raw])


class DeliveryUpdates:
    """Adapts one leader's deliveries to the versions and declarations that are deployed now."""

    def __init__(self, context: LeaderContext, versions: Versions, attempts: Attempts) -> None:
        self._store = context.store
        self._partitions = context.partitions
        self._catalogue = context.catalogue
        self._sources = context.hooks.sources
        self._outbox = context.outbox
        self._versions = versions
        self._attempts = attempts

    def admits(self, task: Task, now: Now) -> bool:
        """Return whether a delivery may pass the gate.

        A task that is not tied to a version yet moves to its skill's newest one, and becomes a dead
        letter if its input does not fit.
        """
        if (event := task.bounds.event) is None or not follows_deployments(task):
            return True
        self._versions.follow_deployment(task, now)
        known = self._catalogue.hosted_or_remembered(task.envelope.skill, task.envelope.version)
        if known is None:
            return True  # Its worker checks the input.
        source = self._source_of(event)
        data = task.input if task.accepted_wall == now.wall_ns else source.data_of(task, event)
        inputs = inputs_in(data, known)
        self.set_input(task, inputs)
        fault = fault_of(known.check_input, inputs) or _fault_of_key(task, known)
        if text := source.misfit(event, task.envelope.skill, known, fault):
            self._attempts.stop(task, DEAD, "InvalidInput", text, now)
        return not text

    def follow_budget(self, task: Task, now: Now) -> None:
        """Raise the budget of a redriven delivery, or of a task below it, to the declared one."""
        top = next((each for each in self._store.lineage(task) if each.bounds.event), None)
        if top is None or (terms := self._terms_of(top)) is None:
            return
        declared, budgets = (terms.terms or NO_TERMS).budget, list(task.bounds.budgets)
        for index, budget in enumerate(budgets):
            is_declared = (budget.payer or task.id, budget.principal) == (top.id, terms.principal)
            if is_declared and not budget.is_callers:
                limits = map(max, budget.limits, declared or repeat(AMOUNT_LIMIT))
                budgets[index] = replace(budget, limits=tuple(limits))
        bounds = replace(task.bounds, budgets=tuple(budgets))
        self._versions.move(task, replace(task.envelope, bounds=bounds), now)

    def _terms_of(self, task: Task) -> ReactionTerms | SubscriptionTerms | None:
        """Return the present declaration of what has created a task, unless a token pays for it."""
        if (event := task.bounds.event) is None or task.envelope.submitted_by:
            return None
        return self._source_of(event).terms_of(task, event)

    def input_for(self, task: Task, version: str) -> msgspec.Raw:
        """Return the input that a run has after a move to a version. Only a delivery's changes.

        Raises:
            Refused: What is left of the event does not fit that version.
        """
        skill, event = task.envelope.skill, task.bounds.event
        if event is None or task.state in FINISHED or version == task.envelope.version:
            return task.input
        if (known := self._catalogue.hosted_or_remembered(skill, version)) is None:
            raise Refused("Busy", f"its leader does not know {skill}@{version} yet; try again")
        inputs = inputs_in(self._source_of(event).data_of(task, event), known)
        if fault := fault_of(known.check_input, inputs):
            raise Refused(
                "InvalidInput",
                f"its event {event.id!r} does not fit {skill}@{version}: {fault}. An event that "
                "was deleted or sent to an actor keeps only the fields that were taken, so give "
                f"new inputs a default, or deploy version {task.envelope.version} again",
            )
        return inputs

    def set_input(self, task: Task, inputs: msgspec.Raw) -> None:
        """Replace and store a delivery's input, if `inputs` differs from it."""
        if inputs != task.input:
            task.input = inputs
            self._partitions.change(task.partition).rewrite_input(task.id)
            self._outbox.touch(task)

    def _source_of(self, event: TopicEvent) -> DeliverySource:
        for source in self._sources:
            if source.has_made(event):
                return source
        raise AssertionError("a delivery exists without the feature that has made it")


def inputs_in(data: msgspec.Raw, known: KnownSkill) -> msgspec.Raw:
    """Return the fields of an event that a skill takes. It could not mask any others."""
    if (names := known.input_names) is None:
        return data
    fields = fields_decoder.decode(data)
    taken = {name: value for name, value in fields.items() if name in names}
    return data if len(taken) == len(fields) else msgspec.Raw(encode(taken))


def _fault_of_key(task: Task, known: KnownSkill) -> str:
    if known.actor is None or task.bounds.turn is not None:
        return ""
    return (
        f"its field {known.actor.key!r} was not a valid key of the actor {known.actor.type!r}, or "
        "not one that its publisher's token names"
    )
