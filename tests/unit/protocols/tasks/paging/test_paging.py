"""Tasks that only wait, or have ended, leave memory, and behave as if they had stayed."""

import msgspec
import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, events
from protocols.tasks.bounds import Terms
from protocols.tasks.messages import AWAY
from tests.support.tasks.attempt import Attempt, give_answer, questions
from tests.support.tasks.erasing import plan
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import ask, note, timed
from tests.support.tasks.mesh import echo, failing, hanging, id_of, raw, spec
from tests.support.tasks.paged import in_memory, is_paged_out, little_memory, push_out, suspended

MEBIBYTE = 1024 * 1024


def mesh(run=None, **fields):
    return founded(run, parameters=little_memory(), **fields)


@pytest.mark.parametrize("fails_over", [False, True])
def test_a_key_whose_task_is_paged_out_is_still_one_task(fails_over):
    made = mesh()
    (task,) = made.submit("w", spec(key="k", value=5))
    before = made.result(task), made.view(task)
    made.run(2 * SECOND_NS)
    assert (is_paged_out(made, task), in_memory(made)) == (True, 0)
    if fails_over:
        made.crash("a")
        made.elect()
        assert in_memory(made) == 0, "a new leader does not load it"
    assert made.result(task) == before[0]
    assert in_memory(made) == 0, "waiting for a result does not load it"
    after = made.view(task)
    assert (after.history, after.value, after.input) == (
        before[1].history, before[1].value, before[1].input,
    )  # fmt: skip
    made.run(2 * SECOND_NS)
    assert made.submit("w", spec(key="k", value=5)) == [task]
    made.run(2 * SECOND_NS)
    assert made.answer("w", made.offer("w", spec(key="k", value=6))).kind == "KeyConflict"
    assert made.starts(task) == 1


def test_a_result_of_several_rows_is_paged_out_and_in():
    made = mesh()
    (task,) = made.submit("w", spec(value="x" * 3 * MEBIBYTE))
    made.run(2 * SECOND_NS)
    assert is_paged_out(made, task)
    assert made.result(task) == ("done", "x" * 3 * MEBIBYTE)
    assert made.view(task).value == raw("x" * 3 * MEBIBYTE)


@pytest.mark.parametrize("fails_over", [False, True])
def test_delayed_tasks_start_at_their_time_and_expire_at_their_deadline(fails_over):
    made = mesh()
    late = made.submit("w", *[spec(terms=Terms(delay_ms=9000))] * 5)
    soon = made.submit("w", *[spec(terms=Terms(delay_ms=6000))] * 5)
    lost = made.submit("w", *[spec(terms=Terms(delay_ms=9000), deadline_ms=7000)] * 5)
    begun = made.now
    assert in_memory(made) <= 1
    if fails_over:
        made.lead("b")
    for after_ms, states in [(5900, "www"), (6200, "wdw"), (7200, "wde"), (9200, "dde")]:
        made.run(begun + after_ms * MILLISECOND_NS - made.now)
        for tasks, state in zip((late, soon, lost), states, strict=True):
            assert {made.leader().view(task).state[0] for task in tasks} == {state}
    assert not any(map(made.starts, lost))


def test_a_retry_waits_on_disk():
    made = mesh(failing())
    tasks = made.submit("w", *[spec(backoff=(5000, 1000, 5000))] * 4)
    made.run(4 * SECOND_NS)
    assert (in_memory(made) <= 1, list(map(made.starts, tasks))) == (True, [1] * 4)
    made.run_with(echo())
    made.run(2 * SECOND_NS)
    assert [made.view(task).attempts for task in tasks] == [2] * 4


@pytest.mark.parametrize("fails_over", [False, True])
def test_a_backoff_that_was_paged_out_by_a_fast_clock_does_not_get_longer(fails_over):
    made = mesh(failing())
    made.wall_ahead_ns = 3600 * SECOND_NS
    tasks = made.submit("w", *[spec(backoff=(5000, 1000, 5000))] * 4)
    made.run(2 * SECOND_NS)
    assert sum(is_paged_out(made, task) for task in tasks) >= 3
    made.run_with(echo())
    if fails_over:
        made.crash("a")
    made.wall_ahead_ns = 0
    if fails_over:
        made.elect()
    made.run(12 * SECOND_NS)
    assert list(map(made.starts, tasks)) == [2] * 4


