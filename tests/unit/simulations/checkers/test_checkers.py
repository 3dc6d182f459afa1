"""Every checker catches what it is there for."""

from contextlib import nullcontext
from functools import partial

import msgspec
import pytest

from mesh.core.outward import Accuse
from mesh.local.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.events import LeadershipStarted
from protocols.partitions.routes import Generation
from protocols.signals import MemberDown, SlotsGranted
from protocols.tasks.events import (
    AttemptsFailed,
    AttemptsStarted,
    CancelAnswered,
    Drained,
    Settled,
    SubmissionRefused,
    TasksAccepted,
    TasksAttached,
    TasksRedriven,
    TasksSettled,
)
from protocols.tasks.ids import keyed_id
from protocols.tasks.messages import JobKey, Outcome, Rejected, Results, ResultsAck
from protocols.wire import encode
from simulations.adversaries.latecomer import Latecomer
from simulations.checkers.cluster.blame import NobodyHonestIsBlamed
from simulations.checkers.cluster.membership import MembershipConverges, NobodyIsBuriedAlive
from simulations.checkers.nothing_left import NothingIsLeft
from simulations.checkers.tasks.accepted import AcceptedTasksEnd
from simulations.checkers.tasks.acknowledged import AcknowledgedResultsCount
from simulations.checkers.tasks.answers import ENDED_ATTEMPT, PATIENCE_NS, RequestsAreAnswered
from simulations.checkers.tasks.attempts import AttemptsRunOnce, ResultsAreEarned
from simulations.checkers.tasks.ends import CancelledStaysCancelled, EndsHaveReasons, NoLateStarts
from simulations.checkers.tasks.keys import OneKeyOneTask
from simulations.checkers.tasks.promptness import LossesAreSeenAtOnce
from simulations.checkers.tasks.results import ResultsAreRight
from simulations.checkers.tasks.slots import OneWinnerPerSlot
from simulations.world.clock import Clocks
from simulations.world.modelled_agents import WRONG, answer
from simulations.world.observations import (
    Asked,
    ChildTold,
    DiskForgot,
    JobFinished,
    JobHanded,
    PeerStarted,
    PeerStopped,
    RedriveAsked,
    RequestRefused,
    Sent,
    WrongAnswer,
)
from simulations.world.world import Violation, World
from tests.unit.simulations.checkers.stage import INPUT, SPEC, Stage

RIGHT = answer("work", INPUT)


def settled(state: str = "done", value: object = RIGHT, producer: bytes = b"") -> TasksSettled:
    raw = msgspec.Raw(encode(value) if state == "done" else b"")
    return TasksSettled((Settled("t", state, raw, "", "", 1, False, producer, -1, 0),))


ACCEPTED = TasksAccepted(1, ("t",), "work", "")


def test_a_lost_task_is_caught() -> None:
    stage = Stage(AcceptedTasksEnd)
    stage.tell(ACCEPTED)
    with pytest.raises(Violation, match="no-accepted-task-lost"):
        stage.finish()
    with pytest.raises(Violation, match="no-accepted-task-lost"):
        stage.tell(TasksAttached(2, ("t",)))
    stage.tell(CancelAnswered(3, "t", "", unavailable="its partition has no leader"))
    with pytest.raises(Violation, match="no-accepted-task-lost"):
        stage.tell(CancelAnswered(3, "t", ""))


def test_two_ends_of_a_task_are_caught() -> None:
    stage = Stage(AcceptedTasksEnd)
    stage.tell(ACCEPTED, settled(), settled())
    with pytest.raises(Violation, match="one-end"):
        stage.tell(settled("failed"))


def test_a_wrong_result_is_caught() -> None:
    stage = Stage(ResultsAreRight)
    stage.tell(ACCEPTED, settled())
    with pytest.raises(Violation, match="right-result"):
        stage.tell(settled(value={"index": 8}))


def test_two_tasks_for_one_key_are_caught() -> None:
    stage = Stage(OneKeyOneTask)
    stage.world.requests[1] = stage.world.requests[2] = (msgspec.structs.replace(SPEC, key="k"),)
    stage.tell(ACCEPTED)
    with pytest.raises(Violation, match="one-key-one-task"):
        stage.tell(TasksAccepted(2, ("other",), "work", ""))


