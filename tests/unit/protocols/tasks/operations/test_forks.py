"""A fork is committed with its inherited steps, once, whatever happens to its leader."""

import pytest

from protocols.machine import SECOND_NS
from protocols.tasks import commands, events
from protocols.tasks.bounds import Terms
from protocols.tasks.lifecycle import fork_groups
from protocols.tasks.messages import EraseWanted, ForkWanted, RunAnswer
from protocols.tasks.operations import fork as forks
from protocols.tasks.records import StepSnapshot
from protocols.tasks.state.unrepeatable import is_repeatable
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import note, timed
from tests.support.tasks.mesh import hanging, raw, spec
from tests.support.tasks.run_requests import OLD, answered, send, told


def ended_run(**options):
    """A run with two steps, which `a` leads."""
    made = founded(hanging, workers="d", hosted=[(OLD, 2)])
    made.lead("a", 0)
    (task,) = made.submit("a", spec("flow", key=made.key_in(0), **options))
    attempt = Attempt(made, task)
    for place in "12":
        attempt.begin(note(place, f"value {place}"))
    attempt.end()
    return made, task


def fork(made, task, key="k", **fields):
    return answered(made, ForkWanted(0, task, "2", key, **fields), "d").answer


def test_a_fork_is_acknowledged_once_it_is_committed_and_keeps_its_steps_in_a_failover():
    made, task = ended_run()
    made.stall_disks()
    request = send(made, ForkWanted(0, task, "2", "k"), "d")
    made.run(SECOND_NS)
    assert not told(made, request, "d")
    made.release_disks()
    made.run_until(lambda: told(made, request, "d"))
    made.crash("a")
    made.run(3 * SECOND_NS)
    history = Attempt(made, told(made, request, "d")[0].answer.fork.task).history()
    assert {place: step.value for place, step in history.items()} == {"1": raw("value 1")}


def test_a_request_whose_answer_was_lost_with_its_leader_makes_one_fork():
    made, task = ended_run()
    made.drop = lambda sender, to, message: isinstance(message, RunAnswer) and sender.name == "a"
    request = send(made, ForkWanted(0, task, "2", "k"), "d")
    made.run(SECOND_NS)
    made.crash("a")
    made.run_until(lambda: told(made, request, "d"))
    forked = told(made, request, "d")[0].answer.fork.task
    assert [view.task for view in made.listed("d").views] == [forked, task]
    assert made.starts(forked) == 1
    assert fork(made, task, key="another").fork.task != forked


def test_a_message_that_a_fork_has_inherited_is_not_delivered_to_it_again():
    made = founded(hanging, workers="d", hosted=[(OLD, 2)])
    original = Attempt(made, *made.submit("a", spec("flow")))

    def give(task):
        request = made.send("a", commands.SendToTask, task, "key", "m", raw("first"))
        assert made.answer("a", request, events.GivenAnswered).refusal == ""

    give(original.task)
    original.begin(timed("1", "receive", 0, "m"))
    original.begin(note("2"))
    original.end()
    forked = Attempt(made, fork(made, original.task).fork.task)
    give(forked.task)
    assert not forked.has_ended(forked.begin(timed("2", "receive", 0, "m")))


def test_a_repeated_request_does_not_bring_an_erased_fork_back():
    made, original = ended_run()
    task = fork(made, original).fork.task
    Attempt(made, task).end()
    made.run(61 * SECOND_NS)
    accepted = answered(made, EraseWanted(0, task, is_dry_run=True), "d").answer.erased
    assert not answered(made, EraseWanted(0, task, accepted.accepted_wall_ns), "d").answer.refusal
    assert (fork(made, original).refusal, made.starts(task)) == ("KeyConflict", 1)
    assert fork(made, original, key="another").refusal == ""


def test_the_row_of_a_group_goes_with_its_last_member():
    made, original = ended_run()
    forked = fork(made, original).fork.task
    Attempt(made, forked).end()
    made.run(61 * SECOND_NS)
    for task, left in ((original, 1), (forked, 0)):
        accepted = answered(made, EraseWanted(0, task, is_dry_run=True), "d").answer.erased
        answered(made, EraseWanted(0, task, accepted.accepted_wall_ns), "d")
        made.run(4 * fork_groups.SWEEP_NS)
        assert sum(key.startswith(fork_groups.GROUPS) for key in made.rows()) == left


def test_a_dry_run_starts_nothing():
    made, task = ended_run()
    plan = fork(made, task, is_dry_run=True).fork
    assert (plan.task, plan.inherited, len(made.listed("d").views)) == ("", 1, 1)


def test_a_fork_has_the_tags_and_the_budget_of_its_original():
    budget = (100, 100, 100, 100_000)
    made, task = ended_run(tags=(("team", "a"),), terms=Terms(budget=budget))
    view = made.view(fork(made, task).fork.task)
    assert (view.budget, view.tags) == (budget, (("forked_from", task), ("team", "a")))


@pytest.mark.parametrize("limit", ["INHERITED_LIMIT", "INHERITED_BYTES"])
def test_a_fork_inherits_only_so_much(monkeypatch, limit):
    monkeypatch.setattr(forks, limit, 0)
    made, task = ended_run()
    assert (fork(made, task).refusal, len(made.listed("d").views)) == ("TooLarge", 1)


@pytest.mark.parametrize(("ended", "expected"), [(5, True), (6, False)])
def test_a_function_of_an_earlier_release_is_unrepeatable_if_its_start_is_recorded(ended, expected):
    step = StepSnapshot("1", "note", "f", "done", begun_wall_ns=5, ended_wall_ns=ended)
    assert is_repeatable(step) is expected
