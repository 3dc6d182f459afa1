"""A task may be a question alone: nobody runs it, and what people answer is its result."""

from typing import Any

import msgspec
import pytest

from mesh.definitions.limits import PEOPLE
from protocols.errors import Refused
from protocols.machine import SECOND_NS
from protocols.tasks import commands, events
from tests.support.protocols.chains import make_chain
from tests.support.tasks.keys import MESH, KeyOf
from tests.support.tasks.mesh import Mesh, raw, spec
from tests.support.tasks.stores import in_both_stores


def put(made: Mesh, name: str = "a", key: str = "", **question: Any) -> str:
    """Submits a question, and gives its task."""
    given = {"text": "Publish this?", **question}
    (task,) = made[name].submit(spec(PEOPLE, given, key=key))
    made.run(SECOND_NS)
    return task


def answer(made: Mesh, name: str, task: str, value: Any) -> str:
    """What somebody who answers is told: a refusal, or ""."""
    made.request += 1
    credential = make_chain(MESH, KeyOf(MESH), made[name].id)
    opened = made["a"].seen(events.QuestionOpened)
    question = next(each.id for each in opened if each.task == task)
    command = commands.AnswerQuestion(made.request, question, raw(value), "ana", credential)
    made[name].command(command)
    made.run(5 * SECOND_NS)
    return made[name].seen(events.GivenAnswered)[-1].refusal


@pytest.fixture
def made() -> Mesh:
    mesh = Mesh("a", "b")
    mesh.start("a")
    mesh.start("b")
    return mesh


def test_what_people_answer_is_the_result(made: Mesh) -> None:
    task = put(made, options=["yes", "no"])
    view = made["a"].view(task)
    assert (view.state, view.waits_for) == ("waiting", "an answer to: Publish this?")
    assert answer(made, "b", task, "perhaps") == "InvalidAnswer"
    assert answer(made, "b", task, "yes") == ""
    end = made["a"].settled[task]
    assert (end.state, msgspec.msgpack.decode(end.value)) == ("done", "yes")
    assert not made["a"].started, "no agent had anything to do"
    (step,) = made["a"].view(task).steps
    assert step.by.endswith(" ana"), "who it was is kept"


@in_both_stores
def test_a_question_task_waits_through_restarts(made: Mesh) -> None:
    task = put(made)
    for _ in range(2):
        made.crash("a")
        made.start("a")
        made.run(SECOND_NS)
        assert made["a"].view(task).state == "waiting"
        # The next time from a snapshot.
        made["a"].records = [msgspec.msgpack.encode(each) for each in made["a"].tasks.snapshot()]
    assert answer(made, "b", task, "yes") == ""
    made.crash("a")
    made.start("a")
    assert made["a"].view(task).state == "done"
    assert msgspec.msgpack.decode(made["a"].view(task).value) == "yes"


def test_without_an_answer_in_time_it_fails(made: Mesh) -> None:
    task = put(made, timeout_ms=2000)
    made.run(2 * SECOND_NS)
    end = made["a"].settled[task]
    assert (end.state, end.error_kind) == ("failed", "Unanswered")


def test_a_question_task_may_be_cancelled_and_has_deadlines_and_keys_like_any_task(
    made: Mesh,
) -> None:
    task = put(made, key="k")
    assert put(made, key="k") == task
    made["a"].request(commands.CancelTasks(9, task))
    assert made["a"].settled[task].state == "cancelled"
    assert answer(made, "b", task, "yes") == "QuestionEnded"
    (late,) = made["a"].submit(spec(PEOPLE, {"text": "So?"}, deadline_ms=1000))
    made.run(2 * SECOND_NS)
    assert made["a"].settled[late].state == "expired"
    why = "its deadline passed while it waited for an answer to: So?"
    assert made["a"].settled[late].error_message == why


@pytest.mark.parametrize(
    ("given", "why"),
    [
        ({}, "missing required field `text`"),
        ({"text": ""}, "length >= 1"),
        ({"text": "So?", "wo": "me"}, "unknown field `wo`"),
        ("So?", "Expected `object`, got `str`"),
        (
            {"text": "So?", "schema": "none"},
            "the schema of the answer is not valid: it is not a valid JSON Schema",
        ),
    ],
)
def test_what_is_no_question_is_refused(made: Mesh, given: Any, why: str) -> None:
    with pytest.raises(Refused, match=why) as refused:
        made["a"].submit(spec(PEOPLE, given))
    assert refused.value.kind == "InvalidInput"
