"""Tasks that end whoever runs them, and those that only happened to be there."""

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import SlotsReturned
from protocols.tasks import commands
from protocols.tasks.lifecycle.outcomes import UNDO_LOSSES, UNDO_PAUSE_NS
from protocols.tasks.messages import BEGIN, NIL, UNDO, Assign, Job, Outcome, Results, Step
from tests.support.protocols.members import down
from tests.support.tasks.handlers import Handler, begin, note, workflow
from tests.support.tasks.mesh import Mesh, Peer, echo, hanging, peer_id, raw, skill, spec
from tests.support.tasks.stores import in_both_stores, in_local_store

BRIEF = 20 * MILLISECOND_NS


def mesh(*workers: str, slots: int = 1, retries: int = 9) -> Mesh:
    made = Mesh("a", *workers)
    made.start("a")
    for name in workers:
        made.start(name, (skill(retries=retries), slots), run=hanging)
    made.run(BRIEF)
    return made


def runners(made: Mesh, task: str) -> list[bytes]:
    return [attempt.peer for attempt in made["a"].view(task).history]


def host(made: Mesh, task: str) -> Peer:
    """The peer that the task's newest attempt is at."""
    made.run_until(lambda: made["a"].view(task).state == "running")
    return made.by_id[runners(made, task)[-1]]


def end_worker(made: Mesh, peer: Peer, *ids: str) -> None:
    """The worker process that ran these tasks ends, all of them at once."""
    outcomes = []
    for key in tuple(peer.running):
        if key[1] in ids:
            del peer.running[key]
            outcomes.append(Outcome(key[1], key[2], "crashed", NIL, 1, "WorkerCrashed", "-9"))
    assert len(outcomes) == len(ids), "not all of them run there"
    peer.command(commands.JobsEnded(tuple((made["a"].id, outcome) for outcome in outcomes)))


def test_a_task_whose_workers_end_at_two_peers_is_stopped_and_the_peers_are_named() -> None:
    made = mesh("b", "c", "d", "e")
    (task,) = made["a"].submit(spec())
    for _ in range(2):
        made.run(SECOND_NS)
        end_worker(made, host(made, task), task)
    made.run(10 * SECOND_NS)
    view = made["a"].view(task)
    assert (view.state, view.error_kind, view.attempts) == ("dead", "PoisonTask", 2)
    first, second = (made.by_id[peer].name for peer in runners(made, task))
    assert f"at {first} and {second}" in view.error_message


def test_a_task_whose_workers_end_at_the_same_peer_is_retried() -> None:
    made = mesh("b")
    (task,) = made["a"].submit(spec())
    for _ in range(3):
        made.run(SECOND_NS)
        end_worker(made, host(made, task), task)
    assert made["a"].view(task).state in ("running", "waiting")


def test_what_ran_beside_a_poison_task_is_not_convicted() -> None:
    made = mesh("b", "c", "d", slots=2)
    poison, innocent = made["a"].submit(spec(), spec())
    for _ in range(2):
        made.run(SECOND_NS)
        peer = host(made, poison)
        there = [key[1] for key in peer.running]
        end_worker(made, peer, *there)
        made.by_id[peer.id].run = echo()
    made.run(10 * SECOND_NS)
    assert made["a"].view(poison).error_kind == "PoisonTask"
    assert made["a"].view(innocent).state in ("done", "running")


def test_two_suspects_are_never_given_to_one_peer() -> None:
    made = mesh("b", "c", slots=2)
    ids = made["a"].submit(spec(), spec())
    made.run(SECOND_NS)
    peer = host(made, ids[0])
    end_worker(made, peer, *[key[1] for key in peer.running])
    made.run(5 * SECOND_NS)
    where = [runners(made, task)[-1] for task in ids if made["a"].view(task).state == "running"]
    assert len(where) == len(set(where)) == 2


def test_a_task_that_was_alone_when_two_peers_ended_at_once_is_stopped() -> None:
    made = mesh("b", "c", "d", "e")
    (task,) = made["a"].submit(spec())
    for _ in range(2):
        peer = host(made, task)
        made.run(BRIEF)
        made.crash(peer.name)
    made.run(SECOND_NS)
    view = made["a"].view(task)
    assert (view.state, view.error_kind, view.attempts) == ("dead", "PoisonTask", 2)


def test_a_task_that_had_run_for_long_when_its_peers_ended_goes_on() -> None:
    made = mesh("b", "c", "d", "e")
    (task,) = made["a"].submit(spec())
    for _ in range(3):
        peer = host(made, task)
        made.run(3 * SECOND_NS)
        made.crash(peer.name)
    assert host(made, task).name != "a"


def test_tasks_that_were_together_when_their_peers_ended_go_on() -> None:
    made = mesh("b", "c", "d", slots=2)
    ids = made["a"].submit(spec(), spec())
    for _ in range(2):
        made.run(BRIEF)
        made.crash(host(made, ids[0]).name)
    made.run(BRIEF)
    assert {made["a"].view(task).state for task in ids} <= {"running", "accepted"}


