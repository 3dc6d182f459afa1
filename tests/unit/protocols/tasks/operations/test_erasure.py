"""An ended run is erased with its descendants, wherever it is kept, and nothing else is."""

import json

import pytest
from msgspec.structs import replace

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.ids import LOCAL
from protocols.tasks.messages import ANEW, EraseWanted, RunAnswer, TasksErased
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.rows import index, tombstones
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.erasing import child_of, erase, known, plan
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import note
from tests.support.tasks.mesh import hanging, id_of, raw, skill, spec
from tests.support.tasks.paged import is_paged_out, little_memory
from tests.support.tasks.run_requests import answered, send, told

BRIEFLY = {"least_age_ns": SECOND_NS}
TOMBSTONES = (tombstones.BY_HASH, tombstones.BY_TIME)


@pytest.fixture(params=[TaskParameters, little_memory], ids=["resident", "paged out"])
def parameters(request):
    return request.param(**BRIEFLY)


def ended_run(made):
    """Return a run with a step, a grandchild, and a child that no step refers to any more."""
    flow = Attempt(made, *made.submit("w", spec("flow", "private" * 200, tags=(("a", "b"),))))
    child_of(made, flow, "1", "private").end(value="private")
    flow.end(ANEW, "private")
    flow = Attempt(made, flow.task)
    flow.begin(note("1", "private"))
    child = child_of(made, flow, "2", "private")
    for attempt in (child_of(made, child, "1", "private"), child, flow):
        attempt.end(value="private")
    made.run(3 * SECOND_NS)
    return flow.task


def test_no_row_of_a_run_or_its_descendants_is_left(parameters):
    made = founded(hanging, parameters=parameters)
    task = ended_run(made)
    assert is_paged_out(made, task) == (parameters.resident_tasks == 1)
    assert plan(made, task).erased.tasks == len(known(made)) == 4
    made.run(3 * SECOND_NS)
    assert erase(made, task).erased.tasks == 4
    left = {key for key in made.rows() if not key.startswith(TOMBSTONES)}
    assert left <= {index.RESIDENT, b"j/0"}
    assert not made.is_recorded(task)
    made.crash("a")
    made.elect()
    assert (known(made), made.look_up("w", task).view) == (set(), None)


def test_an_erasure_is_acknowledged_only_once_it_is_committed():
    made = founded(hanging)
    task = ended_run(made)
    wanted = EraseWanted(0, task, plan(made, task).erased.accepted_wall_ns)
    made.stall_disks()
    request = send(made, wanted, "w")
    made.run(SECOND_NS)
    assert not told(made, request, "w")
    made.release_disks()
    made.run_until(lambda: told(made, request, "w"))
    assert told(made, request, "w")[0].answer.erased.tasks == 4


def test_a_call_in_a_local_store_stays_erased_after_a_restart():
    made = founded()
    erased, other = made.submit("a", spec(), spec(), is_awaited=True)
    made.run(SECOND_NS)
    assert made.view(erased).partition == LOCAL
    assert erase(made, erased).erased.tasks == 1
    made.crash("a")
    made.start("a")
    made.elect()
    assert known(made) == {other}


def test_a_run_is_refused_while_it_or_a_descendant_has_not_ended():
    made = founded(hanging)
    flow = Attempt(made, *made.submit("w", spec("flow")))
    child = child_of(made, flow, "1")
    assert plan(made, flow.task).refusal == "NotEnded"
    flow.end()
    refused = plan(made, flow.task)
    assert (refused.refusal, f"mesh cancel {child.task}" in refused.message) == ("NotEnded", True)
    child.end()
    assert erase(made, flow.task).erased.tasks == 2


def test_a_step_of_a_run_is_not_erased_by_itself(parameters):
    made = founded(hanging, parameters=parameters)
    flow = Attempt(made, *made.submit("w", spec("flow")))
    child = child_of(made, flow, "1")
    child.end()
    flow.end()
    made.run(3 * SECOND_NS)
    refused = plan(made, child.task)
    assert (refused.refusal, flow.task in refused.message) == ("PartOfRun", True)


def sharing(parameters, partitions):
    """Return two ended runs in these partitions, and their shared child with its own child."""
    made = founded(hanging, partitions=2, parameters=parameters)
    made.lead("b", 1)
    key = made.key_in(0)
    first, second = (
        Attempt(made, *made.submit("w", spec("flow", key=made.key_in(each)))) for each in partitions
    )
    shared = child_of(made, first, "1", key=key)
    below = child_of(made, shared, "1")
    below.end()
    shared.end(value=9)
    assert second.result(second.call("1", key=key)) == 9
    first.end()
    second.end()
    made.run(3 * SECOND_NS)
    return made, [first.task, second.task], {shared.task, below.task}, id_of(key)


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("partitions", [(0, 0), (0, 1)])
def test_a_shared_child_stays_until_it_is_erased_itself(parameters, partitions, order):
    made, runs, children, shared = sharing(parameters, partitions)
    for run in runs[::order]:
        assert erase(made, run).erased.kept == (shared,)
        made.run(3 * SECOND_NS)
        made.lead("c", 0)
    assert known(made) == children
    assert erase(made, shared).erased.tasks == 2
    assert known(made) == set()


