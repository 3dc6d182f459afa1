"""A topic's leader: where subscriptions start, its limits, its retention and its failovers."""

import json

import msgspec
import pytest

from mesh.definitions.topic_format import BATCH_EVENTS, EVENT_BYTES
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import RowsChanged, SpaceReported, SpaceUse
from protocols.tasks.commands import AskLeader
from protocols.tasks.events import LeaderAnswered, TasksAccepted
from protocols.tasks.lifecycle import feeder
from protocols.topics import led_topics, retention
from protocols.topics.log import DAY_MS, RETENTION_MS, partition_of_topic
from protocols.topics.requests import (
    AwaitSubscription,
    ListTopics,
    NewEvent,
    Publish,
    SetRetention,
    TopicList,
    TopicRequests,
    Unsubscribe,
)
from protocols.wire import encode
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import echo, hanging, raw, skill


def subscriber(name="s", **terms):
    schema = {"x-mesh": {"subscriptions": [{"topic": "t", "name": name, **terms}]}}
    return skill(name, input_schema=json.dumps(schema).encode()), 8


def ask(made, request, partition=0):
    return made.answer(
        "c", made.send("c", AskLeader, partition, encode(request)), LeaderAnswered
    ).answer


def publish(made, ids, key="", topic="t", data=None, **fields):
    events = tuple(NewEvent(each, key, raw({} if data is None else data)) for each in ids)
    return ask(made, Publish(topic, events, **fields)).refusal


def view(made):
    return msgspec.msgpack.decode(ask(made, ListTopics("t")).body, type=TopicList).topics[0]


def progress(made):
    return view(made).subscriptions[0].progress


def handled(made, name="s"):
    return "".join(job.event.id for job in made["w"].started if job.skill == name)


def count(made, *prefixes):
    return sum(key.startswith(prefixes) for key in made.rows())


def pass_days(made, days):
    made.wall_ahead_ns += days * DAY_MS * MILLISECOND_NS
    made.run(32 * SECOND_NS)


def test_a_subscription_starts_at_the_beginning_the_end_or_a_time():
    made = founded(echo())
    publish(made, "ab")
    made.run()
    time_ms = made.clock().wall_ns // MILLISECOND_NS
    publish(made, "c")
    starts = {"all": 0, "past": time_ms, "end": None, "future": time_ms + 2000}
    made.crash("w")
    made.start("w", *[subscriber(name, start_ms=start) for name, start in starts.items()])
    assert not ask(made, AwaitSubscription("t", "end")).refusal
    publish(made, "d")
    made.run(2 * SECOND_NS)
    publish(made, "e")
    made.run()
    assert [handled(made, name) for name in starts] == ["abcde", "cde", "de", "e"]


@pytest.mark.parametrize("after_ms", range(0, 40, 3))
def test_a_failover_at_any_moment_loses_and_repeats_no_event(after_ms):
    made = founded(echo(), hosted=[subscriber()])
    events = tuple(NewEvent(each, "k", raw({})) for each in "abc")
    made.send("c", AskLeader, 0, encode(Publish("t", events)))
    made.run(after_ms * MILLISECOND_NS)
    made.crash("a")
    made.run(8 * SECOND_NS)
    assert list({job.task: job.event.id for job in made["w"].started}.values()) == [*"abc"]
    assert (progress(made).done, count(made, b"W/")) == (3, 0)


def test_deliveries_start_in_portions_and_slow_ones_leave_the_window(monkeypatch):
    for name, value in {"EVENTS_PER_WAKE": 2, "WINDOW": 3, "STARTED_LIMIT": 7}.items():
        monkeypatch.setattr(feeder, name, value)
    made = founded(hanging, hosted=[subscriber()])
    publish(made, "abcdefghij", traceparent=f"00-{'1' * 32}-{'1' * 16}-01")
    for started in (3, 6, 7, 7):
        assert progress(made).started == started
        made.run()
    assert "limit" in view(made).subscriptions[0].stalled
    assert max(len(each.tasks) for each in made["a"].seen(TasksAccepted)) == 2


def test_a_size_of_mesh_version_13_deletes_the_oldest_events_also_behind_a_busy_key(
    monkeypatch,
):
    monkeypatch.setattr(retention, "ROWS_PER_STEP", 2)
    made = founded(echo(3 * SECOND_NS), hosted=[subscriber()])
    publish(made, "abcde", "k", data={"text": "x" * 1000})
    with monkeypatch.context() as earlier:
        earlier.setattr(TopicRequests, "_stated_after", lambda *_: 0)
        ask(made, SetRetention("t", 0, RETENTION_MS, 2500))
    made.run(10 * SECOND_NS)
    assert (handled(made), count(made, b"L/")) == ("ade", 2)
    assert made["w"].started[1].event.missed.count == 2


