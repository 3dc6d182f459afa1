"""A task is not reported as unknown just because the asked peer has never met its keeper."""

import pytest

from mesh.definitions.limits import DRAWN_MARK
from protocols.machine import SECOND_NS
from protocols.signals import DepartureLearned, MemberForgotten
from protocols.tasks import commands, events
from protocols.tasks.ids import local_hint_of
from protocols.tasks.messages import FindTask
from tests.support.protocols.members import down
from tests.support.tasks.attempt import Attempt, give_answer, questions
from tests.support.tasks.founded_mesh import HOSTED, founded
from tests.support.tasks.handlers import ask
from tests.support.tasks.mesh import Mesh, hanging, id_of, spec


def cut_off_and_forgotten(made, by):
    """Cut `w` off, and leave some peers knowing nothing of it."""
    made.isolate("w")
    for name in by:
        made[name].command(MemberForgotten(made["w"].id, may_return=False))
    made.run(3 * SECOND_NS)


def with_a_task_at_a_peer_that_nobody_knows(run=None, has_key=False, skill="echo"):
    made = founded(run)
    cut_off_and_forgotten(made, by="abc")
    key = made.drawn_key("w", is_local=True) if has_key else ""
    (task,) = made.submit("w", spec(skill, key=key), is_local=has_key)
    made.run(SECOND_NS)
    return made, task


def is_unknown(told):
    return told.view is None and not told.unavailable


@pytest.mark.parametrize("has_key", [False, True])
def test_a_task_is_unavailable_until_its_keeper_has_been_met(has_key):
    made, task = with_a_task_at_a_peer_that_nobody_knows(has_key=has_key)
    made.sent.clear()
    told = made.look_up("b", task)
    assert told.unavailable
    assert told.has_unknown_keeper
    assert {to for _, to, message in made.sent if isinstance(message, FindTask)} == {"a"}
    made.heal()
    assert made.look_up("b", task).view.state == "done"


def test_a_message_for_such_a_task_is_not_refused_as_unknown():
    made, task = with_a_task_at_a_peer_that_nobody_knows(hanging)
    request = made.send("b", commands.SendToTask, task, "id", "news", spec().input)
    assert made.answer("b", request, events.GivenAnswered).refusal == "Unreachable"


def test_whoever_attaches_to_such_a_task_gets_its_end_once_its_keeper_has_been_met():
    made, task = with_a_task_at_a_peer_that_nobody_knows()
    request = made.send("b", commands.AttachTasks, (task,))
    assert not made.answer("b", request, events.TasksAttached).unknown
    made.heal()
    made.run_until(lambda: task in made["b"].settled)
    assert made["b"].settled[task].state == "done"


def test_a_local_id_is_unknown_once_its_keeper_has_denied_it_or_was_revoked():
    made = founded()
    task = id_of(made.drawn_key("w", is_local=True))
    assert is_unknown(made.look_up("b", task))
    cut_off_and_forgotten(made, by="abc")
    assert made.look_up("b", task).unavailable
    made["b"].command(down(made["w"].id, "revoked"))
    assert is_unknown(made.look_up("b", task))


def test_a_member_whose_id_begins_like_the_keepers_does_not_answer_for_it():
    made = founded()
    hint = local_hint_of(made["w"].id[:2] + bytes(byte ^ 1 for byte in made["w"].id[2:]))
    assert made.look_up("b", id_of(f"k{DRAWN_MARK}{hint}")).has_unknown_keeper


@pytest.mark.parametrize(
    "task", ["nothing", "7" * 16, "7" * 20, "a" * 24, "no-such-task-at-all77abc"]
)
def test_a_made_up_id_is_unknown(task):
    assert is_unknown(founded().look_up("b", task))