def test_a_list_of_shared_children_that_is_cut_says_so(parameters, monkeypatch):
    monkeypatch.setattr("protocols.tasks.operations.erase.BATCH_LIMIT", 1)
    made = founded(hanging, parameters=parameters)
    first, second = (Attempt(made, *made.submit("w", spec("flow"))) for _ in "12")
    for place in "12":
        child_of(made, first, place, key=place).end()
        second.call(place, key=place)
    first.end("rejected")
    told = erase(made, first.task).erased
    assert (len(told.kept), told.is_cut) == (1, True)


def test_a_run_that_has_not_ended_keeps_the_child_that_it_shares(parameters):
    made = founded(hanging, parameters=parameters)
    first, second = (Attempt(made, *made.submit("w", spec("flow"))) for _ in "12")
    shared = child_of(made, first, "1", key="k")
    shared.end(value=9)
    second.call("1", key="k")
    first.end("rejected")
    assert erase(made, first.task).erased.kept == (shared.task,)
    made.lead("b")
    assert second.history()["1"].value == raw(9)


def test_a_clients_task_that_a_run_has_joined_stays(parameters):
    made = founded(hanging, parameters=parameters)
    joined = Attempt(made, *made.submit("w", spec(key="k")))
    joined.end(value=9)
    flow = Attempt(made, *made.submit("w", spec("flow")))
    assert flow.result(flow.call("1", key="k")) == 9
    flow.end()
    assert erase(made, flow.task).erased.kept == (joined.task,)
    assert known(made) == {joined.task}


@pytest.mark.parametrize("is_drawn", [False, True])
def test_a_late_copy_of_its_submission_does_not_bring_an_erased_run_back(parameters, is_drawn):
    made = founded(parameters=replace(parameters, keys_age_ns=30 * SECOND_NS))
    submitted = spec(key=made.drawn_key("w") if is_drawn else "k")
    (task,) = made.submit("w", submitted)
    made.run(3 * SECOND_NS)
    assert erase(made, task).refusal == ""
    made.crash("a")
    made.elect()
    refused = made.answer("b", made.offer("b", spec(key="other"), submitted))
    assert (refused.kind, refused.index, "erased" in refused.message) == ("KeyConflict", 1, True)
    assert (known(made), made.starts(task)) == (set(), 1)
    made.run(30 * SECOND_NS)
    assert not [key for key in made.rows() if key.startswith(TOMBSTONES)]
    assert made.submit("w", submitted) == [task]


@pytest.mark.parametrize("home", "abw")
def test_a_late_copy_of_a_call_does_not_run_on_the_fast_path(home):
    made = founded()
    call = spec(key=made.drawn_key(home))
    (task,) = made.submit("c", call, is_awaited=True, again=True)
    made.run(3 * SECOND_NS)
    assert erase(made, task).refusal == ""
    assert made.answer(home, made.offer(home, call, is_awaited=True)).kind == "KeyConflict"
    assert (known(made), made.starts(task)) == (set(), 1)


def test_a_peer_that_was_cut_off_does_not_hand_an_erased_run_in_again():
    made = founded(workers="cw")
    submitted = spec(key=made.drawn_key("c", is_local=True))
    (task,) = made.submit("c", submitted, is_local=True)
    made.run(10 * SECOND_NS)
    assert erase(made, task).refusal == ""
    made.isolate("c")
    assert made.submit("c", submitted, is_local=True) == [task]
    made.heal()
    made.run(20 * SECOND_NS)
    assert known(made) == set()


def test_a_key_is_freed_only_when_no_worker_would_answer_with_the_erased_result():
    made = founded(parameters=TaskParameters(keys_age_ns=SECOND_NS))
    (task,) = made.submit("w", spec(value="old", key="k"))
    made.run(SECOND_NS)
    waiting = plan(made, task).erased
    assert (waiting.key, waiting.keys, erase(made, task).refusal) == ("k", 1, "Busy")
    made.run(waiting.wait_ms * MILLISECOND_NS)
    made.drop = lambda sender, to, message: isinstance(message, TasksErased)
    assert erase(made, task).refusal == ""
    made["w"].settled.clear()
    made.run(2 * SECOND_NS)
    assert made.submit("w", spec(value="new", key="k")) == [task]
    made.run(SECOND_NS)
    assert made.result(task) == ("done", "new")
    late = answered(made, EraseWanted(0, task, waiting.accepted_wall_ns), "w").answer
    assert (late.refusal, known(made)) == ("UnknownTask", {task})


def test_a_request_whose_answer_was_lost_finds_the_run_gone():
    made = founded(hanging)
    task = ended_run(made)
    wanted = EraseWanted(0, task, plan(made, task).erased.accepted_wall_ns)
    made.drop = lambda sender, to, message: isinstance(message, RunAnswer)
    event = answered(made, wanted, "w")
    assert (event.answer, event.unavailable, known(made)) == (None, "", set())


def test_no_peer_hands_out_an_erased_result_from_its_cache():
    schema = json.dumps({"x-mesh": {"cache_ms": 10**6}}).encode()
    made = founded(partitions=2, hosted=[(skill(input_schema=schema), 8)])
    made.lead("b", 1)

    def call(peer):
        (task,) = made.submit(peer, spec(), is_awaited=True)
        made.run(SECOND_NS)
        return made.view(task)

    first, second = call("a"), call("b")
    assert (second.is_cached, second.leader != first.leader) == (True, True)
    erase(made, first.task)
    made.run(SECOND_NS)
    assert not call("b").is_cached
