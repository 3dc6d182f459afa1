"""Orders of events in which the promises of task replication are easy to break."""

import gc

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, events, messages
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.state.task import Task
from tests.support.protocols.members import down
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded, keeping
from tests.support.tasks.mesh import echo, hanging, id_of, raw, spec


def lose(made, *kinds):
    """Lose all messages of these kinds between peers, and no others."""
    made.drop = lambda sender, to, message: isinstance(message, kinds)


def sent(made, kind):
    return [message for _, _, message in made.sent if isinstance(message, kind)]


def attach(made, name, task):
    return made.answer(name, made.send(name, commands.AttachTasks, (task,)), events.TasksAttached)


# The fast path.


def test_lost_calls_without_keys_are_submitted_again_together_under_their_ids():
    made = founded(echo(50 * MILLISECOND_NS))
    tasks = made.submit("w", *[spec(value=value) for value in range(3)], is_awaited=True)
    made.sent.clear()
    made.crash("a")
    made.run(10 * SECOND_NS)
    assert [made["w"].settled[task].value for task in tasks] == [raw(0), raw(1), raw(2)]
    assert len(sent(made, messages.SubmitBatch)) == 1


def test_the_end_of_a_local_child_does_not_overtake_its_acceptance():
    made = founded(lambda peer, job: echo(MILLISECOND_NS)(peer, job) if job.parent else None)
    (task,) = made.submit("a", spec("plain", key=made.drawn_key("a")), is_awaited=True)
    parent = Attempt(made, task)
    made.stall_disks()
    made.offer("a", spec(key=made.key_in(0)))
    made.run(5 * MILLISECOND_NS)
    called = parent.call("1", 7)
    (child,) = made["w"].children(called)
    assert made["w"].settled[child].value == raw(7)


# Finding a task.


def test_a_task_that_is_frozen_at_the_peer_that_attaches_is_not_unknown():
    made = founded(hanging)
    # The empty import that comes first is one byte long.
    made.drop = lambda _, to, sent: isinstance(sent, messages.ImportChunk) and sent.size > 1
    (task,) = made.submit("b", spec(key=made.drawn_key("b", is_local=True)), is_local=True)
    made.crash("b")
    made.start("b")
    made.elect()
    made.run_until(lambda: made["b"].tasks.view(task) is None)
    assert made["b"].tasks.importing
    assert not attach(made, "b", task).unknown
    lose(made)
    made.run_until(lambda: not made["b"].tasks.importing)
    Attempt(made, task).end(value=9)
    assert made["b"].settled[task].value == raw(9)


def test_a_task_is_not_unknown_while_its_keeper_has_not_answered():
    made = founded()
    task = id_of(made.drawn_key("w"))
    made.pause("w", is_noticed=False)
    assert not attach(made, "b", task).unknown
    made["b"].command(down(made["w"].id))
    made.run(3 * SECOND_NS)
    assert made["b"].settled[task].error_kind == "LostTrack"


def test_nobody_waits_for_the_local_store_of_a_revoked_peer():
    made = founded()
    task = id_of(made.drawn_key("w", is_local=True))
    made.crash("w")
    assert made.look_up("b", task).unavailable
    made["b"].command(down(made["w"].id, "revoked"))
    assert not made.look_up("b", task).unavailable
    assert attach(made, "b", task).unknown == (task,)


def test_a_late_answer_about_a_local_store_does_not_deny_a_leadership():
    made = founded()
    made.crash("a")
    lose(made, messages.Redirect)
    made.send("w", commands.LookUpTask, id_of("absent"))
    made.elect()
    leader = made.leader()
    late = [m for by, _, m in made.sent if by == leader.name and isinstance(m, messages.Redirect)]
    made["w"].receive(leader, late[0])
    request = made.offer("w", spec(key=made.key_in(0)))
    made.run(SECOND_NS)
    assert made.answers("w", request, events.ChildrenAccepted)


# Failover.


def test_a_cancel_that_was_lost_with_its_leader_still_stops_the_handler():
    made = founded(hanging)
    (task,) = made.submit("b", spec(key=made.key_in(0)))
    attempt = Attempt(made, task)
    lose(made, messages.CancelJobs)
    assert made.cancel("b", task).state == "cancelled"
    made.crash("a")
    lose(made)
    made.run(10 * SECOND_NS)
    assert not attempt.is_running


def test_a_worker_that_was_away_during_a_failover_reports_to_the_new_leader():
    made = founded(hanging)
    (task,) = made.submit("b", spec("flow", key=made.key_in(0)))
    attempt = Attempt(made, task)
    made.crash("a")
    made.isolate("w")
    made.elect()
    request = attempt.call("1")
    made.run(10 * SECOND_NS)
    made.heal()
    assert made.answer("w", request).kind == "Superseded"


