"""Turns the events of subscriptions into tasks, which are called deliveries.

A delivery lives in its topic's partition. It is created in the commit that marks its event as
started, and its end is committed together with the release of its key. A delivery to an actor is a
stand-in without a parent (`actors/calls.py`).

Invariants:
    one-delivery-a-key: a subscription has at most one unfinished delivery for each key, not
        counting redriven ones.
"""

from collections.abc import Iterable
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from mesh.limits import DEFAULT_HOPS
from mesh.topic_format import TopicEvent
from protocols.errors import Refused
from protocols.machine import SECOND_NS, Now
from protocols.tasks.bounds import UNBOUND, ChainTerms, SubscriptionTerms, Turn
from protocols.tasks.causes import CAUSES, TOPIC, Link, caused, decode_cause
from protocols.tasks.commands import SubmitTasks
from protocols.tasks.events import LongChain
from protocols.tasks.ids import hint_for
from protocols.tasks.lifecycle.addressing import address_of, hint_of
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.submission import Group, Planned, Submissions
from protocols.tasks.options import TaskSpec
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import Part
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.versions import Versions, follows_deployments
from protocols.tasks.routing.leaders import Leaders
from protocols.tasks.rows.led_partitions import LedPartitions
from protocols.tasks.service_order import ONE_ORDER
from protocols.tasks.skill_specs import KnownSkill, fault_of
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.commit_outbox import CommitOutbox
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.task import DEAD, DONE, FINISHED, Task
from protocols.tasks.topics.led_topics import LedTopics
from protocols.tasks.topics.log import Event
from protocols.tasks.topics.subscription import Subscription, joined
from protocols.wire import encode

EVENTS_PER_WAKE, BYTES_PER_WAKE = 128, 4 * 1024 * 1024
"""How much is read from the logs before the peer gets time for its other work."""
WINDOW, WINDOW_NS = 256, SECOND_NS
"""A subscription has this many unfinished deliveries. If they stay unfinished for this long, they
no longer count, because they may be waiting for people or for retries."""
STARTED_LIMIT = 10_000
"""The most unfinished deliveries that a subscription has in all."""

fields_decoder = msgspec.msgpack.Decoder(dict[str, msgspec.Raw])


