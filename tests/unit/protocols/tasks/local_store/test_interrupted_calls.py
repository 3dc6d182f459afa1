"""A peer that returns does not go on with the calls that their clients have taken elsewhere."""

import pytest
from msgspec.structs import replace

from protocols.machine import SECOND_NS
from protocols.tasks.commands import CancelTasks, EmptyLocalStore, SendToTask
from protocols.tasks.events import CancelAnswered
from protocols.tasks.local_store.interrupted import HOLD_NS
from protocols.tasks.messages import ImportChunk
from protocols.tasks.records import Frozen, SnapshotsRecorded
from protocols.wire import encode
from tests.support.protocols.members import down
from tests.support.tasks.founded_mesh import HOSTED, founded, keeping
from tests.support.tasks.interrupted_calls import WORK_NS, fail_over, with_call
from tests.support.tasks.mesh import echo, raw, spec

LOSSES = [("ab", "a", "b"), ("ab", "b", "a"), ("abc", "a", "b")]


def restart(made, name):
    made.start(name, *HOSTED, run=echo(WORK_NS))


def ends(made, task):
    views = [made.look_up(name, task).view for name in made.peers]
    return {(view.state, view.accepted_wall_ns) for view in views}


@pytest.mark.parametrize(("founders", "home", "other"), LOSSES)
@pytest.mark.parametrize("state", ["done", "cancelled"])
@pytest.mark.parametrize("both_restart", [False, True])
def test_a_call_that_ended_elsewhere_does_not_run_again(founders, home, other, state, both_restart):
    made, given, task = with_call(founders, home)
    made.crash(home)
    fail_over(made, given, home, other)
    if state == "cancelled":
        made.cancel(other, task)
    made.run(2 * WORK_NS)
    accepted = made.look_up(other, task).view.accepted_wall_ns
    if both_restart:
        made.crash(other)
        restart(made, other)
    starts = made.starts(task)
    restart(made, home)
    made.run(2 * WORK_NS)
    assert made.starts(task) == starts
    assert ends(made, task) == {(state, accepted)}


@pytest.mark.parametrize(("founders", "home", "other"), LOSSES)
def test_a_call_that_is_running_elsewhere_goes_on_there(founders, home, other):
    made, given, task = with_call(founders, home)
    made.crash(home)
    fail_over(made, given, home, other)
    made.running(task)
    starts = made.starts(task)
    restart(made, home)
    made.run(2 * WORK_NS)
    assert (made[other].settled[task].state, made.starts(task)) == ("done", starts)
    assert len(ends(made, task)) == 1


@pytest.mark.parametrize(("home", "other"), ["ab", "ba"])
def test_a_cancel_holds_at_a_peer_that_was_cut_off(home, other):
    made, given, task = with_call("ab", home)
    made.run_with(echo(5 * WORK_NS))
    made.isolate(home)
    fail_over(made, given, home, other)
    made.cancel(other, task)
    made.heal()
    made.run(WORK_NS)
    assert [state for state, _ in ends(made, task)] == ["cancelled"]
    assert not made[home].running
    made.run(5 * WORK_NS)
    assert made[home].settled[task].state == "cancelled"


@pytest.mark.parametrize(("founders", "home", "other"), LOSSES)
@pytest.mark.parametrize("is_alone", [False, True])
def test_a_call_whose_client_is_gone_still_runs(founders, home, other, is_alone):
    made, _, task = with_call(founders, home)
    for name in founders if is_alone else home:
        made.crash(name)
    restart(made, home)
    made.run(2 * WORK_NS)
    assert made.look_up(home if is_alone else other, task).view.state == "done"


