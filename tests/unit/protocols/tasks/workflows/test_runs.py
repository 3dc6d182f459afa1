"""Steps that attempts have their leader keep: kept, joined, told, made anew, stopped."""

import pytest

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import SlotsWanted
from protocols.tasks import commands, events
from protocols.tasks.messages import (
    BEGIN,
    UNDO,
    FollowTasks,
    Outcome,
    Results,
    Step,
    StepsTold,
    TasksEnded,
    WorkflowReport,
)
from protocols.tasks.parameters import HISTORY_LIMIT, TaskParameters
from protocols.tasks.workflows import consequences
from tests.support.tasks.founded_mesh import keeping
from tests.support.tasks.handlers import Handler, ask, begin, call, note, timed, workflow
from tests.support.tasks.mesh import Mesh, raw, skill, spec
from tests.support.tasks.stores import in_both_stores, in_local_store


def child_of(answer: StepsTold, index: int = 0) -> str:
    return answer.steps[index].task


def finish(made: Mesh, task: str, value: object = 7, status: str = "ok") -> None:
    """A child runs, and ends."""
    handler = Handler(made, made["a"], task)
    handler.again()
    handler.end(status, value)


def test_a_call_makes_a_child_of_the_same_leader_and_its_end_is_told() -> None:
    made, handler = begin()
    answer = handler.keep(call("~x.1"))
    (step,) = answer.steps
    assert (step.kind, step.label, step.state) == ("call", "echo", "open")
    view = made["a"].view(step.task)
    assert (view.parent, view.leader) == (handler.task, made["a"].id)
    assert made["a"].seen(events.TasksAccepted)[-1].tasks == (step.task,)
    made.run(20 * MILLISECOND_NS)
    finish(made, step.task, 7)
    (end,) = [m.ends[0] for _, to, m in made.sent if to != "a" and isinstance(m, TasksEnded)]
    assert (end.task, end.state, end.value) == (step.task, "done", raw(7))
    assert handler.keep(call("~x.1")).steps[0].value == raw(7)


def test_a_demand_for_slots_says_how_often_attempts_had_steps_recorded() -> None:
    made, handler = begin(workflow())
    for place in "1223":
        handler.keep(note(place))
    handler.end()
    made.run(10 * SECOND_NS)
    made["a"].submit(spec("flow"))
    assert made["a"].seen(SlotsWanted)[-1].requests == 3


@pytest.mark.parametrize(
    ("recording_us", "own_share"), [(0, 1_000_000), (750, 250_000), (10**9, 15_625)]
)
def test_a_demand_for_slots_says_how_much_of_the_time_was_the_handlers_own(recording_us, own_share):
    made, handler = begin(workflow())
    handler.keep(note("1"))
    handler.end(workflow=WorkflowReport(recording_us=recording_us))  # It took 1,000 µs.
    made.run(10 * SECOND_NS)
    made["a"].submit(spec("flow"))
    assert made["a"].seen(SlotsWanted)[-1].own_share == own_share


def test_with_deferred_steps_the_time_outside_the_handler_is_not_its_own() -> None:
    made, handler = begin(workflow())
    made.run(10 * MILLISECOND_NS)
    handler.end(workflow=WorkflowReport(deferred=bytes(raw([]))))  # It took 1,000 µs.
    made.run(10 * SECOND_NS)
    made["a"].submit(spec("flow"))
    assert made["a"].seen(SlotsWanted)[-1].own_share < 100_000


def test_asking_again_for_a_place_is_the_same_step() -> None:
    made, handler = begin()
    first = handler.keep(call("~x.1"), note("~n.1"))
    again = handler.keep(call("~x.1"), note("~n.1", value=2))
    assert first.steps == again.steps
    assert len(made["a"].view(handler.task).children) == 1


LOSSES, OWN = ("cancelled", "crashed"), ("failed", "timeout")