class Deliveries(Part):
    """The deliveries of one leader's subscriptions.

    Attributes:
        is_due: Whether `follow` has work to do.
    """

    def __init__(
        self,
        me: bytes,
        catalogue: Catalogue,
        leaders: Leaders,
        store: ResidentTasks,
        partitions: LedPartitions,
        pools: Pools,
        gate: Gate,
        versions: Versions,
        attempts: Attempts,
        submissions: Submissions,
        topics: LedTopics,
        outbox: CommitOutbox,
    ) -> None:
        self._me = me
        self._store = store
        self._partitions = partitions
        self._pools = pools
        self._gate = gate
        self._versions = versions
        self._attempts = attempts
        self._submissions = submissions
        self._topics = topics
        self._outbox = outbox
        self._catalogue = catalogue
        self._leaders = leaders
        self._queue: dict[Subscription, None] = {}
        """The subscriptions that may be able to start deliveries, in turn."""
        self._full: dict[Subscription, int] = {}
        """Those that have no room for more, and when they are looked at again."""
        self._events, self._bytes = EVENTS_PER_WAKE, BYTES_PER_WAKE
        self._must_declare = self.is_due = False

    def hosts_changed(self, now: Now) -> None:
        """Have the declarations read again, because skills or leaderships have changed."""
        if self._catalogue.subscribers:
            self._must_declare = self.is_due = True

    def leadership_started(self, partition: int, now: Now) -> None:
        """Have the subscriptions of a partition served."""
        self.hosts_changed(now)

    def touch(self, subscriptions: Iterable[Subscription]) -> None:
        """Note that these subscriptions may be able to go on."""
        for subscription in subscriptions:
            if subscription.has_work:
                self._queue[subscription] = None
                self.is_due = True

    def wake(self, now: Now) -> None:
        """Allow another portion, and open the windows that have been full for long enough."""
        self._events, self._bytes = EVENTS_PER_WAKE, BYTES_PER_WAKE
        for subscription in [each for each, due in self._full.items() if due <= now.monotonic_ns]:
            del self._full[subscription]
            is_short = self._leaders.is_short_of_space(subscription.partition)
            subscription.recent = subscription.progress.started if is_short else 0
            self.touch((subscription,))

    def deadline(self) -> int:
        """Return when to call `wake`."""
        return 0 if self.is_due else min(self._full.values()) if self._full else NEVER

    def why_stalled(self, subscription: Subscription) -> str:
        """Return why a subscription, or one of its keys, cannot go on, or ""."""
        names = (subscription.log.topic, subscription.name, subscription.progress.skill)
        if (pause := self._gate.pauses.of_subscription(*names)) is not None:
            return f"it waits for {pause.waits_for}"
        if (subscription.log.topic, subscription.name) not in self._topics.declared:
            return "no live peer hosts its subscriber"
        if subscription.progress.started >= STARTED_LIMIT:
            return f"it has {STARTED_LIMIT} unfinished deliveries, which is the limit"
        return subscription.refusal or self._why_stranded(subscription)

    def _why_stranded(self, subscription: Subscription) -> str:
        """Name a delivery that is ready to go on in a version that nobody hosts, if any."""
        progress = subscription.progress
        own = (subscription.partition, progress.number)
        for pool in self._pools.all() if progress.started else ():
            if pool.skill != progress.skill or self._catalogue.hosts(pool.skill, pool.version):
                continue
            for task in pool.queue.peek(WINDOW):
                if (task.partition, task.account.subscription) == own:
                    return (
                        f"the delivery {task.id} began on {pool.skill}@{pool.version}, which no "
                        "live peer hosts, and later events with its key wait for it; deploy that "
                        "version again, or use `mesh move`"
                    )
        return ""

    # Starting.

    def follow(self, now: Now) -> None:
        """Store the newly declared subscriptions, and start a portion of deliveries."""
        topics = self._topics
        if self._must_declare:
            self._must_declare = False
            self._catalogue.read_subscriptions()
            self._versions.follow_subscriptions(now)
            for skill, terms in topics.declared.values():
                if (partition := topics.partition_of(terms.topic)) in topics.by_partition:
                    with suppress(Refused):  # `mesh up` and `mesh reload` ask, and are told why.
                        topics.subscribe(partition, skill, terms, now)
            self.touch(topics.subscriptions())
        while self._queue and self._events > 0 and self._bytes > 0:
            first = next(iter(self._queue))
            del self._queue[first]
            declared = topics.declared.get((first.log.topic, first.name))
            if declared and self._find(first.partition, first.log.topic, first.name) is first:
                self._serve(first, *declared, now)
        self.is_due = bool(self._queue)

    def _find(self, partition: int, topic: str, name: str) -> Subscription | None:
        found = self._topics.by_partition.get(partition, {}).get(topic)
        return None if found is None else found.subscriptions.get(name)

    def _serve(
        self, subscription: Subscription, skill: str, terms: SubscriptionTerms, now: Now
    ) -> None:
        if self._gate.pauses.of_subscription(terms.topic, terms.name, skill) is not None:
            return
        partition = subscription.partition
        room = min(WINDOW - subscription.recent, STARTED_LIMIT - subscription.progress.started)
        if (
            room <= 0
            or self._outbox.is_full_for(partition)
            or not self._store.has_room(room, self._bytes)
        ):
            self._full.setdefault(subscription, now.monotonic_ns + WINDOW_NS)
            return
        template = self._template(subscription, skill, terms, now)
        if template is None:
            return
        self._partitions.change(partition)
        taken = self._take(subscription, min(room, self._events))
        if groups := [self._group(subscription, template, terms.chain, *each) for each in taken]:
            accept = self._submissions.accept
            for task in accept(SubmitTasks(0, ()), groups, partition, self._me, now):
                number = subscription.progress.number
                self._gate.note(self._store.tasks[task], subscription=number)
        subscription.recent += len(groups)
        subscription.save()
        self.touch((subscription,))

    def _template(
        self, subscription: Subscription, skill: str, terms: SubscriptionTerms, now: Now
    ) -> Group | None:
        """Return the options that deliveries have now, or None until the hosts have changed."""
        if terms.chain != ChainTerms() and not self._store.version.allows(CAUSES):
            subscription.refusal = (
                "hops= and chain_budget= need a newer mesh version: upgrade all hosts, and run "
                "`mesh upgrade finalize`"
            )
            self._full.setdefault(subscription, now.monotonic_ns + WINDOW_NS)
            return None
        spec = TaskSpec(skill, msgspec.Raw(), principal=terms.principal, terms=terms.terms)
        if self._store.version.allows(ONE_ORDER):
            spec = replace(spec, submitter=skill)  # The calls of each subscriber have their share.
        try:
            group = self._submissions.checks.group(0, spec, now)
        except Refused as refused:
            subscription.refusal = refused.message
            return None
        subscription.refusal = ""
        return None if isinstance(group, bytes) else group

    def _take(self, subscription: Subscription, most: int) -> list[tuple[int, Event]]:
        """Read at most this many events, and return those that start, with their offsets."""
        log, taken = subscription.log, []
        ready = subscription.ready_offsets(most)
        unread = range(subscription.progress.cursor, log.head.end)[: most - len(ready)]
        for offset in (*ready, *unread):
            event = log.read(offset)
            if subscription.take(offset, event.key):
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
        if self._store.version.allows(CAUSES):
            link, version = Link(TOPIC, topic, subscription.name), encode((event.id, event.time_ms))
            envelope = caused(envelope, task, link, version, event.cause, chain)
            if chain.hops:
                subscription.warning = ""
            elif event.cause and not subscription.warning:
                self._warn_if_long(subscription, envelope.cause)
        return Group(envelope, template.known, [Planned(task, spec)])

    def _warn_if_long(self, subscription: Subscription, encoded: bytes) -> None:
        if (cause := decode_cause(encoded)) is not None and cause.hops > DEFAULT_HOPS:
            text = subscription.warning = (
                f"it has run as hop {cause.hops} of a chain, which may be an endless loop; set "
                f"hops= to end such chains. The chain: {cause.in_words}"
            )
            self._outbox.emit(LongChain(subscription.log.topic, subscription.name, text))

    # At the gate.

    def admits(self, task: Task, event: TopicEvent, now: Now) -> bool:
        """Fit a delivery to its skill's newest version. If that fails, it is a dead letter."""
        if not follows_deployments(task):
            return True
        self._versions.follow_deployment(task, now)
        known = self._catalogue.hosted_or_remembered(task.envelope.skill, task.envelope.version)
        if known is None:
            return True  # Its worker checks the input.
        data = task.input if task.accepted_wall == now.wall_ns else self._data_of(task, event)
        inputs = _inputs_in(data, known)
        self.set_input(task, inputs)
        if fault := fault_of(known.check_input, inputs) or _fault_of_key(task, known):
            text = (
                f"the event {event.id!r} of the topic {event.topic!r} does not fit "
                f"{task.envelope.skill}: {fault}; publish a corrected event, or change the "
                "subscriber and redrive this task"
            )
            self._attempts.stop(task, DEAD, "InvalidInput", text, now)
            return False
        return True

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
        """Store the fields of its event that a delivery takes now, if they have changed."""
        if inputs != task.input:
            task.input = inputs
            self._partitions.change(task.partition).rewrite_input(task.id)
            self._outbox.touch(task)

    def _data_of(self, task: Task, event: TopicEvent) -> msgspec.Raw:
        """Return the whole event if it is at hand, because a new version may take more fields."""
        log = self._topics.get(task.partition, event.topic).log
        found = log.read(event.offset) if log.head.first <= event.offset < log.head.end else None
        is_same = found is not None and (found.id, found.time_ms) == (event.id, event.time_ms)
        return found.data.copy() if found is not None and is_same else task.input

    # Ending.

    def look(self, task: Task, event: TopicEvent) -> None:
        """Let the next event of a key follow, if its delivery has ended."""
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
        subscription.recent = max(0, subscription.recent - 1)
        self.touch((subscription,))

    def check(self) -> None:
        """Check the invariant in the module docstring, for the tasks in memory."""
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


def _fault_of_key(task: Task, known: KnownSkill) -> str:
    if known.actor is None or task.bounds.turn is not None:
        return ""
    return (
        f"its field {known.actor.key!r} was not a valid key of the actor {known.actor.type!r}, or "
        "not one that its publisher's token names"
    )