@pytest.mark.parametrize("founders", ["a", "ab"])
def test_a_call_does_not_wait_if_its_client_is_back_or_has_no_other_peer(founders):
    made, given, task = with_call(founders, "a")
    made.crash("a")
    starts = made.starts(task)
    restart(made, "a")
    if founders == "ab":
        fail_over(made, given, "a", "a")
    made.run(HOLD_NS // 2)
    assert made.starts(task) == starts + 1


@pytest.mark.parametrize(("founders", "home", "other"), LOSSES)
def test_a_cancel_at_the_peer_that_has_just_returned_holds(founders, home, other):
    made, given, task = with_call(founders, home)
    made.crash(home)
    fail_over(made, given, home, other)
    restart(made, home)
    if (founders, home) != ("ab", "a"):
        made.elect()
    assert made.cancel(home, task).state == "cancelled"
    made.run(2 * WORK_NS)
    assert made[other].settled[task].state == "cancelled"
    assert len(ends(made, task)) == 1


@pytest.mark.parametrize(("founders", "home", "other"), LOSSES)
@pytest.mark.parametrize("state", ["cancelled", "done"])
def test_a_cancel_before_the_peer_has_heard_of_a_leader_is_true(founders, home, other, state):
    made, given, task = with_call(founders, home)
    made.crash(home)
    fail_over(made, given, home, other)
    if state == "done":
        made.run(2 * WORK_NS)
    made.isolate(other)
    restart(made, home)
    made.isolate(home)
    request = made.send(home, CancelTasks, task)
    # An election may outlast the hold, but the only voter needs none.
    made.run(SECOND_NS + ((founders, home) != ("ab", "a")) * HOLD_NS)
    made.heal()
    assert made.answer(home, request, CancelAnswered).state == state
    made.run(2 * WORK_NS)
    assert [state for state, _ in ends(made, task)] == [state]


@pytest.mark.parametrize(("founders", "home"), [loss[:2] for loss in LOSSES])
@pytest.mark.parametrize("is_alone", [False, True])
def test_a_call_does_not_resume_while_its_cancel_waits(founders, home, is_alone):
    made, _, task = with_call(founders, home)
    for name in founders:
        made.crash(name)
    starts = made.starts(task)
    restart(made, home)
    request = made.send(home, CancelTasks, task)
    made.run(SECOND_NS)
    for name in "" if is_alone else founders.replace(home, ""):
        restart(made, name)
    has_no_leader = is_alone and (founders, home) != ("ab", "a")
    assert bool(made.answer(home, request, CancelAnswered).unavailable) == has_no_leader
    made.run(WORK_NS)
    assert made.look_up(home, task).view.state == "cancelled"
    assert made.starts(task) == starts


@pytest.mark.parametrize(("founders", "home", "other"), LOSSES)
def test_the_handler_of_a_copy_stops_when_its_twin_turns_out_to_be_cancelled(founders, home, other):
    made = founded(echo(5 * WORK_NS), founders=founders, workers=founders)
    given = spec(key=made.drawn_key(home))
    (task,) = made.submit(home, given, is_awaited=True)
    made.isolate(home)
    fail_over(made, given, home, other)
    made.cancel(other, task)
    made.run(WORK_NS)
    assert made[home].running
    made.heal()
    made.run(WORK_NS)
    assert not made[home].running


def test_an_attempt_that_a_copy_had_abandoned_stops_too():
    made = founded(echo(5 * WORK_NS), founders="ab", workers="a")
    given = spec(key=made.drawn_key("b"))
    (task,) = made.submit("b", given, is_awaited=True)
    made.running(task)
    made.isolate("b")
    fail_over(made, given, "b", "a")
    made.cancel("a", task)
    made.run(WORK_NS)
    assert made["a"].running
    made.heal()
    made.run(WORK_NS)
    assert not made["a"].running


def test_another_restart_does_not_confirm_a_cancel_that_no_leader_has_seen():
    made, _, task = with_call("ab", "b")
    made.crash("a")
    for _ in range(2):
        made.crash("b")
        restart(made, "b")
        assert made.cancel("b", task).unavailable


def test_the_learners_handler_stops_after_a_cancel_at_the_restarted_voter():
    made, given, task = with_call("ab", "a")
    made.run_with(echo(5 * WORK_NS))
    made.crash("a")
    fail_over(made, given, "a", "b")
    made.running(task)
    made.isolate("b")
    restart(made, "a")
    made.cancel("a", task)
    assert made["b"].running
    made.heal()
    made.run(WORK_NS)
    assert not made["b"].running


def test_a_call_whose_client_returns_to_the_learner_does_not_depend_on_the_voter():
    made, given, task = with_call("ab", "b")
    made.crash("b")
    restart(made, "b")
    made.run(SECOND_NS)
    fail_over(made, given, "b", "b")
    made.run(2 * HOLD_NS)
    made.crash("a")
    made.run(2 * WORK_NS)
    assert made["b"].settled[task].state == "done"


@pytest.mark.parametrize("is_drained", [False, True])
def test_the_voter_does_not_record_its_copy_before_the_learner_hands_over(is_drained):
    made, given, task = with_call("ab", "a")
    made.crash("a")
    fail_over(made, given, "a", "b")
    made.cancel("b", task)
    made.isolate("b")
    restart(made, "a")
    made.run(SECOND_NS)
    made["a"].command(EmptyLocalStore() if is_drained else SendToTask(99, task, "id", "m", raw(1)))
    made.run(SECOND_NS)
    made.heal()
    made.run(2 * WORK_NS)
    assert [state for state, _ in ends(made, task)] == ["cancelled"]


def test_a_call_that_is_queued_at_the_learner_does_not_start_after_its_twin_was_cancelled():
    made = founded(echo(WORK_NS), founders="ab", workers="b")
    *others, given = [spec(key=made.drawn_key("b")) for _ in range(40)]
    *_, task = made.submit("b", *others, given, is_awaited=True)
    fail_over(made, given, "b", "a")
    made.cancel("a", task)
    made.run(6 * WORK_NS)
    assert (made["b"].settled[task].state, made.starts(task)) == ("cancelled", 0)


def test_a_paused_voter_does_not_record_a_call_that_the_learner_has_taken_over():
    made, given, task = with_call("ab", "a")
    made.pause("a", is_noticed=False)
    request = made.offer("b", given, again=True, homes=(made["a"].id,), is_awaited=True)
    made.run(SECOND_NS)
    made["b"].command(down(made["a"].id))
    made.answer("b", request)
    made.cancel("b", task)
    made.resume("a")
    made.run(2 * WORK_NS)
    assert [state for state, _ in ends(made, task)] == ["cancelled"]


def test_a_paused_learner_does_not_work_off_a_backlog_that_the_voter_has_finished():
    made = founded(echo(SECOND_NS // 20), founders="ab", workers="ab")
    given = [spec(key=made.drawn_key("b")) for _ in range(100)]
    tasks = made.submit("b", *given, is_awaited=True)
    made.pause("b")
    made.submit("a", *given, again=True, homes=(made["b"].id,), is_awaited=True)
    made.run(WORK_NS)
    made.resume("b")
    made.run(WORK_NS)
    assert made.starts(tasks[-1]) == 1


def import_of(made, task):
    """Return an import with which `b` could replace a task that is now in `a`'s local store."""
    records = [each for each in made["a"].tasks.snapshot() if isinstance(each, SnapshotsRecorded)]
    (kept,) = [each for record in records for each in record.tasks if each.accepted.task == task]
    twin = replace(kept, accepted=replace(kept.accepted, is_awaited=False), history=())
    data = encode([Frozen(twin)])
    return ImportChunk(1, 0, 0, len(data), data)


def new_call(made):
    (task,) = made.submit("a", spec(key=made.drawn_key("a")), is_awaited=True)
    return task


def restarted_voter(twins, is_copy, **fields):
    """Return a mesh, a call that waits at its only voter, and imports of other such calls."""
    made = founded(echo(WORK_NS), founders="ab", workers="ab", **fields)
    task, *others = [new_call(made) for _ in range(1 + twins)]
    made.running(task)
    chunks = [import_of(made, each) for each in others]
    made.crash("a")
    made.start("a", is_copy=is_copy)
    made.run_with(echo())
    return made, task, chunks


@pytest.mark.parametrize("is_copy", [False, True])
def test_each_import_that_takes_over_a_waiting_call_extends_the_voters_wait(is_copy):
    made, task, chunks = restarted_voter(3, is_copy)
    for chunk in chunks:
        made.run(HOLD_NS - SECOND_NS)
        made["a"].receive(made["b"], chunk)
    made.run(HOLD_NS - SECOND_NS)
    assert made.starts(task) == 1
    made.run(3 * SECOND_NS)
    assert made.starts(task) == 2


@pytest.mark.parametrize("is_copy", [False, True])
@pytest.mark.parametrize("is_forgotten", [False, True])
def test_a_repeated_import_does_not_extend_the_voters_wait(is_copy, is_forgotten):
    fields = {"parameters": keeping(SECOND_NS // 10)} if is_forgotten else {}
    made, task, (chunk,) = restarted_voter(1, is_copy, **fields)
    for _ in range(3):
        made.run(SECOND_NS)
        made["a"].receive(made["b"], chunk)
        made.run(2 * SECOND_NS)
    assert made.starts(task) == 2


def test_an_import_that_takes_over_a_new_call_does_not_extend_the_voters_wait():
    made, task, _ = restarted_voter(0, is_copy=False)
    for _ in range(3):
        made.run(SECOND_NS)
        made["a"].receive(made["b"], import_of(made, new_call(made)))
        made.run(2 * SECOND_NS)
    assert made.starts(task) == 2