def test_one_id_for_two_tasks_is_caught() -> None:
    stage = Stage(OneKeyOneTask)
    stage.world.requests[2] = (SPEC,)
    stage.tell(ACCEPTED)
    with pytest.raises(Violation, match="one-key-one-task"):
        stage.tell(TasksAccepted(2, ("t",), "work", ""))


def test_an_attempt_that_runs_twice_is_caught() -> None:
    stage = Stage(AttemptsRunOnce)
    handed = JobHanded(stage.two.peer, "t", 1, "work")
    stage.tell(handed)
    with pytest.raises(Violation, match="one-run-an-attempt"):
        stage.tell(handed)
    with pytest.raises(Violation, match="one-peer-an-attempt"):
        stage.checker.event(stage.world, stage.two, handed)


def test_a_result_that_nobody_computed_is_caught() -> None:
    stage = Stage(ResultsAreEarned)
    stage.tell(JobHanded(stage.one.peer, "t", 1, "work"), JobFinished(stage.one.peer, "t", 1, "ok"))
    stage.tell(settled(producer=stage.one.peer))
    with pytest.raises(Violation, match="earned-result"):
        stage.tell(settled(producer=stage.two.peer))


def test_a_liar_may_answer_what_it_was_handed_and_nothing_else() -> None:
    stage = Stage(ResultsAreEarned)
    stage.two.liar = Latecomer()
    stage.checker.event(stage.world, stage.two, JobHanded(stage.one.peer, "other", 1, "work"))
    with pytest.raises(Violation, match="earned-result"):
        stage.tell(settled(producer=stage.two.peer))
    stage.checker.event(stage.world, stage.two, JobHanded(stage.one.peer, "t", 1, "work"))
    stage.tell(settled(producer=stage.two.peer))


def test_a_slot_with_two_winners_is_caught() -> None:
    stage = Stage(OneWinnerPerSlot)
    stage.tell(PeerStarted(1), SlotsGranted("a", stage.two.peer, "work", "1", 2))
    with pytest.raises(Violation, match="one-winner"):
        stage.tell(SlotsGranted("b", stage.two.peer, "work", "1", 1))
    stage.checker.event(stage.world, stage.two, PeerStarted(1))
    with pytest.raises(Violation, match="grants-are-leased"):
        stage.finish()


def test_work_after_its_result_was_acknowledged_is_caught() -> None:
    stage = Stage(AcknowledgedResultsCount)
    outcome = Outcome("t", 1, "ok", msgspec.Raw(encode(RIGHT)), 1)
    sent = Sent(stage.one.peer, Results(5, (outcome,)))
    stage.checker.event(stage.world, stage.two, sent)
    again = AttemptsStarted(stage.two.peer, "", "work", (JobKey("t", 2),))
    stage.tell(again)
    acknowledged = Sent(stage.two.peer, ResultsAck((5,)))
    stage.checker.event(stage.world, stage.one, acknowledged)
    stage.tell(again)
    stage.world.run(SECOND_NS)
    with pytest.raises(Violation, match="acknowledged-counts"):
        stage.tell(again)


@pytest.mark.parametrize(
    ("redriven", "state", "is_unknown", "may_run"),
    [
        ("parent", "cancelled", True, True),
        ("parent", "cancelled", False, False),
        ("stranger", "cancelled", True, False),
        ("parent", "done", True, False),
    ],
)
def test_only_an_ancestors_redrive_of_unknown_outcome_explains_that_a_child_goes_on(
    redriven, state, is_unknown, may_run
) -> None:
    stage = Stage(AcknowledgedResultsCount)
    stage.world.listen(stage.checker)
    tell = partial(stage.world.observe, stage.one)
    tell(ChildTold(stage.one.peer, "parent", 1, 0, "1", "t", "work 7", False, ""))
    tell(settled(state))
    outcome = Outcome("t", 1, "ok", msgspec.Raw(encode(RIGHT)), 1)
    stage.checker.event(stage.world, stage.two, Sent(stage.one.peer, Results(5, (outcome,))))
    stage.checker.event(stage.world, stage.one, Sent(stage.two.peer, ResultsAck((5,))))
    stage.world.run(SECOND_NS)
    tell(RedriveAsked(redriven))
    unknown = (redriven,) if is_unknown else ()
    tell(TasksRedriven(1, (), ((redriven, "no"),), outcome_unknown=unknown))
    with nullcontext() if may_run else pytest.raises(Violation, match="acknowledged-counts"):
        tell(AttemptsStarted(stage.two.peer, "", "work", (JobKey("t", 2),)))


