"""Paging changes nothing for budgets, the cache, redrives, moves and shared children."""

import gc

import pytest

from mesh.definitions.limits import AMOUNT_LIMIT, UNITS
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, events
from protocols.tasks.bounds import Terms
from protocols.tasks.messages import AWAY, ExportWanted, MoveWanted, Results, ResultsAck
from protocols.tasks.paging import families
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.state.task import LEFT, Task
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import timed, workflow
from tests.support.tasks.mesh import echo, failing, hanging, id_of, raw, skill, spec
from tests.support.tasks.paged import (
    in_memory,
    is_paged_out,
    little_memory,
    suspended,
    with_terms,
)

both = pytest.mark.parametrize(
    "parameters", [TaskParameters(), little_memory(resident_tasks=4)], ids=["resident", "paged"]
)


def redrive(made, **fields):
    return made.answer("w", made.send("w", commands.RedriveTasks, **fields), events.TasksRedriven)


@both
def test_a_run_that_is_moved_out_of_a_long_queue_starts_in_its_new_version(parameters):
    made = founded(hanging, hosted=((workflow(), 1),), parameters=parameters)
    old = spec("flow", version="1", strategy="least_loaded")
    tasks = made.submit("w", *[old] * 12)
    made.run()
    made.crash("w")  # Version 1 is replaced by version 2.
    made.start("w", (workflow(version="2"), 8))
    made.run()

    def ask(wanted):
        return made.answer("b", made.send("b", commands.AskAboutRun, wanted), events.RunAnswered)

    revision = ask(ExportWanted(0, tasks[-1], 0)).answer.page.run.revision
    assert ask(MoveWanted(0, tasks[-1], "2", revision)).answer.refusal == ""
    made.run(20 * SECOND_NS)
    assert made.starts(tasks[-1]) == 1


@both
def test_tasks_that_wait_for_people_to_raise_their_budgets_do_not_block_others(parameters):
    tokens = list(UNITS).index("tokens")
    reserve = [10 * (unit == tokens) for unit in range(len(UNITS))]
    budget = tuple(5 if unit == tokens else AMOUNT_LIMIT for unit in range(len(UNITS)))
    made = founded(hosted=((with_terms("echo", reserve=reserve), 8),), parameters=parameters)
    made.submit("a", *[spec(terms=Terms(budget=budget, ask=True))] * 4)
    (free,) = made.submit("a", spec())
    made.run(20 * SECOND_NS)
    assert made.starts(free) == 1


@both
def test_calls_that_wait_for_an_equal_call_do_not_block_others(parameters):
    made = founded(hanging, hosted=((with_terms("echo", cache_ms=9000), 8),), parameters=parameters)
    made.submit("a", *[spec(value="same")] * 5)
    (other,) = made.submit("a", spec(value="other"))
    made.run(5 * SECOND_NS)
    assert made.starts(other) == 1


@both
def test_a_redrive_of_all_finds_dead_siblings_across_a_page_boundary(parameters, monkeypatch):
    monkeypatch.setattr("protocols.tasks.operations.redrive.PAGED_IN_LIMIT", 2)
    made = founded(hanging, parameters=parameters)
    flow = Attempt(made, *made.submit("w", spec("flow")))
    made.run_with(failing())
    dead = [made.answer("w", flow.call(place, retries=1)).tasks[0] for place in "12345"]
    made.run(3 * SECOND_NS)
    flow.end()
    dead += made.submit("w", *[spec(retries=1)] * 2)  # These fill the first page.
    made.run(5 * SECOND_NS)
    assert len(made.listed("w", states=("dead",)).views) == 7
    told = redrive(made)
    assert (len(told.tasks), told.refused, told.has_more) == (7, (), False)


