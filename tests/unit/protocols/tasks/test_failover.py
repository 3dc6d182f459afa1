"""A partition changes its leader, and the new one goes on with its tasks."""

import msgspec
import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, events
from protocols.tasks.bounds import Terms
from protocols.tasks.messages import (
    AWAY,
    Adopt,
    Assign,
    Outcome,
    PartsWanted,
    Results,
    ResultsAck,
    WorkflowReport,
)
from protocols.voting.ledger import Acquire
from tests.support.protocols.members import up
from tests.support.tasks.attempt import Attempt, answer_the_question, questions
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import ask, note, timed
from tests.support.tasks.mesh import echo, failing, first, hanging, raw, skill, spec
from tests.support.tasks.scripts import Scripts


def killed(made):
    made.crash("a")


def killed_unnoticed(made):
    made.crash("a", is_noticed=False)


def paused(made):
    made.pause("a")


def cut_off(made):
    made.isolate("a")


def handed_over(made):
    made.lead("b")


@pytest.fixture(params=[killed, killed_unnoticed, paused, cut_off, handed_over])
def fail_over(request):
    """One of the ways in which `a` stops being the leader. It returns once another one leads."""

    def happen(made):
        request.param(made)
        made.elect()

    return happen


def test_a_running_attempt_is_adopted_and_does_not_run_again(fail_over):
    made = founded(echo(20 * SECOND_NS))
    (task,) = made.submit("c", spec(value=7))
    made.running(task)
    fail_over(made)
    made.run(21 * SECOND_NS)
    assert made["c"].settled[task].value == raw(7), "the peer that submitted it follows it"
    view = made.view(task)
    assert (view.state, view.attempts, view.leader) == ("done", 1, made.leader().id)
    assert made.starts(task) == 1


def test_the_new_leader_knows_the_progress_of_an_adopted_attempt(fail_over):
    made = founded(hanging)
    (task,) = made.submit("c", spec())
    worker, job = made.running(task)
    worker.command(commands.JobProgress(job.leader, task, job.attempt, 500_000, "half"))
    fail_over(made)
    made.run(SECOND_NS)
    assert made.view(task).progress == "half"


def test_a_result_that_the_old_leader_did_not_acknowledge_goes_to_the_new_one(fail_over):
    made = founded()
    made.drop = lambda sender, to, message: to.name == "a" and isinstance(message, Results)
    (task,) = made.submit("a", spec(value=5))
    made.run(100 * MILLISECOND_NS)
    fail_over(made)
    assert made.result(task) == ("done", 5)
    assert made.starts(task) == 1


def test_an_adoption_that_is_lost_is_repeated():
    made = founded(echo(20 * SECOND_NS))
    (task,) = made.submit("a", spec(value=7))
    made.running(task)
    made.drop = first(1, Adopt)
    made.crash("a")
    assert made.result(task) == ("done", 7)
    assert made.starts(task) == 1


def test_an_attempt_that_never_reached_its_worker_is_made_again(fail_over):
    made = founded()
    made.drop = lambda sender, to, message: sender.name == "a" and isinstance(message, Assign)
    (task,) = made.submit("a", spec(value=7))
    made.run(50 * MILLISECOND_NS)
    fail_over(made)
    assert made.result(task) == ("done", 7)
    assert made.starts(task) == 1


def test_an_attempt_that_ran_at_the_lost_leader_runs_again_elsewhere():
    made = founded(echo(SECOND_NS), workers="a")
    (task,) = made.submit("b", spec(value=4))
    made.running(task)
    made.crash("b")
    made.start("b", *made["a"].skills)
    made.crash("a")
    assert made.result(task) == ("done", 4)
    assert [len(made[name].started) for name in "ab"] == [1, 1]


@pytest.mark.parametrize("worker", "ab")
def test_an_attempt_at_the_old_or_the_new_leader_goes_on_after_a_transfer(worker):
    made = founded(echo(5 * SECOND_NS), workers=worker)
    (task,) = made.submit("c", spec(value=4))
    made.running(task)
    made.lead("b")
    assert made.result(task) == ("done", 4)
    assert made.starts(task) == 1