@pytest.mark.parametrize("status", LOSSES)
@pytest.mark.parametrize("is_workflow", [False, True])
def test_after_a_loss_what_ended_answers_and_what_runs_is_joined(
    is_workflow: bool, status: str
) -> None:
    made, handler = begin(*[workflow()] * is_workflow)
    answer = handler.keep(call("1", 1), call("2", 2), note("3", "x"), ask("4"))
    finish(made, child_of(answer), 7)
    handler.end(status)
    handler.again()
    again = handler.keep(call("1", 1), call("2", 2), note("3", "y"), ask("4"))
    assert [step.state for step in again.steps] == ["done", "open", "done", "open"]
    assert [step.task for step in again.steps] == [step.task for step in answer.steps]
    assert [again.steps[at].value for at in (0, 2)] == [raw(7), raw("x")]


def test_after_the_loss_of_its_peer_a_run_goes_on_where_it_was() -> None:
    made, handler = begin()
    answer = handler.keep(call("1", 1), call("2", 2))
    finish(made, child_of(answer), 7)
    made.crash(handler.peer.name)
    handler.again()
    again = handler.keep(call("1", 1), call("2", 2))
    assert again.steps[0].value == raw(7)
    assert again.steps[1].task == answer.steps[1].task


@pytest.mark.parametrize("status", OWN)
def test_a_plain_handler_that_failed_makes_all_its_steps_anew(status: str) -> None:
    made, handler = begin()
    answer = handler.keep(call("1", 1), call("2", 2), note("3"), ask("4"))
    finish(made, child_of(answer), 7)
    handler.end(status)
    assert made["a"].view(child_of(answer, 1)).state == "cancelled"
    assert made["a"].seen(events.StepEnded)[-1].place == "4"
    handler.again()
    again = handler.keep(call("1", 1), call("2", 2), note("3", "y"))
    assert [step.state for step in again.steps] == ["open", "open", "done"]
    assert not {step.task for step in again.steps[:2]} & {step.task for step in answer.steps}
    assert again.steps[2].value == raw("y")


@pytest.mark.parametrize("status", OWN)
def test_a_workflow_that_failed_goes_on_where_it_was(status: str) -> None:
    made, handler = begin(workflow())
    answer = handler.keep(call("1", 1), call("2", 2), ask("3"))
    finish(made, child_of(answer), 7)
    handler.end(status)
    handler.again()
    again = handler.keep(call("1", 1), call("2", 2), ask("3"))
    assert [step.state for step in again.steps] == ["done", "open", "open"]
    assert [step.task for step in again.steps] == [step.task for step in answer.steps]


def test_a_redriven_workflow_makes_anew_what_failed_and_keeps_the_rest() -> None:
    made, handler = begin(workflow())
    steps = (call("1", 1), call("2", 2), call("3", 3), ask("4"), note("5", state="failed"))
    answer = handler.keep(*steps)
    finish(made, child_of(answer), 7)
    finish(made, child_of(answer, 1), status="spent")
    handler.end("spent", workflow=WorkflowReport(causes=("2", "5")))
    assert made["a"].view(handler.task).state == "dead"
    assert made["a"].view(child_of(answer, 2)).state == "cancelled"
    made["a"].command(commands.RedriveTasks(1, (handler.task,)))
    handler.again()
    again = handler.keep(*steps[:4], note("5", "better"))
    assert [step.state for step in again.steps] == ["done", "open", "open", "open", "done"]
    old, new = ([step.task for step in told.steps[:3]] for told in (answer, again))
    # The child that failed is made anew; the one that was only cancelled goes on.
    assert [before == after for before, after in zip(old, new, strict=True)] == [True, False, True]
    assert again.steps[4].value == raw("better")


def test_a_redriven_plain_task_makes_everything_anew() -> None:
    made, handler = begin()
    answer = handler.keep(call("1"))
    finish(made, child_of(answer), 7)
    handler.end("spent")
    made["a"].command(commands.RedriveTasks(1, (handler.task,)))
    handler.again()
    assert handler.keep(call("1")).steps[0].state == "open"