def test_where_other_peers_end_too_no_task_is_convicted_of_it() -> None:
    made = mesh("b", "c", "d", "e", "f")
    (task,) = made["a"].submit(spec())
    peer = host(made, task)
    made.run(BRIEF)
    made.crash(peer.name)
    second = host(made, task)
    other = next(each for each in made.up() if each not in (made["a"], second))
    made.crash(other.name)
    made.run(BRIEF)
    made.crash(second.name)
    assert host(made, task).name != "a"


@pytest.mark.parametrize("reason", ["left", "dead"])
def test_a_peer_that_left_or_fell_silent_convicts_nobody(reason: str) -> None:
    made = mesh("b", "c", "d", "e")
    (task,) = made["a"].submit(spec())
    for _ in range(3):
        peer = host(made, task)
        made.run(BRIEF)
        made.crash(peer.name, is_noticed=False)
        made["a"].command(down(peer.id, reason))
    assert host(made, task).name != "a"


@in_both_stores
def test_suspicions_outlive_the_leaders_restart() -> None:
    made = mesh("b", "c", "d", "e")
    (task,) = made["a"].submit(spec())
    made.run(SECOND_NS)
    end_worker(made, host(made, task), task)
    made.crash("a")
    made.start("a")
    made.run(SECOND_NS)
    end_worker(made, host(made, task), task)
    made.run(SECOND_NS)
    assert made["a"].view(task).error_kind == "PoisonTask"


@in_local_store
def test_suspicions_are_in_a_snapshot() -> None:
    made = mesh("b", "c", "d", "e")
    (task,) = made["a"].submit(spec())
    made.run(SECOND_NS)
    end_worker(made, host(made, task), task)
    made.run(SECOND_NS)
    (kept,) = [k for record in made["a"].tasks.snapshot() for k in getattr(record, "tasks", ())]
    assert kept.suspicions == (runners(made, task)[0],)


def test_a_crash_told_beside_a_late_result_of_the_same_task_stops_nothing() -> None:
    made = mesh("b", "c")
    (task,) = made["a"].submit(spec())
    peer = host(made, task)
    crash = Outcome(task, 1, "crashed", NIL, 1, "WorkerCrashed", "-9")
    made["a"].receive(peer, Results(1, (crash, crash)))
    assert made["a"].view(task).state in ("waiting", "accepted", "running")
    assert len(runners(made, task)) == 1
    assert runners(made, task)[0] in (peer_id("b"), peer_id("c"))


def test_a_suspect_that_a_peer_will_not_take_goes_elsewhere_and_the_slot_stays() -> None:
    made = mesh("b", "c", slots=2)
    (task,) = made["a"].submit(spec())
    made.run(SECOND_NS)
    first = host(made, task)
    end_worker(made, first, task)
    second = next(made[name] for name in "bc" if made[name] is not first)
    # Somebody else's suspect is there.
    job = Job("other", 1, 1, raw(1), 0, 0, 0, "", is_suspect=True)
    second.receive(peer_id("z"), Assign("", "echo", "1", (job,)))
    before = len(made["a"].seen(SlotsReturned))
    made.run(10 * SECOND_NS)
    refusals = [each for each in made["a"].view(task).history if each.status == "refused"]
    assert refusals
    assert all(each.peer == second.id for each in refusals)
    assert made["a"].view(task).state == "running"
    assert len(made["a"].seen(SlotsReturned)) - before <= 1


def test_a_workflow_that_gets_further_each_time_is_no_poison() -> None:
    made, handler = begin(workflow(retries=9), names="abcdef")
    for number in range(5):
        handler.keep(note(f"{number + 1}"))
        made.run(SECOND_NS)
        end_worker(made, handler.peer, handler.task)
        handler.again()
    assert len(set(runners(made, handler.task))) > 2


def test_a_workflow_that_ends_its_workers_at_one_step_is_poison() -> None:
    made, handler = begin(workflow(retries=9), names="abcdef")
    for _ in range(2):
        handler.again()
        handler.keep(note("1"))
        made.run(SECOND_NS)
        end_worker(made, handler.peer, handler.task)
    made.run(10 * SECOND_NS)
    assert made["a"].view(handler.task).error_kind == "PoisonTask"


def crash_host(made: Mesh, handler: Handler) -> None:
    """End the process of the peer at which an attempt has just begun."""
    made.run(BRIEF)
    made.crash(handler.peer.name)
    made.run(BRIEF)


def saga() -> tuple[Mesh, Handler]:
    """A running workflow that has said that it may have undo steps."""
    made, handler = begin(workflow(retries=9), names="abcdefg")
    handler.keep(Step(UNDO, BEGIN, "undo steps", NIL), note("1"))
    return made, handler


def test_the_end_of_a_peer_is_not_held_against_an_attempt_that_recorded_a_step() -> None:
    made, handler = begin(workflow(retries=9), names="abcdef")
    handler.keep(note("1"))
    for _ in range(2):
        crash_host(made, handler)
        assert made["a"].view(handler.task).state != "dead"
        handler.again()
    handler.keep(note("1"))  # This is on record already, so it is no progress.
    crash_host(made, handler)
    assert made["a"].view(handler.task).error_kind == "PoisonTask"