@both
def test_a_redrive_with_failed_finds_a_failed_workflow_that_a_plain_handler_called(parameters):
    made = founded(hanging, parameters=parameters)
    caller = Attempt(made, *made.submit("w", spec("plain")))
    request = caller.peer.call(caller.job, spec("flow", place="1", retries=0))
    flow = Attempt(made, *made.answer("w", request).tasks)
    flow.end("failed", error_kind="Oops")
    caller.end()
    made.run(3 * SECOND_NS)
    assert redrive(made, with_failed=True).tasks == (flow.task,)


@both
def test_redriven_tasks_keep_their_priority(parameters):
    made = founded(failing(), hosted=((skill(), 1),), parameters=parameters)
    dead = []
    for _ in range(24):
        made.run_with(failing(duration_ns=100 * MILLISECOND_NS))
        dead += made.submit("a", spec(retries=1, backoff=(1, 1000, 1)))
        made.run(300 * MILLISECOND_NS)
        made.run_with(echo(100 * MILLISECOND_NS))  # This keeps the breaker closed.
        made.submit("a", *[spec()] * 3)
        made.run(400 * MILLISECOND_NS)
    made["w"].started.clear()
    assert len(redrive(made).tasks) == 24
    made.run(250 * MILLISECOND_NS)
    (urgent,) = made.submit("a", spec(priority=9))
    made.run_until(lambda: made.starts(urgent) > 0)
    assert [job.task for job in made["w"].started].index(urgent) < 10


@both
def test_a_lookup_shows_a_delayed_task_as_waiting_for_its_time(parameters):
    made = founded(parameters=parameters)
    tasks = made.submit("w", *[spec(terms=Terms(delay_ms=10**6))] * 8)
    view = made.view(tasks[-1])
    assert (view.state, view.waits_for) == ("waiting", "its time")


def test_ended_runs_leave_memory_although_another_run_shares_their_keyed_child():
    made = founded(hanging, parameters=little_memory())
    flows = []
    for number in range(21):
        flow = Attempt(made, *made.submit("w", spec("flow")))
        flows.append(flow.task)
        request = flow.call("1", key="setup")
        if not number:
            Attempt(made, *made.answer("w", request).tasks).end(value="once")
        if number < 20:
            flow.end()
    made.run(10 * SECOND_NS)
    assert in_memory(made) <= 4
    made.lead("b")
    request = made.send("b", commands.AskAboutRun, ExportWanted(0, flows[5], 0))
    (step,) = made.answer("b", request, events.RunAnswered).answer.page.steps
    assert (step.value, step.task) == (raw("once"), id_of("setup"))
    assert made.view(flows[0]).children == (id_of("setup"),)


def test_a_skills_retention_survives_paging_at_a_leader_that_never_met_its_host():
    parameters = little_memory(least_age_ns=SECOND_NS, runs_age_ns=30 * SECOND_NS)
    made = founded(parameters=parameters)
    made.crash("b")
    made.crash("w")
    made.start("w", (with_terms("audit", retention_ms=10**9), 8))
    made.run()
    looked_at, other = made.submit("w", spec("audit"), spec("audit"))
    made.run(2 * SECOND_NS)
    made.crash("w")
    made.start("b")
    made.run(3 * SECOND_NS)
    made.lead("b")
    made.cancel("b", looked_at)
    made.run(32 * SECOND_NS)
    assert (made.is_recorded(looked_at), made.is_recorded(other)) == (True, True)


def test_the_inputs_of_paged_out_tasks_leave_memory():
    made = founded(parameters=little_memory(resident_bytes=100_000))
    made.submit("a", spec(terms=Terms(delay_ms=10**5)))
    for _ in range(40):
        made.submit("a", spec(value="x" * 100_000, terms=Terms(delay_ms=10**6)))
    made.run()
    gc.collect()
    left = [each for each in gc.get_objects() if type(each) is Task and each.state == LEFT]
    assert sum(len(task.input) for task in left) <= 500_000