def test_a_backoff_that_was_timed_anew_is_not_cut_short_by_the_next_load():
    made = mesh(failing())
    made.wall_ahead_ns = 3600 * SECOND_NS
    tasks = made.submit("w", *[spec(backoff=(50_000, 1000, 50_000))] * 4)
    made.run(2 * SECOND_NS)
    made.wall_ahead_ns = 0
    made.run(3 * SECOND_NS)
    for task in tasks:
        assert plan(made, task).refusal == "NotEnded"
    made.run(3 * SECOND_NS)
    assert list(map(made.starts, tasks)) == [1] * 4


@pytest.mark.parametrize("fails_over", [False, True])
def test_a_clock_that_is_suddenly_ahead_deletes_nothing_for_a_minute(fails_over):
    made = mesh()
    (task,) = made.submit("w", spec())
    made.run(100 * SECOND_NS)
    if fails_over:
        made.crash("a")
    made.wall_ahead_ns = 40 * 86_400 * SECOND_NS
    if fails_over:
        made.elect()
    made.run(50 * SECOND_NS)
    assert made.is_recorded(task)
    made.run(45 * SECOND_NS)
    assert not made.is_recorded(task)


def test_a_paged_out_task_can_be_cancelled():
    made = mesh()
    tasks = made.submit("w", *[spec(terms=Terms(delay_ms=3000))] * 3)
    assert is_paged_out(made, tasks[2])
    made.cancel("w", tasks[2])
    made.run(5 * SECOND_NS)
    assert [made.result(task)[0] for task in tasks] == ["done", "done", "cancelled"]
    assert made.starts(tasks[2]) == 0


def test_a_suspended_workflow_is_woken_by_its_sleep_with_its_history():
    made = mesh(hanging)
    flow = Attempt(made, *made.submit("w", spec("flow")))
    flow.begin(note("1", "first"))
    call = flow.call("2")
    Attempt(made, *made.answer("w", call).tasks).end(value="second")
    flow.begin(timed("3", "sleep", 8000))
    flow.end(AWAY, ["3"])
    push_out(made, flow.task, *made.answer("w", call).tasks)
    made.lead("b")
    history = Attempt(made, flow.task).history()
    values = [msgspec.msgpack.decode(history[place].value) for place in "123"]
    assert values == ["first", "second", None]


def test_a_suspended_workflow_is_woken_by_a_message():
    made = mesh(hanging)
    task = suspended(made, timed("1", "receive", 0, "go"))
    push_out(made, task)
    request = made.send("b", commands.SendToTask, task, "m", "go", raw(7))
    assert made.answer("b", request, events.GivenAnswered).refusal == ""
    assert Attempt(made, task).history()["1"].value == raw(7)


def test_cancelling_a_paged_out_workflow_reaches_its_grandchild():
    made = mesh(hanging)
    flow = Attempt(made, *made.submit("w", spec("flow")))
    child = Attempt(made, *made.answer("w", flow.call("1")).tasks)
    (below,) = made.answer("w", child.call("1", terms=Terms(delay_ms=60_000))).tasks
    child.end(value="its child goes on")
    flow.begin(timed("2", "receive", 0, "go"))
    flow.end(AWAY, ["2"])
    push_out(made, flow.task, child.task, below)
    made.cancel("w", flow.task)
    assert made.result(below)[0] == "cancelled"


def test_the_ended_children_of_a_running_workflow_stay_in_memory():
    made = mesh(hanging)
    flow = Attempt(made, *made.submit("w", spec("flow")))
    children = [made.answer("w", flow.call(place)).tasks[0] for place in "123"]
    for child in children:
        Attempt(made, child).end(value=1)
    made.run(3 * SECOND_NS)
    assert in_memory(made) == 4
    flow.end()
    made.run(2 * SECOND_NS)
    assert in_memory(made) == 0
    assert made.view(flow.task).children == tuple(children)


@pytest.mark.parametrize("partition", [0, 1])
def test_a_keyed_child_that_is_paged_out_is_not_run_again(partition):
    made = mesh(hanging, partitions=2)
    key = made.key_in(0)
    first = Attempt(made, *made.submit("w", spec("flow", key=made.key_in(1))))
    first.call("1", key=key)
    Attempt(made, id_of(key)).end(value="once")
    first.end()
    made.run(70 * SECOND_NS)  # The claim on its key is verified meanwhile.
    assert is_paged_out(made, id_of(key))
    second = Attempt(made, *made.submit("w", spec("flow", key=made.key_in(partition))))
    assert second.result(second.call("1", key=key)) == "once"
    assert made.starts(id_of(key)) == 1


