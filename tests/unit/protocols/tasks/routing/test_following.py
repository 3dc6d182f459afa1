"""Who is told how a task ends that another peer keeps."""

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands
from protocols.tasks.events import CancelAnswered, ChildrenAccepted, ChildrenSettled
from protocols.tasks.lifecycle import result_watchers
from protocols.tasks.messages import LATER, OPEN, FollowTasks, TaskEnd, TasksEnded
from protocols.tasks.parameters import MESSAGE_BYTES
from protocols.tasks.routing.result_watches import LOST_TRACK
from tests.support.tasks.mesh import Mesh, echo, first, hanging, peer_id, raw, skill, spec

BOSS = peer_id("a")

# The leader.


def leader(run=hanging):
    made = Mesh("a", "b")
    made.start("a", (skill(), 9), run=run)
    made.start("b")
    return made


def told(made):
    return [
        end
        for _, to, message in made.sent
        if to == "b" and isinstance(message, TasksEnded)
        for end in message.ends
    ]


def test_a_peer_that_follows_a_task_is_told_its_end_once():
    made = leader(echo(50 * MILLISECOND_NS))
    (task,) = made["a"].submit(spec(value=7))
    for _ in range(2):
        made["a"].receive(made["b"], FollowTasks((task, "unheard-of"), partition=0))
    assert told(made) == [TaskEnd(task, OPEN), TaskEnd("unheard-of", "")] * 2
    made.run()
    (end,) = told(made)[4:]
    assert (end.task, end.state, end.value, end.attempts) == (task, "done", raw(7), 1)


def test_whoever_asks_after_the_end_is_told_it_at_once():
    made = leader(echo())
    (task,) = made["a"].submit(spec(value=7))
    made.settle()
    made["a"].receive(made["b"], FollowTasks((task,)))
    assert [(end.state, end.value) for end in told(made)] == [("done", raw(7))]


def test_a_call_that_repeats_the_key_of_an_ended_task_gets_its_result_without_asking():
    made = leader(echo())
    (task,) = made["a"].submit(spec(value=7, key="order"))
    made.settle()
    made.drop = lambda sender, to, message: isinstance(message, FollowTasks)
    made.delay_ns = 0  # Messages keep their order, as on a real link.
    assert made.submit("b", spec(value=7, key="order"), is_awaited=True) == [task]
    made.run()
    assert made["b"].settled[task].value == raw(7)


def test_an_end_without_a_value_travels_too():
    made = leader()
    (task,) = made["a"].submit(spec())
    made["a"].receive(made["b"], FollowTasks((task,)))
    made["a"].request(commands.CancelTasks(1, task))
    assert [end.state for end in told(made)] == [OPEN, "cancelled"]


def test_results_beyond_what_one_answer_holds_are_told_when_asked_again(monkeypatch):
    monkeypatch.setattr(result_watchers, "ANSWER_BYTES", 100)
    made = leader(echo())
    tasks = made["a"].submit(*[spec(value="x" * 60)] * 3)
    made.settle()
    made["a"].receive(made["b"], FollowTasks(tuple(tasks)))
    assert [end.state for end in told(made)] == ["done", LATER, LATER]


def test_beyond_the_limit_a_follower_finds_out_by_asking(monkeypatch):
    monkeypatch.setattr(result_watchers, "FOLLOWERS_LIMIT", 1)
    made = leader(echo(50 * MILLISECOND_NS))
    tasks = made.submit("a", spec(), spec(), is_detached=True)
    made["a"].receive(made["b"], FollowTasks(tuple(tasks)))
    made.run()
    assert [end.state for end in told(made)] == [OPEN, OPEN, "done"]


def test_a_handler_cancels_its_child_wherever_that_is_kept():
    made = Mesh("a", "w")
    made.start("a")
    made.start("w", (skill(), 5), run=hanging)
    made.run(50 * MILLISECOND_NS)
    (parent,) = made["a"].submit(spec())
    made.run(50 * MILLISECOND_NS)
    made["w"].command(commands.SubmitTasks(2, (spec(parent=parent, attempt=1, depth=1),)))
    made.run(50 * MILLISECOND_NS)
    (child,) = made["w"].seen(ChildrenAccepted)[0].tasks
    assert made["a"].view(child).state == "running"
    for request, task in ((3, child), (4, "unheard-of")):
        made["w"].request(commands.CancelTasks(request, task))
    made.run(50 * MILLISECOND_NS)
    told = {event.request: event.state for event in made["w"].seen(CancelAnswered)}
    assert told == {3: "cancelled", 4: ""}
    (settled,) = made["w"].seen(ChildrenSettled)
    assert (settled.leader, settled.settled[0].state) == (BOSS, "cancelled")
    assert [key[1] for key in made["w"].running] == [parent]


