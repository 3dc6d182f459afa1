"""Requests to leaders, and those about actors. They change only with a new protocol version."""

import msgspec
import pytest

from protocols.actors.administration import DeleteActor, ListActors, Preview, ShowActor
from protocols.queues.messages import FindWork, ListWork, Offer, ReportWork, TakeWork, lot_of
from protocols.tasks.handlers.backlog_counts import BacklogCounted, CountBacklog, SkillCount
from protocols.tasks.messages import LeaderAnswer, LeaderRequest, WorkReady
from protocols.wire import encode

LOT = "taken-193131c37e9ad0095af54679"
ADDRESS = ("t", "k", "s")
FROZEN = [
    (LeaderRequest(request=1, partition=2, body=b"b"), ["tasks.leader-request", 1, 2, b"b"]),
    (
        LeaderAnswer(request=1, body=b"b", refusal="r", message="m", retry_ms=2),
        ["tasks.leader-answer", 1, b"b", "r", "m", 2],
    ),
    (ListActors(actor="t", after=ADDRESS, limit=1), ["actors.list", "t", ADDRESS, 1, None]),
    (CountBacklog(skill="s", after="a"), ["backlog.count", "s", "a"]),
    (BacklogCounted({"s": SkillCount(queued=1, running=2, oldest_ms=3)}), [{"s": [1, 2, 3, 0, 0]}]),
    (FindWork("q", ("gpu",), "l"), ["work.find", "q", ["gpu"], "l"]),
    (WorkReady("q", ("gpu",)), ["tasks.work-ready", "q", ["gpu"]]),
    (ListWork("q", 2), ["work.list", "q", 2]),
    (
        TakeWork("q", (Offer("t", 1, 2, 3, 4),), LOT, "ann", 1000),
        ["work.take", "q", [["t", 1, 2, 3, 4]], LOT, "ann", 1000],
    ),
    (
        ReportWork("t", 1, LOT, "fail", text="no", lease_ms=1000),
        ["work.report", "t", 1, LOT, "fail", None, "no", 1000, None, None],
    ),
    (lot_of("ada", "secret"), LOT),
    (ShowActor(address=ADDRESS, after="n"), ["actors.show", ADDRESS, "n"]),
    (DeleteActor(address=ADDRESS, memory=1, revision=2), ["actors.delete", ADDRESS, 1, 2]),
    (
        Preview(name="n", kind="list", size=1, length=2, values=(b"v", 3, None)),
        ["n", "list", 1, 2, [b"v", 3, None]],
    ),
]


@pytest.mark.parametrize(("value", "plain"), FROZEN)
def test_the_layout_is_frozen(value, plain):
    assert encode(value) == msgspec.msgpack.encode(plain)
    assert msgspec.msgpack.decode(encode(value), type=type(value)) == value
