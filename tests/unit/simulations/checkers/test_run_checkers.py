"""The checkers of runs catch what they are there for, and let pass what is right."""

from contextlib import nullcontext

import msgspec
import pytest

from protocols.machine import SECOND_NS
from protocols.tasks.events import (
    AttemptsFailed,
    AttemptsStarted,
    RunJob,
    Settled,
    TasksAccepted,
    TasksRedriven,
    TasksResumed,
    TasksSettled,
)
from protocols.tasks.messages import JobKey, StepsTold
from simulations.checkers.tasks.accepted import AcceptedTasksEnd
from simulations.checkers.tasks.children import CLAIM_NS, FOLLOWED_NS, ChildrenFollow
from simulations.workloads.programs import BROKEN, CREW, FLOW, LEAF, RELAY, encoded
from simulations.world.modelled_agents import Handling, Workers
from simulations.world.observations import ChildTold, JobFinished, JobHanded, RedriveAsked, Sent
from simulations.world.world import Violation
from tests.unit.simulations.checkers.stage import INPUT, SKILL, Stage


def settled(task: str, state: str, value: object = None) -> TasksSettled:
    raw = encoded(value) if state == "done" else msgspec.Raw(b"")
    return TasksSettled((Settled(task, state, raw, "", "", 1, False, b"", -1, 0),))


def test_a_run_waits_for_a_stopped_child_that_is_asked_for_again() -> None:
    stage = Stage(AcceptedTasksEnd)
    accepted = TasksAccepted(1, ("child",), LEAF, "", parent="parent")
    stage.tell(accepted, settled("child", "cancelled"))
    assert not stage.checker.open_tasks(stage.world)
    stage.tell(accepted)
    assert stage.checker.open_tasks(stage.world) == ["child"]
    stage.tell(settled("child", "done"), accepted)
    assert not stage.checker.open_tasks(stage.world)


class Family:
    """A task, its children, and the checker that follows them."""

    def __init__(self, skill: str) -> None:
        self.stage = Stage(ChildrenFollow)
        self.asked: dict[int, int] = {}
        self.me = self.stage.one.peer
        self.stage.tell(*self.attempt(1))
        self.stage.tell(JobHanded(self.me, "t", 1, skill))

    def attempt(self, number: int) -> tuple[msgspec.Struct, ...]:
        return (AttemptsStarted(self.stage.two.peer, "", "any", (JobKey("t", number),)),)

    def fail(self, number: int, status: str) -> None:
        entry = ("t", number, status, "", True)
        self.stage.tell(AttemptsFailed(self.stage.two.peer, (entry,)), *self.attempt(number + 1))

    def call(
        self, attempt: int, child: str, place: str = "", fresh: bool = False, key: str = ""
    ) -> None:
        self.asked[attempt] = self.asked.get(attempt, 0) + 1
        told = (self.me, "t", attempt, 0, place, child, "leaf 1", fresh, key, self.asked[attempt])
        self.stage.tell(ChildTold(*told))


@pytest.mark.parametrize(("status", "is_new"), [("lost", False), ("failed", True)])
def test_children_are_joined_after_a_loss_and_made_anew_after_an_error(
    status: str, is_new: bool
) -> None:
    for child in ("old", "new"):
        family = Family(CREW)
        family.call(1, "old")
        family.fail(1, status)
        is_right = (child == "new") == is_new
        with nullcontext() if is_right else pytest.raises(Violation, match="joined-not-doubled"):
            family.call(2, child)


def test_equal_calls_have_a_child_each() -> None:
    family = Family(CREW)
    family.call(1, "a")
    family.fail(1, "lost")
    family.call(2, "a")
    family.call(2, "b")
    family.fail(2, "lost")
    family.call(3, "b")
    with pytest.raises(Violation, match="joined-not-doubled"):
        family.call(3, "c")


def test_a_fresh_child_is_no_old_one() -> None:
    family = Family(CREW)
    family.call(1, "a", fresh=True)
    family.fail(1, "lost")
    family.call(2, "b", fresh=True)
    with pytest.raises(Violation, match="joined-not-doubled"):
        family.call(2, "a", fresh=True)