def test_a_transfer_of_one_partition_leaves_the_attempts_of_the_other_alone():
    made = founded(echo(10 * SECOND_NS), partitions=2)
    tasks = made.submit("c", *[spec(key=made.key_in(number), value=number) for number in (0, 1)])
    made.run(100 * MILLISECOND_NS)
    for name in "bcab":
        made.lead(name, 1)
        made.run(SECOND_NS)
    assert [made.result(task) for task in tasks] == [("done", 0), ("done", 1)]
    assert [made.starts(task) for task in tasks] == [1, 1]


def test_the_new_leader_wins_slots_at_auction_for_the_tasks_that_wait(fail_over):
    made = founded()
    made.auction_is_open = False
    tasks = made.submit("a", *[spec(value=value) for value in range(20)])
    fail_over(made)
    made.run(SECOND_NS)
    assert not made["w"].started, "nothing runs without a lot"
    made.auction_is_open = True
    made.run(SECOND_NS)
    assert [made.result(task) for task in tasks] == [("done", value) for value in range(20)]
    assert all(made.view(task).history[-1].lot.startswith("lot-") for task in tasks)
    assert made["w"].most_running <= 8


def test_a_leader_that_has_handed_over_gives_its_slots_back():
    made = founded(hanging)
    made.submit("a", *[spec() for _ in range(20)])
    made.run(100 * MILLISECOND_NS)
    made.lead("b")
    made.run(5 * SECOND_NS)
    assert made.wanted[made["a"].id, "echo"] == 0
    assert [key for key in made.lots if key[1] == made["a"].id] == []
    assert made["w"].most_running <= 8, "the adopted attempts still occupy their slots"
    assert made["a"].tasks.kept_undecided == 0


def test_a_running_workflow_goes_on_with_its_steps_at_the_new_leader(fail_over):
    made = founded(hanging)
    (task,) = made.submit("a", spec("flow"))
    flow = Attempt(made, task)
    flow.begin(note("1", "before"))
    called = flow.call("2")
    child = Attempt(made, made.view(task).children[0])
    fail_over(made)
    assert flow.value(flow.begin(note("3", "after"))) == "after"
    child.end(value=9)
    assert flow.result(called) == 9
    assert list(flow.history()) == ["1", "3", "2"]
    flow.end(value="all")
    assert made.result(task) == ("done", "all")
    assert len(made["w"].started) == 2


def suspended(*steps, **fields):
    """Return a mesh with a workflow that waits for these steps."""
    made = founded(hanging)
    (task,) = made.submit("a", spec("flow", **fields))
    flow = Attempt(made, task)
    for step in steps:
        flow.begin(step)
    flow.end(AWAY, [step.place for step in steps])
    assert made.view(task).state == "waiting"
    return made, task


def test_a_sleeping_workflow_wakes_on_time_at_the_new_leader(fail_over):
    made, task = suspended(timed("1", "sleep", 30_000))
    due = made.now + 30 * SECOND_NS
    fail_over(made)
    flow = Attempt(made, task)
    assert abs(made.now - due) < SECOND_NS
    assert flow.history()["1"].state == "done"


def test_a_question_keeps_its_id_and_is_answered_at_the_new_leader(fail_over):
    made, task = suspended(ask("1", options=("yes", "no")))
    before = questions(made, "c").questions
    fail_over(made)
    assert questions(made, "c").questions == before
    answer_the_question(made, "w", "yes")
    assert Attempt(made, task).history()["1"].value == raw("yes")


def test_the_new_leader_knows_which_questions_were_notified():
    made, _ = suspended(ask("1"), ask("2"))
    told, untold = made["a"].tasks.untold()
    made["a"].command(commands.QuestionsTold((told,)))
    made.run(50 * MILLISECOND_NS)
    made.lead("b")
    assert (made["a"].tasks.untold(), made["b"].tasks.untold()) == ((), (untold,))


