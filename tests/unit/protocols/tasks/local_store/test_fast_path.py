"""An awaited call is not replicated until it runs long, takes a step, or becomes a dead letter."""

import msgspec
import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, events
from tests.support.tasks.attempt import Attempt, give_answer, questions
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import ask
from tests.support.tasks.mesh import echo, failing, hanging, id_of, raw, spec
from tests.support.tasks.scripts import Scripts


def call(made, name="a", skill="echo", value=1):
    """A client of this peer draws a key and awaits its task. Return the task's id."""
    given = spec(skill, value, key=made.drawn_key(name))
    (task,) = made.submit(name, given, is_awaited=True)
    assert task == id_of(given.key)
    return task


@pytest.mark.parametrize("name", "aw")
def test_a_short_call_needs_no_second_disk_and_leaves_no_row(name):
    made = founded()
    made.stall_disks()
    before = made.rows()
    tasks = [call(made, name, value=value) for value in range(20)]
    made.run(50 * MILLISECOND_NS)
    assert [made[name].settled[task].value for task in tasks] == [raw(n) for n in range(20)]
    made.run(5 * SECOND_NS)
    assert made.rows() == before


@pytest.mark.parametrize("still_leads", [False, True])
def test_calls_that_have_ended_outlive_a_peer_that_has_emptied_its_local_store(still_leads):
    made = founded()
    tasks = [call(made, value=value) for value in range(3)]
    made.run(SECOND_NS)
    if not still_leads:
        made.lead("b")
    made["a"].command(commands.EmptyLocalStore())
    assert made["a"].tasks.importing == 3
    made.run_until(lambda: not made["a"].tasks.importing)
    made.crash("a")
    made.elect()
    views = [made.look_up("w", task).view for task in tasks]
    assert [(view.state, view.value) for view in views] == [("done", raw(n)) for n in range(3)]
    assert [made.starts(task) for task in tasks] == [1, 1, 1]


def test_the_hints_of_a_peer_name_the_partitions_that_it_leads():
    made = founded(partitions=4)
    made.lead("b", 1, 2)
    for name, expected in (("a", {0, 3}), ("b", {1, 2}), ("w", {0, 1, 2, 3})):
        keys = [made.drawn_key(name) for _ in range(16)]
        assert {made.partition_of(id_of(key)) for key in keys} == expected


def test_short_calls_end_beside_tasks_that_wait_for_slow_disks():
    made = founded()
    made.stall_disks()
    made.offer("a", *[spec(value=100 + number) for number in range(8)])
    tasks = [call(made, value=value) for value in range(20)]
    made.run(90 * MILLISECOND_NS)
    assert sorted(made["a"].settled) == sorted(tasks)
    made.release_disks()
    made.run(SECOND_NS)
    assert len(made["a"].settled) == 28


def test_an_awaited_workflow_is_replicated_before_it_is_acknowledged():
    made = founded(hanging)
    made.stall_disks()
    request = made.offer("a", spec("flow", key=made.drawn_key("a")), is_awaited=True)
    made.run(500 * MILLISECOND_NS)
    assert not made.answers("a", request)


def test_a_call_that_lasts_is_recorded_and_goes_on_without_its_leader():
    made = founded(echo(SECOND_NS))
    task = call(made, value=3)
    made.run(90 * MILLISECOND_NS)
    assert not made.is_recorded(task)
    made.run(60 * MILLISECOND_NS)
    assert made.view(task).copies >= 2
    made.crash("a")
    assert made.result(task) == ("done", 3)
    assert made.starts(task) == 1


def test_a_short_call_that_a_busy_host_keeps_waiting_is_not_recorded_for_that():
    made = founded(echo(MILLISECOND_NS))
    for value in range(50):
        call(made, value=value)
    made.run(SECOND_NS)
    made.run_with(echo(700 * MILLISECOND_NS))
    task = call(made)
    made.run(SECOND_NS)
    assert not made.is_recorded(task)
    made.run_with(hanging)
    task = call(made)
    made.run(1100 * MILLISECOND_NS)
    assert made.is_recorded(task)


