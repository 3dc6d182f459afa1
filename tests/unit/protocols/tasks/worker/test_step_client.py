"""What a handler has the leader of its task keep, which is played by hand here."""

import msgspec
import pytest

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import SlotsGranted
from protocols.tasks import commands
from protocols.tasks.events import (
    ChildrenAccepted,
    ChildrenSettled,
    StepAnswered,
    StepsRecalled,
    SubmissionRefused,
    TasksAccepted,
)
from protocols.tasks.messages import (
    ASK,
    BEGIN,
    CALL,
    INPUT_LIMIT,
    NOTE,
    OPEN,
    SLEEP,
    Assign,
    CancelJobs,
    FollowTasks,
    HistoryWanted,
    Job,
    JobKey,
    Noted,
    Outcome,
    Step,
    StepsTold,
    StepsWanted,
    StepTold,
    TaskEnd,
    TasksEnded,
)
from protocols.tasks.options import Call
from protocols.tasks.routing import result_watches
from protocols.tasks.worker import step_client
from protocols.wire import encode
from tests.support.protocols.members import up
from tests.support.tasks.mesh import Mesh, hanging, peer_id, raw, skill, spec

BOSS = peer_id("a")


def working(task="parent", attempt=1, steps=1):
    """A worker that runs an attempt of a leader; and the mesh, where that one is silent."""
    made = Mesh("a", "w")
    peer = made.start("w", (skill(), 5), run=hanging)
    peer.command(up(BOSS, 1))
    peer.command(SlotsGranted("lot", BOSS, "echo", "1", 5))
    assign(peer, task, attempt, steps)
    return made, peer


def assign(peer, task="parent", attempt=1, steps=1):
    job = Job(task, 1, attempt, raw(1), 0, 0, 0, "", steps=steps)
    peer.receive(BOSS, Assign("lot", "echo", "1", (job,)))


def call(peer, *specs, request=7):
    peer.command(commands.SubmitTasks(request, specs))


def child(value=1, **fields):
    return spec(value=value, parent="parent", attempt=1, **fields)


def keep(peer, step, request=7):
    peer.command(commands.KeepStep(request, "parent", 1, step))


def wanted(made, kind=StepsWanted):
    return [message for _, to, message in made.sent if to == "a" and isinstance(message, kind)]


def places(made):
    return [step.place for message in wanted(made) for step in message.steps]


def answer(peer, asked, *states, **fields):
    """The leader has these: a child each, under the name of its number."""
    steps = tuple(
        StepTold(
            step.place, step.kind, step.label, state, raw(state),
            task=f"child-{asked.number & 0xFF}-{index}" if step.kind == CALL else "",
        )
        for index, (step, state) in enumerate(zip(asked.steps, states, strict=True))
    )  # fmt: skip
    peer.receive(BOSS, StepsTold(asked.task, asked.attempt, asked.number, steps, **fields))


def refuse(peer, asked, kind="Busy", retry_ms=50):
    told = StepsTold(asked.task, asked.attempt, asked.number, (), kind, "why", retry_ms)
    peer.receive(BOSS, told)


def ends(peer):
    return [(one.task, one.state) for event in peer.seen(ChildrenSettled) for one in event.settled]


# Children.


def test_a_handlers_calls_are_its_leaders_to_keep():
    made, peer = working()
    call(peer, child(5, key="mine", timeout_ms=900, requires=("gpu",)))
    (asked,) = wanted(made)
    assert (asked.task, asked.attempt) == ("parent", 1)
    (step,) = asked.steps
    assert (step.kind, step.label) == (CALL, "echo")
    body = msgspec.msgpack.decode(step.body, type=Call)
    assert (body.skill, body.input, body.key) == ("echo", raw(5), "mine")
    assert (body.timeout_ms, body.requires) == (900, ("gpu",))
    assert not peer.seen(TasksAccepted), "this peer keeps nothing of it"
    answer(peer, asked, OPEN)
    (accepted,) = peer.seen(ChildrenAccepted)
    assert accepted.request == 7
    end = TaskEnd(accepted.tasks[0], "done", raw("written"), attempts=1)
    peer.receive(BOSS, TasksEnded((end,)))
    peer.receive(BOSS, TasksEnded((end,)))
    ((settled,),) = [event.settled for event in peer.seen(ChildrenSettled)]
    assert (settled.task, settled.value) == (accepted.tasks[0], raw("written"))


