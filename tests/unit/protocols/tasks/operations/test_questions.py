"""People answer what tasks ask, at whatever peer they are, and know what became of it."""

import hashlib
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from protocols.errors import Refused
from protocols.identity import text_id
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, events
from protocols.tasks.ids import keyed_id
from protocols.tasks.messages import (
    ANSWER_LIMIT,
    Answered,
    AnswerGiven,
    GivenTaken,
    KeeperWanted,
    MessageGiven,
    Question,
    QuestionsFound,
    QuestionsWanted,
    QuestionView,
)
from protocols.tasks.operations.list_questions import LIST_BYTES
from protocols.tasks.operations.signals_and_answers import ANSWERED
from protocols.tasks.parameters import LOOKUPS_LIMIT
from protocols.tasks.records import StepSnapshot
from protocols.tasks.state.questions import ABOUT_LIMIT, question_id
from protocols.wire import Signed
from tests.support.protocols.chains import make_chain
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import Handler, ask, begin, call, timed, workflow
from tests.support.tasks.keys import MESH, KeyOf
from tests.support.tasks.mesh import Mesh, first, hanging, raw
from tests.support.tasks.questions import ROOT, answered, asked, listed, wanted
from tests.support.tasks.stores import in_both_stores


def id_at(handler: Handler, place: str = "1") -> str:
    """The id of a question of a task, also once it has ended."""
    opened = handler.leader.seen(events.QuestionOpened)
    return [each.id for each in opened if (each.task, each.place) == (handler.task, place)][-1]


def test_every_peer_shows_what_a_task_asks() -> None:
    made, handler = asked(ask("1", options=("yes", "no"), timeout_ms=60_000, about=raw([1, 2])))
    views = [listed(made, name).questions for name in "abc"]
    assert views[0] == views[1] == views[2]
    (view,) = views[0]
    assert view.question.text == "Publish this?"
    assert view.question.options == ("yes", "no")
    assert msgspec.msgpack.decode(view.question.about) == [1, 2]
    assert (view.task, view.run, view.skill) == (handler.task, handler.task, "flow@1")
    assert view.until_wall_ns - view.asked_wall_ns == 60 * SECOND_NS
    assert len(view.id) == 10


def test_questions_of_several_leaders_are_one_list_the_oldest_first() -> None:
    made = founded(hanging, partitions=2)
    made.lead_one_each("ab")
    for name, text in (("a", "first"), ("b", "second")):
        (task,) = made[name].submit(commands.TaskSpec("flow", raw(1)))
        Attempt(made, task).begin(ask("1", text))
        assert made.view(task).leader == made[name].id
    found = listed(made, "c")
    assert [view.question.text for view in found.questions] == ["first", "second"]
    assert (found.left, found.silent) == (0, ())
    found = listed(made, "c", limit=1)
    assert [view.question.text for view in found.questions] == ["first"]
    assert found.left == 1


def test_the_run_of_a_question_is_the_topmost_task() -> None:
    made, handler = begin(workflow(), workflow("below"))
    child = handler.keep(call("1", name="below")).steps[0].task
    made.run(50 * MILLISECOND_NS)
    Handler(made, made["a"], child).keep(ask("1"))
    (view,) = listed(made).questions
    assert (view.task, view.run) == (child, handler.task)


def test_parents_that_go_round_in_a_circle_end_somewhere() -> None:
    made = Mesh("a", "b")
    made.start("a")
    made.start("b", (workflow(), 9), run=hanging)
    made.run(10 * MILLISECOND_NS)
    above, below = keyed_id("default", "above"), keyed_id("default", "below")
    for key, parent in (("above", below), ("below", above)):
        made["a"].submit(commands.TaskSpec("flow", raw(1), key=key, parent=parent))
    made.run(50 * MILLISECOND_NS)
    Handler(made, made["a"], below).keep(ask("1"))
    (view,) = listed(made).questions
    assert view.run in (above, below)


def test_an_answer_from_any_peer_ends_the_step_and_says_who_gave_it() -> None:
    made, handler = asked()
    taken = answered(made, "yes", "c")
    by = f"{text_id(made['c'].id)} ana"
    assert (taken.refusal, taken.by) == ("", by)
    told = handler.told["1"]
    assert (told.state, msgspec.msgpack.decode(told.value)) == ("done", "yes")
    assert listed(made).questions == ()
    (view,) = listed(made, question=id_at(handler)).questions
    assert (view.state, view.by) == ("done", by)
    assert msgspec.msgpack.decode(view.answer) == "yes"


