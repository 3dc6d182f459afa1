"""Attaches topics to the task engine."""

from protocols.tasks.engine import Engine
from protocols.tasks.hooks import Observer
from protocols.topics.deliveries import Deliveries
from protocols.topics.led_topics import LedTopics
from protocols.topics.requests import TopicRequests
from protocols.topics.retention import Retention


def attach_topics(engine: Engine) -> tuple[LedTopics, Deliveries]:
    """Have leaders store published events, turn them into tasks, and delete them in time."""
    context, hooks = engine.context, engine.context.hooks
    topics = LedTopics(context)
    retention = Retention(context, topics)
    deliveries = Deliveries(
        context, engine.pools, engine.gate, engine.versions, engine.attempts, engine.submissions,
        topics, retention,
    )  # fmt: skip
    hooks.parts += (topics, deliveries, retention)
    hooks.sources.append(deliveries)
    hooks.observers.append(Observer("event", deliveries.look))
    requests = TopicRequests(
        context, engine.discarded, engine.expiring, topics, deliveries, retention
    )
    requests.add_requests(hooks.requests)
    return topics, deliveries
