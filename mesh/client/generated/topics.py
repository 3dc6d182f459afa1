# Made of mesh/client/calls/async_topics.py by `make unasync`: change that one.
"""The client's methods for topics and reactions, for synchronous code."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from mesh.client.core import OUTCOME_UNKNOWN, Awaited, Question
from mesh.client.generated.requests import Requests
from mesh.definitions.limits import DRAWN_MARK
from mesh.local.errors import NoPeer, RateLimited, Refused
from mesh.local.parsing.durations import Duration, retention_ms_of
from mesh.local.parsing.sizes import bytes_of
from mesh.local.requests.partition_status import unheard
from mesh.local.requests.task_search import MeshList
from mesh.local.requests.topics import PASSING, batches_of, checked_name, event_of, receipts_of

PATIENCE_S, PAUSE_S = 60.0, 0.1
"""How long a publisher keeps trying by default, and how long it waits between two tries."""


class TopicCalls(Requests):
    """The methods of `Client` that publish events and administer topics and reactions."""

    def publish(
        self,
        topic: str,
        data: Mapping[str, Any] | None = None,
        *,
        key: str | int = "",
        id: str | int = "",
    ) -> dict[str, Any]:
        """Appends an event to a topic, and returns once the topic's partition has committed it.

        During an outage this keeps trying for a minute, or for the option ``patience``.

        Args:
            topic: The topic's name. A topic is created by its first use.
            data: The event's fields, which become the inputs of its subscribers.
            key: Events with the same key are handled one at a time, in order.
            id: An idempotency key. Publishing the same event under the same id again changes
                nothing. The default is the option ``key``, or else a generated id.

        Returns:
            A dict with the ``topic``, and the event's ``id`` and ``offset``.

        Raises:
            Refused: Nothing was published, for example because the id belongs to a different event
                (``KeyConflict``). Only if the kind is ``OutcomeUnknown`` may it have been published
                anyway. The message then names the id under which a retry is safe.
        """
        event = event_of(data, key, id)
        event["id"] = event["id"] or self._options.key or self._new_event_id()
        advice = f"with the id {event['id']!r}"
        return (self._publish(checked_name("topic", topic), [event], advice))[0]

    def publish_many(
        self,
        topic: str,
        events: Iterable[Mapping[str, Any]],
        *,
        keys: Iterable[str | int] | None = None,
        ids: Iterable[str | int] | None = None,
    ) -> list[dict[str, Any]]:
        """Appends several events in order, which is much faster than calling `publish` for each.

        They are sent in batches of up to 1000 events and 4 MiB. Each batch is published whole or
        not at all. With ids, repeating the whole call is always safe. With a token that has a rate,
        the batches are made to fit, and each waits for up to a minute or the option ``patience``.

        Args:
            topic: The topic's name.
            events: The data of each event.
            keys: A key for each event.
            ids: An id for each event. Without them, the option ``key`` gives the events the ids
                ``key/0``, ``key/1`` and so on.

        Returns:
            For each event, what `publish` returns.

        Raises:
            Refused: As for `publish`. Its ``index`` is the number of events that earlier batches
                have published.
        """
        topic, data = checked_name("topic", topic), list(events)
        labels = [[""] * len(data) if each is None else list(each) for each in (keys, ids)]
        if any(len(each) != len(data) for each in labels):
            raise ValueError(f"keys and ids must have one item for each of the {len(data)} events")
        made = list(map(event_of, data, *labels))
        prefix = self._options.key or self._new_event_id()
        advice = "with the same ids"
        for index, event in enumerate(made):
            if not event["id"]:
                event["id"], advice = f"{prefix}/{index}", f"with options(key={prefix!r})"
        receipts: list[dict[str, Any]] = []
        try:
            for batch in batches_of(made):
                self._publish_at_rate(topic, batch, advice, receipts)
        except Refused as refused:
            refused.index = len(receipts)
            if receipts:
                refused.add_note(
                    f"The first {len(receipts)} events were published. Repeating the whole call "
                    f"is safe {advice}."
                )
            raise
        return receipts

    def topics(self, topic: str = "") -> MeshList:
        """Lists the subscriptions of one topic or of all, as ``mesh topics`` does.

        Returns:
            A list with a dict for each subscription, which has its ``topic``, its name as
            ``subscription``, and its ``lag``: the number of events that it has yet to handle. A
            topic without subscriptions has one dict, whose ``subscription`` is None. The list's
            `unanswered` names the partitions whose topics are missing.
        """
        wanted = {"topic": checked_name("topic", topic) if topic else None}
        told = self._send("topics", wanted)
        return MeshList(told["topics"], unheard(told))

    def set_retention(
        self,
        topic: str,
        *,
        age: Duration | None = None,
        size: int | str | None = None,
    ) -> dict[str, Any]:
        """Limits the age and the total size of the events that a topic keeps.

        Events that a subscription lacks are deleted only by a stated age. If they fill the size,
        new events are refused as ``TopicFull``.

        Args:
            topic: The topic's name.
            age: How long events are kept, such as ``"30d"``. A new topic has seven days.
            size: Bytes, or a text such as ``"500MB"``. A new topic has 1 GB.

        Returns:
            A dict that describes the topic, with ``retention_seconds`` and ``retention_bytes``.

        Raises:
            ValueError: Neither limit was given, or one is not valid.
        """
        wanted = {} if age is None else {"retention_ms": retention_ms_of(age, "age")}
        wanted |= {} if size is None else {"retention_bytes": bytes_of(size)}
        if not (wanted and all(wanted.values())):
            raise ValueError("a retention needs an age or a size above zero, such as 30d or 500MB")
        return dict(
            self._send(
                "topics.retain", {"topic": checked_name("topic", topic), **wanted}, only_once=True
            )
        )

    def unsubscribe(self, topic: str, name: str) -> dict[str, Any]:
        """Removes a topic's subscription and its read position. Running deliveries continue.

        Returns:
            The subscription as `topics` listed it.

        Raises:
            Refused: ``UnknownSubscription``, or ``InUse`` while a hosted skill declares it.
        """
        topic, name = checked_name("topic", topic), checked_name("subscription", name)
        return dict(
            self._send("topics.unsubscribe", {"topic": topic, "subscription": name}, only_once=True)
        )

    def reactions(self) -> MeshList:
        """Lists the reactions to the blackboard, as ``mesh reactions`` does.

        Returns:
            A list with a dict for each, which has its name as ``reaction``, its ``prefix``, the
            number of ``pending`` keys, and the number of tasks that have ``failed``.
            ``failed_entries`` counts the entries whose latest state has failed, even after their
            dead letters have expired. While it is ``scanning``, further keys may turn out to be
            pending. ``waiting`` counts the keys of a join or a batch whose time is running, and
            ``waits`` lists the oldest. The list's `unanswered` names the partitions that are not
            counted.
        """
        told = self._send("reactions", {})
        return MeshList(told["reactions"], unheard(told))

    def retry_reaction(
        self,
        name: str,
        *,
        dry_run: bool = False,
        progress: Callable[[dict[str, Any]], None] | None = None,
    ) -> list[dict[str, Any]]:
        """Handles the entries again whose latest state has failed in a reaction.

        A dead letter that still exists is redriven, and keeps the steps that it has finished. If it
        has expired or was erased, the entry gets a new task, which begins at the first step.

        Args:
            name: The reaction's name.
            dry_run: Only lists the entries.
            progress: Is called with each entry's dict, as soon as that is known.

        Returns:
            A dict for each entry: its ``key``, its dead letter as ``task`` or None, and under
            ``refused`` why that was not redriven, or None.

        Raises:
            Refused: ``UnknownReaction``, ``Unavailable`` or ``OutcomeUnknown``. Calling it again
                covers the entries that are left.
        """
        asked = {"reaction": checked_name("reaction", name), "dry_run": dry_run}
        rows: list[dict[str, Any]] = []
        while (page := self._send("reactions.retry", asked))["entries"]:
            asked["after"] = page["next"]
            tasks = [each["task"] for each in page["entries"] if each["task"] and not dry_run]
            refused = self._redrive_each(tasks) if tasks else {}
            for each in page["entries"]:
                rows.append(each | {"refused": refused.get(each["task"], each["refused"])})
                if progress is not None:
                    progress(rows[-1])
        return rows

    def _redrive_each(self, tasks: list[str]) -> dict[str, str]:
        """Returns why some of these tasks were not redriven."""
        told = self._send("redrive", {"tasks": tasks})
        left = {task: "its leader did not answer" for task in tasks if task not in told["redriven"]}
        return left | {each["task"]: each["reason"] for each in told["refused"]}

    def remove_reaction(self, name: str) -> dict[str, Any]:
        """Removes a reaction and its record of what it has handled. Its running tasks continue.

        Returns:
            The reaction as `reactions` listed it.

        Raises:
            Refused: ``UnknownReaction``, or ``InUse`` while a hosted skill declares it.
        """
        return dict(
            self._send(
                "reactions.remove", {"reaction": checked_name("reaction", name)}, only_once=True
            )
        )

    def _new_event_id(self) -> str:
        return self._transport.usable().core.new_key().partition(DRAWN_MARK)[0]

    def _publish_at_rate(
        self,
        topic: str,
        events: Sequence[dict[str, Any]],
        advice: str,
        receipts: list[dict[str, Any]],
    ) -> None:
        """Publishes events in batches that the token's rate allows, and adds their receipts."""
        size, waited = len(events), 0.0
        while events:
            try:
                receipts += self._publish(topic, events[:size], advice)
                events, waited = events[size:], 0.0
            except RateLimited as limited:
                pause = limited.retry_after
                if pause is not None and waited + pause <= self._publishing_patience():
                    waited += pause
                    self._transport.wait(Awaited(Question(None), lambda: False), pause)
                elif size > 1:
                    size //= 2
                else:
                    raise

    def _publishing_patience(self) -> float:
        return self._options.patience or self._options.deadline or PATIENCE_S

    def _publish(
        self, topic: str, events: Sequence[dict[str, Any]], advice: str
    ) -> list[dict[str, Any]]:
        """Publishes one batch. The retries are made here, to know if any try is unconfirmed."""
        options, clock = self._options, self._core.clock
        payer = options.payer("an event")
        wanted = {"topic": topic, "events": events, "traceparent": options.traceparent, **payer}
        is_in_doubt = False
        until = clock() + self._publishing_patience()
        while True:
            try:
                return receipts_of(topic, events, self._send("publish", wanted, only_once=True))
            except Refused as refused:
                is_in_doubt |= refused.kind == OUTCOME_UNKNOWN
                if refused.kind not in PASSING or clock() >= until:
                    if not is_in_doubt or refused.kind == "KeyConflict":
                        raise
                    raise _unconfirmed(topic, refused.message, advice) from None
            except (TimeoutError, NoPeer) as error:
                raise _unconfirmed(topic, str(error), advice) from error
            self._sleep(PAUSE_S)


def _unconfirmed(topic: str, why: str, advice: str) -> Refused:
    text = (
        f"it is not known whether publishing to {topic!r} has succeeded; repeating it is safe "
        f"{advice} (the last try: {why})"
    )
    return Refused(OUTCOME_UNKNOWN, text, outcome_unknown=True)