def test_who_answered_is_proven_by_what_is_kept() -> None:
    made, handler = asked()
    answered(made, "yes", "c")
    (view,) = listed(made, question=id_at(handler)).questions
    envelope = msgspec.msgpack.decode(view.signature, type=Signed)
    assert envelope.author == made["c"].id
    assert ROOT.verify(ANSWERED, envelope.author, envelope.body, envelope.signature)
    said = msgspec.msgpack.decode(envelope.body, type=Answered)
    assert (said.task, said.place, said.user) == (handler.task, "1", "ana")


@in_both_stores
def test_an_answer_is_on_disk_before_anybody_is_told() -> None:
    made, handler = asked()
    answered(made, "yes")
    made.crash("a")
    made.start("a")
    made.run(SECOND_NS)
    assert listed(made).questions == ()
    (view,) = listed(made, question=id_at(handler)).questions
    assert view.by.endswith(" ana")


def test_questions_survive_a_restart_of_everything() -> None:
    made, _ = asked(ask("1"), ask("2", "And this?"))
    before = listed(made).questions
    for name in "abc":
        made.crash(name)
    for name in "abc":
        made.start(name)
    made.run(SECOND_NS)
    assert listed(made, "c").questions == before
    assert answered(made, "no").refusal == ""


def test_the_same_answer_twice_is_one_answer() -> None:
    made, handler = asked()
    first_time = answered(made, "yes")
    question = id_at(handler)
    assert answered(made, "yes", question=question) == msgspec.structs.replace(
        first_time, request=made.request
    )


def test_an_answer_that_comes_by_another_peer_under_its_key_is_the_same() -> None:
    made, handler = asked()
    question = id_at(handler)
    by = answered(made, "yes", "b", question=question, key="k").by
    again = answered(made, "yes", "c", question=question, key="k")
    assert (again.refusal, again.by) == ("", by)
    other = answered(made, "yes", "c", question=question, key="another")
    assert other.refusal == "AnsweredAlready"


@pytest.mark.parametrize(("user", "value"), [("ana", "no"), ("ben", "yes"), ("ben", "no")])
def test_a_second_answer_is_refused_with_the_one_that_stands(user: str, value: str) -> None:
    made, handler = asked()
    answered(made, "yes")
    question = id_at(handler)
    refused = answered(made, value, question=question, user=user)
    assert refused.refusal == "AnsweredAlready"
    assert refused.message == 'it was answered: "yes"'
    assert refused.by == f"{text_id(made['b'].id)} ana"


def test_of_two_answers_at_once_one_counts() -> None:
    made, handler = asked()
    question = id_at(handler)
    for name, value in (("b", "yes"), ("c", "no")):
        credential = make_chain(MESH, ROOT, made[name].id)
        made[name].command(commands.AnswerQuestion(1, question, raw(value), name, credential))
    made.run(SECOND_NS)
    answers = [made[name].seen(events.GivenAnswered)[0].refusal for name in "bc"]
    assert sorted(answers) == ["", "AnsweredAlready"]


@pytest.mark.parametrize(
    ("question", "value", "why"),
    [
        (ask("1", options=("yes", "no")), "maybe", '"maybe" does not fit: the answers are yes, no'),
        (ask("1", options=("yes", "no")), ["yes"], '["yes"] does not fit: the answers are yes, no'),
        (ask("1", schema=b"int"), "7", "\"7\" does not fit: x: '7' is not a int"),
    ],
)
def test_an_answer_that_does_not_fit_changes_nothing(question: Any, value: Any, why: str) -> None:
    made, _ = asked(question)
    refused = answered(made, value)
    assert refused.refusal == "InvalidAnswer"
    assert why in refused.message
    assert len(listed(made).questions) == 1


def test_a_question_that_nobody_could_answer_is_not_asked() -> None:
    made, handler = begin(workflow())
    refused = handler.keep(ask("1", schema=b"none"))
    assert refused.refusal == "InvalidInput"
    assert "the schema of the answer is not valid: it is not a valid JSON Schema" in refused.message
    assert listed(made).questions == ()


@in_both_stores
def test_a_schema_that_a_later_release_does_not_know_lets_no_answer_pass(monkeypatch: Any) -> None:
    made, handler = asked(ask("1", schema=b"int"))

    def refuse(schema: bytes) -> Any:
        raise ValueError("an unknown word")

    monkeypatch.setattr("tests.support.tasks.mesh.compile_schema", refuse)
    made.crash("a")
    made.start("a")
    refused = answered(made, 7, question=id_at(handler))
    assert refused.refusal == "InvalidAnswer"
    assert refused.message.endswith("the question's own schema is not valid: an unknown word")