def test_a_run_that_its_old_leader_disowns_before_a_slow_adoption_is_run_again():
    # The new leader still expects the attempt, as one does that has taken long to load its tasks.
    made = founded(hanging, parameters=TaskParameters(silent_beats=30))
    (task,) = made.submit("b", spec("flow", key=made.key_in(0)))
    attempt = Attempt(made, task)
    lose(made, messages.Adopt)
    made.lead("b", 0)
    refusal = made.answer(attempt.peer.name, attempt.call("1"))
    assert refusal.kind == "Superseded"
    lose(made)
    made.run(SECOND_NS)
    attempt.end("rejected", error_kind="Refused", error_message=refusal.message)
    made.run(10 * SECOND_NS)
    assert task not in made["b"].settled
    assert Attempt(made, task).job.attempt == 2


def test_a_worker_holds_no_more_for_a_new_leader_than_a_heartbeat_can_name(monkeypatch):
    monkeypatch.setattr("protocols.tasks.worker.worker.JOBS_PER_LEADER_LIMIT", 2)
    made = founded(echo(2 * SECOND_NS), partitions=2)
    made.lead("b", 1)
    tasks = made.submit("c", *[spec(key=made.key_in(each)) for each in (0, 0, 1, 1)])
    made.run_until(lambda: len(made["w"].running) == 4)
    made.lead("a", 1)
    assert [made.result(task) for task in tasks] == [("done", 1)] * 4
    assert max(len(beat.running) for beat in sent(made, messages.Beat)) == 2


def test_a_peer_that_is_cut_off_lets_go_of_the_tasks_that_it_has_forgotten():
    made = founded(parameters=TaskParameters(settled_tasks=2))
    made.isolate("w")
    made.run(3 * SECOND_NS)
    tasks = set()
    for _ in range(30):
        tasks.update(made.submit("w", spec()))
        made.run(50 * MILLISECOND_NS)
    gc.collect()
    assert sum(type(each) is Task and each.id in tasks for each in gc.get_objects()) < 10


# Claims on keys.


def callers(*partitions):
    """Return a mesh in which each founder leads a partition, a key of the last, and workflows."""
    made = founded(hanging, partitions=3)
    made.lead("b", 1)
    made.lead("c", 2)
    tasks = made.submit("w", *[spec("flow", key=made.key_in(each)) for each in partitions])
    return made, made.key_in(2), [Attempt(made, task) for task in tasks]


def test_two_inputs_for_a_shared_key_in_one_request_are_a_conflict():
    made, key, (flow,) = callers(0)
    made.submit("w", spec(value=1, key=key))
    calls = [spec(value=value, key=key, place=str(value)) for value in (1, 2)]
    assert made.answer("w", flow.peer.call(flow.job, *calls)).kind == "KeyConflict"


def test_a_refused_call_does_not_block_its_key():
    made, key, (flow,) = callers(0)
    request = flow.peer.call(flow.job, spec("absent", key=key, place="1"))
    assert made.answer("w", request).kind == "UnknownSkill"
    assert made.submit("w", spec(key=key)) == [id_of(key)]


def test_a_partition_does_not_use_its_own_id_after_another_has_claimed_it():
    made, key, (former, other, own) = callers(0, 1, 2)
    made.answer("w", former.peer.call(former.job, spec("absent", key=key, place="1")))
    lose(made, messages.ClaimsUnused)
    first = own.call("1", key=key)
    # The row goes, and the grant to the id's own partition waits for that commit.
    made.stall_disks("ab")
    made["c"].receive(made["a"], sent(made, messages.ClaimsUnused)[-1])
    made.run(600 * MILLISECOND_NS)
    second = other.call("1", key=key)
    made.release_disks()
    lose(made)
    made.run(SECOND_NS)
    assert made.starts(id_of(key)) == 1
    Attempt(made, id_of(key)).end(value=9)
    assert (own.result(first), other.result(second)) == (9, 9)


# Slow disks, and time.


@pytest.mark.parametrize("timeout_ms", [0, 500])
def test_an_attempt_is_not_given_up_while_it_waits_for_its_commit(timeout_ms):
    made = founded()
    made.auction_is_open = False
    (task,) = made.submit("b", spec(value=3, timeout_ms=timeout_ms, retries=0))
    made.stall_disks()
    made.auction_is_open = True
    made.run(8 * SECOND_NS)
    made.release_disks()
    assert made.result(task) == ("done", 3)
    assert [attempt.status for attempt in made.view(task).history] == ["ok"]


def test_an_idle_leader_forgets_ended_tasks_at_their_age():
    made = founded(parameters=keeping(20 * SECOND_NS))
    (task,) = made.submit("b", spec())
    made.run(19 * SECOND_NS)
    assert made.is_recorded(task)
    made.run(4 * SECOND_NS)
    assert not made.is_recorded(task)


def test_a_call_is_not_said_to_be_replicated_before_it_is():
    made = founded(hanging)
    given = spec(key=made.drawn_key("a"))
    made.submit("a", given, is_awaited=True)
    made.stall_disks()
    made["a"].command(commands.Drain())
    request = made.offer("w", given, again=True, is_awaited=True)
    made.run(SECOND_NS)
    assert not made.answers("w", request)
