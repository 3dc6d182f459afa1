"""A lookup asks the task's partition, and says unavailable rather than unknown."""

import pytest

from protocols.identity import text_id
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, events
from protocols.tasks.messages import ExportWanted, FindTask
from tests.support.tasks.attempt import Attempt, give_answer, questions
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import ask
from tests.support.tasks.mesh import hanging, id_of, raw, spec


def with_task(**fields):
    made = founded(hanging, **fields)
    (task,) = made.submit("a", spec())
    made.running(task)
    return made, task


def test_a_lookup_asks_only_the_leader_of_the_tasks_partition():
    made = founded(hanging, partitions=3)
    made.lead("b", 1)
    (task,) = made.submit("a", spec(key=made.key_in(1)))
    made.sent.clear()
    view = made.look_up("w", task).view
    assert (view.task, view.partition, view.leader) == (task, 1, made["b"].id)
    assert [to for _, to, message in made.sent if isinstance(message, FindTask)] == ["b"]


@pytest.mark.parametrize("name", "aw")
def test_a_task_that_nobody_has_is_unknown(name):
    made = founded(partitions=3)
    for task in (id_of("never submitted"), "x", "no id at all"):
        told = made.look_up(name, task)
        assert (told.view, told.unavailable) == (None, "")
        cancelled = made.cancel(name, task)
        assert (cancelled.state, cancelled.unavailable) == ("", "")


def test_a_task_is_found_listed_and_cancelled_at_any_peer_after_a_failover():
    made, task = with_task()
    made.crash("a")
    for peer in made.up():
        view = made.look_up(peer.name, task).view
        assert (view.leader, view.copies >= 2) == (made.leader().id, True)
        told = made.listed(peer.name)
        assert ([view.task for view in told.views], told.unavailable) == ([task], ())
    assert made.cancel("w", task, user="ann").state == "cancelled"
    assert made.view(task).cancelled_by == f"{text_id(made['w'].id)} ann"


def test_a_lookup_waits_for_an_election():
    made, task = with_task()
    made.crash("a", is_noticed=False)
    assert made.look_up("w", task).view.task == task


@pytest.mark.parametrize("name", "cw")
def test_nothing_is_unknown_while_its_partition_has_no_majority(name):
    made = founded(hanging)
    (task,) = made.submit("a", spec("flow"))
    Attempt(made, task).begin(ask("1"))
    (question,) = questions(made, name).questions
    made.crash("b")
    made.crash("a")
    made.run(30 * SECOND_NS)
    attach = made.send(name, commands.AttachTasks, (task,))
    found = made.look_up(name, task)
    assert (found.view, bool(found.unavailable)) == (None, True)
    assert made.cancel(name, task).unavailable
    export = made.send(name, commands.AskAboutRun, ExportWanted(0, task))
    assert made.answer(name, export, events.RunAnswered).unavailable
    for request in (
        give_answer(made, name, question.id, "yes"),
        made.send(name, commands.SendToTask, task, "id", "news", raw(1)),
    ):
        assert made.answer(name, request, events.GivenAnswered).refusal == "Unreachable"
    assert not any(told.unknown for told in made.answers(name, attach, events.TasksAttached))
    assert task not in made[name].settled


def test_lists_name_the_partitions_that_have_no_leader():
    made, _ = with_task(partitions=2)
    made.crash("b")
    made.crash("a")
    redrive = made.answer("c", made.send("c", commands.RedriveTasks), events.TasksRedriven)
    for told in (made.listed("c"), questions(made, "c"), redrive):
        assert told.unavailable == (0, 1)


def test_a_deposed_leader_that_does_not_know_it_yet_does_not_deny_a_task():
    made = founded(hanging)
    made.pause("a", is_noticed=False)
    (task,) = made.submit("b", spec(key="k"))
    made.isolate("a", is_noticed=False)
    made.resume("a")
    told = made.look_up("a", task)
    assert (told.view, bool(told.unavailable)) == (None, True)


def test_a_peer_that_has_just_started_does_not_deny_a_task():
    made, task = with_task()
    made.isolate("c")
    made.crash("c")
    made.start("c")
    request = made.send("c", commands.LookUpTask, task)
    made.run(300 * MILLISECOND_NS)
    made.heal()
    assert made.answer("c", request, events.TaskLookedUp).view.task == task


@pytest.mark.parametrize("name", "aw")
def test_a_cancellation_that_a_failover_interrupts_is_repeated_as_it_was_asked(name):
    made, task = with_task()
    made.isolate("a", is_noticed=False)
    request = made.send(name, commands.CancelTasks, task, "enough", "ann")
    made.elect()
    made.heal()
    assert made.answer(name, request, events.CancelAnswered).state == "cancelled"
    view = made.view(task)
    assert (view.error_message, view.cancelled_by) == ("enough", f"{text_id(made[name].id)} ann")


@pytest.mark.parametrize("delay_ms", range(8))
def test_a_list_has_each_task_once_while_leadership_moves(delay_ms):
    made = founded(hanging, partitions=2)
    tasks = made.submit("a", *[spec(key=made.key_in(number % 2)) for number in range(6)])
    made.transfer(1, "b")
    made.run(delay_ms * MILLISECOND_NS)
    told = made.listed("w")
    assert (sorted(view.task for view in told.views), told.unavailable) == (sorted(tasks), ())