# Whoever awaits.


def awaiting(count=1, run=hanging):
    """Return a mesh in which `b` awaits tasks of `a`, and their ids."""
    made = leader(run)
    tasks = made["a"].submit(*[spec(value="x" * 60)] * count)
    made["b"].request(commands.AttachTasks(99, tuple(tasks)))
    made.run(5 * MILLISECOND_NS)
    made.sent.clear()
    return made, tasks


def asked(made):
    return [
        m.tasks for by, to, m in made.sent if (by, to) == ("b", "a") and isinstance(m, FollowTasks)
    ]


def test_a_leader_is_asked_now_and_then_for_what_has_not_ended():
    made, (one, other) = awaiting(2)
    made.run(8 * SECOND_NS)
    assert asked(made) == [(one, other)]
    made["a"].request(commands.CancelTasks(98, one))
    made.run(8 * SECOND_NS)
    assert asked(made) == [(one, other), (other,)]


def test_an_end_that_was_lost_is_found_out_by_asking():
    made, (task,) = awaiting(run=echo(SECOND_NS))
    made.drop = first(1, TasksEnded)
    made.run(9 * SECOND_NS)
    assert made["b"].settled[task].state == "done"


def test_a_leader_that_is_back_is_asked_at_once():
    made, (task,) = awaiting()
    made.crash("a")
    made.run(30 * SECOND_NS)
    assert task not in made["b"].settled, "its partition may come back"
    made.sent.clear()
    made.start("a")
    assert asked(made) == [(task,)]


def test_what_is_told_later_is_asked_for_at_once(monkeypatch):
    monkeypatch.setattr(result_watchers, "ANSWER_BYTES", 100)
    made = leader(echo())
    tasks = made["a"].submit(*[spec(value="x" * 60)] * 3)
    made.settle()
    made["b"].command(commands.AttachTasks(99, tuple(tasks)))
    made.run(50 * MILLISECOND_NS)
    assert sorted(made["b"].settled) == sorted(tasks)


def test_what_its_leader_does_not_know_any_more_has_failed():
    made, (task,) = awaiting()
    made.crash("a")
    made.wipe("a")
    made.start("a")
    made.run(SECOND_NS)
    end = made["b"].settled[task]
    assert (end.state, end.error_kind) == ("failed", LOST_TRACK)


def test_an_end_that_was_told_can_be_told_again():
    made, (task,) = awaiting(run=echo())
    made.run(SECOND_NS)
    made["b"].command(commands.AwaitTasks(BOSS, (task,)))
    made.run(SECOND_NS)
    told = made["b"].seen(ChildrenSettled)
    assert [(event.leader, event.settled[0].state) for event in told] == [
        (b"", "done"), (BOSS, "done"),
    ]  # fmt: skip


def test_only_a_peer_that_was_asked_says_how_a_task_ended():
    made, (task,) = awaiting()
    made["b"].receive(peer_id("liar"), TasksEnded((TaskEnd(task, "done"),)))
    assert not made["b"].settled


@pytest.mark.parametrize("limit", ["BATCH_LIMIT", "ASKED_AT_ONCE"])
def test_many_tasks_are_asked_for_in_several_messages(monkeypatch, limit):
    monkeypatch.setattr(f"protocols.tasks.routing.result_watches.{limit}", 3)
    made, _ = awaiting(4)
    made.run(8 * SECOND_NS)
    assert [len(tasks) for tasks in asked(made)] == [3, 1]


def test_a_large_result_is_in_only_one_of_the_answers_that_wait_for_a_commit():
    made = Mesh("a", "b", "c", founders="abc")
    made.start("a", (skill(), 9), run=echo())
    made.start("b")
    made.start("c")
    made.lead("a", 0)
    (task,) = made.submit("a", spec(value="x" * 2 * MESSAGE_BYTES, key=made.key_in(0)))
    made.run()
    made.stall_disks()
    made.offer("a", spec(value=1, key=made.key_in(0)))
    made.run(100 * MILLISECOND_NS)
    for _ in range(3):
        made["a"].receive(made["b"], FollowTasks((task,), partition=0))
        made.run(100 * MILLISECOND_NS)
    assert told(made) == []
    made.release_disks()
    made.run()
    assert [end.task for end in told(made)] == [task]
    made["a"].receive(made["b"], FollowTasks((task,), partition=0))  # That answer may be lost.
    assert [end.task for end in told(made)] == [task, task]