def test_the_questions_of_paged_out_workflows_are_listed_told_and_answered():
    made = mesh(hanging)
    tasks = [suspended(made, ask("1", f"Question {number}?")) for number in range(3)]
    push_out(made, *tasks)
    made.lead("b")
    asked = questions(made, "w").questions
    assert [(each.task, each.question.text) for each in asked] == [
        (task, f"Question {number}?") for number, task in enumerate(tasks)
    ]
    leader = made["b"]
    assert leader.tasks.untold() == tuple(each.id for each in asked)
    assert leader.tasks.question(asked[0].id) == asked[0]
    leader.command(commands.QuestionsTold((asked[0].id,)))
    push_out(made, *tasks)
    assert leader.tasks.untold() == (asked[1].id, asked[2].id)

    def answer(value):
        request = give_answer(made, "w", asked[1].id, value)
        return made.answer("w", request, events.GivenAnswered)

    assert answer("yes").refusal == ""
    flow = Attempt(made, tasks[1])
    assert flow.history()["1"].value == raw("yes")
    flow.end()
    push_out(made, *tasks)
    made.lead("c")
    assert answer("no").refusal == "AnsweredAlready"
    assert [each.id for each in questions(made, "w").questions] == [asked[0].id, asked[2].id]


def test_all_dead_letters_are_redriven_once_however_many_pages_they_take(monkeypatch):
    monkeypatch.setattr("protocols.tasks.operations.redrive.PAGED_IN_LIMIT", 2)
    made = mesh(failing(), partitions=2)
    tasks = made.submit("w", *[spec(key=f"k{number}", retries=1) for number in range(7)])
    made.run(3 * SECOND_NS)
    assert in_memory(made) == 0
    told = made.answer("w", made.send("w", commands.RedriveTasks), events.TasksRedriven)
    assert (sorted(told.tasks), told.refused, told.has_more) == (sorted(tasks), (), False)
    made.run(3 * SECOND_NS)
    assert list(map(made.starts, tasks)) == [4] * 7


def test_a_redrive_resumes_the_paged_out_children_of_a_failed_workflow():
    made = mesh(hanging)
    flow = Attempt(made, *made.submit("w", spec("flow", retries=0)))
    (done,) = made.answer("w", flow.call("1")).tasks
    (stopped,) = made.answer("w", flow.call("2", terms=Terms(delay_ms=60_000))).tasks
    Attempt(made, done).end(value="kept")
    flow.end("failed", error_kind="Oops")
    made.run(3 * SECOND_NS)
    assert in_memory(made) == 0
    request = made.send("w", commands.RedriveTasks, (flow.task,))
    assert made.answer("w", request, events.TasksRedriven).tasks == (flow.task,)
    history = Attempt(made, flow.task).history()
    assert (history["1"].value, history["2"].task) == (raw("kept"), stopped)
    assert made.view(stopped).state == "waiting"


def test_a_call_gives_way_to_its_twin_that_is_paged_out():
    made = mesh()
    key = made.drawn_key("a")
    (task,) = made.submit("b", spec(key=key, value="recorded"), again=True)
    made.run(2 * SECOND_NS)
    assert is_paged_out(made, task)
    made.run_with(hanging)
    made.submit("a", spec(key=key, value="recorded"), is_awaited=True)  # The delayed first try.
    made.run(2 * SECOND_NS)
    view = made.view(task)
    assert (view.partition, view.state, view.value) == (0, "done", raw("recorded"))
    assert not made["w"].running


def test_a_task_whose_attempt_was_abandoned_stays_until_its_worker_can_have_been_told():
    made = mesh(hanging)
    (task,) = made.submit("a", spec())
    made.running(task)
    made.isolate("w")
    made.cancel("a", task)
    made.run(5 * SECOND_NS)
    made.lead("b")
    made.heal()
    made.run_until(lambda: not made["w"].running)


def test_a_worker_is_told_to_stop_an_abandoned_attempt_whose_task_has_been_paged_out():
    made = founded(hanging, parameters=little_memory(settled_age_ns=SECOND_NS))
    (task,) = made.submit("a", spec())
    made.running(task)
    made.isolate("w", is_noticed=False)
    made.cancel("a", task)
    made.run_until(lambda: is_paged_out(made, task))
    made.heal()
    assert made["w"].running
    made.run_until(lambda: not made["w"].running)


def test_a_full_queue_in_memory_does_not_refuse_what_can_wait_on_disk():
    made = founded(parameters=little_memory(pending_tasks=4))
    for _ in range(5):
        made.submit("a", *[spec(terms=Terms(delay_ms=10**6))] * 3)
    assert made["a"].tasks.kept_undecided == 15