@pytest.mark.parametrize("is_restarted", [False, True])
@in_both_stores
def test_children_that_the_next_attempt_does_not_ask_for_are_stopped(is_restarted: bool) -> None:
    made, handler = begin()
    answer = handler.keep(call("1", 1), call("2", 2))
    handler.end("cancelled")
    handler.again()
    mine = handler.keep(call("1", 1), call("3", 3))
    if is_restarted:
        made.crash("a")
        made.start("a")
        made.run(SECOND_NS)
        # Whoever awaits a child says so when its leader is back.
        awaited = tuple(step.task for step in mine.steps[:1])
        made["a"].receive(handler.peer, FollowTasks(awaited))
    made.run(29 * SECOND_NS - is_restarted * SECOND_NS)
    assert made["a"].view(child_of(answer, 1)).state == "running"
    made.run(4 * SECOND_NS)
    assert made["a"].view(child_of(answer, 1)).state == "cancelled"
    states = [made["a"].view(step.task).state for step in mine.steps]
    assert states == ["running", "running"]
    assert handler.keep(call("2", 2)).steps[0].task != child_of(answer, 1)


def test_a_child_is_unclaimed_although_the_clock_was_set_back_before_the_next_attempt() -> None:
    made, handler = begin()
    child = child_of(handler.keep(call("1", 1)))
    made.wall_ahead_ns = -60 * SECOND_NS
    handler.end("cancelled")
    handler.again()
    made.run(33 * SECOND_NS)
    assert made["a"].view(child).state == "cancelled"


@in_both_stores
def test_an_unclaimed_child_that_runs_its_undo_steps_is_not_joined_after_a_restart() -> None:
    made, handler = begin(skill("plain"), workflow())
    child = child_of(handler.keep(call("1", name="flow")))
    made.run(20 * MILLISECOND_NS)
    Handler(made, made["a"], child).keep(Step(UNDO, BEGIN, UNDO, raw(None)))
    handler.end("cancelled")
    handler.again()
    made.run(33 * SECOND_NS)
    assert made["a"].view(child).state == "running", "its undo steps have not ended"
    made.crash("a")
    made.start("a")
    made.run(SECOND_NS)
    assert child_of(handler.keep(call("1", name="flow"))) != child


def cancelled_with_undo_steps() -> tuple[Mesh, Handler]:
    made, handler = begin(workflow())
    handler.keep(Step(UNDO, BEGIN, UNDO, raw(None)))
    made.run(20 * MILLISECOND_NS)
    made["a"].request(commands.CancelTasks(1, handler.task))
    return made, handler


@pytest.mark.parametrize("is_restarted", [False, True])
@in_both_stores
def test_an_attempt_that_does_not_wind_down_is_stopped_for_the_undo_steps(is_restarted) -> None:
    made, handler = cancelled_with_undo_steps()
    made.run(SECOND_NS)
    if is_restarted:
        made.crash("a")
        made.start("a")
    made.run(11 * SECOND_NS)
    assert handler.attempt.attempt == 1, "a step on a thread has ten seconds"
    made.run(60 * SECOND_NS)
    assert handler.is_running
    assert handler.attempt.attempt == 2, "the attempt that runs the undo steps is not stopped"


@pytest.mark.parametrize("page_after", [0, 1])
def test_an_attempt_that_starts_after_the_cancel_has_time_for_its_undo_steps(page_after) -> None:
    made, handler = begin(workflow())
    handler.keep(Step(UNDO, BEGIN, UNDO, raw(None)), note("1"))
    made.run(20 * MILLISECOND_NS)
    made["a"].request(commands.CancelTasks(1, handler.task))
    made.run(SECOND_NS)
    assert handler.recall(page_after).steps[-1].place == UNDO
    made.run(60 * SECOND_NS)
    assert handler.is_running
    assert handler.attempt.attempt == 1


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_keyed_child_that_was_stopped_for_undo_steps_runs_again(is_restarted: bool) -> None:
    made, handler = begin(workflow())
    handler.keep(Step(UNDO, BEGIN, UNDO, raw(None)))
    child = child_of(handler.keep(call("=k", key="k")))
    made["a"].request(commands.CancelTasks(1, handler.task))
    made.run(20 * MILLISECOND_NS)
    if is_restarted:
        made.crash("a")
        made.start("a")
        made.run(SECOND_NS)
    (step,) = [each for each in made["a"].view(handler.task).steps if each.place == "=k"]
    assert (step.state, step.is_withdrawn) == ("cancelled", True)
    assert made["a"].submit(spec(value=1, key="k")) == [child]
    made.run(SECOND_NS)
    assert made["a"].view(child).state == "running"