def test_a_message_is_delivered_once_although_it_is_repeated_after_a_failover(fail_over):
    made, task = suspended(ask("1"))

    def send(message_id, value):
        request = made.send("w", commands.SendToTask, task, message_id, "news", raw(value))
        assert made.answer("w", request, events.GivenAnswered).refusal == ""

    send("first", 1)
    fail_over(made)
    send("first", 1)
    send("second", 2)
    answer_the_question(made, "w", "yes")
    flow = Attempt(made, task)
    received = [flow.value(flow.begin(timed(place, "receive", 0, "news"))) for place in "23"]
    assert received == [1, 2]
    assert not flow.has_ended(flow.begin(timed("4", "receive", 0, "news")))


def read_parts(made, task):
    made.request += 1
    made["c"].command(commands.ReadParts(PartsWanted(made.request, task, 0, 0, 0)))
    told = made.answer("c", made.request, events.PartsRead).told
    return [msgspec.msgpack.decode(part) for part in told.parts]


def test_the_stream_of_a_suspended_workflow_is_read_after_a_failover(fail_over):
    made = founded(hanging)
    (task,) = made.submit("a", spec("flow"))
    flow = Attempt(made, task)
    flow.begin(ask("1"))
    flow.end(AWAY, ["1"], workflow=WorkflowReport(parts=raw(["one", "two"])))
    fail_over(made)
    assert read_parts(made, task) == ["one", "two"]


def test_the_stream_of_an_adopted_attempt_goes_on():
    made = founded(hanging)
    (task,) = made.submit("a", spec())
    attempt = Attempt(made, task)
    made["w"].command(commands.AddPart(task, attempt.job.attempt, 0, raw("one")))
    made.crash("a")
    made.run(2 * SECOND_NS)
    made["w"].command(commands.AddPart(task, attempt.job.attempt, 1, raw("two")))
    assert read_parts(made, task) == ["one", "two"]


def test_an_exclusive_attempt_keeps_its_lease_and_the_next_one_waits_for_it():
    made = founded(echo(15 * SECOND_NS))
    tasks = made.submit("a", *[spec(value=value, exclusive="invoices") for value in (1, 2)])
    made.running(tasks[0])
    made.crash("a")
    assert [made.result(task) for task in tasks] == [("done", 1), ("done", 2)]
    assert made["w"].most_running == 1
    assert [job.fencing_token for job in made["w"].started] == [
        token for _, token, _ in made.granted
    ]
    made.run(5 * SECOND_NS)
    assert made.ledger.lease("tasks/invoices") is None


def test_tasks_with_one_exclusive_key_take_turns_when_their_partitions_part():
    made = founded(echo(15 * SECOND_NS), partitions=2)
    specs = [spec(key=made.key_in(number % 2), exclusive="invoices") for number in range(4)]
    tasks = made.submit("a", *specs)
    made.run(SECOND_NS)
    made.lead("b", made.partition_of(made["w"].started[0].task))
    assert [made.result(task)[0] for task in tasks] == ["done"] * 4
    assert (made["w"].most_running, len(made["w"].started)) == (1, 4)


def test_a_suspended_workflow_keeps_its_exclusive_key(fail_over):
    made, task = suspended(ask("1"), exclusive="invoices")
    fail_over(made)
    (other,) = made.submit("c", spec(exclusive="invoices"))
    made.run(90 * SECOND_NS)
    assert made.starts(other) == 0
    answer_the_question(made, "w", "yes")
    Attempt(made, task).end(value=1)
    made.running(other)


@pytest.mark.parametrize("has_rival", [False, True])
def test_a_lenient_workflow_that_lost_its_key_warns_only_if_a_rival_had_it(has_rival):
    lenient = skill("flow", input_schema=b'{"x-mesh": {"workflow": true, "strict": false}}')
    made = founded(hanging, workers="vw", hosted=((lenient, 1),))
    (task,) = made.submit("a", spec("flow", exclusive="invoices"))
    attempt = Attempt(made, task)
    attempt.begin(note("1"))
    made.has_quorum = False
    made.crash(attempt.peer.name)
    made.run(15 * SECOND_NS)
    if has_rival:
        assert made.order(Acquire("tasks/invoices", "peer/1#rival", 1)).is_done
    made.has_quorum = True
    Attempt(made, task).end(value=1)
    assert len(made.view(task).warnings) == has_rival