def test_a_call_that_becomes_a_dead_letter_is_recorded():
    made = founded(failing())
    given = spec(key=made.drawn_key("a"), retries=1)
    (task,) = made.submit("a", given, is_awaited=True)
    made.run(SECOND_NS)
    made.crash("a")
    view = made.view(task)
    assert (view.state, "it broke" in view.error_message) == ("dead", True)


def test_a_question_of_a_call_is_announced_only_when_the_call_is_recorded():
    made = founded(hanging)
    made.stall_disks()
    task = call(made)
    Attempt(made, task).begin(ask("1"))
    assert not made["a"].seen(events.QuestionOpened)
    made.release_disks()
    made.run(20 * MILLISECOND_NS)
    assert [event.task for event in made["a"].seen(events.QuestionOpened)] == [task]
    assert made.is_recorded(task)


def sums(value):
    both = yield [spec(value=value + 1), spec(value=value + 2)]
    last = yield [spec(value=both[0] + both[1])]
    return [*both, *last]


def test_a_call_is_recorded_with_all_its_children_and_no_handler_runs_twice():
    made = founded()

    def slow_for_the_sum(peer, job):
        is_sum = msgspec.msgpack.decode(job.input) == 23
        return echo((3000 if is_sum else 60) * MILLISECOND_NS)(peer, job)

    made.run_with(Scripts(made, slow_for_the_sum, plain=sums).run)
    task = call(made, skill="plain", value=10)
    made.run(200 * MILLISECOND_NS)
    before = made.view(task)
    assert [step.state for step in before.steps] == ["done", "done", "open"]
    made.crash("a")
    assert made.view(task).children == before.children
    assert made.result(task) == ("done", [11, 12, 23])
    assert len(made["w"].started) == 4


def test_a_child_that_a_short_call_leaves_behind_is_recorded():
    made = founded(hanging)
    task = call(made)
    attempt = Attempt(made, task)
    request = attempt.peer.call(attempt.job, spec(value=2))
    made.run(20 * MILLISECOND_NS)
    (child,) = attempt.peer.children(request)
    attempt.end()
    made.crash("a")
    made.elect()
    Attempt(made, child).end(value=2)
    assert made.result(child) == ("done", 2)


def test_a_call_is_recorded_when_somebody_submits_its_key_without_awaiting_it():
    made = founded(hanging)
    given = spec(key=made.drawn_key("a"))
    (task,) = made.submit("a", given, is_awaited=True)
    answer = made.answer("b", made.offer("b", given))
    assert (answer.tasks, answer.copies >= 2) == ((task,), True)
    assert made.is_recorded(task)


def test_a_client_whose_peer_is_killed_gets_its_result_at_another():
    made = founded(echo(50 * MILLISECOND_NS))
    given = spec(key=made.drawn_key("a"), value=4)
    (task,) = made.submit("a", given, is_awaited=True)
    made.running(task)
    made.crash("a")
    made.submit("c", given, again=True, homes=(made["a"].id,), is_awaited=True)
    made.run(5 * SECOND_NS)
    assert made["c"].settled[task].value == raw(4)
    starts = made.starts(task)
    made.start("a")
    made.lead("a")
    made.run(30 * SECOND_NS)
    assert made.starts(task) == starts <= 2, "the peer that comes back does not run it once more"
    assert made["a"].tasks.kept_undecided == 0


@pytest.mark.parametrize("name", "aw")
@pytest.mark.parametrize("delay_ms", [0, 20, 95, 99, 100, 101, 102, 103, 104, 106, 110, 120, 150])
def test_a_call_ends_although_leadership_moves_while_it_is_being_recorded(name, delay_ms):
    made = founded(echo(SECOND_NS))
    task = call(made, name, value=3)
    made.run(delay_ms * MILLISECOND_NS)
    made.lead("b")
    made.run(20 * SECOND_NS)
    assert made[name].settled[task].value == raw(3)
    assert made.starts(task) == 1
    assert [peer.tasks.kept_undecided for peer in made.up()] == [0] * 4