def test_only_peers_with_the_role_may_answer() -> None:
    made, _ = asked(ask("1", who="reviewer"))
    refused = answered(made, "yes", "b")
    assert refused.refusal == "NotAllowed"
    assert "'reviewer'" in refused.message
    others = make_chain(MESH, ROOT, made["c"].id, "reviewer")
    assert answered(made, "yes", "b", credential=others).refusal == "NotAllowed"
    forged = make_chain(MESH, KeyOf(b"x" * 32), made["b"].id, "reviewer")
    assert answered(made, "yes", "b", credential=forged).refusal == "NotAllowed"
    assert answered(made, "yes", "c", credential=others).refusal == ""


def test_a_default_answers_where_nobody_did_in_time() -> None:
    made, handler = asked(
        ask("1", timeout_ms=1000, default=(raw("no"),)), ask("2", "And?", timeout_ms=1000)
    )
    made.run(2 * SECOND_NS)
    assert msgspec.msgpack.decode(handler.told["1"].value) == "no"
    assert handler.told["2"].error_kind == "Unanswered"
    assert listed(made).questions == ()
    late = answered(made, "yes", question=id_at(handler))
    assert late.refusal == "QuestionEnded"
    assert late.message == 'nobody answered in time, so its default was used: "no"'
    late = answered(made, "yes", question=id_at(handler, "2"))
    assert (late.refusal, late.message) == ("QuestionEnded", "nobody answered in time: And?")


@in_both_stores
def test_a_question_ends_with_its_task() -> None:
    made, handler = asked()
    made["a"].command(commands.CancelTasks(9, handler.task))
    assert listed(made).questions == ()
    late = answered(made, "yes", question=id_at(handler))
    assert late.refusal == "QuestionEnded"
    made.crash("a")
    made.start("a")
    assert listed(made).questions == ()


def test_what_a_plain_skill_asked_is_known_to_have_ended() -> None:
    made, handler = begin()
    handler.keep(ask("~x.1"))
    made.run(10 * MILLISECOND_NS)
    handler.end("failed", error_kind="Oops")
    late = answered(made, "yes", question=id_at(handler, "~x.1"))
    assert late.refusal == "QuestionEnded"
    assert late.message.startswith("the question is no longer open")


def test_what_a_workflow_asks_after_it_began_anew_is_another_question() -> None:
    made, handler = asked()
    before = id_at(handler)
    made.run(10 * MILLISECOND_NS)
    for state in (1, 2):
        handler.end("anew", [state, None])
        handler.again()
        handler.keep(ask("1"))
        assert id_at(handler) != before
        late = answered(made, "yes", question=before)
        assert late.refusal == "QuestionEnded"
        before = id_at(handler)
    assert answered(made, "yes", question=before).refusal == ""


def test_what_the_next_attempt_at_a_plain_task_asks_is_another_question() -> None:
    made, handler = begin()
    handler.keep(ask("~x.1"))
    before = id_at(handler, "~x.1")
    made.run(10 * MILLISECOND_NS)
    handler.end("failed", error_kind="Oops")
    handler.again()
    handler.keep(ask("~x.1"))
    assert answered(made, "yes", question=before).refusal == "QuestionEnded"
    assert answered(made, "yes", question=id_at(handler, "~x.1")).refusal == ""


def test_an_unknown_question_is_told_as_such() -> None:
    made, _ = asked()
    refused = answered(made, "yes", question="nosuchone2")
    assert refused.refusal == "UnknownQuestion"
    assert refused.message == "no peer knows a question 'nosuchone2'"


def test_a_question_in_the_local_store_of_a_lost_peer_is_told_as_such() -> None:
    made = founded(hanging)
    made.isolate("w")
    (task,) = made.submit("w", commands.TaskSpec("flow", raw(1)), is_local=True)
    Attempt(made, task).begin(ask("1"))
    question = made["w"].seen(events.QuestionOpened)[0].id
    made.crash("w")
    refused = answered(made, "yes", "b", question=question)
    assert refused.refusal == "Unreachable"
    assert refused.message.endswith(": w did not answer")


def test_a_leader_that_does_not_answer_is_told_as_such() -> None:
    made, handler = asked()
    made.crash("a", is_noticed=False)
    refused = answered(made, "yes", "b", question=id_at(handler))
    assert refused.refusal == "Unreachable"
    assert "partition 0 has no leader that answers" in refused.message
    assert listed(made).silent == (made["a"].id,)


