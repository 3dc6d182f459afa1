"""The confidences that a handler's branch remembers for `ctx.combine`."""

from contextvars import Context

import pytest

from mesh.agent.jobs import confidence


@pytest.mark.parametrize("more", [0, 1])
def test_answers_whose_confidence_was_forgotten_count_as_a_guess(more):
    def combine():
        answers = [object() for _ in range(confidence.RECENT_LIMIT + more)]
        for each in answers:
            confidence.note(each, 0.5)
        return confidence.restored(answers)[1], confidence.restored(answers[1:])[1]

    assert Context().run(combine) == (bool(more), False)
