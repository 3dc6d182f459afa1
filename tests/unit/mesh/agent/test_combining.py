"""Several answers become one: by a judge, in order, by votes, by deliberation."""

from collections.abc import Iterator
from typing import Any

import pytest

from mesh import Agent, Answer, Best, Context, Deliberate, Result, TaskFailed, Vote
from mesh.testing import LocalMesh

agent = Agent("panel")


@agent.skill
def longest(question: Any, answers: list[dict]) -> int:
    return max(range(len(answers)), key=lambda place: len(answers[place]["value"]))


@agent.skill
def lost(question: Any, answers: list[dict]) -> int:
    return len(answers)


@agent.skill
def sceptic(question: str, answers: list[dict]) -> Answer:
    """Comes round once somebody gives a reason."""
    reasons = [each["reason"] for each in answers if each["reason"]]
    return Answer("yes" if reasons else "no", confidence=0.9, reason="")


@agent.skill
def expert(question: str, answers: list[dict]) -> dict:
    return {"value": "yes", "reason": f"I know of {question}"}


@agent.skill
def stubborn(question: str, answers: list[dict]) -> Result[str]:
    return Result("never", confidence=0.2)


@agent.skill
def all_heard(question: str, answers: list[dict]) -> str | None:
    """Finds them agreed when both have a say in it."""
    return "settled" if {each["value"] for each in answers} == {"yes"} else None


GIVEN = [Answer("ja", "a", 0.4), Answer("nein!", "b", 0.9), Answer("Ja ", "c", 0.4)]
WAYS = {
    "all": "all",
    "best": Best("longest", question="long?"),
    "lost": Best("lost"),
    "votes": Vote(),
    "confidence": Vote("confidence"),
    "record": Vote("record", of="panel"),
    "agree": Deliberate(agents=["sceptic", "expert"], question="tides"),
    "judge": Deliberate(agents=["sceptic", "expert"], judge="all_heard", question="tides"),
    "rounds": Deliberate(agents=["expert", "stubborn"], rounds=2, question="tides"),
    "person": Deliberate(agents=["expert", "stubborn"], person=True, rounds=5, question="tides"),
}


@agent.workflow(version="1")
async def combines(ctx: Context, how: str) -> Any:
    return await ctx.combine([None, *GIVEN] if how[0] != "!" else [], WAYS[how.lstrip("!")])


@agent.skill
async def combines_plainly(ctx: Context, how: str) -> Any:
    return await ctx.combine(GIVEN, WAYS[how])


@pytest.fixture(scope="module")
def mesh() -> Iterator[LocalMesh]:
    with LocalMesh(peers=2, agents=agent, seed=5) as made:
        yield made


@pytest.mark.parametrize("skill", ["combines", "combines_plainly"])
@pytest.mark.parametrize(
    ("how", "result"),
    [
        ("all", ["ja", "nein!", "Ja "]),
        ("best", "nein!"),
        ("votes", "ja"),
        ("confidence", "nein!"),
        ("agree", "yes"),
        ("judge", "settled"),
        ("rounds", "yes"),
    ],
)
def test_answers_become_one(mesh: LocalMesh, skill: str, how: str, result: Any) -> None:
    assert mesh.client.call(skill, how=how) == result


def test_a_deliberation_goes_on_until_all_say_the_same(mesh: LocalMesh) -> None:
    handle = mesh.client.submit("combines", how="agree")
    assert handle.result() == "yes"
    calls = mesh.client.why(handle.id)["journal"]
    assert [step["label"] for step in calls] == ["sceptic", "expert"] * 2


def test_a_person_may_end_a_deliberation(mesh: LocalMesh) -> None:
    def question() -> dict[str, Any]:
        while not (found := mesh.client.questions()):
            mesh.run(1)
        return found[0]

    handle = mesh.client.submit("combines", how="person")
    for taken in ("go on", "2: stubborn: never"):
        asked = question()
        assert asked["options"] == ["1: expert: yes", "2: stubborn: never", "go on"]
        assert [each["by"] for each in asked["about"]["answers"]] == ["expert", "stubborn"]
        mesh.client.answer(asked["id"], taken)
        mesh.run(1)
    assert handle.result() == "never"


def test_whose_answers_had_won_counts_for_more(mesh: LocalMesh) -> None:
    board = mesh.client.board
    assert mesh.client.call("combines", how="record") == "ja"
    assert board.get("records/panel/a/won") == board.get("records/panel/b/lost") == 1
    board.increment("records/panel/b/won", 100)
    assert mesh.client.call("combines", how="record") == "ja", "two thirds twice, against one"
    board.increment("records/panel/a/lost", 100)
    board.increment("records/panel/c/lost", 100)
    assert mesh.client.call("combines", how="record") == "nein!"


@pytest.mark.parametrize(
    ("how", "why"),
    [
        ("lost", "judge lost must return the index of the best of 3 answers, but it returned 3"),
        ("!votes", "there is no answer"),
    ],
)
def test_what_cannot_be_combined_says_why(mesh: LocalMesh, how: str, why: str) -> None:
    with pytest.raises(TaskFailed, match=why):
        mesh.client.call("combines", how=how)
