"""Long inputs never make a peer send a message that other peers cannot decode."""

from protocols.tasks import commands, events
from tests.support.tasks import questions
from tests.support.tasks.handlers import ask, begin, workflow
from tests.support.tasks.listing import answer, listed, plain


def test_an_invalid_answer_is_refused_however_long_the_options_are() -> None:
    made, _ = questions.asked(ask("1", options=tuple(f"{n:0100}" for n in range(64))))
    assert questions.answered(made, "no").refusal == "InvalidAnswer"


def test_a_question_of_a_skill_with_the_longest_name_is_listed() -> None:
    name = "n" * 128
    made, handler = begin(workflow(name), names="abc")
    handler.keep(ask("1"))
    assert [each.skill for each in questions.listed(made).questions] == [name]


def test_a_redrive_of_impossible_ids_says_that_they_are_unknown() -> None:
    made = plain("a", "b")
    for request, ids in enumerate([("x" * 65,), ("", "possible")], 1):
        command = commands.RedriveTasks(request, ids)
        told = answer(made, "a", command, events.TasksRedriven)
        assert (sorted(task for task, _ in told.refused), told.silent) == (sorted(ids), ())


def test_a_redrive_of_an_impossible_skill_finds_nothing() -> None:
    command = commands.RedriveTasks(1, (), "x" * 129)
    told = answer(plain("a", "b"), "a", command, events.TasksRedriven)
    assert (told.tasks, told.silent) == ((), ())


def test_every_peer_answers_a_list_of_repeated_or_impossible_states() -> None:
    made = plain("a", "b")
    for states in (("done",) * 17, ("x" * 129,)):
        assert listed(made, "a", states=states).silent == ()
