"""Turns the events of subscriptions into tasks, which are called deliveries.

A delivery lives in its topic's partition. It is created in the commit that marks its event as
started, and its end is committed together with the release of its key. A delivery to an actor is a
stand-in without a parent (`actors/calls.py`). The tasks of reactions pass the same gate.

Held events are a linked list of small rows for each key. They are not tasks, so they cost no
memory, are bounded by the retention, and take the version that is deployed when their turn comes.

A subscription starts up to 256 deliveries at once. If they are all still unfinished after a second,
it starts more, because those deliveries may be waiting for people or for retries. That stops at
10,000 unfinished deliveries, and while a replica is short of disk space.

At the gate, a delivery without recorded steps moves to the newest version, or to the skill that
declares its subscription now if nobody hosts its own. Its input is reduced to the fields that this
version takes, and that input is checked. If it does not fit, the task is dead without an attempt.

For a delivery to an actor, the turn is the task that is listed and redriven.

Invariants:
    one-delivery-a-key: a subscription has at most one unfinished delivery for each key, not
        counting redriven ones.
"""

from contextlib import suppress
from itertools import repeat

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import AMOUNT_LIMIT
from mesh.definitions.quantities import size_text
from mesh.definitions.topic_format import PAUSED, TopicEvent
from protocols.errors import Refused
from protocols.machine import Now
from protocols.tasks.bounds import (
    NO_TERMS,
    UNBOUND,
    ChainTerms,
    ReactionTerms,
    SubscriptionTerms,
    Turn,
)
from protocols.tasks.causes import TOPIC, Link, caused
from protocols.tasks.context import LeaderContext
from protocols.tasks.ids import hint_for
from protocols.tasks.lifecycle.addressing import address_of, hint_of
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.feeder import Feeder
from protocols.tasks.lifecycle.submission import Group, Planned, Submissions
from protocols.tasks.options import TaskSpec
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.versions import Versions, follows_deployments
from protocols.tasks.reactions.reactions import VALUE_BYTES, Reactions
from protocols.tasks.skill_specs import KnownSkill, fault_of
from protocols.tasks.state.task import DEAD, DONE, FINISHED, Task
from protocols.tasks.topics.led_topics import LedTopics
from protocols.tasks.topics.log import Event
from protocols.tasks.topics.retention import Retention
from protocols.tasks.topics.subscription import Subscription, joined
from protocols.wire import encode

fields_decoder = msgspec.msgpack.Decoder(dict[str, msgspec.Raw])


