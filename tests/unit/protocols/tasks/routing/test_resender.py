"""When a request is repeated, and what its answers prove."""

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.messages import NOT_HERE, PENDING, LeaderRequest
from protocols.tasks.parameters import NEVER
from protocols.tasks.routing.resender import (
    OTHER_ANSWERS_NS,
    RETRY_NS,
    SOON_NS,
    Outcome,
    Pace,
    Request,
)
from tests.unit.protocols.tasks.routing.routes import A, B, C, Routes

PACE = Pace(SECOND_NS, 4 * SECOND_NS, RETRY_NS)


@pytest.fixture
def routes():
    made = Routes()
    yield made
    made.resender.check()


@pytest.fixture
def resender(routes):
    return routes.resender


def sent(resender, *numbers, partition=0, outcome=None, is_write=True, now=0):
    """Return a request of which copies with these numbers are on their way."""
    request = Request(partition, PACE, outcome)
    for number in numbers:
        leader, message = resender.try_leader(request, now), LeaderRequest(number, partition, b"")
        resender.send_copy(request, leader, number, message, is_write=is_write)
    return request


def refuse(resender, number, retry_ms=-1):
    resender.refused(resender.answered(A, number).request, "no", 0, retry_ms)


def test_the_pause_doubles_up_to_its_limit_until_the_time_is_up(resender):
    request, tries = sent(resender, 1, outcome=Outcome(13 * SECOND_NS)), []
    while not request.outcome.has_failed(now := resender.due):
        assert (resender.due_requests(now - 1), resender.due_requests(now)) == ([], [request])
        resender.try_leader(request, now)
        tries.append(now / SECOND_NS)
    assert (tries, now) == ([1, 3, 7, 11], 13 * SECOND_NS)


def test_requests_of_about_the_same_time_are_repeated_together(resender):
    requests = [sent(resender, number, now=number * MILLISECOND_NS) for number in range(10)]
    assert resender.due_requests(resender.due) == requests


def test_a_request_without_a_leader_looks_again_soon_and_is_not_in_doubt(routes, resender):
    routes.catalogue.down(A)
    request = sent(resender)
    assert not resender.try_leader(request, 0)
    assert (resender.due, request.outcome.is_in_doubt) == (RETRY_NS, False)


def test_only_another_leader_or_term_has_a_request_repeated_at_once(routes, resender):
    first, second = sent(resender, 1), sent(resender, 2, partition=1)
    assert [effect.to for effect in routes.outbox.take()] == [A, B]
    routes.lead(C)
    resender.leaders_changed(0)
    assert (resender.due_requests(0), resender.try_leader(first, 0)) == ([first], C)
    resender.leaders_changed(0, partition=1)
    assert resender.due_requests(0) == [second]


@pytest.mark.parametrize(("verdict", "leader"), [(NOT_HERE, b""), (PENDING, A)])
def test_after_a_redirect_only_a_peer_that_does_not_lead_is_avoided(resender, verdict, leader):
    request = sent(resender, 1)
    resender.redirected(resender.answered(A, 1).request, A, verdict, 0)
    assert (resender.due, request.outcome.is_in_doubt) == (SOON_NS, False)
    assert resender.try_leader(request, SOON_NS) == leader


def test_an_answer_counts_once_and_only_from_the_peer_that_was_asked(resender):
    request = sent(resender, 1, 2)
    assert resender.answered(A, 1)
    assert (resender.answered(A, 1), resender.answered(B, 2)) == (None, None)
    assert request.outcome.is_in_doubt


def test_a_refusal_is_certain_once_every_copy_is_answered(resender):
    outcome = sent(resender, 1, 2).outcome
    refuse(resender, 2)
    assert not outcome.has_failed(0)
    resender.answered(A, 1)
    assert (outcome.has_failed(0), outcome.is_in_doubt, outcome.refusal) == (True, False, "no")


def test_a_refused_write_is_not_repeated_and_ends_in_doubt_if_a_copy_is_lost(resender):
    outcome = sent(resender, 1, 2).outcome
    refuse(resender, 2)
    resender.leaders_changed(0, partition=0)
    resender.repeat_all()
    assert resender.due == OTHER_ANSWERS_NS
    assert (outcome.has_failed(resender.due), outcome.is_in_doubt) == (True, True)


def test_a_refused_read_waits_for_no_other_copy(resender):
    outcome = sent(resender, 1, 2, is_write=False).outcome
    refuse(resender, 2)
    assert (outcome.has_failed(0), outcome.is_in_doubt) == (True, False)


def test_a_transient_refusal_is_retried_only_while_the_outcome_is_in_doubt(resender):
    outcome = sent(resender, 1, 2).outcome
    refuse(resender, 2, retry_ms=300)
    assert (outcome.refusal, resender.due) == (None, 300 * MILLISECOND_NS)
    refuse(resender, 1, retry_ms=300)
    assert outcome.has_failed(0)


@pytest.mark.parametrize("is_accepted", [False, True])
def test_the_refusal_of_one_part_stops_the_others_and_depends_on_them(resender, is_accepted):
    outcome = sent(resender, 1).outcome
    sent(resender, 2, partition=1, outcome=outcome)
    refuse(resender, 1)
    assert (resender.due_requests(SECOND_NS), resender.due) == ([], OTHER_ANSWERS_NS)
    resender.answered(B, 2, is_accepted=is_accepted)
    assert (outcome.has_failed(SECOND_NS), outcome.is_in_doubt) == (True, is_accepted)


@pytest.mark.parametrize("is_write", [False, True])
def test_a_write_without_a_number_is_in_doubt_once_it_is_sent(resender, is_write):
    request = sent(resender)
    resender.try_leader(request, 0)
    resender.send(request, LeaderRequest(0, 0, b""), is_write=is_write)
    assert request.outcome.is_in_doubt == is_write


def test_a_finished_request_leaves_no_timer_and_takes_no_answer(resender):
    resender.finish(sent(resender, 1, 2))
    assert (len(resender), resender.due, resender.answered(A, 1)) == (0, NEVER, None)