def test_of_a_workflow_only_fresh_children_are_stopped_for_not_being_asked_for() -> None:
    made, handler = begin(workflow())
    answer = handler.keep(call("1", 1), call("2!1", 2))
    handler.end("cancelled")
    handler.again()
    handler.recall()
    made.run(35 * SECOND_NS)
    assert [made["a"].view(step.task).state for step in answer.steps] == ["running", "cancelled"]


def test_a_leader_that_was_stopped_hears_first_what_was_asked_meanwhile() -> None:
    made, handler = begin()
    answer = handler.keep(call("1", 1))
    handler.end("cancelled")
    handler.again()
    made.now += 60 * SECOND_NS
    made.absorb(made["a"], made["a"].tasks.wake(made.clock()))
    assert handler.keep(call("1", 1)).steps[0].task == child_of(answer)


def test_a_place_holds_what_it_held_or_the_workflow_has_changed() -> None:
    _, handler = begin(workflow())
    handler.keep(call("1"), note("2"))
    for step, shown in (
        (note("1"), "call 'echo'"),
        (call("2"), "note 'judge'"),
        (note("2", label="x"), "'x'"),
    ):
        told = handler.keep(note("9"), step)
        assert (told.refusal, told.index, told.steps) == ("WorkflowChanged", 1, ())
        assert shown in told.message
    assert len(handler.recall().steps) == 2, "all or none"


def test_a_function_that_began_is_open_until_its_value_comes() -> None:
    _, handler = begin(workflow())
    begun = Step("1", BEGIN, "pay")
    assert handler.keep(begun).steps[0].state == "open"
    assert handler.recall().steps[0].kind == "begin"
    assert handler.keep(note("1", 5, "pay")).steps[0].value == raw(5)
    assert handler.keep(begun).steps[0].value == raw(5)


# Time, people, messages.


def test_what_is_due_ends_by_itself() -> None:
    made, handler = begin(workflow())
    handler.keep(
        timed("1", "sleep", 1000), ask("2", timeout_ms=1000), timed("3", "receive", 1000, "news"),
        ask("4", timeout_ms=1000, default=(raw("no"),)), timed("5", "receive", 0, "news"),
    )  # fmt: skip
    made.run(900 * MILLISECOND_NS)
    assert not handler.told
    made.run(200 * MILLISECOND_NS)
    told = {place: (step.state, step.error_kind) for place, step in handler.told.items()}
    assert told == {
        "1": ("done", ""), "2": ("failed", "Unanswered"), "3": ("failed", "Expired"),
        "4": ("done", ""),
    }  # fmt: skip
    assert handler.told["4"].value == raw("no")


def test_a_clock_that_is_set_wakes_who_sleeps_by_it() -> None:
    made, handler = begin(workflow())
    handler.keep(timed("1", "sleep", 3_600_000))
    made.wall_ahead_ns = 3_600 * SECOND_NS
    made.run(31 * SECOND_NS)
    assert handler.told["1"].state == "done"


def test_who_began_to_sleep_under_a_wrong_clock_wakes_in_time() -> None:
    made, handler = begin(workflow())
    made.wall_ahead_ns = 3_600 * SECOND_NS
    handler.keep(timed("1", "sleep", 1_500))
    made.wall_ahead_ns = 0
    made.run(2 * SECOND_NS)
    assert handler.told["1"].state == "done"


def test_a_message_is_received_once_in_the_order_in_which_they_came() -> None:
    made, handler = begin(workflow())
    own = made["a"].tasks._leader.open_steps  # noqa: SLF001

    def mail(message_id: str, value: int, name: str = "news") -> bool:
        return own.mail(handler.task, message_id, name, raw(value), now=made.clock())

    assert mail("a", 1)
    assert mail("b", 2)
    assert not mail("a", 1)
    with pytest.raises(Refused, match="used for another message"):
        mail("a", 3)
    assert mail("c", 4, "other")
    told = handler.keep(*[timed(str(at), "receive", 0, "news") for at in range(3)])
    assert [step.value for step in told.steps[:2]] == [raw(1), raw(2)]
    assert told.steps[2].state == "open"
    assert not mail("b", 2), "it was taken, and is the same message still"
    assert mail("d", 6)
    made.absorb(made["a"], made["a"].tasks.wake(made.clock()))
    assert handler.told["2"].value == raw(6)


