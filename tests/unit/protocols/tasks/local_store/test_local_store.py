"""Work that is accepted while no partition is reachable, and its import into its partition."""

import msgspec
import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, events
from protocols.tasks.ids import LOCAL
from protocols.tasks.messages import AWAY, RECEIVE, SLEEP, CancelJobs, ImportChunk, ImportProgress
from protocols.tasks.records import Frozen, SnapshotsRecorded
from protocols.tasks.state import commit_outbox
from protocols.wire import encode
from tests.support.protocols.members import down
from tests.support.tasks.attempt import Attempt, answer_the_question, questions
from tests.support.tasks.cut_off_peers import cut_off, imported
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import ask, note, timed
from tests.support.tasks.mesh import echo, failing, first, hanging, id_of, raw, spec


def heal_and_probe(made):
    """Heal the mesh, and wait until the answer to the empty import is on its way to `c`."""
    made.heal()
    made.run_until(lambda: any(isinstance(sent[2], ImportProgress) for sent in made.sent))


def checkpoint(peer):
    return [msgspec.msgpack.encode(record) for record in peer.tasks.snapshot()]


def test_a_task_without_a_key_is_accepted_on_one_disk_and_runs():
    made = cut_off()
    answer = made.answer("c", made.offer("c", spec(value=3)))
    (task,) = answer.tasks
    made.run(SECOND_NS)
    assert (answer.copies, made["c"].view(task).partition) == (1, LOCAL)
    assert made["c"].settled[task].value == raw(3)


def test_a_drawn_key_is_refused_as_unavailable_and_then_accepted_as_local():
    made = cut_off()
    refused = spec(key=made.drawn_key("c"))
    assert made.answer("c", made.offer("c", refused)).kind == "Unavailable"
    given = spec(key=made.drawn_key("c", is_local=True), value=3)
    answer = made.answer("c", made.offer("c", given, is_local=True))
    assert (answer.tasks, answer.copies) == ((id_of(given.key),), 1)
    assert imported(made, id_of(given.key)).copies >= 2
    assert made.result(id_of(given.key)) == ("done", 3)
    assert made.starts(id_of(refused.key)) == 0


@pytest.mark.parametrize("is_imported", [False, True])
def test_a_local_submission_that_is_repeated_is_the_same_task(is_imported):
    made = cut_off(echo(5 * SECOND_NS))
    given = spec(key=made.drawn_key("c", is_local=True), value=3)
    (task,) = made.submit("c", given, is_local=True)
    if is_imported:
        imported(made, task)
        made.isolate("c", is_noticed=False)
    made.offer("c", given, is_local=True, again=True)
    made.run(SECOND_NS)
    made.heal()
    made.run(30 * SECOND_NS)
    assert made["c"].settled[task].value == raw(3)
    assert made.starts(task) == 1


@pytest.mark.parametrize(("run", "state"), [(echo(), "done"), (failing(), "dead")])
def test_a_task_that_has_ended_is_imported_with_its_result(run, state):
    made = cut_off(run)
    (task,) = made.submit("c", spec(value=3))
    made.run(5 * SECOND_NS)
    before = made["c"].view(task)
    after = imported(made, task)
    assert (after.state, after.value, after.history) == (state, before.value, before.history)


def test_a_running_attempt_goes_on_through_the_import():
    made = cut_off(echo(10 * SECOND_NS))
    (task,) = made.submit("c", spec(value=3))
    made.running(task)
    assert imported(made, task).state == "running"
    made.run(11 * SECOND_NS)
    assert made["c"].settled[task].value == raw(3), "whoever submitted it is told"
    assert made.starts(task) == 1


