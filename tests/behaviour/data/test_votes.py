"""Votes by voters that are slow, hang, or answer untidily."""

import enum
from typing import Literal

import pytest

from mesh import Agent, Context, Escalate
from mesh.client import Decision
from mesh.models.errors import ModelRefused
from mesh.runtime.local_server.data import ballot_queue
from mesh.testing import LocalMesh

agent = Agent("jury")
OBJECTION = "Reject: it drops a table"


class Verdict(enum.Enum):
    APPROVE = "APPROVE"
    REJECT = "REJECT"


@agent.skill
async def judge(ctx: Context, last: str = "approve", after: float = 0) -> str:
    if ctx.peer != "peer-4":
        return "approve."
    if last == "no credit":
        raise ModelRefused(last)
    await ctx.sleep(after)
    return last


@agent.skill
def typed(ctx: Context) -> Literal["approve", "reject"]:
    return OBJECTION if ctx.peer == "peer-4" else "approve"


@agent.skill
def shaky(ctx: Context, how: str) -> bool | None:
    if ctx.peer in ("peer-1", "peer-2"):
        return True
    if how == "raises":
        raise RuntimeError("the provider is overloaded")
    return None if how == "abstains" else OBJECTION


@agent.workflow
async def escalated(ctx: Context) -> Decision:
    return await ctx.decide(shaky, {"how": "objects"}, rule="unanimous", escalate=True)


@agent.skill
def is_safe(number: int) -> bool:
    return True


@agent.workflow
async def review(ctx: Context, last: str, after: float) -> Decision:
    inputs, when = {"last": last, "after": after}, Escalate(disagreeing=True)
    return await ctx.decide(judge, inputs, options=["APPROVE", "REJECT"], escalate=when)


@agent.workflow
async def vote(ctx: Context, number: int) -> str:
    return (await ctx.decide(is_safe, {"number": number}, rule="unanimous")).status


@pytest.fixture
def mesh():
    with LocalMesh(peers=4, agents=agent, seed=1, takes={"is_safe": 20}) as made:
        yield made


def test_the_choice_is_the_callers_own_option(mesh):
    decision = mesh.client.decide(judge, options=iter(Verdict))
    assert (decision.choice, decision.outcome) == (Verdict.APPROVE, "approve")
    assert mesh.client.decide(judge).choice == "approve."
    assert mesh.client.call("review", last="approve", after=0)["choice"] == "APPROVE"
    assert mesh.client.call(review, last="approve", after=0).choice == "APPROVE"


def test_neither_a_result_of_the_wrong_type_nor_a_failed_model_abstains(mesh):
    decision = mesh.client.decide(typed, rule="unanimous")
    assert decision.status == "undecided"
    assert OBJECTION in decision.invalid[0].answer
    decision = mesh.client.decide(judge, {"last": "no credit"}, rule="unanimous")
    assert (decision.status, decision.unanswered) == ("leaning", ["peer-4"])


def test_escalation_waits_for_a_late_objection(mesh):
    run = mesh.client.submit(review, last=OBJECTION, after=15)
    mesh.run(20)
    (question,) = mesh.client.questions()
    assert OBJECTION in str(question["about"])
    mesh.client.answer(question["id"], "REJECT")
    decision = run.result()
    assert (decision.choice, decision.invalid[0].answer) == ("REJECT", OBJECTION)


def test_a_hung_voter_is_not_awaited_and_loses_its_slot_in_time(mesh):
    began = mesh.now
    decision = mesh.client.decide(judge, {"after": 9_000})
    assert (decision.status, decision.missing) == ("certified", ["peer-4"])
    assert mesh.now - began < 10
    assert mesh.client.decide(judge, rule="unanimous").is_certified
    assert mesh.now - began < 75


def test_a_burst_is_certified_even_if_it_overflows_the_line(mesh, monkeypatch):
    monkeypatch.setattr(ballot_queue, "WAITING_LIMIT", 1)
    runs = [mesh.client.submit(vote, number=number) for number in range(12)]
    assert [run.result() for run in runs] == ["certified"] * 12


def test_waiting_behind_other_tasks_uses_up_only_a_time_that_the_caller_has_set(mesh):
    for number in range(7):
        mesh.client.options(to="peer-4", priority=5).submit(is_safe, number=number)
    mesh.run(1)
    began = mesh.now
    assert (
        mesh.client.decide(is_safe, {"number": 0}, close=25, rule="unanimous").status == "leaning"
    )
    assert mesh.now - began < 30
    assert mesh.client.decide(is_safe, {"number": 0}, rule="unanimous").is_certified
    assert mesh.now - began > 120


@pytest.mark.parametrize(
    ("how", "status", "unanswered"),
    [("raises", "leaning", 2), ("objects", "undecided", 0), ("abstains", "certified", 0)],
)
def test_only_a_deliberate_abstention_leaves_the_vote_to_the_others(mesh, how, status, unanswered):
    decision = mesh.client.decide(shaky, {"how": how}, rule="unanimous")
    assert (decision.status, len(decision.unanswered)) == (status, unanswered)


def test_an_invalid_answer_does_not_change_the_type_that_people_must_give(mesh):
    mesh.client.submit(escalated)
    mesh.run(5)
    (question,) = mesh.client.questions()
    assert question["schema"] == {"type": "boolean"}


def test_a_client_tries_again_while_the_line_is_full(mesh, monkeypatch):
    monkeypatch.setattr(ballot_queue, "WAITING_LIMIT", 1)
    for number in range(6):
        mesh.client.options(to=mesh.client.home).submit(vote, number=number)
    mesh.run(1)
    assert mesh.client.decide(is_safe, {"number": 9}).is_certified


@agent.skill(timeout="5m")
async def thorough(ctx: Context) -> str:
    await ctx.sleep(100)
    return "approve"


@agent.workflow
async def waits_for_voters(ctx: Context) -> str:
    return (await ctx.decide("thorough")).choice


def test_voters_get_their_skills_timeout_unless_the_vote_states_a_time():
    with LocalMesh(peers=1, agents=agent) as mesh:
        assert mesh.client.decide("thorough").choice == "approve"
        assert mesh.client.call(waits_for_voters) == "approve"
        assert mesh.client.decide("thorough", close="1m").status == "undecided"
