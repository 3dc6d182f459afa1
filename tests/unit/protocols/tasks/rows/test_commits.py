"""Nothing about a replicated task is acknowledged, sent or shown before it is committed."""

import msgspec
import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.messages import RaftMessages
from protocols.partitions.parameters import COMMIT_BYTES_LIMIT, PartitionParameters
from protocols.partitions.routes import peer_of
from protocols.tasks import commands, events
from protocols.tasks.messages import ResultsAck
from protocols.tasks.rows.tables import STAGED
from tests.support.tasks.attempt import Attempt, give_answer, questions
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import ask, note
from tests.support.tasks.mesh import HOUR_NS, PARTITION_CODEC, hanging, id_of, raw, spec

MEBIBYTE = 1024 * 1024


def with_attempt(skill="flow"):
    """Return a mesh whose followers' disks have stalled, and an attempt that runs in it."""
    made = founded(hanging)
    (task,) = made.submit("a", spec(skill))
    attempt = Attempt(made, task)
    made.run(20 * MILLISECOND_NS)
    made.stall_disks()
    return made, attempt


@pytest.mark.parametrize("name", "aw")
@pytest.mark.parametrize("key", ["", "k"])
def test_a_task_is_neither_acknowledged_nor_started_before_a_majority_has_it(name, key):
    made = founded()
    made.stall_disks()
    request = made.offer(name, spec(key=key))
    made.run(500 * MILLISECOND_NS)
    assert not made.answers(name, request)
    assert not made["w"].started
    made.release_disks()
    answer = made.answer(name, request)
    assert answer.copies >= 2
    assert made.result(answer.tasks[0]) == ("done", 1)


def test_one_slow_follower_holds_nothing_up():
    made = founded()
    made.stall_disks("c")
    answer = made.answer("a", made.offer("a", spec()))
    assert answer.copies >= 2
    assert made.result(answer.tasks[0]) == ("done", 1)


@pytest.mark.parametrize("name", "aw")
def test_a_healthy_mesh_of_three_acknowledges_three_copies(name):
    """Programs written for addc65ee submit tasks until they get this number."""
    made = founded()
    assert made.answer(name, made.offer(name, spec(key="k"))).copies == 3


def test_a_child_is_accepted_with_as_many_copies_as_voters_are_up():
    made, attempt = with_attempt()
    made.release_disks()
    made.stall_disks("c")
    attempt.call("1")
    assert [each.copies for each in made["a"].seen(events.TasksAccepted) if each.parent] == [3]


@pytest.mark.parametrize("name", "ab")
def test_a_task_that_a_lone_voter_commits_after_a_drain_is_said_to_have_one_copy(name):
    made = founded(hanging, workers="b")
    leader = made["a"]
    raft = leader.partitions._replicas.touch(0).raft  # noqa: SLF001
    made.evacuate("c")
    made.run_until(lambda: len(raft.configuration.voters) == 1 and not raft.configuration.is_joint)
    made.stall_disks("abc")
    assert peer_of(raft.configuration.voters[0]) == leader.id
    assert len(leader.partitions.route(0).voters) == 3
    request = made.offer(name, spec(key="k"))
    made.run(20 * MILLISECOND_NS)
    lookup = made.send(name, commands.LookUpTask, id_of("k"))
    made.run(20 * MILLISECOND_NS)
    made.release_disks("a")
    assert made.answer(name, request).copies == 1
    assert made.answer(name, lookup, events.TaskLookedUp).view.copies == 1


def test_a_repeated_key_is_not_acknowledged_before_the_first_submission_is_committed():
    made = founded()
    made.stall_disks()
    made.offer("a", spec(key="k"))
    made.run(10 * MILLISECOND_NS)
    requests = {name: made.offer(name, spec(key="k")) for name in "aw"}
    made.run(500 * MILLISECOND_NS)
    assert not any(made.answers(name, request) for name, request in requests.items())


def test_a_result_is_not_acknowledged_reported_or_shown_before_it_is_committed():
    made, attempt = with_attempt("echo")
    attempt.end(value=7)
    lookups = {name: made.send(name, commands.LookUpTask, attempt.task) for name in "ab"}
    made.send("b", commands.AttachTasks, (attempt.task,))
    made.run(500 * MILLISECOND_NS)
    assert not any(peer.settled for peer in made.up())
    assert not any(isinstance(message, ResultsAck) for _, _, message in made.sent)
    for name, request in lookups.items():
        found = made.answers(name, request, events.TaskLookedUp)
        assert "done" not in [each.view.state for each in found if each.view]
    made.release_disks()
    made.run(SECOND_NS)
    assert [made[name].settled[attempt.task].value for name in "ab"] == [raw(7)] * 2


def test_a_step_is_not_answered_and_its_child_does_not_start_before_they_are_committed():
    made, attempt = with_attempt()
    noted = attempt.begin(note("1", "seen"))
    attempt.call("2")
    made.run(500 * MILLISECOND_NS)
    assert not attempt.has_ended(noted)
    assert len(made["w"].started) == 1
    made.release_disks()
    assert attempt.value(noted) == "seen"
    made.run_until(lambda: len(made["w"].started) == 2)


def test_a_question_is_not_announced_and_its_answer_not_confirmed_before_they_are_committed():
    made, attempt = with_attempt()
    asked = attempt.begin(ask("1"))
    assert not made["a"].seen(events.QuestionOpened)
    made.release_disks()
    (question,) = questions(made, "b").questions
    made.stall_disks()
    request = give_answer(made, "w", question.id, "yes")
    made.run(500 * MILLISECOND_NS)
    assert not made.answers("w", request, events.GivenAnswered)
    assert not attempt.has_ended(asked)
    made.release_disks()
    assert made.answer("w", request, events.GivenAnswered).refusal == ""
    assert attempt.value(asked) == "yes"