def test_what_was_suspected_of_a_handler_is_not_held_against_its_undo_steps() -> None:
    made, handler = saga()
    end_worker(made, handler.peer, handler.task)
    handler.again()
    handler.end("rejected", error_kind="NoRetry")
    handler.again()
    made.run(BRIEF)
    end_worker(made, handler.peer, handler.task)
    made.run(BRIEF)
    handler.again()
    assert made["a"].view(handler.task).ends_as == "failed"


def test_undo_steps_go_on_by_themselves_after_two_peers_have_died_under_them() -> None:
    made, handler = saga()
    handler.end("rejected", error_kind="Declined")
    for _ in range(2):
        handler.again()
        crash_host(made, handler)
    assert made["a"].view(handler.task).state == "waiting"
    made.run(UNDO_PAUSE_NS)
    handler.again()
    assert made["a"].view(handler.task).ends_as == "failed"


@pytest.mark.parametrize("end", ["cancelled", "failed", "dead"])
def test_undo_steps_that_a_poison_verdict_stopped_are_what_a_redrive_runs(end: str) -> None:
    made, handler = saga()
    if end == "cancelled":
        made["a"].command(commands.CancelTasks(1, handler.task))
        handler.end("away", [UNDO])
    else:
        handler.end("rejected" if end == "failed" else "spent", error_kind="Declined")
    for _ in range(UNDO_LOSSES + 1):
        while made["a"].view(handler.task).state == "waiting":
            made.run(SECOND_NS)
        handler.again()
        made.run(BRIEF)
        end_worker(made, handler.peer, handler.task)
        made.run(BRIEF)
    view = made["a"].view(handler.task)
    assert (view.state, view.has_undo_left) == (end, True)
    assert "a redrive runs the rest" in view.error_message

    # The first undo step may have had its effect, although nothing of it is on record.
    made["a"].command(commands.RedriveTasks(2, (handler.task,)))
    handler.again()
    assert made["a"].view(handler.task).ends_as == end


def test_a_crowd_of_workflows_resumes_together_and_a_poison_one_is_still_found() -> None:
    made = Mesh("a", "b", "c")
    made.start("a")
    for name in "bc":
        made.start(name, (workflow("echo", retries=2), 100), run=hanging)
    made.run(BRIEF)
    poison, *others = made["a"].submit(*[spec() for _ in range(60)])
    for crashes in range(1, 5):
        made.run(SECOND_NS)
        for name in "bc" * len(others):  # Suspects that are ahead of it end one at a time.
            if made["a"].view(poison).state != "running":
                ends = [(key[0], Outcome(*key[1:], "ok", raw(1), 1)) for key in made[name].running]
                made[name].running.clear()
                made[name].command(commands.JobsEnded(tuple(ends)))
                made.run(SECOND_NS)
        peer = host(made, poison)
        end_worker(made, peer, *[key[1] for key in peer.running])
        made.run(SECOND_NS)
        if crashes == 1:
            assert {made["a"].view(task).state for task in others} == {"running"}
        if made["a"].view(poison).state == "dead":
            break
    assert made["a"].view(poison).error_kind == "PoisonTask"
    assert "dead" not in {made["a"].view(task).state for task in others}


def crowded(*hosts: str) -> tuple[Mesh, list[str]]:
    made = Mesh("a", *hosts)
    made.start("a")
    for name in hosts:
        skills = (workflow("echo", retries=2), 100), (skill("plain", retries=2), 1)
        made.start(name, *skills, run=hanging)
    made.run(BRIEF)
    return made, list(made["a"].submit(*[spec() for _ in range(80)]))


def test_a_bystander_is_not_convicted_while_the_crowd_beside_it_is_spared() -> None:
    made, _ = crowded("b", "c")
    (bystander,) = made["a"].submit(spec(name="plain"))
    for _ in range(2):
        made.run(SECOND_NS)
        peer = host(made, bystander)
        end_worker(made, peer, *[key[1] for key in peer.running])
    made.run(SECOND_NS)
    assert made["a"].view(bystander).state == "running"


@pytest.mark.parametrize("status", ["crashed", "lost"], ids=["own worker", "remote worker"])
def test_a_crowd_that_was_lost_twice_runs_in_small_groups(status: str) -> None:
    made, tasks = crowded("b")
    sizes = []
    for end in (status, status, *["ok"] * 5):
        made.run(SECOND_NS)
        ends = [(key[0], Outcome(*key[1:], end, raw(1), 1)) for key in made["b"].running]
        made["b"].running.clear()
        made["b"].command(commands.JobsEnded(tuple(ends)))
        sizes.append(len(ends))
    made.run(SECOND_NS)
    assert sizes == [80, 80, *[16] * 5]
    assert {made["a"].view(task).state for task in tasks} == {"done"}