def test_equal_calls_have_the_same_places_in_whatever_order_they_come():
    made, peer = working()
    call(peer, child(1), child(2), child(1))
    other, there = working(attempt=2)
    for value in (2, 1, 1):
        call(there, spec(value=value, parent="parent", attempt=2))
    assert len(set(places(made))) == 3
    assert sorted(places(made)) == sorted(places(other))
    assert places(made)[0].replace(".0", ".1") == places(made)[2]


@pytest.mark.parametrize(
    "other", [{"version": "2"}, {"key": "b"}, {"to": b"x" * 32}, {"requires": ("gpu",)}]
)
def test_what_may_answer_otherwise_is_another_call(other):
    made, peer = working()
    call(peer, child(), child(**other))
    assert [place.split(".")[1] for place in places(made)] == ["0", "0"]


def test_a_fresh_call_stands_where_no_other_attempt_looks():
    made, peer = working()
    call(peer, child(fresh=True), child(place="3.1", fresh=True), child(place="3.2"))
    assert [place.partition("!")[2] for place in places(made)] == ["1", "1", ""]
    assert places(made)[1:] == ["3.1!1", "3.2"]


def test_fresh_calls_take_no_number_from_equal_ones():
    made, peer = working()
    call(peer, child(fresh=True), child())
    assert [place.rpartition(".")[2] for place in places(made)] == ["0!1", "0"]


def test_a_child_that_ended_before_answers_at_once():
    made, peer = working()
    call(peer, child(1), child(2))
    answer(peer, wanted(made)[0], "done", OPEN)
    first, second = peer.seen(ChildrenAccepted)[0].tasks
    assert ends(peer) == [(first, "done")]
    peer.receive(BOSS, TasksEnded((TaskEnd(second, "failed"),)))
    assert ends(peer) == [(first, "done"), (second, "failed")]


def test_a_refused_call_leaves_its_place_to_the_next_equal_one():
    made, peer = working()
    call(peer, child(), request=1)
    call(peer, child(), request=2)
    refuse(peer, wanted(made)[0])
    (refused,) = peer.seen(SubmissionRefused)
    assert (refused.request, refused.kind, refused.retry_after_ns) == (1, "Busy", 50_000_000)
    call(peer, child(), request=3)
    call(peer, child(), request=4)
    assert [place.split(".")[1] for place in places(made)] == ["0", "1", "0", "2"]


def test_a_refusal_for_good_says_which_input_it_is_about():
    made, peer = working()
    call(peer, child())
    asked = wanted(made)[0]
    told = StepsTold("parent", 1, asked.number, (), "InvalidInput", "no", -1, 0)
    peer.receive(BOSS, told)
    (refused,) = peer.seen(SubmissionRefused)
    assert (refused.kind, refused.retry_after_ns, refused.index) == ("InvalidInput", 0, 0)


