"""A partition that cannot commit, or has no leader, does not hold up the other partitions."""

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.messages import RaftMessages
from protocols.tasks import commands, events
from protocols.tasks.messages import Outcome, Results, ResultsAck
from protocols.tasks.state import commit_outbox
from protocols.tasks.state.adoption_window import ADOPTION_NS
from protocols.wire import encode
from tests.support.tasks.attempt import Attempt, give_answer
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import ask, note
from tests.support.tasks.mesh import PARTITION_CODEC, hanging, id_of, raw, spec

STUCK, HEALTHY = 0, 1
MOMENT_NS = 100 * MILLISECOND_NS


@pytest.fixture
def made():
    return founded(hanging, partitions=2)


def cut(made, *partitions):
    """From now on, lose the Raft messages of exactly these partitions."""

    def deliver(sender, to, data):
        message = PARTITION_CODEC.decode(data, 2**24)
        if type(message) is RaftMessages:
            kept = [each for each in message.envelopes if each.partition not in partitions]
            message = RaftMessages(tuple(kept))
        type(made)._deliver_to_partitions(made, sender, to, encode(message))  # noqa: SLF001

    made._deliver_to_partitions = deliver  # noqa: SLF001


def started(made, partition, skill="flow", **fields):
    return Attempt(made, *made.submit("b", spec(skill, key=made.key_in(partition), **fields)))


def stall(made):
    """Leave the leader with a commit that cannot succeed, and return the step that waits for it."""
    attempt = started(made, STUCK)
    cut(made, STUCK)
    return attempt, attempt.begin(note("1", "x" * 5000))


def is_acknowledged(made, batch, *tasks, status="ok"):
    """Send `a` a batch of outcomes, and return whether it acknowledges them in a moment."""
    outcomes = tuple(Outcome(task, 1, status, raw(1), 1) for task in tasks)
    made["a"].receive(made["w"], Results(batch, outcomes))
    made.run(MOMENT_NS)
    return ("a", "w", ResultsAck((batch,))) in made.sent


def test_a_workflow_runs_to_its_end_while_another_partition_cannot_commit(made):
    stuck, held = stall(made)
    flow = started(made, HEALTHY)
    assert flow.value(flow.begin(note("1", "seen"))) == "seen"
    asked = flow.begin(ask("2"))
    (opened,) = made["a"].seen(events.QuestionOpened)
    given = give_answer(made, "b", opened.id, "yes")
    assert made.answer("b", given, events.GivenAnswered).refusal == ""
    assert flow.value(asked) == "yes"
    called = flow.call("3")
    Attempt(made, *made.answer("w", called).tasks).end(value=3)
    assert flow.result(called) == 3
    assert made.look_up("b", flow.task).view.state == "running"
    assert is_acknowledged(made, 1, flow.task)
    assert made.result(flow.task) == ("done", 1)
    assert STUCK in made["a"].leads
    assert not stuck.has_ended(held)


def test_cancels_and_denials_do_not_wait_for_another_partition(made):
    attempt = started(made, HEALTHY, "echo")
    stall(made)
    assert made.cancel("b", attempt.task).state == "cancelled"
    made.run_until(lambda: not attempt.is_running)
    assert made.look_up("b", id_of(made.key_in(HEALTHY))).view is None
    assert STUCK in made["a"].leads


def test_an_exclusive_key_is_passed_on_without_waiting_for_another_partition(made):
    first = started(made, HEALTHY, "echo", exclusive="account")
    stall(made)
    first.end(value=1)
    started(made, HEALTHY, "echo", exclusive="account")
    assert STUCK in made["a"].leads


def test_an_exclusive_key_is_not_passed_on_before_its_holders_end_is_committed(made):
    first = started(made, STUCK, "echo", exclusive="account")
    cut(made, STUCK)
    first.end(value=1)
    (second,) = made.submit("b", spec(key=made.key_in(HEALTHY), exclusive="account"))
    made.run(5 * MOMENT_NS)
    assert made.starts(second) == 0
    cut(made)
    made.running(second)


def test_a_partition_that_holds_too_much_makes_only_its_own_submissions_busy(made, monkeypatch):
    stall(made)
    monkeypatch.setattr(commit_outbox, "HELD_BYTES", 5000)
    flow = started(made, HEALTHY)
    assert flow.value(flow.begin(note("1", "seen"))) == "seen"
    assert made.answer("a", made.offer("a", spec(key=made.key_in(STUCK)))).kind == "Busy"


