"""Calls of actors end well when the messages between partitions are lost or invalid."""

import json

import pytest
from msgspec.structs import replace

from protocols.actors import calls
from protocols.actors.administration import DeleteActor
from protocols.actors.memory import ITEMS_LIMIT, SCANS_LIMIT
from protocols.machine import SECOND_NS
from protocols.tasks.bounds import Address, Bounds, Turn
from protocols.tasks.channels import Channels
from protocols.tasks.commands import AskLeader
from protocols.tasks.events import LeaderAnswered
from protocols.tasks.messages import (
    MEMORY,
    Step,
    StepsTold,
    StepsWanted,
)
from protocols.wire import encode
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import call, workflow
from tests.support.tasks.mesh import echo, hanging, raw, skill, spec

ACTOR = {"x-mesh": {"workflow": True, "actor": {"type": "account", "key": "user"}}}
INPUT = {"user": "ann"}


@pytest.fixture
def made():
    def run(peer, job):
        return (echo(SECOND_NS) if job.skill == "debit" else hanging)(peer, job)

    hosted = ((workflow(), 8), (skill("debit", input_schema=json.dumps(ACTOR).encode()), 8))
    made = founded(run, hosted=hosted, partitions=2)
    made.lead("b", 1)
    return made


def stand_in(made):
    """Let a workflow call the actor from the other partition, and return the workflow's child."""
    (turn,) = made.submit("w", spec("debit", INPUT))
    made.result(turn)
    partition = 1 - made.partition_of(turn)
    (caller,) = made.submit("w", spec("flow", key=made.key_in(partition)))
    worker, job = made.running(caller)
    steps = (call("1", INPUT, "debit"),)
    made.leader(partition).receive(worker, StepsWanted(caller, job.attempt, 1, steps))
    made.run(SECOND_NS // 2)
    return last_step(made).task


def last_step(made):
    (told,) = [message for _, _, message in made.sent if isinstance(message, StepsTold)]
    return told.steps[-1]


def change_first(monkeypatch, kind, change):
    """Change the first message of a kind before it is posted. None loses it."""
    post, left = Channels.post, [change]

    def changing(channels, source, about, message):
        message = left.pop()(message) if left and isinstance(message, kind) else message
        return 0 if message is None else post(channels, source, about, message)

    monkeypatch.setattr(Channels, "post", changing)


@pytest.mark.parametrize(("lost", "state"), [(calls.Start, "failed"), (calls.Ended, "done")])
def test_a_call_ends_although_a_recovery_has_lost_a_message(made, monkeypatch, lost, state):
    monkeypatch.setattr(calls, "CHECK_FIRST_NS", 2 * SECOND_NS)
    change_first(monkeypatch, lost, lambda message: None)
    assert made.result(stand_in(made))[0] == state


@pytest.mark.parametrize("bounds", [None, Bounds(turn=Turn(Address("account", "k" * 2000, "")))])
def test_a_turn_without_a_valid_actor_is_refused(made, monkeypatch, bounds):
    change_first(
        monkeypatch,
        calls.Start,
        lambda start: replace(start, envelope=replace(start.envelope, bounds=bounds)),
    )
    assert made.result(stand_in(made))[0] == "failed"


def test_deleting_an_actor_that_cannot_exist_writes_nothing(made):
    address = ("account", "\N{HONEYBEE}" * 256, "default")
    request = made.send("w", AskLeader, 0, encode(DeleteActor(address, 0, 0)))
    assert not made.answer("w", request, LeaderAnswered).answer.refusal


@pytest.mark.parametrize(
    ("operations", "error"),
    [
        ([("names",)] * SCANS_LIMIT, ""),
        ([("names",)] * (SCANS_LIMIT + 1), "TooLarge"),
        ([("append", "list", [0] * (ITEMS_LIMIT + 1))], "TooLarge"),
    ],
)
def test_the_leader_limits_the_work_of_a_memory_step(made, operations, error):
    (turn,) = made.submit("w", spec("debit", INPUT))
    worker, job = made.running(turn)
    wanted = StepsWanted(turn, job.attempt, 1, (Step("1", MEMORY, "", raw(operations)),))
    made.leader(made.partition_of(turn)).receive(worker, wanted)
    made.run(SECOND_NS // 2)
    assert last_step(made).error_kind == error