def test_a_request_is_sent_again_until_it_is_answered():
    made, peer = working()
    call(peer, child())
    begun, times = made.now, []
    while len(times) < 6:
        made.run_until(lambda: len(wanted(made)) > len(times) + 1)
        times.append((made.now - begun) // SECOND_NS)
    assert times == [1, 3, 7, 15, 23, 31]
    assert {message.number for message in wanted(made)} == {wanted(made)[0].number}
    answer(peer, wanted(made)[0], OPEN)
    answer(peer, wanted(made)[0], OPEN)
    assert len(peer.seen(ChildrenAccepted)) == 1


def test_a_leader_that_is_back_is_asked_at_once():
    made, peer = working()
    call(peer, child(1))
    answer(peer, wanted(made)[0], OPEN)
    call(peer, child(2))
    keep(peer, Step("1", SLEEP, "", raw(60_000)))
    answer(peer, wanted(made)[-1], OPEN)
    made.sent.clear()
    peer.command(up(BOSS, 2))
    made.run(1)
    assert [message.tasks for message in wanted(made, FollowTasks)] == [("child-1-0",)]
    assert [[step.kind for step in message.steps] for message in wanted(made)] == [[CALL], [""]]


def test_an_attempt_that_ends_leaves_nothing_behind():
    made, peer = working()
    call(peer, child(), request=1)
    keep(peer, Step("1", SLEEP, "", raw(60_000)), request=2)
    keep(peer, Step("2", ASK, "", encode_question("Go on?")), request=3)
    answer(peer, wanted(made)[-1], OPEN)
    peer.command(commands.RecallSteps(4, "parent", 1))
    peer.end((BOSS, "parent", 1), Outcome("parent", 1, "ok", raw(1), 1))
    assert [event.request for event in peer.seen(SubmissionRefused)] == [1]
    assert sorted(event.request for event in peer.seen(StepAnswered)) == [2, 3]
    assert [event.refusal for event in peer.seen(StepsRecalled)] == ["Stopped"]
    made.sent.clear()
    made.run(20 * SECOND_NS)
    assert not wanted(made)


@pytest.mark.parametrize(
    ("status", "told"), [("ok", []), ("away", ["Left"]), ("anew", ["Left"]), ("failed", ["Left"])]
)
def test_children_of_a_handler_that_returned_are_awaited_further(status, told):
    made, peer = working()
    assign(peer, "other")
    for parent in ("parent", "other"):
        call(peer, spec(parent=parent, attempt=1))
        asked = wanted(made)[-1]
        step = StepTold(asked.steps[0].place, CALL, "echo", OPEN, task="shared")
        peer.receive(BOSS, StepsTold(parent, 1, asked.number, (step,)))
    peer.end((BOSS, "other", 1), Outcome("other", 1, status, raw([]), 1))
    assert not peer.seen(ChildrenSettled), "another handler here awaits it, too"
    peer.end((BOSS, "parent", 1), Outcome("parent", 1, status, raw([]), 1))
    events = peer.seen(ChildrenSettled)
    assert [end.error_kind for event in events for end in event.settled] == told
    made.sent.clear()
    made.run(8 * SECOND_NS)
    assert bool(wanted(made, FollowTasks)) == (status == "ok")


def test_an_attempt_that_is_stopped_begins_nothing_more():
    made, peer = working()
    call(peer, child(1))
    peer.receive(BOSS, CancelJobs((JobKey("parent", 1),)))
    assert [event.kind for event in peer.seen(SubmissionRefused)] == ["Stopped"]
    with pytest.raises(Refused, match="being stopped"):
        call(peer, child(2))
    made.run()
    with pytest.raises(Refused, match="was stopped"):
        call(peer, child(2))
    assert not peer.seen(TasksAccepted)


def test_what_a_handler_left_running_after_it_returned_may_still_submit():
    made, peer = working()
    peer.end((BOSS, "parent", 1), Outcome("parent", 1, "ok", raw(1), 1))
    made.start("a")
    made.run()
    assert len(made.submit("w", child())) == 1


def encode_question(text):
    return msgspec.Raw(encode([text]))


# Other steps.


def test_a_note_is_answered_when_it_is_on_disk():
    made, peer = working()
    keep(peer, Step("1", NOTE, "judge", msgspec.Raw(encode(Noted("done", raw(0.5))))))
    answer(peer, wanted(made)[0], "done")
    (answered,) = peer.seen(StepAnswered)
    assert (answered.request, answered.step.place, answered.step.state) == (7, "1", "done")


def test_a_step_that_begins_is_answered_when_it_is_on_disk():
    made, peer = working()
    keep(peer, Step("1", BEGIN, "judge"))
    answer(peer, wanted(made)[0], OPEN)
    assert [event.step.state for event in peer.seen(StepAnswered)] == [OPEN]


def test_a_wait_is_answered_when_it_has_ended():
    made, peer = working()
    keep(peer, Step("1", SLEEP, "", raw(60_000)))
    answer(peer, wanted(made)[0], OPEN)
    assert not peer.seen(StepAnswered)
    over = StepTold("1", SLEEP, "", "done")
    peer.receive(BOSS, StepsTold("parent", 1, 0, (over,)))
    peer.receive(BOSS, StepsTold("parent", 1, 0, (over,)))
    assert [event.step for event in peer.seen(StepAnswered)] == [over]


def test_an_open_step_whose_end_was_not_told_is_asked_for_less_and_less():
    made, peer = working()
    keep(peer, Step("1", SLEEP, "", raw(60_000)))
    answer(peer, wanted(made)[0], OPEN)
    begun, times = made.now, []
    while len(times) < 6:
        made.run_until(lambda: len(wanted(made)) > len(times) + 1, 200 * SECOND_NS)
        times.append((made.now - begun) // SECOND_NS)
    assert times == [8, 24, 56, 120, 184, 248]
    peer.receive(BOSS, StepsTold("parent", 1, 0, (StepTold("1", SLEEP, "", "done"),)))
    assert len(peer.seen(StepAnswered)) == 1


def test_an_open_step_that_its_leader_has_lost_is_said_whole():
    made, peer = working()
    keep(peer, Step("1", SLEEP, "", raw(60_000)))
    answer(peer, wanted(made)[0], OPEN)
    made.run(8 * SECOND_NS)
    look = wanted(made)[-1]
    assert (look.number, look.steps[0].kind) == (0, "")
    peer.receive(BOSS, StepsTold("parent", 1, 0, (), "UnknownStep", "nothing stands there"))
    again = wanted(made)[-1]
    assert again.steps == wanted(made)[0].steps
    assert again.number > wanted(made)[0].number
    answer(peer, again, "done")
    assert [event.step.state for event in peer.seen(StepAnswered)] == ["done"]


def test_a_refused_step_says_why():
    made, peer = working()
    keep(peer, Step("1", NOTE, "judge", msgspec.Raw(encode(Noted("done")))))
    refuse(peer, wanted(made)[0], "WorkflowChanged", -1)
    (answered,) = peer.seen(StepAnswered)
    assert (answered.step, answered.refusal, answered.retry_ms) == (None, "WorkflowChanged", -1)


def test_the_history_comes_in_pages():
    made, peer = working()
    peer.command(commands.RecallSteps(9, "parent", 1, 3))
    (asked,) = wanted(made, HistoryWanted)
    assert asked.after == 3
    step = StepTold("1", NOTE, "judge", "done")
    peer.receive(BOSS, StepsTold("parent", 1, asked.number, (step,), left=2))
    assert peer.seen(StepsRecalled) == [StepsRecalled(9, (step,), 2)]


@pytest.mark.parametrize(
    ("step", "why"),
    [
        (Step("1", CALL, "echo"), "must be submitted"),
        (Step("1", "dance", "x"), "is not one of note"),
        (Step("1" * 129, BEGIN, "x"), "length"),
        (Step("1", BEGIN, "x" * 129), "length"),
        (Step("1", NOTE, "x", raw("text")), "Expected"),
        (Step("1", SLEEP, "x", raw(-1)), ">= 0"),
        (Step("1", BEGIN, "x", raw("x" * INPUT_LIMIT)), "is over"),
        (Step("1", BEGIN, "x", msgspec.Raw(b"\x91" * 200 + b"\xc0")), "nested deeper"),
    ],
)
def test_what_no_leader_would_take_is_refused_here(step, why):
    made, peer = working()
    with pytest.raises(Refused, match=why):
        keep(peer, step)
    assert not wanted(made)


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"key": "x" * 257}, "length"),
        ({"place": "1" * 129}, "length"),
        ({"retries": 2**41}, "<="),
        ({"requires": ("x",) * 17}, "length"),
        ({"value": "x" * INPUT_LIMIT}, "is over"),
    ],
)
def test_a_call_that_no_leader_could_read_is_refused_here(fields, why):
    made, peer = working()
    with pytest.raises(Refused, match=why) as caught:
        call(peer, child(), child(**fields))
    assert caught.value.index == 1
    assert not wanted(made)