def test_of_attempts_that_are_placed_together_only_the_committed_one_starts(made):
    made.auction_is_open = False
    tasks = made.submit("b", *[spec(key=made.key_in(each)) for each in (STUCK, HEALTHY)])
    cut(made, STUCK)
    made.auction_is_open = True
    made._clear()  # noqa: SLF001
    made.run(2 * MOMENT_NS)
    assert [made["a"].view(task).state for task in tasks] == ["running"] * 2
    assert [made.starts(task) for task in tasks] == [0, 1]


def test_a_mixed_batch_of_results_reveals_each_end_once_it_is_committed(made):
    tasks = [started(made, each, "echo").task for each in (STUCK, HEALTHY)]
    cut(made, STUCK)
    assert not is_acknowledged(made, 1, *tasks)
    made.send("b", commands.AttachTasks, tuple(tasks))
    listing = made.send("b", commands.ListTasks)
    made.run(MOMENT_NS)
    assert [list(made[name].settled) for name in "ab"] == [[tasks[HEALTHY]]] * 2
    assert not made.answers("b", listing, events.TasksListed)
    cut(made)
    made.run_until(lambda: ("a", "w", ResultsAck((1,))) in made.sent)


def keyed_child(made):
    """Return the key and the attempt of a child in `STUCK` whose id belongs to `HEALTHY`."""
    key = made.key_in(HEALTHY)
    started(made, STUCK).call("1", key=key)
    return key, Attempt(made, id_of(key))


def test_answers_about_a_keyed_child_wait_for_the_partition_that_stores_it(made):
    key, child = keyed_child(made)
    cut(made, STUCK)
    child.end(value=7)
    lookup = made.send("b", commands.LookUpTask, child.task)
    again = made.offer("b", spec(key=key))
    made.send("c", commands.AttachTasks, (child.task,))
    made.run(5 * MOMENT_NS)
    assert not made.answers("b", lookup, events.TaskLookedUp)
    assert not made.answers("b", again)
    assert not any(peer.settled for peer in made.up())


def test_a_question_that_moves_a_local_call_waits_for_that_commit(made):
    (task,) = made.submit("a", spec(key=made.drawn_key("a")), is_awaited=True)
    attempt = Attempt(made, task)
    assert not made.is_recorded(task)
    cut(made, made.partition_of(task))
    attempt.begin(ask("1"))
    assert not made["a"].seen(events.QuestionOpened)
    cut(made)
    made.run_until(lambda: bool(made["a"].seen(events.QuestionOpened)))


def test_losing_a_partition_drops_nothing_of_another(made):
    attempt = started(made, HEALTHY, "echo")
    stall(made)
    made.stall_disks()
    assert not is_acknowledged(made, 1, attempt.task)
    made.run_until(lambda: STUCK not in made["a"].leads)
    made.release_disks()
    made.run(MOMENT_NS)
    assert ("a", "w", ResultsAck((1,))) in made.sent


def without_leader(made):
    cut(made, STUCK)
    made.run_until(lambda: made.leader(STUCK) is None)
    made.run(3 * ADOPTION_NS)


def test_a_partition_without_a_leader_keeps_only_its_own_adoption_window_open(made):
    made.run(ADOPTION_NS + SECOND_NS)
    without_leader(made)
    assert not is_acknowledged(made, 1, id_of(made.key_in(STUCK)), status="failed")
    assert is_acknowledged(made, 2, id_of(made.key_in(HEALTHY)), status="failed")
    assert is_acknowledged(made, 3, id_of(made.key_in(HEALTHY)))


@pytest.mark.parametrize("role", ["assigned", "adopted", "restarted"])
def test_a_keyed_child_has_the_adoption_window_of_the_partition_that_stores_it(made, role):
    made.lead("b" if role == "adopted" else "a", STUCK)
    _, child = keyed_child(made)
    made.lead("a", STUCK)
    made.run(3 * ADOPTION_NS)
    if role == "restarted":
        cut(made, STUCK)
        made.crash("a")
        made.start("a")
    without_leader(made)
    assert not is_acknowledged(made, 1, child.task, status="failed")
