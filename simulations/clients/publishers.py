"""Clients that publish events, repeat them at other peers, and list the subscriptions at last."""

import random
from functools import partial

import msgspec

from mesh.definitions.topic_format import TOPIC_FULL
from protocols.machine import SECOND_NS
from protocols.tasks.commands import AskLeader
from protocols.tasks.events import LeaderAnswered
from protocols.topics.log import partition_of_topic
from protocols.topics.requests import (
    ListTopics,
    NewEvent,
    Publish,
    Published,
    SetRetention,
    TopicList,
)
from protocols.wire import encode
from simulations.schedule import Share
from simulations.workloads.programs import encoded
from simulations.workloads.subscriptions import (
    ORDERS,
    RECEIPTS,
    SUBSCRIPTIONS,
    TICKS,
    EventAnswered,
    EventSent,
    SubscriptionListed,
    TopicWasFull,
)
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

NUMBERS = 1 << 44
"""The first number of these clients' requests. Other clients count from elsewhere."""
KEYS = ("", "a", "a", "b", "c")
BATCH_MOST = 4
TICKS_MS, SMALL_BYTES = 500, 600
Request = Publish | SetRetention | ListTopics


class TopicLoad(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How much is published. The table ``[runs]`` says how many dead letters are redriven."""

    batches: int = 0
    repeated: Share = 0.4
    """The chance that a batch is published once more, at any peer."""


class Publishers:
    """Makes the requests, and tells the checkers how they are answered."""

    hears = (LeaderAnswered,)

    def __init__(self, load: TopicLoad, rng: random.Random) -> None:
        self._load = load
        self._rng = rng
        self._requests: dict[int, tuple[str, Request, int]] = {}

    def begin(self, world: World, duration_ns: int) -> None:
        """Plan all events."""
        rng = self._rng
        if self._load.batches:
            self._ask(world, TICKS, SetRetention(TICKS, 0, TICKS_MS, 0))
            for topic in (ORDERS, RECEIPTS):
                self._ask(world, topic, SetRetention(topic, 0, 0, SMALL_BYTES))
        for first in range(0, self._load.batches * BATCH_MOST, BATCH_MOST):
            indexes = range(first, first + rng.randint(1, BATCH_MOST))
            events = tuple(_event(index, rng.choice(KEYS)) for index in indexes)
            request = Publish(rng.choice((ORDERS, ORDERS, TICKS)), events)
            world.after(rng.randrange(duration_ns), partial(self._publish, world, request))

    def audit(self, world: World) -> None:
        """List every subscription. All other work must have ended."""
        for topic in SUBSCRIPTIONS:
            self._ask(world, topic, ListTopics(topic))

    def _publish(self, world: World, request: Publish) -> None:
        if world.is_at_peace or not world.homes:
            return
        for event in request.events:
            world.observe(world.peers[0], EventSent(request.topic, int(event.id), event.key))
        self._ask(world, request.topic, request)
        if self._rng.random() < self._load.repeated:
            delay_ns = self._rng.choice((0, self._rng.randrange(3 * SECOND_NS)))
            world.after(delay_ns, partial(self._publish, world, request))

    def _ask(self, world: World, topic: str, request: Request) -> None:
        number = NUMBERS + len(self._requests)
        self._requests[number] = (topic, request, world.now)
        partition = partition_of_topic(topic, world.layout.count)
        self._rng.choice(world.homes).submit(AskLeader(number, partition, encode(request)))

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Pass on what clients are told."""
        assert isinstance(event, LeaderAnswered), "it hears nothing else"
        topic, request, asked_at = self._requests.get(event.request, ("", None, 0))
        answer = event.answer
        if isinstance(request, Publish) and answer.refusal == TOPIC_FULL:
            world.observe(peer, TopicWasFull(topic, answer.message, asked_at))
        if isinstance(request, Publish) and answer.refusal != "OutcomeUnknown":
            offsets: tuple[int | None, ...] = (None,) * len(request.events)
            if not answer.refusal:
                offsets = msgspec.msgpack.decode(answer.body, type=Published).offsets
            for each, offset in zip(request.events, offsets, strict=True):
                world.observe(peer, EventAnswered(topic, int(each.id), offset))
        elif isinstance(request, ListTopics) and not answer.refusal:
            for view in msgspec.msgpack.decode(answer.body, type=TopicList).topics:
                for subscription in view.subscriptions:
                    end, at = view.head.end, subscription.progress
                    lag = end - at.cursor + at.held + at.ready + at.started
                    missed = 0 if at.missed is None else at.missed.count
                    listed = SubscriptionListed(topic, subscription.name, end, lag, missed)
                    world.observe(peer, listed)

    def finish(self, world: World) -> None:
        """Do nothing, because the checkers judge."""


def _event(index: int, key: str) -> NewEvent:
    return NewEvent(str(index), key, encoded({"index": index, "customer": key or "nobody"}))