def test_an_answer_without_the_steps_that_were_asked_for_is_blamed():
    made, peer = working()
    call(peer, child(), request=1)
    asked = wanted(made)[0]
    peer.receive(BOSS, StepsTold("parent", 1, asked.number, ()))
    assert [event.kind for event in peer.seen(SubmissionRefused)] == ["BadAnswer"]
    assert [blame.peer for blame in made.blamed] == [BOSS]


def test_nobody_else_answers_for_a_leader():
    made, peer = working()
    call(peer, child())
    asked = wanted(made)[0]
    step = StepTold(asked.steps[0].place, CALL, "echo", "done", raw(1), task="x")
    peer.receive(peer_id("liar"), StepsTold("parent", 1, asked.number, (step,)))
    peer.receive(peer_id("liar"), TasksEnded((TaskEnd("x", "done"),)))
    assert not peer.seen(ChildrenAccepted)
    assert not ends(peer)


# Limits.


def test_more_requests_than_the_limit_are_refused_for_now(monkeypatch):
    monkeypatch.setattr(step_client, "REQUESTS_LIMIT", 2)
    made, peer = working()
    for request in (1, 2):
        call(peer, child(), request=request)
    with pytest.raises(Refused, match="waiting for an answer") as caught:
        call(peer, child())
    assert caught.value.retry_after_ns == 100 * MILLISECOND_NS
    answer(peer, wanted(made)[0], OPEN)
    call(peer, child())


