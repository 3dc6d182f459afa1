"""Peers sum up their activity, and the sums of a machine's peers are added up."""

import json
import time
from types import SimpleNamespace

import trio
from trio.testing import MockClock

from mesh.runtime import activity_log
from mesh.runtime.activity_log import PERIOD_S, ActivityLog
from mesh.storage.folder import ACTIVITY_FILE
from mesh.telemetry import activity
from mesh.telemetry.activity import Activity
from mesh.telemetry.reading import Source
from protocols.tasks.events import AttemptsRan, RanAttempt


def test_a_peer_writes_the_periods_in_which_it_had_tasks(tmp_path, monkeypatch):
    clock = SimpleNamespace(time=lambda: 1003 + trio.current_time(), time_ns=time.time_ns)
    monkeypatch.setattr(activity_log, "time", clock)
    open_tasks = [2, 0, 0]
    log = ActivityLog(tmp_path / ACTIVITY_FILE, "a", lambda: open_tasks.pop(0))
    ran = RanAttempt("t", 1, "ok", "", 0, 0, 0, (7, 500_000_000, 0, 0))

    async def run():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(log.run)
            await trio.sleep(3 * PERIOD_S)
            log.notify(AttemptsRan(b"", "skill", (ran, ran)))
            nursery.cancel_scope.cancel()

    trio.run(run, clock=MockClock(autojump_threshold=0))
    lines = map(json.loads, (tmp_path / ACTIVITY_FILE).read_text().splitlines())
    assert [(line["until"], line["open"], line["spent"]) for line in lines] == [
        (1010, 2, {}),
        (1040, 0, {"tokens": 14, "usd": 1}),
    ]


def test_counts_are_added_and_the_queue_depth_is_the_highest_sum(tmp_path, monkeypatch):
    def write(peer, until, done, open_tasks):
        line = {"until": until, "ended": {"done": done}, "open": open_tasks}
        (tmp_path / peer).mkdir(exist_ok=True)
        with (tmp_path / peer / ACTIVITY_FILE).open("a") as file:
            file.write(f"{json.dumps(line)}\n{{torn\n")

    def read(now):
        return {at: (it.ended.get("done"), it.most_open) for at, it in sums.read(now).items()}

    monkeypatch.setattr(activity, "sources", lambda _: [Source(it, tmp_path / it) for it in "ab"])
    sums = Activity(tmp_path, 60, 2)
    for row in (("a", 60, 9, 9), ("a", 70, 1, 5), ("a", 120, 2, 3), ("b", 120, 4, 3)):
        write(*row)
    assert read(130) == {60: (7, 6), 120: (None, 0)}
    write("b", 130, 1, 1)
    assert read(190) == {120: (1, 1), 180: (None, 0)}
