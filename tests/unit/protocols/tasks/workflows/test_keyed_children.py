"""A child with a key lives in its caller's partition, and its key's partition forwards to it."""

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.rows.tables import FORWARDS, forward_decoder
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import keeping
from tests.support.tasks.keyed_children import caller, mesh
from tests.support.tasks.mesh import id_of, raw, spec


@pytest.fixture(params=["aaa", "abc", "aba"])
def leaders(request):
    """The leaders of the partitions 0 and 1, which hold the callers, and of 2, the key's."""
    return request.param


def test_a_keyed_child_lives_with_its_caller_and_is_found_by_its_id(leaders):
    made, key = mesh(leaders)
    flow = caller(made, 0)
    called = flow.call("1", key=key)
    child = Attempt(made, id_of(key))
    assert forward_decoder.decode(made.rows(2)[FORWARDS + child.task.encode()]).partition == 0
    for name in made.peers:
        view = made.look_up(name, child.task).view
        assert (view.partition, view.parent) == (0, flow.task)
    child.end(value=9)
    assert flow.result(called) == 9


def test_a_keyed_child_does_not_start_before_its_key_is_claimed():
    made, key = mesh("abc")
    flow = caller(made, 0)
    made.drop = lambda sender, to, message: (
        "c" in (sender.name, to.name) and type(message).__module__.startswith("protocols.tasks")
    )
    flow.call("1", key=key)
    made.run(3 * SECOND_NS)
    assert made.starts(id_of(key)) == 0
    made.drop = lambda sender, to, message: False
    made.running(id_of(key))


@pytest.mark.parametrize("skill", ["flow", "plain"])
def test_callers_in_two_partitions_share_one_child(leaders, skill):
    made, key = mesh(leaders)
    flows = [caller(made, partition, skill) for partition in (0, 1)]
    calls = [flow.call("1", key=key) for flow in flows]
    Attempt(made, id_of(key)).end(value=9)
    assert [flow.result(each) for flow, each in zip(flows, calls, strict=True)] == [9, 9]
    late = caller(made, 1)
    assert late.result(late.call("1", key=key)) == 9
    assert made.starts(id_of(key)) == 1


@pytest.mark.parametrize("seed", range(3))
def test_callers_that_claim_a_key_at_the_same_moment_share_one_child(leaders, seed):
    made, key = mesh(leaders, seed=seed)
    flows = [caller(made, partition, "plain") for partition in (0, 1)]
    requests = [flow.peer.call(flow.job, spec(key=key)) for flow in flows]
    made.offer("c", spec(key=key))
    made.run(100 * MILLISECOND_NS)
    Attempt(made, id_of(key)).end(value=9)
    made.run(SECOND_NS)
    assert [flow.result(each) for flow, each in zip(flows, requests, strict=True)] == [9, 9]
    assert made["c"].settled[id_of(key)].value == raw(9)
    assert made.starts(id_of(key)) == 1


def test_a_caller_follows_the_task_that_a_client_submitted_under_the_key(leaders):
    made, key = mesh(leaders)
    (task,) = made.submit("b", spec(key=key))
    flow = caller(made, 0)
    called = flow.call("1", key=key)
    Attempt(made, task).end(value=9)
    assert flow.result(called) == 9
    assert (made.starts(task), made.view(task).partition) == (1, 2)


def test_a_client_that_submits_the_key_of_a_child_gets_that_child(leaders):
    made, key = mesh(leaders)
    caller(made, 0).call("1", key=key)
    child = Attempt(made, id_of(key))
    assert made.submit("b", spec(key=key)) == [child.task]
    child.end(value=9)
    assert made["b"].settled[child.task].value == raw(9)
    assert made.starts(child.task) == 1


