"""A peer whose journal may be an older copy lets the partitions decide which of its runs go on."""

import pytest

from mesh.core.records import encode_entries
from mesh.core.waiting_skills import declaration_written
from protocols.machine import SECOND_NS, Now
from protocols.partitions.commands import Recover, RetireReplicas
from protocols.signals import MembersRemembered
from protocols.tasks.commands import FreezeLocalStore
from protocols.tasks.events import WaitingDeclared
from protocols.tasks.local_store import imports
from protocols.tasks.messages import AWAY, ImportChunk
from tests.support.core.lone_core import LoneCore
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.cut_off_peers import cut_off, imported
from tests.support.tasks.interrupted_calls import fail_over, with_call
from tests.support.tasks.mesh import echo, hanging, raw, skill, spec

WORK_NS = 10 * SECOND_NS


def restart_alone(made, journal, is_copy=True):
    made.isolate("c")
    made.crash("c")
    made["c"].records = journal
    made.start("c", is_copy=is_copy)
    made.isolate("c")
    made.run(3 * WORK_NS)


@pytest.mark.parametrize("state", ["done", "cancelled"])
@pytest.mark.parametrize("restarts_again", [False, True])
def test_a_task_that_has_ended_since_the_copy_was_made_does_not_run_again(state, restarts_again):
    made = cut_off(echo(WORK_NS))
    (task,) = made.submit("c", spec(value=3))
    made.running(task)
    copy = list(made["c"].records)
    imported(made, task)
    if state == "cancelled":
        made.cancel("b", task)
    made.run(2 * WORK_NS)
    restart_alone(made, copy)
    if restarts_again:
        restart_alone(made, made["c"].records, is_copy=False)
    assert made.look_up("c", task).unavailable
    assert (imported(made, task).state, made.starts(task)) == (state, 1)


def test_a_task_that_only_the_copy_has_goes_on_in_its_partition_and_new_work_does_not_wait():
    made = cut_off(echo(WORK_NS))
    (old,) = made.submit("c", spec(value=3))
    restart_alone(made, made["c"].records)
    (new,) = made.submit("c", spec(value=4))
    made.run(2 * WORK_NS)
    assert made["c"].settled[new].value == raw(4)
    assert old not in made["c"].settled
    imported(made, old)
    assert made.result(old) == ("done", 3)


@pytest.mark.parametrize("limit", ["BATCH_TASKS", "BATCH_BYTES"])
def test_a_backlog_is_imported_in_batches_of_whole_runs(monkeypatch, limit):
    monkeypatch.setattr(imports, limit, 1)
    made = cut_off(hanging)
    runs = made.submit("c", spec("flow"), spec("flow"))
    for run in runs:
        flow = Attempt(made, run)
        flow.call("1")
        flow.end(AWAY, ["1"])
    children = [made["c"].view(run).children for run in runs]
    restart_alone(made, made["c"].records)
    assert [imported(made, run).children for run in runs] == children
    chunks = {sent[2].data for sent in made.sent if isinstance(sent[2], ImportChunk)}
    assert max(sum(run.encode() in chunk for run in runs) for chunk in chunks) == 1


def test_a_list_has_the_frozen_tasks_of_a_peer_that_knows_no_partition_yet():
    made = cut_off(hanging)
    tasks = made.submit("c", spec())
    restart_alone(made, made["c"].records)
    assert made.listed("c").unavailable == (0,)
    assert made.listed("c", states=("no such state",)).unavailable == ()
    made.heal()
    assert [view.task for view in made.listed("b").views] == tasks


def test_no_task_expires_while_the_core_restores_the_skills_that_wait_for_workers():
    made = cut_off(hanging)
    (task,) = made.submit("c", spec(deadline_ms=20_000))
    journal = [encode_entries((("tasks", record),)) for record in made["c"].tasks.snapshot()]
    before = LoneCore(1)
    before.core.restore([], before.now)
    before.core.submit(declaration_written(WaitingDeclared("other", skill("other"))), before.now)
    for record in before.core.take_records():
        before.core.recorded(record.number)
    core, later = LoneCore(1).core, Now(SECOND_NS, made.clock().wall_ns + 60 * SECOND_NS)
    core.restore([*before.core.snapshot(), *journal], later)
    core.submit(FreezeLocalStore(), later)
    assert (core.tasks.view(task), core.tasks.importing) == (None, 1)


@pytest.mark.parametrize("state", ["done", "cancelled"])
@pytest.mark.parametrize("recovered_at", "ab")
def test_a_voter_that_was_moved_does_not_undo_what_its_learner_did(state, recovered_at):
    made, given, task = with_call("ab", "a")
    made.crash("a")
    fail_over(made, given, "a", "b")
    if state == "cancelled":
        made.cancel("b", task)
    made.run(4 * WORK_NS)
    starts = made.starts(task)
    made.start("a", is_copy=True)
    for peer, command in ((made["a"], RetireReplicas()), (made[recovered_at], Recover(0))):
        made.command_partitions(peer, command)
        made.run(4 * WORK_NS)
    assert (made.view(task).state, made.starts(task)) == (state, starts)


@pytest.mark.parametrize("state", ["done", "cancelled"])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_voter_that_was_moved_does_not_undo_what_a_late_learner_did(state, restarts):
    made, given, task = with_call("ab", "a")
    made.crash("a")
    fail_over(made, given, "a", "b")
    if state == "cancelled":
        made.cancel("b", task)
    made.run(4 * WORK_NS)
    seen = made["b"].tasks.view(task)
    made.crash("b")
    made.start("a", is_copy=True).command(MembersRemembered(((made["b"].id, "b"),)))
    for command in (RetireReplicas(), Recover(0)):
        made.command_partitions(made["a"], command)
        made.run(4 * WORK_NS)
    if restarts:
        made.crash("a")
        made.start("a")
    assert made["a"].tasks.view(task).state == "done"  # It does not wait for its learner.
    made.start("b")
    made.run(4 * WORK_NS)
    assert (made.view(task).state, made.view(task).history) == (state, seen.history)
