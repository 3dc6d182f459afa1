"""The verb ``outcome`` waits while a partition is away, and knows when a task is missing."""

from collections.abc import Callable
from typing import Any

import pytest
import trio
import trio.testing

from mesh.local.messages import SettledTask
from mesh.runtime.local_server.tasks.outcomes import KEEPER_S, RETURN_S, OutcomeService
from protocols.errors import Refused
from protocols.tasks import commands, events
from tests.unit.mesh.runtime.local_server.scripted_service import settled, view


class Core:
    """Answers a lookup by the virtual time: found, ended, away, unmet or missing."""

    def __init__(self, state: Callable[[float], str]) -> None:
        self._state = state
        self._service = OutcomeService(self, lambda peer: "anna")

    def submit(self, command: Any) -> None:
        state = self._state(trio.current_time())
        if isinstance(command, commands.LookUpTask):
            found = view("t") if state in ("found", "ended") else None
            why = "no leader" if state in ("away", "unmet") else ""
            self._service.notify(events.TaskLookedUp(command.request, found, why, state == "unmet"))
        elif state == "ended":
            self._service.notify(events.ChildrenSettled((settled("t"),)))

    def flush(self) -> None:
        """Nothing waits here."""

    def outcome(self, **arguments: Any) -> SettledTask:
        clock = trio.testing.MockClock(autojump_threshold=0)
        return trio.run(self._service.outcome, {"task": "t", **arguments}, clock=clock)


def test_an_outcome_is_waited_for_however_long_its_partition_is_away() -> None:
    assert Core(lambda now: "away" if now < 10 * RETURN_S else "ended").outcome().state == "done"


def test_a_task_is_unknown_once_its_partition_is_back_and_does_not_have_it() -> None:
    with pytest.raises(Refused, match="no peer knows a task"):
        Core(lambda now: "away" if now < 3 else "missing").outcome()


def test_a_client_that_lost_its_connection_waits_for_a_task_that_is_submitted_anew() -> None:
    core = Core(lambda now: "missing" if now < RETURN_S / 2 else "ended")
    assert core.outcome(again=True).state == "done"


def test_nobody_waits_for_ever_for_an_unreplicated_task_that_was_lost() -> None:
    with pytest.raises(Refused, match="no peer knows a task"):
        Core(lambda now: "found" if now < 1 else "missing").outcome()


def test_a_task_whose_keeper_nobody_knows_is_waited_for_briefly_and_then_unavailable() -> None:
    assert Core(lambda now: "unmet" if now < KEEPER_S / 2 else "ended").outcome().state == "done"
    with pytest.raises(Refused) as refused:
        Core(lambda now: "unmet").outcome()
    assert refused.value.kind == "Unavailable"


def test_a_client_that_was_waiting_already_waits_for_a_keeper_that_nobody_knows() -> None:
    core = Core(lambda now: "unmet" if now < 10 * KEEPER_S else "ended")
    assert core.outcome(again=True).state == "done"