def test_a_run_is_imported_whole_with_its_children_steps_and_questions():
    made = cut_off(hanging, partitions=4)
    (task,) = made.submit("c", spec("flow"))
    flow = Attempt(made, task)
    flow.begin(note("1", "seen"))
    flow.call("2")
    flow.begin(ask("3"))
    flow.end(AWAY, ["3"])
    before, asked = made["c"].view(task), questions(made, "c").questions
    after = imported(made, task)
    assert (after.state, after.steps, after.children) == ("waiting", before.steps, before.children)
    assert questions(made, "b").questions == asked
    Attempt(made, before.children[0]).end(value=8)
    answer_the_question(made, "b", "yes")
    values = {place: step.value for place, step in Attempt(made, task).history().items()}
    assert values == {"1": raw("seen"), "2": raw(8), "3": raw("yes")}


def test_many_tasks_are_imported_and_none_stays_in_the_journal():
    made = cut_off(partitions=4)
    made.auction_is_open = False
    tasks = made.submit("c", *[spec(value=value) for value in range(600)])
    made.heal()
    made.run_until(lambda: not made["c"].tasks.undecided and not made["c"].tasks.importing)
    assert not any(task.encode() in record for record in checkpoint(made["c"]) for task in tasks)
    made.crash("c")
    made.start("c")
    assert made["c"].tasks.kept_undecided == 0
    assert sorted(view.task for view in made.listed("b", limit=1000).views) == sorted(tasks)


@pytest.mark.parametrize("victim", "ac")
@pytest.mark.parametrize("delay_ms", [0, 1, 2, 3, 4, 5, 6, 8])
def test_an_import_that_a_crash_interrupts_is_repeated(victim, delay_ms):
    made = cut_off()
    made.auction_is_open = False
    (task,) = made.submit("c", spec(value=3))
    made.heal()
    made.run_until(lambda: made["c"].tasks.importing and made["c"].tasks.undecided == 0)
    made.run(delay_ms * MILLISECOND_NS)
    if delay_ms % 2:
        made[victim].records = checkpoint(made[victim])
    made.crash(victim)
    made.start(victim)
    made.auction_is_open = True
    assert made.result(task) == ("done", 3)
    made.run(15 * SECOND_NS)
    assert made.starts(task) == 1
    assert (made.is_recorded(task), made["c"].tasks.importing) == (True, 0)


def test_a_task_whose_import_is_in_doubt_does_not_run_locally():
    made = cut_off()
    made.auction_is_open = False
    (task,) = made.submit("c", spec(value=3))
    made.heal()
    made.run_until(lambda: made.is_recorded(task))
    made.isolate("c")
    made.auction_is_open = True
    made.run(20 * SECOND_NS)
    assert made.starts(task) == 0
    told = made.look_up("c", task)
    assert told.view is not None or told.unavailable
    made.heal()
    assert made.result(task) == ("done", 3)
    assert made.starts(task) == 1


def test_a_repeated_import_does_not_undo_what_the_partition_has_done_since():
    made = cut_off()
    made.auction_is_open = False
    (task,) = made.submit("c", spec(value=3))
    made.heal()
    made.run_until(lambda: made.is_recorded(task))
    made.crash("c")
    assert made.cancel("b", task).state == "cancelled"
    made.auction_is_open = True
    made.start("c")
    made.run(15 * SECOND_NS)
    assert made.result(task)[0] == "cancelled"
    assert (made.starts(task), made["c"].tasks.importing) == (0, 0)


def test_a_journal_from_before_the_import_does_not_replace_the_result():
    made = cut_off()
    made.auction_is_open = False
    (task,) = made.submit("c", spec(value=3))
    older = list(made["c"].records)
    imported(made, task)
    assert made.cancel("b", task).state == "cancelled"
    made.crash("c")
    made["c"].records = older
    made.start("c")
    made.run(15 * SECOND_NS)
    assert [made.look_up(name, task).view.state for name in "abc"] == ["cancelled"] * 3
    assert made["c"].tasks.kept_undecided == 0