@pytest.mark.parametrize(
    ("history", "may_run"),
    [
        ("dead result redrive", True),
        ("dead redrive result", True),
        ("dead redrive result confirmation", True),
        ("dead redrive confirmation result", False),
        ("dead redrive confirmation dead result", False),
        ("dead redrive newer-result", False),
        ("dead result", False),
        ("redrive result dead", False),
        ("dead redrive redrive confirmation result dead", False),
        ("dead redrive attempt dead confirmation result redrive", True),
        ("dead result redrive refusal", False),
        ("dead redrive result refusal", False),
        ("done redrive result", False),
        ("dead redrive result done", False),
        ("dead redrive attempt result", False),
        ("dead redrive attempt dead result", False),
    ],
)
def test_a_redrive_explains_one_new_attempt_of_a_task_without_a_result(history, may_run) -> None:
    stage = Stage(AcknowledgedResultsCount)
    for attempt in (1, 2):
        results = Results(attempt, (Outcome("t", attempt, "ok", msgspec.Raw(encode(RIGHT)), 1),))
        stage.checker.event(stage.world, stage.two, Sent(stage.one.peer, results))
    events = {
        "dead": settled("dead"),
        "done": settled("done"),
        "result": Sent(stage.two.peer, ResultsAck((1,))),
        "newer-result": Sent(stage.two.peer, ResultsAck((2,))),
        "confirmation": TasksRedriven(1, ("t",), ()),
        "redrive": RedriveAsked("t"),
        "refusal": TasksRedriven(1, (), (("t", "no"),)),
        "attempt": AttemptsStarted(stage.two.peer, "", "work", (JobKey("t", 2),)),
    }
    for name in history.split():
        stage.checker.event(stage.world, stage.one, events[name])
    stage.world.run(SECOND_NS)
    with nullcontext() if may_run else pytest.raises(Violation, match="acknowledged-counts"):
        stage.tell(AttemptsStarted(stage.two.peer, "", "work", (JobKey("t", 3),)))


@pytest.mark.parametrize("state", ["failed", "dead", "cancelled", "expired"])
def test_an_end_without_reason_is_caught(state: str) -> None:
    stage = Stage(lambda: EndsHaveReasons(can_fail=False))
    stage.tell(ACCEPTED)
    with pytest.raises(Violation, match="reasoned-end"):
        stage.tell(settled(state))


def test_a_deadline_that_passes_unseen_is_caught() -> None:
    stage = Stage(lambda: EndsHaveReasons(can_fail=False))
    stage.world.requests[1] = (msgspec.structs.replace(SPEC, deadline_ms=100),)
    stage.tell(ACCEPTED)
    stage.world.run(5 * SECOND_NS)
    with pytest.raises(Violation, match="deadline-kept"):
        stage.finish()
    with pytest.raises(Violation, match="deadline-kept"):
        stage.tell(settled())


@pytest.mark.parametrize("excuse", ["", "in time", "undo steps", "slow clock"])
def test_an_attempt_that_is_sent_after_its_deadline_and_runs_is_caught(excuse: str) -> None:
    stage = Stage(NoLateStarts)
    stage.one.clocks = Clocks(0)
    stage.two.clocks = Clocks(5 * SECOND_NS if excuse == "slow clock" else 0)
    stage.world.requests[1] = (msgspec.structs.replace(SPEC, deadline_ms=100),)
    started = AttemptsStarted(stage.one.peer, "", "work", (JobKey("t", 1),))
    stage.tell(ACCEPTED, started)
    stage.world.run(SECOND_NS)
    if excuse != "in time":
        stage.tell(started)
    with nullcontext() if excuse else pytest.raises(Violation, match="no-late-start"):
        stage.tell(JobHanded(stage.one.peer, "t", 1, "work", has_deadline=excuse != "undo steps"))


