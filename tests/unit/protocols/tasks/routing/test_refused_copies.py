"""A change that was sent twice is refused only if neither copy can have taken effect."""

import pytest

from protocols.tasks.commands import SendToTask
from protocols.tasks.events import GivenAnswered
from protocols.tasks.messages import NOT_HERE, GivenTaken, MessageGiven, Redirect
from protocols.wire import encode
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import hanging, raw, spec


@pytest.mark.parametrize(
    ("answers", "refusal"),
    [
        (["Overlap", ""], ""),
        (["Overlap", "Overlap"], "Overlap"),
        (["Overlap", NOT_HERE], "Overlap"),
        (["Overlap"], "Unreachable"),
        (["Ended"], "Ended"),
    ],
)
def test_a_refusal_waits_for_the_answer_to_the_other_copy(answers, refusal):
    made, copies = founded(hanging), []
    (task,) = made.submit("b", spec(key="k"))

    def hold(sender, to, message):
        if isinstance(message, MessageGiven):
            copies.append(message.request)
        return isinstance(message, MessageGiven)

    made.drop = hold
    request = made.send("b", SendToTask, task, "id", "trigger", raw(None))
    made.run_until(lambda: len(copies) == 2)
    for number, answer in zip(copies, answers, strict=False):
        kind = Redirect if answer == NOT_HERE else GivenTaken
        made.deliver(made["a"], made["b"], encode(kind(number, answer)))
    assert made.answer("b", request, GivenAnswered).refusal == refusal
    assert len(copies) == 2