def test_a_cancellation_during_the_import_takes_effect():
    made = cut_off(hanging)
    (task,) = made.submit("c", spec())
    attempt = Attempt(made, task)
    made.stall_disks()
    made.heal()
    made.run_until(lambda: made.is_recorded(task))
    request = made.send("c", commands.CancelTasks, task)
    made.run(100 * MILLISECOND_NS)
    made.release_disks()
    assert made.answer("c", request, events.CancelAnswered).state == "cancelled"
    made.run_until(lambda: not attempt.is_running)
    assert made.view(task).state == "cancelled"


def test_a_result_that_arrives_during_the_import_counts():
    made = cut_off(hanging)
    (task,) = made.submit("c", spec())
    attempt = Attempt(made, task)
    made.stall_disks()
    made.heal()
    made.run_until(lambda: made.is_recorded(task))
    attempt.end(value=7)
    made.release_disks()
    assert made.result(task) == ("done", 7)
    assert made.starts(task) == 1


def test_a_task_in_the_local_store_of_a_lost_peer_is_not_called_unknown():
    made = cut_off(hanging)
    (task,) = made.submit("c", spec())
    told = made.look_up("b", task)
    assert (told.view, bool(told.unavailable)) == (None, True)


def test_a_keyed_child_of_a_local_run_waits_for_the_partition_of_its_key():
    made = founded(hanging, workers="cw")
    made.isolate("c")
    made.run(SECOND_NS)
    (shared,) = made.submit("a", spec(key="k"))
    (task,) = made.submit("c", spec("flow"))
    flow = Attempt(made, task)
    called = flow.call("1", key="k")
    made.run(5 * SECOND_NS)
    made.heal()
    Attempt(made, shared).end(value=9)
    assert flow.result(called) == 9
    assert made.starts(shared) == 1


def test_an_import_of_many_chunks_goes_on_after_a_lost_chunk_and_a_new_leader(monkeypatch):
    monkeypatch.setattr("protocols.tasks.local_store.imports.IMPORT_CHUNK_BYTES", 100)
    made = cut_off()
    (task,) = made.submit("c", spec(value="x" * 5000))
    made.run(SECOND_NS)
    heal_and_probe(made)
    made.run_until(lambda: made["c"].tasks.view(task) is None)
    made.drop = first(1, ImportProgress)
    made.run_until(lambda: sum(isinstance(sent[2], ImportChunk) for sent in made.sent) > 10)
    made.lead("b")
    made.run_until(lambda: not made["c"].tasks.importing)
    view = made.view(task)
    assert (view.leader, view.value) == (made["b"].id, raw("x" * 5000))


@pytest.mark.parametrize(
    ("number", "is_valid"), [(-1, False), (2**62, True), (2**62 + 1, False), (2**64 - 1, False)]
)
def test_an_import_is_refused_if_an_attempt_number_is_out_of_range(number, is_valid):
    made = cut_off()
    (task,) = made.submit("c", spec())
    made.run(SECOND_NS)
    (kept,) = [
        each
        for record in made["c"].tasks.snapshot()
        if isinstance(record, SnapshotsRecorded)
        for each in record.tasks
    ]
    history = (msgspec.structs.replace(kept.history[0], number=number),)
    data = encode([Frozen(msgspec.structs.replace(kept, history=history))])
    made["a"].receive(made["c"], ImportChunk(1, 0, 0, len(data), data))
    made.run(SECOND_NS)
    assert made.is_recorded(task) == is_valid
    assert [blame.peer for blame in made.blamed] == ([] if is_valid else [made["c"].id])


def with_a_slow_import():
    """Return a mesh, a task with a question that is frozen for 300 ms more, and that question."""
    made = cut_off(hanging)
    (task,) = made.submit("c", spec("flow"))
    Attempt(made, task).begin(ask("1"))
    (question,) = questions(made, "c").questions
    heal_and_probe(made)
    made.drop = first(1, ImportChunk)
    made.run_until(lambda: made["c"].tasks.view(task) is None)
    made.run(700 * MILLISECOND_NS)
    return made, task, question