def test_a_keeper_that_is_met_during_a_lookup_is_asked():
    made = founded(workers="wx")
    cut_off_and_forgotten(made, by="abcx")
    (task,) = made.submit("w", spec(key=made.drawn_key("w")), is_awaited=True)
    made.pause("x", is_noticed=False)
    request = made.send("b", commands.LookUpTask, task)
    made.run(SECOND_NS // 4)
    made.heal()
    made.resume("x")
    assert made.answer("b", request, events.TaskLookedUp).view.state == "done"


def test_a_call_is_unavailable_while_any_member_misses_its_keeper():
    made = founded(workers="wx")
    cut_off_and_forgotten(made, by="abc")
    (task,) = made.submit("w", spec(key=made.drawn_key("w")), is_awaited=True)
    made.run(SECOND_NS)
    assert "local store of" in made.look_up("b", task).unavailable
    made["b"].command(down(made["w"].id, "revoked"))
    assert is_unknown(made.look_up("b", task))


def refusal_of_answer(made, question):
    return made.answer("b", give_answer(made, "b", question, "yes"), events.GivenAnswered).refusal


def listed(made, question):
    request = made.send("b", commands.ListQuestions, question=question)
    return made.answer("b", request, events.QuestionsListed)


def question_at_w(made):
    (task,) = made.submit("w", spec("flow"))
    Attempt(made, task).begin(ask("1"))
    (question,) = questions(made, "w").questions
    return question.id


def test_a_question_is_unavailable_until_its_keeper_has_been_met():
    made = founded(hanging)
    cut_off_and_forgotten(made, by="abc")
    question = question_at_w(made)
    assert refusal_of_answer(made, question) == "Unreachable"
    assert listed(made, question).has_unknown_keeper
    assert refusal_of_answer(made, "mistyped") == "UnknownQuestion"
    made.heal()
    assert refusal_of_answer(made, question) == ""


def test_a_question_is_unavailable_if_its_keeper_has_stopped_without_handing_it_over():
    made = founded(hanging)
    cut_off_and_forgotten(made, by="")
    question = question_at_w(made)
    for name in "abc":
        made[name].command(DepartureLearned(made["w"].id))
    assert refusal_of_answer(made, question) == "Unreachable"


def test_a_question_that_names_no_keeper_is_unavailable_while_any_member_misses_a_peer():
    made = founded()
    cut_off_and_forgotten(made, by="ab")
    assert refusal_of_answer(made, "abcdefghij") == "Unreachable"
    assert listed(made, "abcdefghij").silent == (made["w"].id,)


@pytest.mark.parametrize("forgotten_by", ["", "abc"])
def test_a_redrive_does_not_call_a_task_unknown_while_its_keeper_is_away(forgotten_by):
    made = founded()
    cut_off_and_forgotten(made, forgotten_by)
    (task,) = made.submit("w", spec())
    request = made.send("b", commands.RedriveTasks, (task, "nothing"))
    told = made.answer("b", request, events.TasksRedriven)
    assert "local store" in dict(told.refused)[task]
    assert dict(told.refused)["nothing"] == "not known here"
    assert not told.outcome_unknown


@pytest.mark.parametrize("has_key", [False, True])
def test_a_call_at_a_peer_that_has_never_reached_the_others_is_not_unknown(has_key):
    made = Mesh(*"abcw", founders="abc")
    for name in "abc":
        made.start(name)
    made.lead("a")
    made.isolated.add("w")
    made.start("w", *HOSTED)
    (task,) = made.submit("w", spec(key=made.drawn_key("w") if has_key else ""), is_awaited=True)
    made.run(SECOND_NS)
    assert made.look_up("b", task).unavailable
    made.heal()
    made.run(SECOND_NS)
    assert made.look_up("b", task).view.state == "done"


def test_a_leader_accepts_a_task_whose_parent_has_a_local_id():
    made = founded(hanging)
    key = made.drawn_key("w", is_local=True)
    (parent,) = made.submit("w", spec(key=key), is_awaited=True, is_local=True)
    answer = made.answer("w", made.offer("w", spec(parent=parent)))
    assert answer.copies > 1