class Deliveries(Feeder[Subscription]):
    """Creates a task for each event of one leader's subscriptions, in order for each key."""

    def __init__(
        self,
        context: LeaderContext,
        pools: Pools,
        gate: Gate,
        versions: Versions,
        attempts: Attempts,
        submissions: Submissions,
        topics: LedTopics,
        reactions: Reactions,
        retention: Retention,
    ) -> None:
        super().__init__(context, pools, gate, versions, attempts, submissions)
        self._topics = topics
        self._reactions = reactions
        self._retention = retention

    def why_stalled(self, subscription: Subscription) -> str:
        """Return why a subscription, or one of its keys, cannot go on, or ""."""
        names = (subscription.log.topic, subscription.name, subscription.progress.skill)
        if (pause := self._gate.pauses.of_subscription(*names)) is not None:
            return f"{PAUSED}{pause.waits_for}"
        if (subscription.log.topic, subscription.name) not in self._topics.declared:
            return "no live peer hosts its subscriber"
        return self._topics.clash(*names[:2]).text or self._why_stuck(subscription)

    # Starting.

    def _declare(self, now: Now) -> None:
        topics = self._topics
        self._versions.follow_subscriptions(now)
        for skill, terms in topics.declared.values():
            if (partition := topics.partition_of(terms.topic)) in topics.by_partition:
                with suppress(Refused):  # `mesh up` and `mesh reload` ask, and are told why.
                    topics.subscribe(partition, skill, terms, now)
        self.touch(topics.subscriptions())

    def _find(self, partition: int, topic: str, name: str) -> Subscription | None:
        found = self._topics.by_partition.get(partition, {}).get(topic)
        return None if found is None else found.subscriptions.get(name)

    def _serve(self, subscription: Subscription, now: Now) -> None:
        names = (subscription.log.topic, subscription.name)
        declared = self._topics.declared.get(names)
        if declared is None or self._find(subscription.partition, *names) is not subscription:
            return
        skill, terms = declared
        if self._topics.clash(*names).selections:
            return
        if self._gate.pauses.of_subscription(*names, skill) is not None:
            return
        room = self._room(subscription, now)
        if not room or (template := self._template(subscription, skill, terms, now)) is None:
            return
        self._partitions.change(subscription.partition)
        taken = self._take(subscription, min(room, self._events))
        groups = [self._group(subscription, template, terms.chain, *each) for each in taken]
        self._accept(subscription, groups, now)
        subscription.save()
        topic = self._topics.by_partition[subscription.partition][subscription.log.topic]
        self._retention.watch_topic(subscription.partition, topic, now)
        self.touch((subscription,))

    def _take(self, subscription: Subscription, most: int) -> list[tuple[int, Event]]:
        """Read at most this many events, and return those that start, with their offsets."""
        log, taken = subscription.log, []
        ready = subscription.ready_offsets(most)
        unread = range(subscription.progress.cursor, log.head.end)[: most - len(ready)]
        for offset in (*ready, *unread):
            event = log.read(offset)
            if not event.id:
                subscription.progress.cursor += 1  # It was erased before the subscription began.
            elif subscription.take(offset, event.key):
                taken.append((offset, event))
            self._events -= 1
            self._bytes -= len(event.data)
            if self._bytes <= 0:
                break
        return taken

    def _group(
        self,
        subscription: Subscription,
        template: Group,
        chain: ChainTerms,
        offset: int,
        event: Event,
    ) -> Group:
        """Return the delivery of one event, ready to be accepted."""
        ids, progress = self._submissions.ids, subscription.progress
        envelope, topic = template.envelope, subscription.log.topic
        missed, progress.untold = progress.untold, None
        about = TopicEvent(
            topic, subscription.name, event.id, offset, event.time_ms, event.key, missed
        )
        task, spec = ids.next(hint_for(subscription.partition)), TaskSpec("", event.data.copy())
        turn, stands_for = None, ""
        if template.known is not None and (actor := template.known.actor) is not None:
            spec = TaskSpec("", _inputs_in(spec.input, template.known))
            with suppress(Refused):  # Without a turn it becomes a dead letter at the gate.
                address = address_of(spec, actor)
                if event.actors is None or address.is_among(event.actors):
                    turn = Turn(address, expire_ms=actor.expire_ms)
                    stands_for = ids.next(hint_of(address))
        envelope = replace(
            envelope, bounds=replace(envelope.bounds or UNBOUND, turn=turn, event=about),
            stands_for=stands_for, is_version_open=True, traceparent=event.traceparent,
            tags=(("event", event.id), ("topic", topic)),
        )  # fmt: skip
        link, version = Link(TOPIC, topic, subscription.name), encode((event.id, event.time_ms))
        most = self._submissions.chain_tasks
        envelope = caused(envelope, task, link, version, event.cause, chain, most)
        return Group(envelope, template.known, [Planned(task, spec)])

    # At the gate.

    def admits(self, task: Task, event: TopicEvent, now: Now) -> bool:
        """Return whether a delivery or a reaction's task may pass the gate.

        A reaction's task first has to pass `Reactions.admits`. A task that is not tied to a version
        yet moves to its skill's newest one, and becomes a dead letter if its input does not fit.
        """
        if event.change is not None and not self._reactions.admits(task, event, event.change, now):
            return False
        if not follows_deployments(task):
            return True
        event = task.bounds.event or event  # A reaction's task may have taken a newer state.
        self._versions.follow_deployment(task, now)
        known = self._catalogue.hosted_or_remembered(task.envelope.skill, task.envelope.version)
        if known is None:
            return True  # Its worker checks the input.
        data = task.input if task.accepted_wall == now.wall_ns else self._data_of(task, event)
        inputs = _inputs_in(data, known)
        self.set_input(task, inputs)
        fault = _fault_of_size(event, known) or fault_of(known.check_input, inputs)
        if fault := fault or _fault_of_key(task, known):
            text = _misfit(event, task.envelope.skill, fault)
            self._attempts.stop(task, DEAD, "InvalidInput", text, now)
            return False
        return True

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
        if event.change is not None:
            share = self._reactions.share_of(task, event)
            return None if share is None else share.terms
        declared = self._topics.declared.get((event.topic, event.subscription))
        return None if declared is None else declared[1]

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
        inputs = _inputs_in(self._data_of(task, event), known)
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

    def _data_of(self, task: Task, event: TopicEvent) -> msgspec.Raw:
        """Return the whole event if it is at hand, because a new version may take more fields."""
        if event.change is not None:
            return self._reactions.data_of(task, event.change)
        log = self._topics.get(task.partition, event.topic).log
        found = log.read(event.offset) if log.head.first <= event.offset < log.head.end else None
        is_same = found is not None and (found.id, found.time_ms) == (event.id, event.time_ms)
        return found.data.copy() if found is not None and is_same else task.input

    # Ending.

    def look(self, task: Task, event: TopicEvent, now: Now) -> None:
        """If a delivery has ended, count its outcome and let the next event with its key start."""
        if event.change is not None:
            self._reactions.look(task, event, now)
            return
        if task.state not in FINISHED or not (number := task.account.subscription):
            return
        self._gate.note(task, subscription=0)
        subscription = self._find(task.partition, event.topic, event.subscription)
        if subscription is None or subscription.progress.number != number:
            return
        self._partitions.change(task.partition)
        subscription.finish(event.key, task.state == DONE)
        if event.missed is not None and task.state != DONE:
            subscription.progress.untold = joined(subscription.progress.untold, event.missed)
        subscription.save()
        self._ended(subscription)

    def check(self) -> None:
        """Assert that a subscription has at most one unfinished delivery for each key.

        Only the tasks in memory are checked, and redriven ones do not count.
        """
        keys = [
            (task.partition, task.account.subscription, event.key)
            for task in self._store.tasks.values()
            if task.account.subscription and (event := task.bounds.event) is not None and event.key
        ]
        assert len(keys) == len(set(keys)), "one-delivery-a-key: a key has two"


