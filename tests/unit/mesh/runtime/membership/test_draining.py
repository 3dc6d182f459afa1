"""How far a peer that drains says it is, and when it leaves."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest
import trio

from mesh.runtime.membership.departures import Departures
from mesh.runtime.membership.draining import Draining
from mesh.runtime.membership.surveys import Surveys
from protocols.errors import Refused
from protocols.gossip.commands import Leave
from protocols.partitions.commands import Evacuate
from protocols.partitions.events import Evacuated
from protocols.partitions.membership.departure import Departure
from protocols.tasks.commands import Drain, EmptyLocalStore
from protocols.tasks.events import Drained

ME, OTHER, AWAY = b"m" * 32, b"o" * 32, b"a" * 32
NAMES = {ME: "me", OTHER: "other", AWAY: "away"}


class Steps:
    """A driver whose core has so much that runs; its events come with the flush."""

    def __init__(self, running: int = 0, up: tuple[bytes, ...] = (ME, OTHER)) -> None:
        self.running = running
        self.ended_calls = 0
        self.given: list[msgspec.Struct] = []
        self.departure = Departure((), (), ())
        self.tasks = SimpleNamespace(undecided=0, kept_undecided=0, importing=0)
        self.is_only_holder = False
        self.is_listed = False
        self.awaited: list[bytes] = []
        self.partitions = partitions = SimpleNamespace(
            members_up=set(up),
            is_listed=lambda _: self.is_listed,
            awaited_by=lambda _: self.awaited,
            status=lambda: ["a replica"],
            departure=lambda *_: self.departure,
            is_only_holder=lambda: self.is_only_holder,
        )
        core: Any = SimpleNamespace(peer=ME, tasks=self.tasks, partitions=partitions)
        self.departures = Departures(self, core, Surveys(self, core), NAMES.__getitem__)
        self.blobs: Any = SimpleNamespace(
            obstacle="", stage="", left_behind=0, hand_over=AsyncMock(return_value=True)
        )
        self.draining = Draining(self, core, self.departures, self.blobs)

    def submit(self, command: msgspec.Struct) -> None:
        self.given.append(command)
        if command == EmptyLocalStore():
            self.tasks.importing, self.ended_calls = self.ended_calls, 0

    def flush(self) -> None:
        if not self.running and Drain() in self.given:
            self.draining.notify(Drained(undecided=0))

    async def has_left(self) -> bool:
        with trio.move_on_after(60):
            await self.draining.run()
        return any(isinstance(command, Leave) for command in self.given)


@pytest.mark.parametrize("running", [0, 2])
def test_the_first_answer_tells_whether_anything_runs(running: int) -> None:
    steps = Steps(running)
    told = {"state": "draining", "idle": not running, "undecided": 0, "keeps": True}
    assert steps.draining.order() == told | {"only_copy": False, "blocked": ""}


async def test_a_peer_leaves_once_its_replicas_and_its_local_store_have_moved(
    autojump_clock,
) -> None:
    steps = Steps()
    steps.draining.order()
    assert not await steps.has_left()
    assert steps.given == [Drain(), Evacuate(ME)]
    steps.departures.notify(Evacuated(ME))
    steps.tasks.undecided = 1
    assert not await steps.has_left()
    steps.tasks.undecided, steps.tasks.importing = 0, 1
    assert not await steps.has_left()
    steps.tasks.importing, steps.ended_calls = 0, 2
    assert not await steps.has_left()
    assert steps.given[2:] == [EmptyLocalStore()]
    steps.tasks.importing = 0
    assert await steps.has_left()
    assert steps.given[-1] == Leave(for_good=True)


async def test_the_last_peer_keeps_its_replicas_and_leaves_when_its_tasks_have_ended(
    autojump_clock,
) -> None:
    steps = Steps(up=(ME,))
    steps.departure = Departure((0,), (0,), ())
    steps.is_only_holder = True
    steps.tasks.kept_undecided = 3
    assert steps.draining.order()["undecided"] == 3
    assert not await steps.has_left()
    steps.tasks.kept_undecided = 0
    assert await steps.has_left()
    assert steps.given == [Drain(), Leave()]
    assert steps.draining.order()["only_copy"]


async def test_a_draining_peer_does_not_leave_because_the_others_go_down(autojump_clock) -> None:
    steps = Steps()
    steps.draining.order()
    steps.partitions.members_up = {ME}
    steps.departure = Departure((0,), (0,), (OTHER,))
    assert not await steps.has_left()
    assert "start other first" in steps.draining.order()["blocked"]


@pytest.mark.parametrize("blocked", [(), (0,)])
def test_a_drain_that_waits_for_a_peer_names_the_commands_that_end_the_wait(
    blocked: tuple[int, ...],
) -> None:
    steps = Steps()
    steps.draining.order()
    steps.departure, steps.awaited = Departure(blocked, blocked, (AWAY,)), [AWAY]
    why = steps.draining.order()["blocked"]
    assert "start away first" in why
    assert "`mesh revoke away`, or `mesh remove away --force`" in why


async def test_a_peer_that_was_given_a_replica_again_does_not_leave(autojump_clock) -> None:
    steps = Steps()
    steps.draining.order()
    steps.departures.notify(Evacuated(ME))
    steps.is_listed = True
    assert not await steps.has_left()
    steps.is_listed = False
    assert await steps.has_left()


@pytest.mark.parametrize("up", [(ME, OTHER), (ME,)])
def test_a_drain_that_would_cost_a_majority_is_refused_and_changes_nothing(
    up: tuple[bytes, ...],
) -> None:
    steps = Steps(up=up)
    steps.departure = Departure((4,), (4,), (AWAY,))
    with pytest.raises(Refused, match="partition 4 would have no majority: start away first"):
        steps.draining.order()
    assert steps.given == []
    assert steps.draining.told()["state"] == "serving"


def test_a_peer_that_is_only_stopped_keeps_its_replicas() -> None:
    steps = Steps()
    steps.draining.begin()
    assert steps.given == [Drain()]


async def test_a_peer_that_is_told_to_leave_its_blobs_does_not_leave_for_good(autojump_clock):
    steps = Steps()
    steps.blobs.hand_over, steps.blobs.left_behind = lambda _: trio.Event().wait(), 2
    steps.draining.order({"leave_blobs": True})
    steps.departures.notify(Evacuated(ME))
    assert await steps.has_left()
    assert steps.given[-1] == Leave(for_good=False)
    assert steps.draining.order()["blobs_left"] == 2