def test_delays_deadlines_and_used_retries_survive_a_failover():
    made = founded(failing(duration_ns=SECOND_NS))
    begun = made.now
    retried, late, expiring = made.submit(
        "a",
        spec(retries=2),
        spec(terms=Terms(delay_ms=20_000)),
        spec(terms=Terms(delay_ms=5_000), deadline_ms=500),
    )
    made.run(1500 * MILLISECOND_NS)
    made.crash("a")
    assert made.result(retried)[0] == "dead"
    assert made.starts(retried) == 3
    assert made.result(expiring)[0] == "expired"
    made.running(late)
    assert 20 * SECOND_NS <= made.now - begun < 21 * SECOND_NS


def test_a_dead_letter_is_redriven_after_a_failover():
    made = founded(failing())
    (task,) = made.submit("a", spec(value=3))
    assert made.result(task)[0] == "dead"
    made.crash("a")
    made.run_with(echo())
    request = made.send("w", commands.RedriveTasks, (task,))
    assert made.answer("w", request, events.TasksRedriven).tasks == (task,)
    made.run(SECOND_NS)
    assert made.view(task).value == raw(3)


def chain(value):
    """A run in three steps, with a question in between."""
    both = yield [spec(value=value + 1), spec(value=value + 2)]
    answer = yield ask("q", options=("yes", "no"))
    last = yield [spec(value=both[0] + both[1])]
    return [*both, msgspec.msgpack.decode(answer.value), *last]


@pytest.mark.parametrize("delay_ms", [0, 5, 10, 15, 20, 50, 125, 135])
def test_a_run_loses_two_leaders_and_no_handler_runs_twice(delay_ms):
    made = founded()
    made.run_with(Scripts(made, echo(100 * MILLISECOND_NS), plain=chain).run)
    (task,) = made.submit("a", spec("plain", 10))
    made.run(delay_ms * MILLISECOND_NS)
    made.crash("a")
    made.elect()
    made.start("a")
    made.run(delay_ms * MILLISECOND_NS)
    made.crash(made.leader().name)
    made.run(15 * SECOND_NS)
    assert made.view(task).waits_for == "an answer to: Publish this?"
    answer_the_question(made, "w", "no")
    assert made.result(task) == ("done", [11, 12, "no", 23])
    assert len(made["w"].started) == 4


def test_a_paused_leader_changes_nothing_when_it_resumes():
    made = founded(hanging)
    (task,) = made.submit("a", spec())
    attempt = Attempt(made, task)
    made.pause("a")
    made.run(30 * SECOND_NS)
    made.resume("a")
    made.run(10 * SECOND_NS)
    assert attempt.is_running
    assert not made["a"].seen(events.AttemptsFailed)
    attempt.end(value=7)
    made.run(SECOND_NS)
    assert made["a"].settled[task].value == raw(7), "its own client is told"
    assert made.starts(task) == 1
    assert not made.blamed


def test_a_worker_ignores_an_adoption_from_an_earlier_term():
    made = founded(hanging)
    (task,) = made.submit("a", spec())
    attempt = Attempt(made, task)
    made.lead("b")
    made.run(100 * MILLISECOND_NS)
    stale = [message for _, _, message in made.sent if isinstance(message, Adopt)][-1]
    made.lead("c")
    made.run(100 * MILLISECOND_NS)
    made["w"].receive(made["b"], stale)
    attempt.end(value=7)
    assert made["c"].view(task).state == "done"


