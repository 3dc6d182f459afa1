"""A sensitive result is taken out of the error of the task that has received it."""

import pytest
from msgspec.structs import replace

from protocols.tasks.lifecycle import redaction
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import note, workflow
from tests.support.tasks.mesh import hanging, skill, spec
from tests.support.tasks.run_requests import MARKED

SKILLS = (skill(), skill("plain"), workflow(), skill("unlock", output_schema=MARKED))


def error_after(caller, results, message, step=None):
    made = founded(hanging, hosted=[(each, 8) for each in SKILLS])
    attempt = Attempt(made, *made.submit("w", spec(caller)))
    for place, (name, value) in enumerate(results, 1):
        request = attempt.call(str(place), name=name)
        Attempt(made, *made.answer("w", request).tasks).end(value=value)
    if step is not None:
        attempt.begin(step)
    attempt.end("rejected", error_kind="NoRetry", error_message=message)
    view = made.view(attempt.task)
    assert view.history[-1].message == view.error_message
    return view.error_message


@pytest.mark.parametrize("caller", ["flow", "plain"])
def test_only_the_result_of_a_skill_that_marks_it_is_redacted(caller):
    results = [("unlock", {"token": ["hush\nhush", 1234567, "no"]}), ("echo", "public")]
    shown = error_after(caller, results, "no token 'hush\\nhush', 1234567, public")
    assert shown == "no token '[sensitive]', [sensitive], public"


def test_the_sensitive_value_of_a_step_is_redacted():
    step = replace(note("1", "hush-step"), fingerprint=b"!")
    assert error_after("flow", [], "bad hush-step", step) == "bad [sensitive]"


def test_only_the_newest_results_are_read(monkeypatch):
    monkeypatch.setattr(redaction, "READ_BYTES", 10)
    results = [("unlock", "hush-old"), ("unlock", "hush-new")]
    assert error_after("flow", results, "hush-old hush-new") == "hush-old [sensitive]"