def test_a_key_with_another_input_is_a_conflict_for_callers_and_clients(leaders):
    made, key = mesh(leaders)
    caller(made, 0).call("1", 1, key=key)
    child = Attempt(made, id_of(key))
    other = caller(made, 1)
    assert made.answer("w", other.call("1", 2, key=key)).kind == "KeyConflict"
    assert made.answer("w", made.offer("w", spec(value=2, key=key))).kind == "KeyConflict"
    assert child.is_running


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_a_shared_child_stops_with_its_last_asker(leaders, order):
    made, key = mesh(leaders)
    flows = [caller(made, partition, "plain") for partition in (0, 1)]
    for flow in flows:
        flow.call("1", key=key)
    child = Attempt(made, id_of(key))
    made.cancel("w", flows[order[0]].task)
    made.run(5 * SECOND_NS)
    assert child.is_running
    made.cancel("w", flows[order[1]].task)
    made.run(5 * SECOND_NS)
    assert not child.is_running
    assert made.view(child.task).state == "cancelled"


def test_a_child_that_a_client_asked_for_outlives_its_caller(leaders):
    made, key = mesh(leaders)
    flow = caller(made, 0, "plain")
    flow.call("1", key=key)
    child = Attempt(made, id_of(key))
    made.submit("b", spec(key=key))
    made.cancel("w", flow.task)
    made.run(5 * SECOND_NS)
    assert child.is_running


def test_the_askers_of_a_shared_child_are_known_after_failovers():
    made, key = mesh("abc")
    flows = [caller(made, partition, "plain") for partition in (0, 1)]
    calls = [flow.call("1", key=key) for flow in flows]
    child = Attempt(made, id_of(key))
    for partition, name in enumerate("bca"):
        made.lead(name, partition)
    made.cancel("w", flows[0].task)
    made.run(5 * SECOND_NS)
    assert child.is_running
    child.end(value=9)
    assert flows[1].result(calls[1]) == 9


@pytest.mark.parametrize("victim", "ac")
@pytest.mark.parametrize("delay_ms", [1, 2, 4, 6, 8, 10, 12, 15])
def test_a_claim_that_a_failover_interrupts_makes_one_child(victim, delay_ms):
    made, key = mesh("abc")
    flow = caller(made, 0, "plain")
    called = flow.peer.call(flow.job, spec(key=key))
    made.run(delay_ms * MILLISECOND_NS)
    made.crash(victim)
    made.submit("b", spec(key=key))
    made.run(10 * SECOND_NS)
    Attempt(made, id_of(key)).end(value=9)
    made.run(10 * SECOND_NS)
    assert (flow.result(called), made["b"].settled[id_of(key)].value) == (9, raw(9))
    assert made.starts(id_of(key)) == 1


def test_a_forwarding_row_lasts_as_long_as_its_task_and_no_longer(leaders, monkeypatch):
    monkeypatch.setattr("protocols.tasks.workflows.key_claims.VERIFY_NS", 2 * SECOND_NS)
    age_ns = 3 * SECOND_NS
    made, key = mesh(leaders, parameters=keeping(age_ns))
    flow = caller(made, 0, "plain")
    flow.call("1", key=key)
    child = Attempt(made, id_of(key))
    made.run(3 * age_ns)
    assert made.view(child.task).state == "running"
    child.end(value=9)
    flow.end()
    made.run_until(lambda: not made.is_recorded(child.task), 10 * age_ns)
    assert made.look_up("w", child.task).view is None
    made.submit("w", spec(key=key))
    assert Attempt(made, child.task).is_running, "the key is free again"


def test_calls_beyond_the_limit_of_claims_wait_their_turn(monkeypatch):
    monkeypatch.setattr("protocols.tasks.workflows.key_claims.CLAIMS_LIMIT", 1)
    made, _ = mesh("abc")
    flow, keys = caller(made, 0, "plain"), [made.key_in(2) for _ in range(3)]
    for key in keys:
        flow.peer.call(flow.job, spec(key=key))
    for key in keys:
        made.running(id_of(key))