def test_a_list_has_the_tasks_that_are_being_imported():
    made, task, _ = with_a_slow_import()
    told = made.listed("b")
    assert ([view.task for view in told.views], told.unavailable) == ([task], ())


@pytest.mark.parametrize("is_named", [False, True])
def test_the_question_of_a_task_that_is_being_imported_is_found(is_named):
    made, _, question = with_a_slow_import()
    request = made.send("b", commands.ListQuestions, question=question.id if is_named else "")
    told = made.answer("b", request, events.QuestionsListed)
    assert [each.id for each in told.questions] == [question.id]


def test_a_list_names_a_partition_whose_import_does_not_end():
    made, _, _ = with_a_slow_import()
    made.drop = lambda sender, to, message: isinstance(message, ImportChunk)
    assert made.listed("b").unavailable == (0,)


def accepted_by_a_peer_that_is_cut_off():
    """Return a mesh in which only `c` knows that it is cut off, and a task of its local store."""
    made = founded(hanging)
    made.isolate("c", is_noticed=False)
    for name in "ab":
        made["c"].command(down(made[name].id))
    (task,) = made.submit("c", spec(key=made.drawn_key("c", is_local=True)), is_local=True)
    made.drop = lambda sender, to, message: isinstance(message, ImportChunk)
    return made, task


def test_a_task_is_not_unknown_if_its_peer_goes_and_returns_while_it_is_searched_for():
    made, task = accepted_by_a_peer_that_is_cut_off()
    request = made.send("b", commands.AttachTasks, (task,))
    made.run(100 * MILLISECOND_NS)
    made.isolate("c")
    made.run(3 * SECOND_NS)
    made.heal()
    assert made.answer("b", request, events.TasksAttached).unknown == ()


@pytest.mark.parametrize("delay_ms", range(0, 12, 2))
def test_a_task_is_not_unknown_if_its_peer_returns_during_a_lookup(delay_ms):
    made, task = accepted_by_a_peer_that_is_cut_off()
    made.isolate("c")
    request = made.send("b", commands.LookUpTask, task)
    made.run(delay_ms * MILLISECOND_NS)
    made.heal()
    told = made.answer("b", request, events.TaskLookedUp)
    assert told.view is not None or told.unavailable


@pytest.mark.parametrize("leader", "ac")
def test_local_work_goes_on_while_its_partition_only_seems_reachable(leader):
    made = founded(echo(8 * SECOND_NS), workers="c", founders="abc")
    made.lead(leader)
    made.isolate("c", is_noticed=False)
    given = spec(key=made.drawn_key("c", is_local=True), value=3)
    (task,) = made.submit("c", given, is_local=True)
    made.run(10 * SECOND_NS)
    assert made["c"].settled[task].value == raw(3)
    made.heal()
    made.run_until(lambda: made.is_recorded(task) and not made["c"].tasks.importing)
    assert (made.result(task), made.starts(task)) == (("done", 3), 1)


def test_local_work_goes_on_when_a_silent_leader_is_asked_again():
    made = founded(echo(8 * SECOND_NS), workers="c", founders="abd")
    made.isolate("c", is_noticed=False)
    made.run(SECOND_NS)
    answer = made.answer("c", made.offer("c", spec(value=3)))
    (task,) = answer.tasks
    made.run(10 * SECOND_NS)
    assert (answer.copies, made["c"].settled[task].value) == (1, raw(3))
    assert imported(made, task).copies >= 2


def test_a_task_that_ended_before_its_peer_restarted_is_imported_with_its_result():
    made = cut_off()
    (task,) = made.submit("c", spec(value=3))
    made.run(SECOND_NS)
    made.crash("c")
    made.start("c")
    assert imported(made, task).value == raw(3)


def test_tasks_that_wait_for_a_probe_keep_a_draining_peer_but_are_listed():
    made = cut_off()
    (task,) = made.submit("c", spec(value=3))
    made.drop = lambda sender, to, message: isinstance(message, ImportChunk)
    made.heal()
    made.run(5 * SECOND_NS)
    listed = made.listed("b")
    assert ([view.task for view in listed.views], listed.unavailable) == ([task], ())
    assert made["c"].tasks.importing == 1