def _inputs_in(data: msgspec.Raw, known: KnownSkill) -> msgspec.Raw:
    """Return the fields of an event that a skill takes. It could not mask any others."""
    if (names := known.input_names) is None:
        return data
    fields = fields_decoder.decode(data)
    taken = {name: value for name, value in fields.items() if name in names}
    return data if len(taken) == len(fields) else msgspec.Raw(encode(taken))


def _misfit(event: TopicEvent, skill: str, fault: str) -> str:
    if event.change is not None:
        return (
            f"the entry {event.key!r} does not fit {skill}: {fault}; correct the entry, or change "
            "the reaction and redrive this task"
        )
    return (
        f"the event {event.id!r} of the topic {event.topic!r} does not fit {skill}: {fault}; "
        "publish a corrected event, or change the subscriber and redrive this task"
    )


def _fault_of_size(event: TopicEvent, known: KnownSkill) -> str:
    if event.change is None or event.change.size <= VALUE_BYTES:
        return ""
    takes_value = known.input_names is None or "value" in known.input_names
    return (
        takes_value * f"its value is over {size_text(VALUE_BYTES)}, so take only `key` and read it"
    )


def _fault_of_key(task: Task, known: KnownSkill) -> str:
    if known.actor is None or task.bounds.turn is not None:
        return ""
    return (
        f"its field {known.actor.key!r} was not a valid key of the actor {known.actor.type!r}, or "
        "not one that its publisher's token names"
    )
