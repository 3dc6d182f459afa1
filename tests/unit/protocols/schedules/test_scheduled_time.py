"""The time for which a schedule fired a task."""

import msgspec
import pytest

from protocols.machine import SECOND_NS
from protocols.tasks.bounds import QueuedRun
from protocols.tasks.messages import NIL
from protocols.tasks.records import Envelope
from protocols.tasks.state.schedule import Schedule, scheduled_wall_ns
from protocols.tasks.state.task import Task

ENVELOPE = Envelope("s", "1", "auction", b"", 0, 0, 0, 0, 0, "", "", 0, "", "")


def task_of(key="", traceparent=""):
    envelope = msgspec.structs.replace(ENVELOPE, traceparent=traceparent)
    return Task("someid", envelope, None, NIL, key, 0, b"", 0)


@pytest.mark.parametrize("trigger", ["", "0123456789abcdef"])
def test_a_fired_task_has_its_time_and_one_with_a_similar_key_has_none(trigger):
    schedule = Schedule("team/7/report", "@daily", "s", NIL)
    spec = schedule.run_spec(task_of(), QueuedRun(1_800_000_000, trigger))
    assert scheduled_wall_ns(task_of(spec.key, spec.traceparent)) == 1_800_000_000 * SECOND_NS
    assert scheduled_wall_ns(task_of(spec.key, f"00-{'1' * 32}-{'1' * 16}-01")) == 0
    assert scheduled_wall_ns(task_of("", spec.traceparent)) == 0, "its children have none"