def test_a_draining_peer_still_has_its_tasks_while_their_partition_has_no_leader():
    made = cut_off()
    made.submit("c", spec(value=3))
    made.run(SECOND_NS)
    assert (made["c"].tasks.undecided, made["c"].tasks.importing) == (0, 1)


def test_an_idle_peer_imports_its_tasks_when_a_silent_leader_returns_unnoticed():
    made = founded(echo(), workers="c", founders="abd")
    made.isolate("c", is_noticed=False)
    made.run(SECOND_NS)
    (task,) = made.submit("c", spec(value=3))
    made.run(100 * MILLISECOND_NS)
    made.isolated.clear()
    made.run(10 * SECOND_NS)
    assert made.is_recorded(task)


@pytest.mark.parametrize("is_local", [False, True])
def test_a_repeated_call_is_not_acknowledged_with_copies_that_a_probe_holds_back(is_local):
    made = founded(hanging)
    made.auction_is_open = False
    given = spec(key=made.drawn_key("a", is_local))
    made.submit("a", given, is_awaited=True, is_local=is_local)
    made.crash("c")
    made.pause("b")
    made.run(8 * SECOND_NS)
    request = made.offer("w", given, again=True, is_awaited=True)
    made.resume("b")
    made.run_until(lambda: made.leader() is made["a"])
    made.stall_disks("b")
    made.run(500 * MILLISECOND_NS)
    assert made.answers("w", request) == []
    made.release_disks()
    assert made.answer("w", request).copies == 2


def beside_a_stuck_commit(skill="flow", **fields):
    """Return an attempt at a local task, whose peer leads a partition that commits nothing."""
    made = founded(hanging)
    made.stall_disks()
    made.offer("a", spec(key="k"))
    given = spec(skill, key=made.drawn_key("a", is_local=True), **fields)
    (task,) = made.submit("a", given, is_local=True)
    attempt = Attempt(made, task)
    assert made["a"].view(task).partition == LOCAL
    return made, attempt


def test_a_local_workflow_reads_its_history_while_a_partition_commits_nothing():
    _, attempt = beside_a_stuck_commit()
    assert attempt.value(attempt.begin(note("1", "seen"))) == "seen"
    assert list(attempt.history()) == ["1"]


def test_a_local_workflow_hears_of_ends_and_refusals_while_a_partition_commits_nothing():
    made, attempt = beside_a_stuck_commit()
    sleep = attempt.begin(timed("1", SLEEP, 100))
    made.run(200 * MILLISECOND_NS)
    assert attempt.has_ended(sleep)
    assert attempt.has_ended(attempt.begin(note("1")))


def test_an_expired_local_task_is_stopped_while_a_partition_commits_nothing():
    made, attempt = beside_a_stuck_commit("echo", deadline_ms=100)
    made.run(200 * MILLISECOND_NS)
    assert any(isinstance(message, CancelJobs) for _, _, message in made.sent)
    assert not attempt.is_running


def test_the_steps_of_a_task_that_cannot_move_yet_end_in_their_recorded_order(monkeypatch):
    made = founded(hanging)
    (task,) = made.submit("a", spec(key=made.drawn_key("a")), is_awaited=True)
    attempt = Attempt(made, task)
    made.stall_disks()
    made.offer("a", spec(key="k"))
    monkeypatch.setattr(commit_outbox, "HELD_LIMIT", 1)
    receive = attempt.begin(timed("1", RECEIVE, 10_000, "news"))
    sleep = attempt.begin(timed("2", SLEEP, 100))
    made.send("a", commands.SendToTask, task, "id", "news", raw(1))
    made.run(150 * MILLISECOND_NS)
    assert made["a"].view(task).partition == LOCAL
    assert [each.request for each in made["w"].seen(events.StepAnswered)] == [receive, sleep]