@pytest.mark.parametrize("name", "aw")
def test_a_cancellation_stops_nothing_before_it_is_committed(name):
    made, attempt = with_attempt("echo")
    request = made.send(name, commands.CancelTasks, attempt.task)
    made.run(500 * MILLISECOND_NS)
    assert not made.answers(name, request, events.CancelAnswered)
    assert attempt.is_running
    made.release_disks()
    assert made.answer(name, request, events.CancelAnswered).state == "cancelled"
    made.run_until(lambda: not attempt.is_running)


def test_what_a_deposed_leader_had_not_committed_is_never_released():
    made = founded(workers="aw")
    made.isolate("a", is_noticed=False)
    request = made.offer("a", spec(key="k"))
    assert isinstance(made.answer("a", request), events.SubmissionRefused)
    made.heal()
    made.lead("a")
    made.run(5 * SECOND_NS)
    assert made.starts(id_of("k")) == 0
    assert made.look_up("a", id_of("k")).view is None


def test_no_commit_is_lost_when_the_backlog_of_a_partition_is_full():
    settings = PartitionParameters(
        balance_ns=HOUR_NS, starting_ns=1, replace_ns=HOUR_NS, backlog_bytes=1000
    )
    made = founded(settings=settings)
    made.stall_disks()
    requests = []
    for _ in range(5):
        requests.append(made.offer("a", spec(value="x" * 1000)))
        made.run(5 * MILLISECOND_NS)
    made.release_disks()
    for request in requests:
        (task,) = made.answer("a", request).tasks
        assert made.result(task) == ("done", "x" * 1000)


@pytest.mark.parametrize("entries", range(8))
@pytest.mark.sweep(2)
def test_a_step_that_is_larger_than_one_commit_takes_effect_whole_or_not_at_all(entries):
    """The leader is lost when its followers have received so many of the step's log entries."""
    made, attempt = with_attempt()
    made.release_disks()
    made.auction_is_open = False
    received = {"b": 0, "c": 0}

    def is_lost(sender, to, message):
        if isinstance(message, RaftMessages) and sender.name == "a":
            sent = [getattr(each.message, "entries", ()) for each in message.envelopes]
            received[to.name] += sum(map(len, sent))
            return received[to.name] > entries
        return to.name == "w"

    made.drop = is_lost
    count = COMMIT_BYTES_LIMIT // MEBIBYTE + 1
    made["w"].call(attempt.job, *[spec(value="x" * MEBIBYTE)] * count)
    made.run(100 * MILLISECOND_NS)
    made.crash("w")
    made.crash("a")
    made.elect()
    # The step is staged in three commits, and applied in three more.
    assert len(made.listed("b").views) == 1 + (count if entries >= 3 else 0)
    assert sum(map(len, made.rows().values())) // MEBIBYTE == (count if entries >= 3 else 0)
    assert not any(key.startswith(STAGED) for key in made.rows())


@pytest.mark.parametrize(("limit", "value"), [("HELD_BYTES", 1000), ("HELD_LIMIT", 1)])
def test_a_leader_that_holds_too_much_back_refuses_all_but_awaited_calls(monkeypatch, limit, value):
    made = founded()
    made.result(*made.submit("a", spec()))
    made.run(100 * MILLISECOND_NS)
    monkeypatch.setattr(f"protocols.tasks.state.commit_outbox.{limit}", value)
    made.stall_disks()
    made.offer("a", spec(value="x" * 1000))
    made.run(5 * MILLISECOND_NS)
    refused = made.answer("a", made.offer("a", spec()))
    assert (refused.kind, refused.retry_after_ns > 0) == ("Busy", True)
    (task,) = made.submit("a", spec(key=made.drawn_key("a")), is_awaited=True)
    made.run(50 * MILLISECOND_NS)
    assert made["a"].settled[task].state == "done"
    made.release_disks()
    made.run(100 * MILLISECOND_NS)
    made.submit("a", spec())


def test_a_deposed_leader_has_no_attempt_left_that_waits_behind_another_partition():
    made = founded(hanging, partitions=2)
    Attempt(made, *made.submit("w", spec(key=made.key_in(1)))).end()  # The slots are won.
    deliver = made._deliver_to_partitions  # noqa: SLF001

    def without_partition_0(sender, to, data):
        message = PARTITION_CODEC.decode(data, 2**24)
        if type(message) is RaftMessages:
            message = RaftMessages(tuple(each for each in message.envelopes if each.partition))
        deliver(sender, to, msgspec.msgpack.encode(message))

    made._deliver_to_partitions = without_partition_0  # noqa: SLF001
    made.offer("a", spec(key=made.key_in(0)))
    key = made.key_in(1)
    made.offer("a", spec(key=key))
    made.run(50 * MILLISECOND_NS)
    assert made["a"].view(id_of(key)).state == "running"
    assert made.starts(id_of(key)) == 1
    before = len(made["a"].seen(events.AttemptsStarted))
    made.transfer(1, "b")
    made.run_until(lambda: made.leader(1) is made["b"])
    del made._deliver_to_partitions  # noqa: SLF001
    made.run(2 * SECOND_NS)
    later = made["a"].seen(events.AttemptsStarted)[before:]
    started = [each.task for event in later for each in event.attempts]
    assert (id_of(key) in started, made.starts(id_of(key))) == (False, 1)