@pytest.mark.parametrize(("after_ms", "is_early"), [(100, False), (99, True)])
def test_a_deadline_runs_from_the_asking_not_from_the_answer(after_ms: int, is_early: bool) -> None:
    stage = Stage(lambda: EndsHaveReasons(can_fail=False))
    stage.world.requests[1] = (msgspec.structs.replace(SPEC, deadline_ms=100),)
    stage.tell(Asked(1))
    stage.world.run(8 * MILLISECOND_NS)
    stage.tell(ACCEPTED)
    stage.world.run((after_ms - 8) * MILLISECOND_NS)
    with pytest.raises(Violation, match="reasoned-end") if is_early else nullcontext():
        stage.tell(settled("expired"))


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_deadline_runs_from_an_asking_that_had_no_answer(is_refused: bool) -> None:
    stage = Stage(lambda: EndsHaveReasons(can_fail=False))
    spec = msgspec.structs.replace(SPEC, key="k", deadline_ms=100)
    stage.world.requests.update({1: (spec,), 2: (spec,)})
    stage.tell(Asked(1), *([RequestRefused(1, "Busy")] if is_refused else []))
    stage.world.run(100 * MILLISECOND_NS)
    stage.tell(Asked(2), TasksAccepted(2, ("t",), "work", ""))
    with pytest.raises(Violation, match="reasoned-end") if is_refused else nullcontext():
        stage.tell(settled("expired"))


@pytest.mark.parametrize(("after_ms", "is_early"), [(100, False), (99, True)])
def test_an_unanswered_request_with_the_same_key_may_have_set_the_deadline(after_ms, is_early):
    stage = Stage(lambda: EndsHaveReasons(can_fail=False))
    spec = msgspec.structs.replace(SPEC, key="k")
    stage.world.requests.update({1: (msgspec.structs.replace(spec, deadline_ms=100),), 2: (spec,)})
    stage.tell(Asked(1))
    stage.world.run(after_ms * MILLISECOND_NS)
    stage.tell(Asked(2), TasksAccepted(2, ("t",), "work", ""))
    with pytest.raises(Violation, match="reasoned-end") if is_early else nullcontext():
        stage.tell(settled("expired"))


def test_a_deadline_does_not_run_from_another_request_that_had_none():
    stage = Stage(lambda: EndsHaveReasons(can_fail=False))
    spec = msgspec.structs.replace(SPEC, key="k")
    stage.world.requests.update({1: (spec,), 2: (msgspec.structs.replace(spec, deadline_ms=100),)})
    stage.tell(Asked(1))
    stage.world.run(100 * MILLISECOND_NS)
    stage.tell(Asked(2), TasksAccepted(2, ("t",), "work", ""))
    with pytest.raises(Violation, match="reasoned-end"):
        stage.tell(settled("expired"))


def test_a_cancelled_task_that_turns_done_is_caught() -> None:
    stage = Stage(CancelledStaysCancelled)
    stage.tell(CancelAnswered(3, "t", "cancelled"), settled())
    with pytest.raises(Violation, match="cancelled-stays"):
        stage.finish()


def test_a_cancellation_without_effect_is_caught() -> None:
    stage = Stage(lambda: EndsHaveReasons(can_fail=False))
    with pytest.raises(Violation, match="cancel-ends"):
        stage.tell(CancelAnswered(3, "t", "running"))


def test_a_request_without_answer_is_caught() -> None:
    stage = Stage(RequestsAreAnswered)
    stage.tell(Asked(1))
    stage.world.run(PATIENCE_NS + SECOND_NS)
    with pytest.raises(Violation, match="requests-answered"):
        stage.finish()
    stage.tell(ACCEPTED)
    with pytest.raises(Violation, match="requests-answered"):
        stage.tell(ACCEPTED)


@pytest.mark.parametrize("kind", ["Unavailable", "Unconfirmed"])
def test_a_refused_task_may_run_only_if_its_outcome_was_said_to_be_unknown(kind: str) -> None:
    stage = Stage(RequestsAreAnswered)
    stage.world.requests[1] = (msgspec.structs.replace(SPEC, key="k"),)
    handed = JobHanded(stage.one.peer, keyed_id("default", "k"), 1, "work")
    stage.tell(Asked(1), SubmissionRefused(1, kind, ""), handed)
    is_wrong = kind == "Unavailable"
    with pytest.raises(Violation, match="refused-is-void") if is_wrong else nullcontext():
        stage.finish()


