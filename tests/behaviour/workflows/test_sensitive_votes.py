"""The marks of a skill also hold in the step that has recorded a vote on it."""

from typing import Annotated

import msgspec
import pytest

from mesh import Agent, Context, Refused, Sensitive
from mesh.local.values.sensitive import MASK
from mesh.testing import LocalMesh

agent = Agent("bank")


class Card(msgspec.Struct, rename="camel"):
    holder: str
    pass_word: Annotated[str, Sensitive]
    is_blocked: Annotated[bool, Sensitive]


@agent.skill
def issue(holder: str) -> Card:
    return Card(holder, "Swordfish", True)


@agent.skill
def check(holder: str, pin: Annotated[str, Sensitive]) -> str:
    return "fine"


@agent.skill
def greet(holder: str) -> str:
    return "hello"


def note(choice: object) -> str:
    return f"it is {choice}"


@agent.workflow(retries=0)
async def poll(ctx: Context, skill: str, fails: bool = False, on: str | None = None) -> None:
    inputs = {"holder": "ann"} | ({"pin": "open sesame"} if skill == "check" else {})
    decision = await ctx.decide(skill, inputs, on=on)
    said = await ctx.step(note, decision.choice)
    if fails:
        raise ValueError(said)


@pytest.fixture(scope="module")
def mesh():
    with LocalMesh(agents=[agent], peers=4) as it:
        yield it


def held(mesh, skill, on=None):
    """Return the run, its steps, and the decision among them."""
    run = mesh.client.submit(poll, skill=skill, on=on)
    run.result()
    steps = mesh.client.steps(run.id)
    return run.id, steps, steps[0]["value"][1]


def test_a_sensitive_answer_is_masked_wherever_it_appears(mesh):
    _, steps, decision = held(mesh, "issue")
    assert "swordfish" not in repr(steps).lower()
    card = {"holder": "ann", "passWord": MASK, "isBlocked": MASK}
    assert decision["choice"] == decision["leading"] == card
    answers = [decision["outcome"], decision["counts"][0][0], decision["votes"][0]["answer"]]
    assert all(True not in each.values() for each in answers)
    assert (decision["status"], decision["certificate"]) == ("certified", MASK)
    assert decision["input"] == {"holder": "ann"}


@pytest.mark.parametrize(
    ("on", "shown"), [("holder", "ann"), ("passWord", MASK), ("isBlocked", MASK)]
)
def test_a_vote_on_a_field_has_the_marks_of_that_field(mesh, on, shown):
    _, steps, decision = held(mesh, "issue", on)
    assert "swordfish" not in repr(steps).lower()
    vote = decision["votes"][0]
    assert {decision["choice"], decision["counts"][0][0], vote["answer"]} == {shown}
    assert vote["whole"] == {"holder": "ann", "passWord": MASK, "isBlocked": MASK}


def test_a_sensitive_input_is_masked(mesh):
    _, steps, decision = held(mesh, "check")
    assert "sesame" not in repr(steps)
    assert decision["input"] == {"holder": "ann", "pin": MASK}
    assert (decision["choice"], decision["certificate"]) == ("fine", MASK)


def test_a_vote_without_marks_is_shown_and_exported(mesh):
    task, steps, _ = held(mesh, "greet")
    assert MASK not in repr(steps)
    assert mesh.client.export(task).steps


@pytest.mark.parametrize("skill", ["issue", "check"])
def test_an_export_has_to_ask_for_sensitive_values(mesh, skill):
    task, *_ = held(mesh, skill)
    with pytest.raises(Refused, match=f"that {skill} marks as sensitive"):
        mesh.client.export(task)
    assert mesh.client.export(task, sensitive=True).steps


def test_a_sensitive_answer_is_taken_out_of_the_error(mesh):
    run = mesh.client.submit(poll, skill="issue", fails=True)
    outcome = repr(run.outcome())
    assert "it is" in outcome
    assert "swordfish" not in outcome.lower()