@pytest.mark.parametrize("has_reached_the_followers", [False, True])
def test_a_call_whose_recording_is_in_doubt_has_one_result(has_reached_the_followers):
    made = founded(echo(SECOND_NS))
    task = call(made, value=3)
    made.running(task)
    if has_reached_the_followers:
        made.stall_disks()
        made.run(150 * MILLISECOND_NS)
    made.isolate("a")
    made.release_disks()
    made.run(15 * SECOND_NS)
    made.heal()
    made.run(20 * SECOND_NS)
    assert made["a"].settled[task].value == raw(3)
    assert made.view(task).value == raw(3)
    assert [view.task for view in made.listed("b").views] == [task]
    assert [peer.tasks.kept_undecided for peer in made.up()] == [0] * 4


def test_calls_go_on_at_a_peer_that_is_cut_off():
    made = founded(workers="cw")
    made.isolate("c")
    made.run(SECOND_NS)
    task = call(made, "c", value=3)
    made.run(SECOND_NS)
    assert made["c"].settled[task].value == raw(3)


def test_a_repeated_call_waits_for_its_partition_because_it_may_be_recorded_there():
    made = founded(echo(SECOND_NS), workers="cw")
    given = spec(key=made.drawn_key("a"))
    (task,) = made.submit("a", given, is_awaited=True)
    made.run(200 * MILLISECOND_NS)
    made.crash("b")
    made.crash("a")
    made.offer("c", given, again=True, homes=(made["a"].id,), is_awaited=True)
    made.run(3 * SECOND_NS)
    assert task not in made["c"].settled
    made.start("b")
    made.run(10 * SECOND_NS)
    assert made["c"].settled[task].state == "done"
    assert made.starts(task) == 1


def test_a_repeated_call_goes_on_at_the_learner_of_a_mesh_of_two():
    made = founded(founders="ab", workers="ab")
    given = spec(key=made.drawn_key("a"), value=4)
    made.crash("a")
    (task,) = made.submit("b", given, again=True, homes=(made["a"].id,), is_awaited=True)
    made.run(SECOND_NS)
    assert made["b"].settled[task].value == raw(4)


def test_a_call_that_waits_long_for_a_slot_is_recorded():
    made = founded(hanging)
    tasks = [call(made, value=value) for value in range(200)]
    made.run(4 * SECOND_NS)
    assert not made.starts(tasks[-1])
    assert not made.is_recorded(tasks[-1])
    made.run(3 * SECOND_NS)
    assert not made["a"].tasks.undecided
    made.crash("a")
    assert made.view(tasks[-1]).state == "accepted"


def test_the_question_of_a_cancelled_call_is_known_to_have_ended_after_a_handover():
    made = founded(hanging)
    task = call(made)
    Attempt(made, task).begin(ask("1"))
    (question,) = questions(made, "c").questions
    made.cancel("c", task)
    made.lead("b")
    request = give_answer(made, "c", question.id, "yes")
    assert made.answer("c", request, events.GivenAnswered).refusal == "QuestionEnded"


@pytest.mark.parametrize("name", "bw")
def test_an_ended_call_is_unavailable_and_not_unknown_while_its_peer_is_away(name):
    made = founded()
    task = call(made)
    made.run(SECOND_NS)
    made.isolate("a")
    made.elect()
    assert "local store" in made.look_up(name, task).unavailable
    assert made.cancel(name, task).unavailable
    assert not made.look_up(name, id_of("a caller's key")).unavailable
    made.heal()
    assert made.look_up(name, task).view.state == "done"


def test_a_call_that_nobody_made_is_unknown_while_only_a_peer_that_it_does_not_name_is_away():
    made = founded()
    task = id_of(made.drawn_key("a"))
    made.crash("w")
    told = made.look_up("b", task)
    assert (told.view, told.unavailable) == (None, "")
