"""`mesh task --wait`: what it asks, how often, and when it gives up."""

import json
import queue
from typing import Any
from unittest.mock import MagicMock

import pytest
import typer

from mesh.cli.tasks import call_and_submit, tasks
from mesh.cli.terminal import output
from mesh.cli.terminal.output import FAILED, TIMED_OUT
from mesh.local.errors import Refused


class World:
    """A client and a clock: the task ends at an instant, and pauses take no time."""

    def __init__(self, ends_at: float, state: str = "done") -> None:
        self.now = 100.0
        self.asked = 0
        self._ends_at, self._state = 100.0 + ends_at, state

    def __enter__(self) -> "World":
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def task(self, task_id: str) -> dict[str, Any]:
        self.asked += 1
        state = self._state if self.now >= self._ends_at else "running"
        return {"task": task_id, "state": state, "result": 7, "attempts": 1, "incomplete": False}

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        assert seconds > 0, "a pause that is none would be a busy loop"
        self.now += seconds


def wait(
    monkeypatch: pytest.MonkeyPatch, world: World, timeout: float | None, *, waits: bool = True
) -> int:
    """Runs the verb; its exit status."""
    monkeypatch.setattr(tasks, "time", world)
    monkeypatch.setattr("mesh.client.client.PlainClient", lambda **_: world)
    try:
        tasks.task("abc", waits, timeout, None, as_json=True)
    except SystemExit as ended:
        return int(str(ended.code))
    return 0


def test_wait_returns_once_the_task_has_ended(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    world = World(ends_at=600)
    assert wait(monkeypatch, world, None) == 0
    assert json.loads(capsys.readouterr().out)["state"] == "done"
    assert world.now - 700 <= tasks.LONGEST_PAUSE_S
    assert world.asked < 620, "pauses grow"


def test_wait_polls_at_once_and_soon_again(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(ends_at=0)
    assert wait(monkeypatch, world, 0) == 0
    assert (world.asked, world.now) == (1, 100.0)
    world = World(ends_at=0.04)
    assert wait(monkeypatch, world, None) == 0
    assert world.now < 100.1


def test_a_timeout_is_status_4_and_shows_the_task_as_it_is(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    world = World(ends_at=600)
    assert wait(monkeypatch, world, 3) == TIMED_OUT
    said = capsys.readouterr()
    assert json.loads(said.out)["state"] == "running"
    assert "has not ended within 3 s and goes on" in said.err
    assert world.now == pytest.approx(103)


def test_a_task_that_ends_without_a_result_is_status_1(monkeypatch: pytest.MonkeyPatch) -> None:
    for state in tasks.FAILURES:
        assert wait(monkeypatch, World(ends_at=2, state=state), 60) == FAILED


def test_a_timeout_without_wait_is_wrong_usage(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(typer.BadParameter, match="--wait"):
        wait(monkeypatch, World(ends_at=0), 3, waits=False)


class Failover(World):
    """The task's partition has no leader until the task has ended."""

    def task(self, task_id: str) -> dict[str, Any]:
        row = super().task(task_id)
        if row["state"] == "running":
            raise Refused("Unavailable", "partition 3 has no leader")
        return row


def test_wait_goes_on_while_the_partition_is_unavailable(monkeypatch: pytest.MonkeyPatch) -> None:
    assert wait(monkeypatch, Failover(ends_at=30), None) == 0
    with pytest.raises(Refused, match="Unavailable"):
        wait(monkeypatch, Failover(ends_at=30), 5)


def test_a_submission_that_takes_long_says_what_it_waits_for(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    said: queue.Queue[str] = queue.Queue()

    def submit(_: str) -> Any:
        assert "its partition may have no majority" in said.get(timeout=30)
        return MagicMock()

    client = MagicMock()
    client.__enter__.return_value.options.return_value.submit = submit
    monkeypatch.setattr("mesh.client.client.PlainClient", lambda **_: client)
    monkeypatch.setattr(output, "SLOW_S", 0.0)
    monkeypatch.setattr(output, "say", said.put)
    call_and_submit.submit("echo", key="k")