# Put away, begun anew, tried again.


def test_a_workflow_that_is_put_away_goes_on_when_a_step_ends() -> None:
    made, handler = begin(workflow())
    answer = handler.keep(call("1"), timed("2", "sleep", 3_600_000))
    handler.end("away", ["1", "2"])
    assert made["a"].view(handler.task).state == "waiting"
    made.run(60 * SECOND_NS)
    assert made["a"].view(handler.task).state == "waiting"
    finish(made, child_of(answer))
    handler.again()
    assert made["a"].view(handler.task).attempts == 1
    assert [step.state for step in handler.recall().steps] == ["done", "open"]


@pytest.mark.parametrize("place", ["1", "unknown"])
def test_what_ended_while_a_workflow_was_put_away_has_it_go_on_at_once(place: str) -> None:
    made, handler = begin(workflow())
    answer = handler.keep(call("1"), ask("2"))
    finish(made, child_of(answer))
    handler.end("away", [place, "2"])
    assert made["a"].view(handler.task).state == "running"
    assert handler.attempt.attempt == 2


def test_a_workflow_that_is_put_away_often_is_remembered_in_short() -> None:
    made, handler = begin(workflow())
    for number in range(100):
        handler.keep(timed(str(number), "sleep", 1))
        handler.end("away", [str(number)])
        handler.again()
    task = made["a"].tasks._leader.store.tasks[handler.task]  # noqa: SLF001
    assert len(task.history) <= HISTORY_LIMIT + 1, "and the one that is out"
    assert (task.attempts, made["a"].view(handler.task).attempts) == (101, 1)
    handler.end("ok", 1)
    assert made["a"].settled[handler.task].attempts == 1


@pytest.mark.parametrize("is_outdated", [False, True])
def test_refusals_neither_pile_up_nor_displace_the_last_attempt_that_began(is_outdated) -> None:
    made, handler = begin(workflow())
    handler.keep(timed("1", "sleep", 1))
    handler.end("away", ["1"])
    handler.again()
    handler.worker_version = 0
    for _ in range(HISTORY_LIMIT + 2):
        if is_outdated:
            handler.recall()
        handler.end("failed" if is_outdated else "returned")
        handler.again()
    history = made["a"].view(handler.task).history
    assert [each.status for each in history[:2]] == ["away", "refused"]


@pytest.mark.parametrize("value", [[], "x", [5]])
def test_a_workflow_that_waits_for_nothing_has_failed(value: object) -> None:
    made, handler = begin(workflow())
    handler.keep(ask("1"))
    handler.end("away", value)
    assert made["a"].view(handler.task).state == "failed"


def test_a_workflow_that_begins_anew_has_its_state_and_no_history() -> None:
    made, handler = begin(workflow())
    answer = handler.keep(call("1"), ask("2"), note("3"))
    handler.end("anew", {"done": 5})
    handler.again()
    job = handler.peer.started[-1]
    assert (job.steps, job.state, job.input) == (1, raw({"done": 5}), raw(1))
    assert not handler.recall().steps
    assert made["a"].view(child_of(answer)).state == "running", "nobody awaits it, and it runs on"
    made["a"].request(commands.CancelTasks(1, handler.task))
    assert made["a"].view(child_of(answer)).state == "cancelled", "it is below all the same"


@pytest.mark.parametrize(("retries", "state"), [(2, "dead"), (0, "failed")])
def test_the_error_of_a_spent_child_ends_its_caller_without_a_retry(
    retries: int, state: str
) -> None:
    made, handler = begin(workflow(retries=retries))
    handler.end("spent", error_kind="Broke", error_message="a child broke")
    view = made["a"].view(handler.task)
    assert (view.state, view.error_kind, view.attempts) == (state, "Broke", 1)