def test_a_refusal_waits_for_silent_members_no_longer_than_a_lookup() -> None:
    made, handler = asked()
    question = id_at(handler)
    answered(made, "yes", question=question)
    made.crash("c", is_noticed=False)
    begun = made.now
    assert answered(made, "no", question=question).refusal == "AnsweredAlready"
    assert made.now - begun <= made.parameters.lookup_ns


def test_a_leader_that_dies_with_an_answer_leaves_it_open_whether_it_counts() -> None:
    made, handler = asked()
    made.drop = lambda sender, to, message: isinstance(message, GivenTaken)
    refused = answered(made, "yes", "b")
    assert refused.refusal == "Unreachable"
    assert "a duplicate is ignored" in refused.message
    made.drop = lambda sender, to, message: False
    assert answered(made, "yes", "b", question=id_at(handler)).refusal == ""


@pytest.mark.parametrize(
    "kind", [QuestionsWanted, QuestionsFound, KeeperWanted, AnswerGiven, GivenTaken]
)
def test_a_message_that_is_lost_comes_again(kind: type) -> None:
    made, _ = asked()
    made.drop = first(1, kind)
    assert answered(made, "yes").refusal == ""


def test_messages_for_a_task_reach_it_once() -> None:
    made, handler = asked(timed("1", "receive", 0, "news"))
    for _ in range(2):
        command = commands.SendToTask(1, handler.task, "m1", "news", raw("it rains"))
        assert wanted(made, "c", command).refusal == ""
    assert msgspec.msgpack.decode(handler.told["1"].value) == "it rains"
    assert handler.keep(timed("2", "receive", 0, "news")).steps[0].state == "open"


def test_a_message_for_no_task_is_refused() -> None:
    made, handler = asked()
    refused = wanted(made, "c", commands.SendToTask(1, "nosuchtask", "m1", "news", raw(1)))
    assert refused.refusal == "UnknownTask"
    handler.end()
    refused = wanted(made, "c", commands.SendToTask(1, handler.task, "m1", "news", raw(1)))
    assert refused.refusal == "Ended"


# Telling of new questions.


def untold(made: Mesh) -> list[str]:
    machine = made["a"].tasks
    return [machine.question(question).question.text for question in machine.untold()]


@in_both_stores
def test_whom_a_question_was_told_is_remembered_over_a_restart() -> None:
    made, handler = asked(ask("1", "one"), ask("2", "two"), ask("3", "three"))
    assert untold(made) == ["one", "two", "three"]
    ids = [id_at(handler, place) for place in "12"]
    made["a"].command(commands.QuestionsTold((ids[0], "nosuchone2")))
    made.crash("a")
    made.start("a")
    assert untold(made) == ["two", "three"]
    answered(made, "yes", question=ids[1])
    assert untold(made) == ["three"]


@in_both_stores
def test_a_snapshot_knows_what_was_told() -> None:
    made, handler = asked(ask("1", "one"), ask("2", "two"))
    made["a"].command(commands.QuestionsTold((id_at(handler),)))
    made["a"].records = [msgspec.msgpack.encode(each) for each in made["a"].tasks.snapshot()]
    made.crash("a")
    made.start("a")
    assert untold(made) == ["two"]


# What peers must not do, and limits.


def given(
    made: Mesh, handler: Handler, answer: Any = "yes", question: str = "", **changes: Any
) -> AnswerGiven:
    """An answer as `b` would bring it, but for the changes."""
    digest = hashlib.sha256(raw(answer)).digest()
    answered = Answered(question or id_at(handler), handler.task, "1", digest, "ana", 1)
    said = msgspec.msgpack.encode(answered)
    signature = KeyOf(made["b"].id).sign(ANSWERED, said)
    fields = {"value": raw(answer), "said": said, "signature": signature, "credential": b""}
    return AnswerGiven(1, task=handler.task, **{**fields, **changes})


@pytest.mark.parametrize(
    ("changes", "offence"),
    [
        ({"signature": b"x" * 64}, "an answer is not signed by its sender"),
        ({"value": raw("no")}, "an answer differs from the one that its sender signed"),
        ({"said": b"\xc1"}, "not what was answered: "),
    ],
)
def test_a_peer_that_brings_forged_answers_is_blamed(changes: Any, offence: str) -> None:
    made, handler = asked()
    made["a"].receive(made["b"], given(made, handler, **changes))
    assert made.blamed[-1].peer == made["b"].id
    assert made.blamed[-1].offence.startswith(offence)
    assert len(listed(made).questions) == 1


