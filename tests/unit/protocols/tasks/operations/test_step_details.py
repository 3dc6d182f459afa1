"""The steps of a task are handed out for people to read, with what is needed to mask them."""

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.messages import NIL, NOTE, DetailsWanted, Noted, RunAnswer, Step
from protocols.tasks.operations import step_details
from tests.support.tasks.handlers import ask, call, note
from tests.support.tasks.mesh import raw, skill
from tests.support.tasks.run_requests import MARKED, answered, running, send, told


def details(made, task, **fields):
    return answered(made, DetailsWanted(0, task, **fields)).answer.details


def places(page):
    return [each.step.place for each in page.steps]


def test_steps_come_in_the_order_in_which_they_began_and_in_pages(monkeypatch):
    made, handler = running()
    handler.keep(ask("2"))
    made.run(SECOND_NS)
    handler.keep(note("1.10"), note("1.9"))
    assert places(details(made, handler.task)) == ["2", "1.9", "1.10"]
    monkeypatch.setattr(step_details, "PAGE_BYTES", 1)
    after, pages = (0, ""), []
    for _ in range(3):
        page = details(made, handler.task, after=after)
        after = (page.steps[-1].begun_wall_ns, page.steps[-1].step.place)
        pages.append((places(page), page.left))
    assert pages == [(["2"], 2), (["1.9"], 1), (["1.10"], 0)]


def test_one_step_is_found_by_its_place():
    made, handler = running()
    handler.keep(note("1"), note("2"))
    assert places(details(made, handler.task, place="2")) == ["2"]
    assert answered(made, DetailsWanted(0, handler.task, "3")).answer.refusal == "UnknownStep"


def test_a_function_began_as_long_ago_as_it_took_but_not_before_its_attempt():
    made, handler = running()
    made.run(SECOND_NS)
    for place, elapsed_us in (("1", 250_000), ("2", 2**62)):
        handler.keep(Step(place, NOTE, "f", raw(Noted("done", elapsed_us=elapsed_us))))
    (first,), (second,) = (details(made, handler.task, place=place).steps for place in "12")
    assert first.ended_wall_ns - first.begun_wall_ns == 250 * MILLISECOND_NS
    assert second.begun_wall_ns == handler.attempt.started_wall_ns


def test_a_call_comes_with_its_input_unless_that_is_large():
    made, handler = running(skill("tool"))
    large = "x" * step_details.INPUT_SHOWN_BYTES
    handler.keep(call("1", "small", name="tool"), call("2", large, name="tool"))
    assert [each.input for each in details(made, handler.task).steps] == [raw("small"), NIL]


def test_every_page_has_the_marked_values_of_the_whole_task(monkeypatch):
    made, handler = running(skill("vault", input_schema=MARKED))
    handler.keep(note("1", "plain"))
    assert details(made, handler.task).marked == ()
    flagged = msgspec.structs.replace(note("3", "token"), fingerprint=b"!a b c")
    handler.keep(call("2", "password", name="vault"), flagged)
    marked = details(made, handler.task, place="1").marked
    assert [each.value for each in marked] == [raw("password"), raw("token")]
    monkeypatch.setattr(step_details, "MARKED_BYTES", 30)
    assert details(made, handler.task).marked is None


def test_the_steps_of_another_task_are_no_answer():
    made, handler = running()
    page = details(made, handler.task)
    made.drop = lambda sender, to, message: isinstance(message, RunAnswer)
    request = send(made, DetailsWanted(0, "another"))
    made.run(0)
    asked = [message for _, _, message in made.sent if isinstance(message, DetailsWanted)][-1]
    effects = made["b"].receive(made["a"], RunAnswer(asked.request, details=page))
    assert [type(effect).__name__ for effect in effects] == ["Blame"]
    assert not told(made, request)
