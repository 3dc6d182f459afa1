"""Answers the requests that publish events, and that list and administer topics."""

from collections.abc import Callable
from typing import Annotated, Any, TypeVar

import msgspec

from mesh.core.peer import PeerCore
from mesh.definitions.topic_format import BATCH_EVENTS, Count, EventId, EventKey, Name
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.data.reactions import ReactionService
from mesh.runtime.local_server.leaders import LeaderClient
from mesh.runtime.local_server.sessions import SESSION
from protocols.errors import Refused
from protocols.tasks.bounds import ActorPrefixes, CauseField, Duration
from protocols.tasks.causes import stamped
from protocols.topics import requests
from protocols.topics.log import STATED_AGE, partition_of_topic
from protocols.topics.requests import SubscriptionView, TopicList, TopicView
from protocols.topics.subscription import Progress
from protocols.trace_context import continued
from protocols.wire import encode

T = TypeVar("T")


class _Event(msgspec.Struct, forbid_unknown_fields=True):
    id: EventId
    key: EventKey = ""
    data: dict[str, Any] = {}


class Publish(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of ``publish``."""

    topic: Name
    events: Annotated[list[_Event], msgspec.Meta(max_length=BATCH_EVENTS)]
    traceparent: str = ""
    from_handler: bool = False
    may_differ: bool = False
    actors: ActorPrefixes | None = None
    payer: Any = None
    """What a client with a token has said. Only `cause` counts here."""
    cause: CauseField = b""


class _List(msgspec.Struct, forbid_unknown_fields=True):
    topic: Name | None = None


class _Retain(msgspec.Struct, forbid_unknown_fields=True):
    topic: Name
    retention_ms: Duration = 0
    retention_bytes: Count = 0


class _Unsubscribe(msgspec.Struct, forbid_unknown_fields=True):
    topic: Name
    subscription: Name


class TopicService:
    """Passes requests about topics to the leaders of their partitions."""

    def __init__(self, core: PeerCore, leaders: LeaderClient) -> None:
        self._core = core
        self._leaders = leaders

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Return the method that answers each request, by its name."""
        return {
            "publish": self.publish,
            "topics": self.topics,
            "topics.retain": self.retain,
            "topics.unsubscribe": self.unsubscribe,
            "topics.ready": self.ready,
        }

    async def publish(self, arguments: Any) -> dict[str, Any]:
        """Append events to a topic, and return their offsets once they are committed."""
        asked = checked(arguments, Publish)
        events = [requests.NewEvent(e.id, e.key, msgspec.Raw(encode(e.data))) for e in asked.events]
        session, seen = SESSION.get(), self._core.board.catch_up.seen
        cause = stamped(asked.cause, seen, session.vector, session.passed_on(has_cause=True))
        request = requests.Publish(
            asked.topic, tuple(events), continued(asked.traceparent), asked.from_handler,
            asked.may_differ, asked.actors, cause,
        )  # fmt: skip
        try:
            return {"offsets": (await self._ask(asked.topic, request, requests.Published)).offsets}
        except Refused as refused:
            # Without a time to retry at, the refusal reaches the publisher, who has a time limit.
            raise Refused(refused.kind, refused.message) from None

    async def topics(self, arguments: Any) -> dict[str, Any]:
        """Return a row for each subscription, and for each topic that has none."""
        topic, missing = checked(arguments, _List).topic, list[int]()
        if topic is None:
            lists, missing = await self._leaders.ask_each(requests.ListTopics(), TopicList)
            views = [view for each in lists.values() for view in each.topics]
        else:
            views = await self._find(topic)
        rows = [_row(view, each) for view in views for each in view.subscriptions or (None,)]
        rows.sort(key=lambda row: (row["topic"], row["subscription"]))
        return {"topics": rows, "unavailable": missing}

    async def retain(self, arguments: Any) -> dict[str, Any]:
        """Set the retention of a topic, and return the topic."""
        asked = checked(arguments, _Retain)
        revision = next((view.head.revision for view in await self._find(asked.topic)), 0)
        request = requests.SetRetention(
            asked.topic, revision, asked.retention_ms, asked.retention_bytes
        )
        return _topic_row(await self._ask(asked.topic, request, TopicView))

    async def unsubscribe(self, arguments: Any) -> dict[str, Any]:
        """Remove a subscription, and return it as it was."""
        asked = checked(arguments, _Unsubscribe)
        for view in await self._find(asked.topic):
            for each in view.subscriptions:
                if each.name == asked.subscription:
                    request = requests.Unsubscribe(view.name, each.name, each.progress.number)
                    await self._ask(view.name, request, TopicView)
                    return _row(view, each)
        raise Refused(
            "UnknownSubscription",
            f"the topic {asked.topic!r} has no subscription {asked.subscription!r}; `mesh topics` "
            "lists them",
        )

    async def ready(self, arguments: Any) -> dict[str, Any]:
        """Wait until the leaders have stored the subscriptions that hosted skills declare.

        Reactions with ``start="now"`` are awaited too. The answer names a `problem`, or None.
        """
        pending = []
        for topic, name in self._core.tasks.declared_subscriptions:
            request = requests.AwaitSubscription(topic, name)
            try:
                await self._ask(topic, request, TopicView, is_write=False)
            except Refused as refused:
                text = f"{name} on {topic}: {refused.message}"
                if refused.kind != requests.HOSTS_DIFFER:
                    return {"problem": text}
                pending.append(text)
        problem = await ReactionService(self._core, self._leaders).await_starts()
        return {"problem": problem, "pending": pending}

    async def _find(self, topic: str) -> list[TopicView]:
        found = await self._ask(topic, requests.ListTopics(topic), TopicList, is_write=False)
        return list(found.topics)

    async def _ask(
        self, topic: str, request: msgspec.Struct, kind: type[T], *, is_write: bool = True
    ) -> T:
        partition = partition_of_topic(topic, await self._leaders.count())
        return await self._leaders.ask(partition, request, kind, is_write=is_write)


def _topic_row(view: TopicView) -> dict[str, Any]:
    head = view.head
    losing = ["age", "size"] if head.is_old_style else ["age"] * (head.stated == STATED_AGE)
    return {
        "topic": view.name,
        "published": head.end,
        "events": head.end - head.first,
        "bytes": head.size,
        "retention_seconds": head.retention_ms / 1000,
        "retention_bytes": head.retention_bytes,
        "deletes_lacked_by": losing,
    }


def _row(view: TopicView, subscription: SubscriptionView | None) -> dict[str, Any]:
    end = view.head.end
    subscription = subscription or SubscriptionView("", Progress(0, "", end), "")
    progress = subscription.progress
    return {
        "topic": view.name,
        "subscription": subscription.name or None,
        "lag": end - progress.cursor + progress.held + progress.ready + progress.started,
        "skill": progress.skill or None,
        "in_flight": progress.started,
        "done": progress.done,
        "failed": progress.failed,
        "missed": 0 if progress.missed is None else progress.missed.count,
        "missed_range": msgspec.to_builtins(progress.missed),
        "stalled": subscription.stalled or None,
        **_topic_row(view),
    }
