"""Which tasks count against a latency target, and when the doctor warns."""

import json
import time

import pytest

from mesh.cli.doctor.targets import look
from mesh.telemetry.targets import SKILLS_LIMIT
from tests.support.telemetry import recorded


def timed(took_us, skill="find@1", target_ms=500, ago_s=0):
    row = {"task": f"t{took_us}", "skill": skill, "target_ms": target_ms, "took_us": took_us}
    return {"time": time.time() - ago_s, "event": "tasks.timed", "tasks": [row]}


def findings(tmp_path, events):
    folder = recorded.folder(tmp_path)
    next(folder.rglob("events.jsonl")).write_text("".join(f"{json.dumps(e)}\n" for e in events))
    return list(look(folder))


@pytest.mark.parametrize(("on_time", "level"), [(38, "ok"), (37, "warning")])
def test_one_task_in_twenty_may_be_late(tmp_path, on_time, level):
    (found,) = findings(tmp_path, [timed(900_000), timed(500_001), *[timed(500_000)] * on_time])
    assert (found.subject, found.level) == ("find@1", level)
    assert found.found.startswith(f"2 of {on_time + 2} tasks missed the target of 0.5 s")
    assert ("mesh why t900000" in found.remedy) == (level == "warning")


def test_what_is_old_has_no_target_or_makes_no_sense_does_not_count(tmp_path):
    assert not findings(tmp_path, [timed(1, ago_s=4000), timed(1, target_ms=0), timed("long")])


def test_the_number_of_skills_that_are_counted_is_limited(tmp_path):
    events = [timed(1, f"find@{version}") for version in range(SKILLS_LIMIT + 1)]
    assert len(findings(tmp_path, events)) == SKILLS_LIMIT