@pytest.mark.parametrize("was_accepted", [False, True])
def test_a_withdrawn_call_may_run_only_if_it_had_been_accepted(was_accepted: bool) -> None:
    stage, task = Stage(RequestsAreAnswered), keyed_id("default", "k")
    stage.world.requests[1] = (msgspec.structs.replace(SPEC, key="k"),)
    accepted = TasksAccepted(0, (task,), "work", "", parent="t")
    withdrawn = SubmissionRefused(1, "Withdrawn", "")
    stage.tell(Asked(1), *((accepted, withdrawn) if was_accepted else (withdrawn, accepted)))
    stage.tell(JobHanded(stage.one.peer, task, 1, "work"))
    with nullcontext() if was_accepted else pytest.raises(Violation, match="refused-is-void"):
        stage.finish()


def test_the_refusals_that_the_checker_excuses_tell_a_handler_so() -> None:
    assert all(Refused(kind, "").outcome_unknown for kind in ENDED_ATTEMPT)


def test_a_loss_that_is_seen_late_is_caught() -> None:
    stage = Stage(lambda: LossesAreSeenAtOnce(applies=True))
    stage.tell(AttemptsStarted(stage.two.peer, "", "work", (JobKey("t", 1),)))
    stage.checker.event(stage.world, stage.two, PeerStopped("crash"))
    with pytest.raises(Violation, match="losses-seen"):
        stage.finish()
    stage.world.run(SECOND_NS)
    with pytest.raises(Violation, match="losses-seen"):
        stage.tell(AttemptsFailed(stage.two.peer, (("t", 1, "lost", "", True),)))


@pytest.mark.parametrize(
    ("attempt", "reason", "is_lost"),
    [(2, "no-skill", False), (1, "no-skill", True), (2, "not-held", True)],
)
def test_an_attempt_is_lost_with_its_peer_unless_that_refused_to_run_it(attempt, reason, is_lost):
    stage = Stage(lambda: LossesAreSeenAtOnce(applies=True))
    stage.tell(AttemptsStarted(stage.two.peer, "", "work", (JobKey("t", 2),)))
    rejection = Sent(stage.one.peer, Rejected("", (JobKey("t", attempt),), reason))
    for event in (rejection, PeerStopped("crash")):
        stage.checker.event(stage.world, stage.two, event)
    with pytest.raises(Violation, match="losses-seen") if is_lost else nullcontext():
        stage.finish()


@pytest.mark.parametrize("has_ended", [False, True])
@pytest.mark.parametrize("may_repeat", [False, True])
def test_only_the_loss_of_an_ended_tasks_duplicate_may_go_unseen(
    has_ended, may_repeat, monkeypatch
):
    stage = Stage(lambda: LossesAreSeenAtOnce(applies=True))
    monkeypatch.setattr(stage.world.promises, "may_repeat", lambda _: may_repeat)
    if has_ended:
        stage.tell(settled())
    stage.tell(AttemptsStarted(stage.two.peer, "", "work", (JobKey("t", 1),)))
    stage.checker.event(stage.world, stage.two, PeerStopped("crash"))
    is_duplicate = has_ended and may_repeat
    with nullcontext() if is_duplicate else pytest.raises(Violation, match="losses-seen"):
        stage.finish()


def test_blame_of_the_honest_is_caught() -> None:
    stage = Stage(NobodyHonestIsBlamed)
    with pytest.raises(Violation, match="honest-not-blamed"):
        stage.tell(Accuse(stage.two.peer, "an offence", ()))
    with pytest.raises(Violation, match="no-remote-assertion"):
        stage.tell(Accuse(stage.two.peer, "isolated: Ping broke an invariant", ()))


def test_only_who_lost_its_disk_may_have_signed_against_itself() -> None:
    stage = Stage(NobodyHonestIsBlamed)
    accusation = Accuse(stage.two.peer, "signed two answers to one ballot", ())
    with pytest.raises(Violation, match="honest-not-blamed"):
        stage.tell(accusation)
    stage.checker.event(stage.world, stage.two, DiskForgot(0, is_synced=False))
    with pytest.raises(Violation, match="honest-not-blamed"):
        stage.tell(accusation)
    stage.checker.event(stage.world, stage.two, DiskForgot(0))
    stage.tell(accusation)