def test_a_second_child_at_a_workflows_place_is_caught() -> None:
    family = Family(FLOW)
    family.call(1, "a", "2")
    family.fail(1, "failed")
    family.call(2, "a", "2")
    family.call(2, "b", "3")
    with pytest.raises(Violation, match="joined-not-doubled"):
        family.call(2, "b", "2")


def test_a_second_child_for_an_error_that_no_retry_helps_is_caught() -> None:
    family = Family(RELAY)
    family.call(1, BROKEN)
    family.fail(1, "spent")
    with pytest.raises(Violation, match="retries-do-not-multiply"):
        family.call(2, "another")


def test_steps_of_an_attempt_that_is_over_are_caught() -> None:
    family = Family(CREW)
    told = StepsTold("t", 1, 5)
    sent = Sent(family.stage.two.peer, told)
    family.stage.checker.event(family.stage.world, family.stage.one, sent)
    family.fail(1, "lost")
    with pytest.raises(Violation, match="current-attempt-alone"):
        family.stage.checker.event(family.stage.world, family.stage.one, sent)


def test_an_attempt_after_one_that_no_retry_could_help_is_caught() -> None:
    family = Family(CREW)
    family.stage.tell(JobFinished(family.me, "t", 1, "spent"))
    with pytest.raises(Violation, match="retries-do-not-multiply"):
        family.fail(1, "failed")


@pytest.mark.parametrize("state", ["cancelled", "expired", "dead", "failed"])
def test_a_child_that_outlives_its_run_is_caught(state: str) -> None:
    family = Family(CREW)
    family.call(1, "a")
    family.stage.tell(TasksAccepted(0, ("b",), "leaf", "", "a"))
    family.stage.tell(settled("a", "done"), settled("t", state))
    family.stage.world.run(FOLLOWED_NS - SECOND_NS)
    family.stage.finish()
    family.stage.world.run(2 * SECOND_NS)
    with pytest.raises(Violation, match="children-follow"):
        family.stage.finish()
    family.stage.tell(settled("b", "cancelled"))
    family.stage.finish()


def test_a_child_that_nobody_claims_is_caught() -> None:
    family = Family(CREW)
    family.call(1, "a")
    family.fail(1, "lost")
    workers = family.stage.two.workers
    assert isinstance(workers, Workers)
    job = RunJob(family.me, "t", 1, 2, "work", "1", encoded(INPUT), 0, 0, 0, "", "", "", "")
    workers.handlings[family.me, "t", 2] = Handling(job)
    family.stage.world.run(CLAIM_NS)
    family.stage.finish()
    family.stage.world.run(FOLLOWED_NS + SECOND_NS)
    with pytest.raises(Violation, match="unclaimed-stops"):
        family.stage.finish()
    family.call(2, "a")
    family.stage.finish()


def test_who_stops_what_a_handler_left_behind_is_caught() -> None:
    family = Family(CREW)
    family.call(1, "a")
    family.stage.tell(settled("t", "done"))
    family.stage.tell(settled("a", "cancelled"))
    with pytest.raises(Violation, match="returned-run-on"):
        family.stage.world.run(SECOND_NS)


@pytest.mark.parametrize(("attempt", "status"), [(1, "failed"), (2, "failed"), (2, "ok")])
def test_only_the_failure_of_the_attempt_that_called_a_child_excuses_stopping_it(attempt, status):
    family = Family(CREW)
    family.fail(1, "lost")
    family.call(2, "a")
    family.stage.tell(JobFinished(family.me, "t", attempt, status), settled("a", "cancelled"))
    is_excused = (attempt, status) == (2, "failed")
    with nullcontext() if is_excused else pytest.raises(Violation, match="shared-stops-last"):
        family.stage.world.run(SECOND_NS)


def test_who_stops_a_child_that_another_awaits_is_caught() -> None:
    family = Family(CREW)
    family.call(1, "a", key="k")
    family.stage.tell(ChildTold(family.me, "u", 1, 0, "", "a", "leaf 1", False, "k"))
    family.stage.tell(settled("t", "cancelled"))
    family.stage.tell(AttemptsStarted(family.me, "", "any", (JobKey("u", 1),)))
    family.stage.tell(settled("a", "cancelled"))
    with pytest.raises(Violation, match="shared-stops-last"):
        family.stage.world.run(SECOND_NS)