@in_both_stores
def test_the_next_attempt_comes_when_the_handler_said_also_after_a_restart() -> None:
    made, handler = begin()
    handler.end("failed", retry_after_ms=60_000)
    made.run(30 * SECOND_NS)
    made.crash("a")
    made.start("a")
    made.run(29 * SECOND_NS)
    assert made["a"].view(handler.task).state == "waiting"
    made.run(2 * SECOND_NS)
    assert made["a"].view(handler.task).state == "running"


SLOW = b'{"x-mesh": {"workflow": true, "backoff": [1000, 3000, 5000]}}'


@pytest.mark.parametrize(("backoff", "pauses"), [((), (1, 3, 5)), ((2000, 1000, 2000), (2, 2, 2))])
def test_a_backoff_is_the_calls_or_else_the_skills(
    backoff: tuple[int, ...], pauses: tuple[int, ...]
) -> None:
    made, _ = begin(skill("flow", input_schema=SLOW, retries=5))
    (task,) = made["a"].submit(spec("flow", backoff=backoff))
    handler = Handler(made, made["a"], task)
    for seconds in pauses:
        handler.again()
        handler.end("failed")
        made.run(seconds * SECOND_NS - 10 * MILLISECOND_NS)
        assert made["a"].view(task).state == "waiting"
        made.run(seconds * SECOND_NS // 10 + 20 * MILLISECOND_NS)
        assert made["a"].view(task).state == "running"


# Stopping.


@pytest.mark.parametrize("how", ["cancel", "deadline", "failed"])
def test_whatever_is_below_a_task_stops_with_it(how: str) -> None:
    made, _ = begin(workflow(retries=0))
    (task,) = made["a"].submit(spec("flow", deadline_ms=5000))
    above = Handler(made, made["a"], task)
    above.again()
    ids: list[str] = []
    handler = above
    for _ in range(5):
        answer = handler.keep(call("1"), call("2"), ask("3"))
        ids += [child_of(answer), child_of(answer, 1)]
        handler = Handler(made, made["a"], child_of(answer))
        handler.again()
    # One in the middle has returned, and what nobody awaited there runs on.
    Handler(made, made["a"], ids[2]).end("ok", 1)
    assert made["a"].view(ids[4]).state == "running"
    if how == "cancel":
        made["a"].request(commands.CancelTasks(1, task))
    elif how == "failed":
        above.end("failed")
    else:
        made.run(6 * SECOND_NS)
    assert [made["a"].view(each).state for each in ids] == ["cancelled"] * 2 + ["done"] + [
        "cancelled"
    ] * 7
    made.run(SECOND_NS)
    assert len([job for peer in made.up() for job in peer.running]) == 1, "the first task"


def test_any_number_of_tasks_below_one_is_stopped() -> None:
    made, handler = begin(workflow(), parameters=TaskParameters())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(consequences, "STOPS_LIMIT", 3)
        ids = [step.task for step in handler.keep(*[call(str(at)) for at in range(20)]).steps]
        made["a"].request(commands.CancelTasks(1, handler.task))
        made.run(MILLISECOND_NS)
    steps = [{one.task for one in each.settled} for each in made["a"].seen(events.TasksSettled)]
    assert max(len(ended & set(ids)) for ended in steps) == 3
    assert {made["a"].view(each).state for each in ids} == {"cancelled"}


def test_after_a_normal_return_what_nobody_awaited_runs_on() -> None:
    made, handler = begin()
    answer = handler.keep(call("1"), ask("2"))
    handler.end("ok", 1)
    assert made["a"].seen(events.StepEnded)[-1].state == "cancelled"
    finish(made, child_of(answer), 7)
    assert made["a"].settled[child_of(answer)].value == raw(7)


def test_a_child_with_a_key_stops_with_its_last_asker() -> None:
    made, first = begin(workflow())
    (other,) = made["a"].submit(spec("flow"))
    second = Handler(made, made["a"], other)
    second.again()
    shared = child_of(first.keep(call("1", key="k")))
    assert child_of(second.keep(call("5", key="k"))) == shared
    Handler(made, made["a"], shared).again()
    made["a"].request(commands.CancelTasks(1, first.task))
    assert made["a"].view(shared).state == "running"
    made["a"].request(commands.CancelTasks(1, other))
    assert made["a"].view(shared).state == "cancelled"
    assert made["a"].submit(spec(key="k")) == [shared]
    made.run(20 * MILLISECOND_NS)
    view = made["a"].view(shared)
    assert (view.state, view.history[-1].attempt) == ("running", 2), "who asks has it made anew"


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_client_that_names_the_key_of_a_child_keeps_it_going(is_restarted: bool) -> None:
    made, handler = begin(workflow())
    shared = child_of(handler.keep(call("1", key="k")))
    assert made["a"].submit(spec(key="k")) == [shared]
    if is_restarted:
        made.crash("a")
        made.start("a")
    made["a"].request(commands.CancelTasks(1, handler.task))
    made.run(SECOND_NS)
    assert made["a"].view(shared).state == "running"


def test_nobody_waits_for_a_task_that_waits_for_it() -> None:
    made, _ = begin(workflow())
    (task,) = made["a"].submit(spec("flow", key="top"))
    handler = Handler(made, made["a"], task)
    handler.again()
    below = Handler(made, made["a"], child_of(handler.keep(call("1", name="flow"))))
    below.again()
    told = below.keep(call("1", name="flow", key="top"))
    assert (told.refusal, told.index) == ("KeyConflict", 0)


# What a stranger may say, and limits.


def test_only_the_current_attempts_peer_has_steps_kept() -> None:
    made, handler = begin()
    other = next(peer for peer in made.up() if peer not in (handler.peer, made["a"]))
    assert handler.keep(call("1"), peer=other).refusal == "Superseded"
    assert handler.keep(call("1"), attempt=7).refusal == "Superseded"
    handler.end("cancelled")
    handler.again()
    assert handler.keep(call("1"), attempt=1).refusal == "Superseded"
    assert not made["a"].view(handler.task).children


@pytest.mark.parametrize(
    ("step", "is_blamed"),
    [
        (Step("1", "call", "x", raw(5)), True),
        (Step("1", "dance", "x"), True),
        (Step("", "begin", "x"), True),
        (Step("1", "ask", "x", raw({"text": "why"})), True),
        (note("1", state="perhaps"), False),
        (timed("1", "sleep", 2**41), False),
        (timed("1", "sleep", -1), False),
        (Step("1", "", ""), False),
        (call("1", name="nobody-has-it"), False),
        (call("1", requires=("gpu",)), False),
    ],
)  # fmt: skip
def test_a_step_that_cannot_be_kept_is_refused_and_nothing_with_it(
    step: Step, is_blamed: bool
) -> None:
    made, handler = begin()
    told = handler.keep(call("7"), step)
    assert told.refusal
    assert bool(made.blamed) == is_blamed
    assert not made["a"].view(handler.task).children


def test_a_history_is_bounded_and_told_in_pages() -> None:
    _, handler = begin(workflow(), parameters=TaskParameters(steps=20, history_bytes=3 * 2**20))
    text = "x" * 400_000
    handler.keep(*[note(str(at), text) for at in range(5)])
    page = handler.recall()
    assert (len(page.steps), page.left) == (2, 3)
    assert [step.place for step in handler.recall(after=4).steps] == ["4"]
    told = handler.keep(*[Step(str(at), "", "") for at in range(5)])
    assert [step.state for step in told.steps] == ["done"] * 2 + ["open"] * 3
    assert set(handler.told) == {"2", "3", "4"}, "what did not fit follows"
    assert handler.keep(*[note(f"b{at}", text) for at in range(4)]).refusal == "TooLong"
    assert handler.keep(*[note(f"b{at}") for at in range(16)]).refusal == "TooLong"
    assert not handler.keep(*[note(f"b{at}") for at in range(15)]).refusal


def test_a_plain_handler_may_call_others_for_ever() -> None:
    made, handler = begin(parameters=TaskParameters(steps=20))
    for at in range(50):
        finish(made, child_of(handler.keep(call(str(at)))))
    task = made["a"].tasks._leader.store.tasks[handler.task]  # noqa: SLF001
    assert len(task.steps) <= 21
    told = handler.keep(*[call(f"b{at}") for at in range(21)])
    assert (told.refusal, told.retry_ms > 0) == ("Busy", True)


def test_steps_of_all_tasks_take_no_more_than_there_is_room_for() -> None:
    made, handler = begin(workflow(), parameters=TaskParameters(histories_bytes=1000))
    assert handler.keep(note("1", "x" * 1000)).refusal == "Busy"
    open_steps = made["a"].tasks._leader.open_steps  # noqa: SLF001
    with pytest.raises(Refused, match="Busy"):
        open_steps.mail(handler.task, "m", "news", raw("x" * 1000), now=made.clock())


# How long all that is kept.


@in_both_stores
def test_what_an_undecided_task_had_kept_is_never_forgotten() -> None:
    made, handler = begin(parameters=keeping(SECOND_NS, settled_tasks=1))
    answer = handler.keep(*[call(str(at)) for at in range(5)])
    for at in range(5):
        finish(made, child_of(answer, at), at)
    made.run(10 * SECOND_NS)
    told = handler.keep(*[call(str(at)) for at in range(5)])
    assert [step.value for step in told.steps] == [raw(at) for at in range(5)]
    handler.end("ok", 1)
    sweep(made, 5 * SECOND_NS)
    assert made["a"].tasks.view(child_of(answer)) is None


def test_an_ended_workflow_stays_for_longer_with_all_below_it() -> None:
    ages = TaskParameters(settled_age_ns=SECOND_NS, runs_age_ns=60 * SECOND_NS)
    made, handler = begin(workflow(), parameters=ages)
    answer = handler.keep(call("1"))
    below = Handler(made, made["a"], child_of(answer))
    below.again()
    deeper = child_of(below.keep(call("~1")))
    finish(made, deeper)
    below.end("ok", 1)
    handler.end("ok", 1)
    sweep(made, 50 * SECOND_NS)
    assert made["a"].view(deeper).state == "done"
    sweep(made, 10 * SECOND_NS)
    for task in (handler.task, below.task, deeper):
        assert made["a"].tasks.view(task) is None


@in_local_store
def test_ended_workflows_are_bounded_with_what_is_below_them() -> None:
    made, _ = begin(workflow(), parameters=TaskParameters(runs_tasks=6))
    ids: list[str] = []
    for _ in range(4):
        (task,) = made["a"].submit(spec("flow"))
        handler = Handler(made, made["a"], task)
        handler.again()
        finish(made, child_of(handler.keep(call("1"))))
        handler.end("ok", 1)
        ids.append(task)
    assert [made["a"].tasks.view(task) is not None for task in ids] == [False, True, True, True]


def sweep(made: Mesh, duration_ns: int) -> None:
    """Time passes, and something runs at its end, so that old tasks are looked for."""
    made.run(duration_ns)
    made["a"].submit(spec())
    made.run(3 * SECOND_NS)


def test_what_the_newest_attempt_began_stops_where_an_earlier_one_gave_the_result() -> None:
    made, handler = begin()
    shared = child_of(handler.keep(call("1")))
    first, attempt = handler.peer, handler.attempt.attempt
    made.drop = lambda sender, to, message: first in (sender, to)
    made.run_until(lambda: len(made["a"].view(handler.task).history) > 1)
    handler.again()
    own = child_of(handler.keep(call("2")))
    made.drop = lambda sender, to, message: False
    result = Outcome(handler.task, attempt, "ok", raw(5), 10)
    made["a"].receive(first, Results(1, (result,)))
    assert made["a"].settled[handler.task].value == raw(5)
    assert made["a"].view(own).state == "cancelled"
    assert made["a"].view(shared).state != "cancelled"


def test_a_workflow_whose_first_step_was_lost_before_its_suspension_runs_again() -> None:
    made, handler = begin(workflow())
    handler.end("away", ["1"])
    handler.again()
    assert handler.keep(ask("1")).steps[0].state == "open"
    assert made["a"].view(handler.task).state == "running"