def test_the_events_behind_a_busy_key_fill_a_topic_until_they_start():
    made = founded(echo(3 * SECOND_NS), hosted=[subscriber()])
    publish(made, "abcde", "k", data={"text": "x" * 1000})
    ask(made, SetRetention("t", 0, 0, 2500))
    made.run(2 * SECOND_NS)
    assert count(made, b"L/") == 4
    assert "fill its topic" in view(made).subscriptions[0].stalled
    assert [publish(made, "f"), publish(made, "f", is_from_handler=True)] == ["TopicFull"] * 2
    assert not publish(made, "a", "k", data={"text": "x" * 1000}), "a retry needs no room"
    made.run(20 * SECOND_NS)
    assert (publish(made, "f"), count(made, b"L/")) == ("", 3)
    made.run()
    assert (handled(made), progress(made).missed) == ("abcdef", None)


@pytest.mark.parametrize("end", ["it returns", "it is removed", "an age is stated"])
def test_old_events_wait_for_their_subscription_also_after_a_failover(end):
    made = founded(echo(), hosted=[subscriber()])
    made.crash("w")
    publish(made, "ab")
    pass_days(made, 8)
    made.lead("b")
    pass_days(made, 8)
    commits = len(made["b"].seen(RowsChanged))
    pass_days(made, 8)
    assert (count(made, b"L/"), len(made["b"].seen(RowsChanged))) == (2, commits)
    if end == "it returns":
        made.start("w", run=echo())
    elif end == "it is removed":
        ask(made, Unsubscribe("t", "s", progress(made).number))
    else:
        ask(made, SetRetention("t", 0, RETENTION_MS, 0))
    made.run(5 * SECOND_NS)
    assert (count(made, b"L/"), handled(made)) == (0, "ab" * (end == "it returns"))


def test_ids_outlast_events_and_in_the_end_no_row_is_left():
    made = founded()
    publish(made, "a")
    publish(made, "b", is_from_handler=True)
    made.lead("b")
    pass_days(made, 8)
    assert not publish(made, "b", data={"time": 2}, is_from_handler=True, may_differ=True)
    assert (count(made, b"L/"), count(made, b"K/")) == (0, 1)
    pass_days(made, 83)
    assert not made.rows()


def test_an_idle_topic_commits_nothing():
    made = founded(hosted=[subscriber()])
    made.crash("w")
    publish(made, "ab")
    commits = len(made["a"].seen(RowsChanged))
    pass_days(made, 1)
    assert len(made["a"].seen(RowsChanged)) == commits > 0


def test_a_full_quota_refuses_only_the_new_events_of_clients():
    made = founded(echo(), hosted=[subscriber()])
    publish(made, "a")
    made["a"].command(SpaceReported(made["b"].id, "b", SpaceUse("full", 99, 100, True)))
    assert [publish(made, "a"), publish(made, "ab")] == ["", "NoSpace"]
    assert not publish(made, "c", is_from_handler=True)
    made.run()
    assert handled(made) == "ac"


def test_late_copies_and_old_deliveries_do_not_change_what_came_after_them():
    made = founded(hanging, hosted=[subscriber()])
    publish(made, "ab", "k")
    made.crash("w")
    ask(made, removal := Unsubscribe("t", "s", progress(made).number))
    made.run()
    assert not count(made, b"S/", b"W/")
    made.start("w", run=echo())
    made.run(3 * SECOND_NS)
    made.crash("w")
    ask(made, removal)
    assert (progress(made).done, progress(made).started) == (2, 0)
    ask(made, short := SetRetention("t", 0, 60_000, 0))
    ask(made, SetRetention("t", view(made).head.revision, DAY_MS, 0))
    assert ask(made, short).refusal == "Conflict"


def test_a_leader_refuses_bad_events_and_stores_nothing():
    made = founded()
    large = {"text": "x" * (EVENT_BYTES - 20)}
    assert publish(made, "abcde", data=large) == "TooLarge"
    assert publish(made, "a", data=large | {"more": "x" * 20}) == "TooLarge"
    assert publish(made, "a" * (BATCH_EVENTS + 1)) == "InvalidInput"
    for wrong in ({"data": [1]}, {"data": {1: 2}}, {"topic": "t\0"}, {"key": "k" * 257}):
        assert publish(made, "a", **wrong) == "InvalidInput"
    assert not made.rows()
    elsewhere = 1 - partition_of_topic("t", 2)
    assert ask(founded(partitions=2), Publish("t", ()), elsewhere).refusal == "InvalidInput"


def test_a_partition_has_a_limited_number_of_topics_and_subscriptions(monkeypatch):
    monkeypatch.setattr(led_topics, "TOPICS_LIMIT", 1)
    monkeypatch.setattr(led_topics, "SUBSCRIPTIONS_LIMIT", 1)
    made = founded(hosted=[subscriber("one"), subscriber("two")])
    assert [publish(made, "a"), publish(made, "a", topic="other")] == ["", "TooMany"]
    told = [ask(made, AwaitSubscription("t", name)).refusal for name in ("one", "two")]
    assert told == ["", "TooMany"]


def test_an_event_from_a_clock_that_was_behind_hides_no_earlier_one():
    made = founded(echo())
    pass_days(made, 2)
    start_ms = made.clock().wall_ns // MILLISECOND_NS
    for ids, days in (("ab", -1), ("c", 1), ("d", 0)):
        publish(made, ids)
        made.wall_ahead_ns += days * DAY_MS * MILLISECOND_NS
    made.crash("w")
    made.start("w", subscriber(start_ms=start_ms))
    made.run()
    assert handled(made) == "abcd"