@pytest.mark.parametrize("is_raced", [False, True])
def test_a_suspended_workflow_loses_only_the_children_of_its_races(is_raced):
    family = Family(FLOW)
    family.stage.tell(ChildTold(family.me, "t", 1, 0, "1", "a", "leaf 1", False, "", 1, is_raced))
    family.stage.tell(*family.attempt(2), settled("a", "cancelled"))
    with nullcontext() if is_raced else pytest.raises(Violation, match="history-keeps-children"):
        family.stage.world.run(SECOND_NS)


def test_a_stopped_child_whose_reason_no_later_leader_shows_is_caught():
    family = Family(FLOW)
    family.call(1, "a", "1")
    family.stage.tell(settled("a", "cancelled"))
    world = family.stage.world
    for peer in world.peers:
        peer.stop()
    world.run(SECOND_NS)
    for peer in world.peers:
        peer.start((SKILL,))
    with pytest.raises(Violation, match="history-keeps-children"):
        world.run(20 * SECOND_NS)


@pytest.mark.parametrize("is_undoing", [False, True])
def test_only_undo_steps_above_a_returned_handler_stop_its_child(is_undoing, monkeypatch):
    family = Family(CREW)
    workflows = family.stage.world.workflows
    monkeypatch.setattr(workflows, "is_undoing", lambda _, task: is_undoing and task == "top")
    family.stage.tell(TasksAccepted(0, ("t",), CREW, "", parent="top"))
    family.call(1, "a")
    family.stage.tell(settled("t", "done"), settled("a", "cancelled"))
    with nullcontext() if is_undoing else pytest.raises(Violation, match="returned-run-on"):
        family.stage.world.run(SECOND_NS)


@pytest.mark.parametrize("is_unknown", [False, True])
def test_a_refused_redrive_resumes_a_child_only_if_its_outcome_is_unknown(is_unknown):
    family = Family(FLOW)
    family.call(1, "a", "1")
    family.stage.tell(settled("t", "dead"), settled("a", "cancelled"), RedriveAsked("t"))
    unknown = ("t",) * is_unknown
    family.stage.tell(TasksRedriven(1, (), (("t", "why"),), outcome_unknown=unknown))
    with nullcontext() if is_unknown else pytest.raises(Violation, match="resumed-by-redrive"):
        family.stage.tell(TasksResumed(("a",)))


def test_the_loser_of_a_race_that_outlives_its_workflow_is_caught():
    family = Family(FLOW)
    family.stage.tell(ChildTold(family.me, "t", 1, 0, "1", "a", "leaf 1", False, "", 1, True))
    family.stage.tell(settled("t", "done"))
    family.stage.world.run(FOLLOWED_NS + SECOND_NS)
    with pytest.raises(Violation, match="history-keeps-children"):
        family.stage.finish()


@pytest.mark.parametrize("is_asked", [False, True])
def test_only_a_redrive_above_it_resumes_a_child(is_asked):
    family = Family(FLOW)
    family.call(1, "a", "1")
    family.stage.tell(settled("t", "dead"), settled("a", "cancelled"))
    if is_asked:
        family.stage.tell(RedriveAsked("t"))
    with nullcontext() if is_asked else pytest.raises(Violation, match="resumed-by-redrive"):
        family.stage.tell(TasksResumed(("a",)))


@pytest.mark.parametrize("is_answered", [False, True])
@pytest.mark.parametrize("fails_again", [False, True])
def test_an_old_end_that_is_told_during_a_redrive_does_not_stop_children(is_answered, fails_again):
    family = Family(FLOW)
    stage = family.stage
    stage.tell(settled("t", "failed"))
    stage.world.run(SECOND_NS)
    stage.tell(RedriveAsked("t"), settled("t", "failed"))
    stage.tell(*([TasksRedriven(1, ("t",), ())] if is_answered else []), *family.attempt(2))
    family.call(2, "a", "1")
    if fails_again:
        stage.tell(settled("t", "failed"))
    stage.world.run(2 * FOLLOWED_NS)
    with pytest.raises(Violation, match="children-follow") if fails_again else nullcontext():
        stage.finish()
