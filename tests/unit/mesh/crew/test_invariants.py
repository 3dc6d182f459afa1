"""The rules of a crew, under agents of every ending, orders, edits, crashes and two hosts."""

from contextlib import suppress

import pytest
from msgspec.structs import replace

from mesh.crew import stages
from mesh.crew.backlog.requests import Requests
from mesh.crew.records import Order, Progress, Report
from mesh.crew.roster import Roster
from tests.unit.mesh.crew.crew_model import World


@pytest.mark.sweep(2)
@pytest.mark.parametrize("first", range(0, 2000, 50))
def test_nothing_lands_unfinished_or_twice_nothing_is_paid_twice_and_every_run_ends(first):
    landings = 0
    for seed in range(first, first + 50):
        try:
            landings += len(World(seed).play().commits)
        except AssertionError as error:
            error.add_note(f"The seed is {seed}.")
            raise
    assert landings > 25


def an_acceptance_never_lapses(monkeypatch):
    def acceptances(facts, tree):
        return [order for order in facts.orders if not order.note and order.tree == tree != ""]

    monkeypatch.setattr(stages.Facts, "acceptances", acceptances)


def the_latest_order_wins_whatever_it_has_seen(monkeypatch):
    monkeypatch.setattr(stages, "counting", lambda orders: sorted(orders, key=lambda it: it.time))


def an_answer_fits_each_question_with_the_same_words(monkeypatch):
    monkeypatch.setattr(Order, "names_question", lambda it, own: it.question == own.question)


def an_accepted_commit_names_every_instruction(monkeypatch):
    monkeypatch.setattr(Progress, "lacks", lambda *_: False)


def an_issue_that_returns_has_landed(monkeypatch):
    monkeypatch.setattr(Requests, "_doubt", lambda *_: "")


def an_issue_that_returns_is_new_work(monkeypatch):
    monkeypatch.setattr(Requests, "_is_new", lambda _, seen, signs: signs.updated > seen.updated)


def a_persons_word_settles_later_requests_too(monkeypatch):
    monkeypatch.setattr(Requests, "_is_settled", lambda *_: False)


def partial_work_counts_as_done(monkeypatch):
    worked = stages.worked

    def believes(progress, work):
        is_partial = work.report.ending == "partial"
        return worked(progress, work._replace(report=Report("done")) if is_partial else work)

    monkeypatch.setattr(stages, "worked", believes)


def a_workflows_result_is_not_read(monkeypatch):
    ended = Roster.ended

    def forgets(roster, result):
        earlier = roster.recorded(result.id)
        ended(roster, replace(earlier, runs=result.runs, turned=result.turned, workflow=""))

    monkeypatch.setattr(Roster, "ended", forgets)


@pytest.mark.parametrize(
    "plant",
    [
        an_acceptance_never_lapses,
        the_latest_order_wins_whatever_it_has_seen,
        an_answer_fits_each_question_with_the_same_words,
        an_accepted_commit_names_every_instruction,
        an_issue_that_returns_has_landed,
        an_issue_that_returns_is_new_work,
        a_persons_word_settles_later_requests_too,
        partial_work_counts_as_done,
        a_workflows_result_is_not_read,
    ],
)
def test_a_planted_fault_is_found(monkeypatch, plant):
    plant(monkeypatch)
    with suppress(AssertionError):
        for seed in range(300):
            World(seed).play()
        pytest.fail("no seed has shown it")