def test_a_draining_worker_does_not_wait_for_ever_for_a_partition_without_a_leader():
    made = founded(hanging)
    (task,) = made.submit("a", spec())
    attempt = Attempt(made, task)
    made.crash("b")
    made.crash("a")
    made["w"].end(attempt.key, Outcome(task, attempt.job.attempt, "ok", raw(1), 1000))
    made["w"].command(commands.Drain())
    made.run(20 * SECOND_NS)
    assert made["w"].seen(events.Drained)


@pytest.mark.parametrize("has_restarted", [False, True])
def test_only_a_restart_of_a_member_delays_the_acknowledgement_of_an_unknown_result(has_restarted):
    """A draining worker waits for it, and a liar can cause refutations without end."""
    made = founded(hanging)
    made.run(10 * SECOND_NS)
    made["a"].command(up(made["b"].id, made["b"].boot + has_restarted, name="b"))
    made["a"].receive(made["w"], Results(1, (Outcome("forgotten", 1, "ok", raw(1), 1000),)))
    made.run(100 * MILLISECOND_NS)
    assert any(isinstance(message, ResultsAck) for _, _, message in made.sent) != has_restarted


def test_values_that_take_several_rows_are_read_by_the_next_leader(monkeypatch):
    monkeypatch.setattr("protocols.tasks.rows.tables.PIECE_BYTES", 600)
    made = founded(hanging)
    (task,) = made.submit("a", spec("flow", "i" * 2000))
    Attempt(made, task).begin(note("1", "n" * 2000))
    made.lead("b")
    flow = Attempt(made, task)
    assert made["b"].tasks.input(task) == raw("i" * 2000)
    assert flow.history()["1"].value == raw("n" * 2000)
    flow.end(value="r" * 2000)
    made.lead("c")
    assert made.view(task).value == raw("r" * 2000)


@pytest.mark.parametrize("pause_s", [4, 20])
def test_a_former_leader_does_not_count_a_pause_as_time_for_adoptions(pause_s):
    made = founded(hanging)
    (task,) = made.submit("a", spec(value=7))
    worker, _ = made.running(task)
    made.drop = lambda sender, to, message: isinstance(message, Adopt)
    made.lead("b")
    made.pause("a", is_noticed=False)
    made.run(pause_s * SECOND_NS)
    made.resume("a")
    result = Results(1, (Outcome(task, 1, "failed", raw(None), 1),))
    made["a"].receive(worker, result)
    made.run(2 * SECOND_NS)

    def is_acknowledged():
        made["a"].receive(worker, result)
        made.run(100 * MILLISECOND_NS)
        return any(name == "a" and isinstance(each, ResultsAck) for name, _, each in made.sent)

    assert not is_acknowledged()
    made.run(5 * SECOND_NS)
    assert is_acknowledged()


def acknowledged_by(made, name):
    acks = [each for sender, _, each in made.sent if sender == name and type(each) is ResultsAck]
    return sorted(batch for ack in acks for batch in ack.batches)


def test_a_former_leader_acknowledges_a_success_only_when_its_task_has_ended():
    made = founded(hanging)
    (task,) = made.submit("a", spec())
    worker, _ = made.running(task)
    made.lead("b")
    made.run(7 * SECOND_NS)
    made["a"].receive(worker, Results(1, (Outcome(task, 1, "ok", raw(7), 1),)))
    made.run(2 * SECOND_NS)
    assert acknowledged_by(made, "a") == []
    made.cancel("c", task)
    made.run(SECOND_NS)
    assert acknowledged_by(made, "a") == [1]


def test_results_of_unknown_tasks_are_acknowledged_a_limited_number_at_a_time(monkeypatch):
    monkeypatch.setattr("protocols.tasks.lifecycle.stray_results.STRAYS_LIMIT", 2)
    made = founded()
    made.run(7 * SECOND_NS)
    for batches, expected in (((1, 2, 3), [1, 2]), ((3,), [1, 2, 3])):
        for batch in batches:
            outcome = Outcome(f"unknown{batch}", 1, "ok", raw(7), 1)
            made["b"].receive(made["w"], Results(batch, (outcome,)))
        made.run(SECOND_NS)
        assert acknowledged_by(made, "b") == expected
    assert not made.blamed