def test_a_redrive_of_all_pages_in_a_bounded_number_of_bytes_in_one_step(monkeypatch):
    monkeypatch.setattr("protocols.tasks.rows.led_partitions.LOADED_BYTES", 100_000)
    made = founded(failing(), parameters=little_memory())
    made.submit("w", *[spec(value="x" * 100_000, retries=1)] * 4)
    made.submit("w", *[spec(value="x" * 100_000, retries=1)] * 4)
    made.run_until(lambda: not made["a"].tasks.kept_undecided)
    made.run(3 * SECOND_NS)
    store, most = made["a"].tasks._store, [0]  # noqa: SLF001
    add = store.add
    store.add = lambda task: (add(task), most.append(len(store.tasks)))
    redrive(made)
    assert max(most) <= 3, "one is loaded at a time, while two earlier ones run or are queued"


def test_waking_one_child_of_a_large_family_is_not_quadratic(monkeypatch):
    count = 100
    made = founded(hanging, parameters=little_memory())
    flow = Attempt(made, *made.submit("w", spec("flow")))
    delays = [10**6] * (count - 1) + [3000]
    calls = [spec(place=str(at), terms=Terms(delay_ms=ms)) for at, ms in enumerate(delays, 1)]
    children = made.answer("w", flow.peer.call(flow.job, *calls)).tasks
    flow.end(AWAY, ["1"])
    for _ in range(2):
        suspended(made, timed("1", "receive", 0, "never"))
    made.run(1500 * MILLISECOND_NS)
    assert is_paged_out(made, flow.task)
    made.submit("w", *[spec(terms=Terms(delay_ms=10**9))] * 2)
    looks, is_idle = [], families._is_idle  # noqa: SLF001
    monkeypatch.setattr(families, "_is_idle", lambda *all_: looks.append(1) or is_idle(*all_))
    made.run_until(lambda: made.starts(children[-1]) > 0)
    assert len(looks) < 10 * count


def test_a_family_is_found_whole_if_one_row_cannot_name_all_members(monkeypatch):
    monkeypatch.setattr("protocols.tasks.paging.entries.OTHERS_LIMIT", 2)
    made = founded(hanging, parameters=little_memory())
    flow = Attempt(made, *made.submit("w", spec("flow")))
    children = [made.answer("w", flow.call(place)).tasks[0] for place in "123456"]
    for child in children:
        Attempt(made, child).end()
    flow.end()
    made.run(3 * SECOND_NS)
    assert in_memory(made) == 0
    made["a"].tasks._leader.partitions.page_in(children[3], 0, made.clock())  # noqa: SLF001
    assert in_memory(made) == 7


def test_a_repeated_result_is_not_acknowledged_before_the_paged_out_end_is_committed():
    made = founded(echo(SECOND_NS), parameters=little_memory())
    made.run(10 * SECOND_NS)  # By now the leader is sure that no task has moved to another one.
    tasks = made.submit("w", spec(), spec(), spec())
    made.running(tasks[-1])
    made.stall_disks()
    sent = []
    made.drop = lambda sender, to, message: sent.append(message)
    made.run(4 * SECOND_NS)
    assert any(is_paged_out(made, task) for task in tasks)
    assert sum(isinstance(each, Results) for each in sent) > 1
    assert not any(isinstance(each, ResultsAck) for each in sent)
    made.release_disks()
    assert [made.result(task) for task in tasks] == [("done", 1)] * 3


def test_an_awaited_call_ends_for_its_client_if_it_is_paged_before_its_leader_is_deposed():
    made = founded(echo(SECOND_NS), parameters=little_memory())
    (task,) = made.submit("a", spec(key=made.drawn_key("a")), is_awaited=True)
    made.run(SECOND_NS // 2)
    made.stall_disks()
    made.run_until(lambda: not in_memory(made))
    made.isolate("a")
    while made["a"].leads:
        if not in_memory(made):
            made.send("a", commands.CancelTasks, task)  # This only pages it in, as it has ended.
        made.run(MILLISECOND_NS)
    assert task not in made["a"].settled
    made.release_disks()
    made.heal()
    made.run(20 * SECOND_NS)
    assert made["a"].settled[task].state == "done"