def test_a_peer_that_shows_another_question_than_was_asked_for_is_blamed() -> None:
    made, _ = asked()
    made.drop = lambda sender, to, message: to.name in "ac"
    made["b"].command(commands.ListQuestions(1, "someother2"))
    (number,) = {m.request for _, _, m in made.sent if isinstance(m, QuestionsWanted)}
    view = QuestionView("thisone234", "t", "1", Question("Your password?"))
    made["b"].receive(made["c"], QuestionsFound(number, (view,)))
    made.run(made.parameters.unavailable_ns + 3 * SECOND_NS)
    assert made.blamed[-1].peer == made["c"].id
    assert made["b"].seen(events.QuestionsListed)[-1].questions == ()


def test_an_answer_for_what_is_no_question_is_refused() -> None:
    made, handler = asked(timed("1", "sleep", 60_000, "sleep"))
    task = SimpleNamespace(id=handler.task, steps=None, envelope=SimpleNamespace(is_workflow=True))
    name = question_id(task, StepSnapshot("1", "sleep", "sleep", "open"))
    made["a"].receive(made["b"], given(made, handler, question=name))
    made.run(SECOND_NS)
    (taken,) = [m for _, _, m in made.sent if isinstance(m, GivenTaken)]
    assert taken.refusal == "QuestionEnded"
    assert "1" not in handler.told


def test_a_list_is_bounded_in_bytes_and_says_how_many_are_left() -> None:
    count = LIST_BYTES // 4096 + 10
    long = msgspec.structs.replace(ask("1", "x" * 4096), label="long")
    made, _ = asked(*(msgspec.structs.replace(long, place=f"{n + 1}") for n in range(count)))
    found = listed(made)
    assert 0 < len(found.questions) < count
    assert len(found.questions) + found.left == count


def test_what_a_question_is_about_is_told_whole_to_who_asks_for_it() -> None:
    made, _ = asked(ask("1", about=raw("x" * ABOUT_LIMIT)))
    (view,) = listed(made).questions
    assert (view.question.about, view.about_bytes) == (raw(None), ABOUT_LIMIT + 3)
    (view,) = listed(made, question=view.id).questions
    assert msgspec.msgpack.decode(view.question.about) == "x" * ABOUT_LIMIT


def test_too_large_an_answer_goes_nowhere() -> None:
    made, handler = asked()
    with pytest.raises(Refused, match="TooLarge"):
        answered(made, "x" * ANSWER_LIMIT)
    command = commands.SendToTask(1, handler.task, "m", "news", raw("x" * ANSWER_LIMIT))
    with pytest.raises(Refused, match="TooLarge"):
        made["b"].command(command)
    made["a"].receive(made["b"], given(made, handler, "x" * ANSWER_LIMIT))
    made["a"].receive(
        made["b"], MessageGiven(2, handler.task, "m", "news", raw("x" * ANSWER_LIMIT))
    )
    made.run(SECOND_NS)
    taken = [m.refusal for _, _, m in made.sent if isinstance(m, GivenTaken)]
    assert taken == ["TooLarge", "TooLarge"]


def test_the_number_of_waiting_lookups_is_limited() -> None:
    made, _ = asked()
    made.drop = lambda sender, to, message: True
    for number in range(LOOKUPS_LIMIT):
        made["b"].command(commands.ListQuestions(number))
    with pytest.raises(Refused, match="Busy"):
        made["b"].command(commands.ListQuestions(LOOKUPS_LIMIT))
    made.run(made.parameters.unavailable_ns + 3 * SECOND_NS)
    assert len(made["b"].seen(events.QuestionsListed)) == LOOKUPS_LIMIT


def test_what_all_members_tell_together_has_a_limit(monkeypatch: Any) -> None:
    monkeypatch.setattr("protocols.tasks.requests.scatter_gather.QUESTIONS_BYTES", 700)
    made, _ = asked(*(ask(f"{number}", f"{number}" * 100) for number in range(1, 9)))
    found = listed(made)
    assert 0 < len(found.questions) < 8
    assert len(found.questions) + found.left == 8


def test_ended_questions_are_remembered_to_a_limit(monkeypatch: Any) -> None:
    monkeypatch.setattr("protocols.tasks.state.questions.CLOSED_LIMIT", 1)
    made, handler = asked(ask("1"), ask("2"))
    ids = [id_at(handler, place) for place in "12"]
    for question in ids:
        answered(made, "yes", question=question)
    assert answered(made, "yes", question=ids[0]).refusal == "UnknownQuestion"
    assert answered(made, "yes", question=ids[1]).refusal == ""