def test_a_burial_in_peace_is_caught() -> None:
    stage = Stage(lambda: NobodyIsBuriedAlive(peaceful=True))
    with pytest.raises(Violation, match="nobody-buried-alive"):
        stage.tell(MemberDown(stage.two.peer, "peer-2", 1, "dead"))


def test_a_peer_that_is_held_alive_for_ever_is_caught() -> None:
    stage = Stage(MembershipConverges)
    stage.finish()
    stage.two.core = None
    with pytest.raises(Violation, match="membership-converges"):
        stage.finish()


def test_a_door_that_nobody_was_told_of_is_caught() -> None:
    stage = Stage(MembershipConverges)
    stage.two.door = "sim://elsewhere"
    with pytest.raises(Violation, match="membership-converges"):
        stage.finish()


def test_a_peer_that_never_drains_is_caught() -> None:
    stage = Stage(NothingIsLeft)
    with pytest.raises(Violation, match="drained-is-idle"):
        stage.finish()  # the world of this stage tells the checker nothing
    stage.tell(Drained(0))
    with pytest.raises(Violation, match="drained-is-idle"):
        stage.tell(JobHanded(stage.two.peer, "t", 1, "work"))


@pytest.mark.parametrize("lasts", [20, 300])
@pytest.mark.parametrize(("copies", "is_gone"), [(1, True), (1, False), (2, True)])
def test_only_a_task_that_was_lost_leaves_its_handler_until_its_time_is_up(
    lasts: int, copies: int, is_gone: bool
) -> None:
    stage = Stage(NothingIsLeft)
    handlings = stage.one.workers.handlings
    key = (stage.two.peer, "task-7", 1)
    handlings[key] = None
    stage.world.after(lasts * SECOND_NS, lambda: handlings.pop(key, None))
    stage.world.observe(stage.two, TasksAccepted(0, ("task-7",), "work", "", copies=copies))
    stage.tell(Drained(0))
    if is_gone:
        stage.two.stop()
        stage.two.forgot(0)
    is_right = is_gone and copies == 1 and lasts == 20
    with nullcontext() if is_right else pytest.raises(Violation, match="no-orphan-handlers"):
        stage.finish()


def test_an_endless_exchange_is_caught_and_a_long_run_is_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("simulations.world.world.EVENTS_LIMIT", 1_000)

    def ticking(interval_ns: int) -> World:
        world = World(1, 1)

        def tick() -> None:
            world.after(interval_ns, tick)

        tick()
        return world

    patient = ticking(SECOND_NS // 50)
    patient.run(60 * SECOND_NS)
    assert patient.events == 3_000
    with pytest.raises(Violation, match="bounded-messages"):
        ticking(SECOND_NS // 200).run(60 * SECOND_NS)


def test_a_wrong_answer_counts_only_where_a_handler_gave_it() -> None:
    stage = Stage(ResultsAreRight)
    stage.tell(ACCEPTED)
    with pytest.raises(Violation, match="right-result"):
        stage.tell(settled(value=WRONG))
    stage.tell(WrongAnswer(stage.one.peer, "t", 1), settled(value=WRONG))


@pytest.mark.parametrize("is_from_before", [False, True])
def test_only_an_attempt_from_before_a_key_was_freed_may_share_a_number(is_from_before):
    stage = Stage(AttemptsRunOnce)
    stage.world.promises.shared["t"] = None
    started = AttemptsStarted(stage.two.peer, "", "work", (JobKey("t", 1),))
    stage.tell(*(started, settled("cancelled"))[:: 1 if is_from_before else -1])
    handed = JobHanded(stage.one.peer, "t", 1, "work")
    stage.tell(handed)
    if is_from_before:
        stage.checker.event(stage.world, stage.two, handed)
    with pytest.raises(Violation, match="one-peer-an-attempt"):
        stage.checker.event(stage.world, stage.two, handed)


def test_a_failover_alone_does_not_free_the_attempts_of_a_keyed_child():
    stage = Stage(AttemptsRunOnce)
    stage.world.promises.shared["t"] = None
    handed = JobHanded(stage.one.peer, "t", 1, "work")
    stage.tell(handed, LeadershipStarted(0, Generation(1, 0), 3, 1))
    with pytest.raises(Violation, match="one-peer-an-attempt"):
        stage.checker.event(stage.world, stage.two, handed)
