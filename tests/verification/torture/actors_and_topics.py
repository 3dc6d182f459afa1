"""The checker's rules for the counter actors and for the topic.

Each addition returns the count that it has set, so the counts order the additions, and checking
linearisability needs no search. Each function yields a guarantee, a subject and the evidence.
"""

from collections import defaultdict
from collections.abc import Container, Iterator
from itertools import pairwise
from typing import NamedTuple

from tests.verification.torture.agents import SUBSCRIPTIONS, TOPIC
from tests.verification.torture.history import History, Operation

Findings = Iterator[tuple[str, str, str]]
NEVER = float("inf")


class Call(NamedTuple):
    """An operation on a counter: when it was first sent, in the mailbox, and known to be over."""

    name: str
    is_query: bool
    counts: set[int]
    sent: float
    arrived: float
    over: float


def check_counters(history: History, excused: Container[str]) -> Findings:
    """`excused` names the operations that may have run twice, or have been lost."""
    counters = defaultdict(list)
    for operation in history.operations.values():
        if operation.counter:
            counters[operation.counter].append(_call_of(history, operation))
    for counter, calls in counters.items():
        if not any(call.name in excused for call in calls):
            yield from _check_counter(counter, calls, history.is_complete)


def _call_of(history: History, operation: Operation) -> Call:
    requests = history.requests[operation.name]
    submits = [each for each in requests if each.action == "submit" and each.outcome != "refused"]
    seen = [each for each in history.executions[operation.name] if each.what == "count"]
    ends = [each for each in requests if isinstance(each.result, dict)]
    counts = {number for each in seen for number in (each.number, each.length)}
    arrivals = [each.replied for each in submits if each.outcome == "ok"]
    return Call(
        operation.name,
        operation.kind == "query",
        counts | {e.result[name] for e in ends for name in ("count", "length") if name in e.result},
        min((each.time for each in submits), default=NEVER),
        NEVER if operation.kind == "visit" else min(arrivals, default=NEVER),
        min([each.time for each in seen] + [each.replied for each in ends], default=NEVER),
    )


def _check_counter(counter: str, calls: list[Call], is_complete: bool) -> Findings:
    for call in calls:
        if len(call.counts) > 1:
            yield "memory-wrong", call.name, f"it had the counts and lengths {sorted(call.counts)}"
    # A query comes after the addition whose count it has read.
    order = sorted((max(call.counts), call.is_query, call) for call in calls if call.counts)
    additions = [(0, "nothing"), *((n, call.name) for n, is_query, call in order if not is_query)]
    for (before, one), (count, other) in pairwise(additions):
        if count == before or (count > before + 1 and is_complete):
            yield "memory-wrong", counter, f"{one} set it to {before}, and next {other} to {count}"
    latest = latest_addition = (0.0, "")
    for count, is_query, call in sorted(order, key=lambda each: (*each[:2], each[2].sent)):
        if call.over < latest[0]:
            yield "not-linearisable", call.name, f"it had {count} before {latest[1]} was sent"
        elif is_query and count > sum(not e.is_query and e.sent < call.over for e in calls):
            yield "not-linearisable", call.name, f"it read {count}, and fewer had been sent"
        elif not is_query and call.arrived < latest_addition[0]:
            yield "turn-overtaken", call.name, f"{latest_addition[1]} was sent later, and ran first"
        if call.sent < NEVER:
            latest = max(latest, (call.sent, call.name))
            if not is_query:
                latest_addition = max(latest_addition, (call.sent, call.name))


def acknowledged_events(history: History) -> set[tuple[str, int]]:
    """The names and offsets that clients and workflows were told."""
    requests = [each for some in history.requests.values() for each in some]
    return {
        *((r.value, r.result) for r in requests if r.action == "publish" and r.outcome == "ok"),
        *((e.value, e.number) for e in history.executions[TOPIC] if e.what == "published"),
    }


def undelivered(history: History) -> list[tuple[str, str]]:
    """The subscriptions and names of the acknowledged events that have not been handled."""
    handled = {(e.subscription, e.value) for e in history.executions[TOPIC] if e.what == "handled"}
    owed = {(each, name) for name, _ in acknowledged_events(history) for each in SUBSCRIPTIONS}
    return sorted(owed - handled)


def check_topic(history: History) -> Findings:
    seen = [each for each in history.executions[TOPIC] if each.subscription]
    offsets, names = defaultdict(set), defaultdict(set)
    for name, offset in acknowledged_events(history) | {(e.value, e.number) for e in seen}:
        offsets[name].add(offset)
        names[offset].add(name)
    for name in sorted(name for name in offsets if len(offsets[name]) > 1):
        yield "event-repeated", name, f"it has the offsets {sorted(offsets[name])}"
    for offset in sorted(offset for offset in names if len(names[offset]) > 1):
        yield "event-lost", TOPIC, f"the offset {offset} was given to {sorted(names[offset])}"
    for subscription, name in undelivered(history) if history.is_complete else ():
        yield "event-lost", name, f"{subscription} never handled it"
    yield from _check_publishers(history, offsets)
    yield from _check_deliveries(history)


def _check_publishers(history: History, offsets: dict[str, set[int]]) -> Findings:
    """A client sends its next event once the one before it is acknowledged or given up."""
    for operation, requests in history.requests.items():
        sent = [each for each in requests if each.action == "publish"]
        told = [each.result for each in sent if each.outcome == "ok"]
        if told != sorted(told):
            yield "events-reordered", operation, f"its events got the offsets {told}"
        refused = {e.value for e in sent} - {e.value for e in sent if e.outcome != "refused"}
        for name in sorted(refused.intersection(offsets)):
            yield "refusal-had-effect", name, "the event was refused, and was delivered"


def _check_deliveries(history: History) -> Findings:
    """An attempt that was given up may run late, so only the first start and end count."""
    deliveries = defaultdict(list)
    for each in history.executions[TOPIC]:
        if each.subscription:
            deliveries[each.subscription, each.key, each.number].append(each)
    before: dict[tuple[str, str], tuple[float, str]] = {}
    for (subscription, key, _), seen in sorted(deliveries.items()):
        name, tasks = seen[0].value, sorted({each.task for each in seen})
        if len(tasks) > 1:
            yield "event-repeated", name, f"{subscription} got it as the tasks {tasks}"
        ended, earlier = before.get((subscription, key), (0.0, ""))
        if min(each.time for each in seen) < ended:
            yield "events-reordered", name, f"{subscription} began it before the end of {earlier}"
        ends = [each.time for each in seen if each.what == "handled"]
        before[subscription, key] = (min(ends, default=NEVER), name)