def test_more_bytes_than_the_limit_are_refused_for_now(monkeypatch):
    monkeypatch.setattr(step_client, "REQUESTS_BYTES", 100)
    _, peer = working()
    call(peer, child("x" * 80))
    with pytest.raises(Refused, match="waiting for an answer"):
        call(peer, child("x" * 80))


def test_what_does_not_travel_as_one_message_is_refused(monkeypatch):
    _, peer = working()
    with pytest.raises(Refused, match="submit at most 2048"):
        call(peer, *[child()] * 2049)
    monkeypatch.setattr(step_client, "SUBMITTED_BYTES", 100)
    with pytest.raises(Refused, match="submit fewer together"):
        call(peer, child("x" * 60), child("x" * 60))


def test_an_attempt_waits_for_so_many_steps_at_most(monkeypatch):
    monkeypatch.setattr(step_client, "WAITING_LIMIT", 1)
    made, peer = working()
    keep(peer, Step("1", SLEEP, "", raw(60_000)))
    answer(peer, wanted(made)[0], OPEN)
    with pytest.raises(Refused, match="waiting steps"):
        keep(peer, Step("2", SLEEP, "", raw(60_000)))


def test_when_too_much_is_awaited_nothing_more_is_submitted(monkeypatch):
    monkeypatch.setattr(result_watches, "AWAITED_LIMIT", 1)
    made, peer = working()
    call(peer, child())
    answer(peer, wanted(made)[0], OPEN)
    with pytest.raises(Refused, match="waiting for too many tasks"):
        call(peer, child())


def test_of_stopped_attempts_the_oldest_are_forgotten(monkeypatch):
    monkeypatch.setattr(step_client, "OVER_LIMIT", 1)
    made, peer = working()
    assign(peer, "other")
    for task in ("parent", "other"):
        peer.receive(BOSS, CancelJobs((JobKey(task, 1),)))
    made.run()
    with pytest.raises(Refused, match="was stopped"):
        call(peer, spec(parent="other", attempt=1))
    made.start("a")
    made.run()
    assert len(made.submit("w", child())) == 1
