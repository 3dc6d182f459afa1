"""Submissions that arrive together share a command, and each is still answered by itself."""

import pytest

from mesh.definitions.limits import DRAWN_MARK
from mesh.local.messages import Part, Submit
from protocols.tasks import events
from protocols.tasks.ids import hint_for
from protocols.tasks.messages import BATCH_LIMIT
from tests.unit.mesh.runtime.local_server.scripted_service import ONE, Service


def offered(*each):
    """Return a service that was given a submission for each partition and further fields."""
    made = Service()
    for request, (partition, fields) in enumerate(each, 1):
        key = f"key-{request}{DRAWN_MARK}{hint_for(partition)}"
        message = Submit(request=request, skill="echo", inputs=[ONE], keys=[key], **fields)
        made.tasks.submit(made.link, message, may_merge=True)
    made.tasks.submit_merged()
    return made


def test_submissions_for_one_partition_are_merged_and_keep_their_own_traces_and_answers():
    made = offered((0, {}), (1, {}), (0, {"priority": 3}))
    merged, single = made.given
    assert ([spec.priority for spec in merged.tasks], len(single.tasks)) == ([0, 3], 1)
    assert merged.tasks[0].traceparent != merged.tasks[1].traceparent
    made.tasks.notify(events.ChildrenAccepted(merged.request, ("first", "third"), b"", 3))
    assert [(told.request, told.tasks, told.copies) for told in made.heard] == [
        (1, ["first"], 3), (3, ["third"], 3),
    ]  # fmt: skip
    assert made.link.unanswered == 1


@pytest.mark.parametrize(
    "fields", [{"awaited": True}, {"again": True}, {"local": True}, {"deadline_ms": 5}]
)
def test_a_submission_that_is_treated_differently_is_not_merged_and_keeps_its_place(fields):
    made = offered((0, {}), (0, fields), (0, {}))
    assert [[spec.key[:5] for spec in each.tasks] for each in made.given] == [
        ["key-1"], ["key-2"], ["key-3"],
    ]  # fmt: skip


def test_one_bad_submission_does_not_get_the_others_refused():
    made = offered((0, {}), (0, {}))
    made.tasks.notify(events.SubmissionRefused(made.given[0].request, "InvalidInput", "no", 0, 1))
    _, good, bad = made.given
    assert not made.heard
    made.tasks.notify(events.ChildrenAccepted(good.request, ("good",), b"", 3))
    made.tasks.notify(events.SubmissionRefused(bad.request, "InvalidInput", "no", 0, 0))
    accepted, refused = made.heard
    assert (accepted.request, refused.request, refused.index) == (1, 2, 0)
    assert made.link.unanswered == 0


@pytest.mark.parametrize("kind", ["Unavailable", "Unconfirmed"])
def test_all_are_told_of_an_outage_and_none_is_given_again(kind):
    made = offered((0, {}), (0, {}))
    made.tasks.notify(events.SubmissionRefused(made.given[0].request, kind, "away", 0, -1))
    assert [(told.request, told.kind) for told in made.heard] == [(1, kind), (2, kind)]
    assert (len(made.given), made.link.unanswered) == (1, 0)


def test_only_consecutive_parts_of_one_attempt_share_a_command():
    runs = [("a", 1, 0, 3), ("a", 1, 0, 2), ("b", 1, 2, 1), ("b", 2, 3, BATCH_LIMIT)]
    runs.append(("b", 2, 3 + BATCH_LIMIT, 1))
    made = Service()
    for task, attempt, first, count in runs:
        for number in range(first, first + count):
            part = Part(task=task, attempt=attempt, number=number, value=ONE)
            made.tasks.add_part(part, may_merge=True)
    made.tasks.submit_merged()
    assert [(it.task, it.attempt, it.number, 1 + len(it.following)) for it in made.given] == runs
