"""How requests of clients and handlers become commands, and events their answers."""

from typing import Any

import msgspec
import pytest

from mesh.local.ipc.value_encoding import encode_value
from mesh.local.messages import (
    Accepted,
    Cancel,
    Keep,
    Kept,
    Recall,
    Refused,
    Settled,
    Submit,
)
from mesh.runtime.local_server.connection import InsideLink
from mesh.runtime.local_server.tasks import tasks
from protocols.errors import Refused as RefusedCommand
from protocols.identity import text_id
from protocols.tasks import commands, events
from protocols.tasks.messages import NIL, StepTold
from tests.unit.mesh.runtime.local_server.scripted_service import BOSS, ONE, Service, settled, view


def submission(count: int = 1, **fields: Any) -> Submit:
    return Submit(request=4, skill="echo", inputs=[ONE] * count, **fields)


def test_a_handlers_calls_name_their_attempt_and_places() -> None:
    made = Service()
    asked = submission(2, parent="p", attempt=3, places=["1", "2.1"], fresh=True, backoff=[5])
    specs = made.wants(asked).tasks
    assert [(spec.parent, spec.attempt, spec.place) for spec in specs] == [
        ("p", 3, "1"), ("p", 3, "2.1"),
    ]  # fmt: skip
    assert all(spec.fresh and spec.backoff == (5,) for spec in specs)


def test_what_is_awaited_needs_no_second_disk_and_its_caller_is_told_how_many_there_are() -> None:
    made = Service()
    assert not made.wants(submission()).is_awaited
    command = made.wants(submission(awaited=True))
    assert command.is_awaited
    made.tasks.notify(events.TasksAccepted(command.request, ("t",), "echo", "", copies=2))
    assert made.heard == [Accepted(request=4, tasks=["t"], copies=2)]


def test_the_end_of_a_detached_task_is_not_reported() -> None:
    made = Service()
    assert not made.wants(submission(detached=True, awaited=True)).is_detached
    command = made.wants(submission(2, detached=True))
    assert command.is_detached
    made.tasks.notify(events.ChildrenAccepted(command.request, ("t", "u"), b""))
    made.tasks.notify(events.TasksSettled((settled("t"),)))
    assert made.heard == [Accepted(request=4, tasks=["t", "u"], detached=True, batch_hint="batch0")]
    assert not made.link.tasks


def test_places_are_one_per_input() -> None:
    made = Service()
    made.tasks.submit(made.link, submission(2, places=["1"]))
    assert [answer.kind for answer in made.heard] == ["InvalidSubmission"]


def test_children_of_two_leaders_are_told_apart() -> None:
    made = Service()
    number = made.wants(submission(parent="p")).request
    made.tasks.notify(events.ChildrenAccepted(number, ("k",), BOSS))
    assert made.heard == [Accepted(request=4, tasks=["k"], custodian=text_id(BOSS))]
    made.tasks.notify(events.ChildrenSettled((settled("k"),), b"b" * 32))
    made.tasks.notify(events.TasksSettled((settled("k"),)))
    assert len(made.heard) == 1, "another one keeps a task of that id, too"
    made.tasks.notify(events.ChildrenSettled((settled("k"),), BOSS))
    (told,) = made.heard[1:]
    assert isinstance(told, Settled)
    assert (told.tasks[0].task, told.tasks[0].custodian) == ("k", text_id(BOSS))
    assert not made.link.tasks


def test_a_step_is_answered_when_it_has_ended() -> None:
    made = Service()
    asked = Keep(request=4, task="p", attempt=2, place="1", kind="note", label="judge", body=ONE)
    command = made.wants(asked)
    assert (command.task, command.attempt, command.step.place) == ("p", 2, "1")
    step = StepTold("1", "note", "judge", "done", ONE, attempts=2)
    made.tasks.notify(events.StepAnswered(command.request, step))
    (kept,) = made.heard
    assert isinstance(kept, Kept)
    assert (kept.request, kept.steps[0].value, kept.steps[0].attempts) == (4, ONE, 2)


def test_a_step_that_is_not_kept_says_why() -> None:
    made = Service()
    asked = Keep(request=4, task="p", attempt=2, place="1", kind="note", label="judge")
    command = made.wants(asked)
    made.tasks.notify(events.StepAnswered(command.request, None, "Busy", "full", 50))
    made.refusal = RefusedCommand("Stopped", "it has ended")
    made.wants(asked)
    assert [(told.kind, told.retry_after_ms) for told in made.heard] == [
        ("Busy", 50), ("Stopped", -1),
    ]  # fmt: skip


def test_a_history_is_recalled_in_pages() -> None:
    made = Service()
    command = made.wants(Recall(request=4, task="p", attempt=2, after=7))
    assert command.after == 7
    step = StepTold("1", "note", "judge", "done", NIL)
    made.tasks.notify(events.StepsRecalled(command.request, (step,), 3))
    made.tasks.notify(
        events.StepsRecalled(
            made.wants(Recall(request=5, task="p", attempt=2)).request, (), 0, "Stopped", "why"
        )
    )
    first, second = made.heard
    assert (first.request, first.left, len(first.steps)) == (4, 3, 1)
    assert isinstance(second, Refused)


def test_a_client_that_comes_from_another_peer_says_so() -> None:
    made = Service()
    command = made.wants(submission(again=True, homes=["anna"], to="unheard-of"))
    assert (command.again, command.homes) == (True, (BOSS,))
    assert command.tasks[0].to == bytes(32), "it may be accepted there, whom this one has not met"


def test_tasks_of_several_leaders_are_one_answer_and_each_end_is_told_once() -> None:
    made = Service()
    number = made.wants(submission(2, again=True)).request
    made.tasks.notify(events.TasksAccepted(0, ("here",), "echo", ""))
    assert not made.heard, "that is the leader's entry for the log"
    made.tasks.notify(events.ChildrenAccepted(number, ("here", "there"), copies=3))
    assert made.heard == [Accepted(request=4, tasks=["here", "there"], copies=3)]
    made.tasks.notify(events.ChildrenSettled((settled("there"),)))
    made.tasks.notify(events.TasksSettled((settled("here"),)))
    made.tasks.notify(events.ChildrenSettled((settled("here"),)))
    assert [told.tasks[0].task for told in made.heard[1:]] == ["there", "here"]


def test_a_late_refusal_names_the_input() -> None:
    made = Service()
    number = made.wants(submission(3)).request
    made.tasks.notify(events.SubmissionRefused(number, "InvalidInput", "no", 0, 2))
    (refused,) = made.heard
    assert (refused.request, refused.index, refused.retry_after_ms) == (4, 2, -1)


def test_connections_are_spread_over_the_hints_and_told_when_theirs_changes() -> None:
    made = Service()
    assert made.tasks.first_hint(made.link) == "aaa"
    assert made.tasks.first_hint(InsideLink(print)) == "bbb"
    for hint in ("aaa", "ccc", "ccc"):
        made.hints = [hint]
        number = made.wants(submission()).request
        made.tasks.notify(events.TasksAccepted(number, ("t",), "echo", ""))
    assert [told.hint for told in made.heard] == ["", "ccc", ""]


def test_an_unavailable_submission_is_told_where_else_it_can_go() -> None:
    made = Service()
    made.hints = ["ccc"]
    number = made.wants(submission()).request
    made.tasks.notify(events.SubmissionRefused(number, "Unavailable", "no leader", 10**9))
    (refused,) = made.heard
    assert (refused.hint, refused.local_hint) == ("ccc", "local")
    command = made.wants(submission(local=True, wait_ms=7))
    assert (command.is_local, command.wait_ms) == (True, 7)


@pytest.mark.parametrize(("why", "kind"), [("no leader", "Unavailable"), ("", "UnknownTask")])
def test_a_task_is_unknown_only_if_its_partition_says_so(why: str, kind: str) -> None:
    made = Service()
    made.tasks.look_up(made.link, 4, "t", str)
    made.tasks.notify(events.TaskLookedUp(made.given[-1].request, None, why))
    (refused,) = made.heard
    assert (refused.kind, refused.retry_after_ms > 0) == (kind, bool(why))


def test_a_cancellation_that_no_leader_answers_is_unavailable() -> None:
    made = Service()
    made.tasks.cancel(made.link, Cancel(request=4, task="t"))
    made.tasks.notify(events.CancelAnswered(made.given[-1].request, "t", "", "no leader"))
    assert [told.kind for told in made.heard] == ["Unavailable"]


@pytest.mark.parametrize("leader", [b"", BOSS])
def test_a_slow_reader_hears_of_further_ends_when_it_has_caught_up(
    monkeypatch: pytest.MonkeyPatch, leader: bytes
) -> None:
    monkeypatch.setattr(tasks, "UNREAD_BYTES", 10)
    made = Service()
    number = made.wants(submission(2)).request
    made.tasks.notify(events.ChildrenAccepted(number, ("x", "y"), leader))
    made.link.unsent = 9
    end = settled("y", encode_value("long enough"))
    made.tasks.notify(events.ChildrenSettled((end,), leader))
    assert len(made.heard) == 1
    made.link.unsent = 0
    made.tasks.tell_more(made.link)  # type: ignore[arg-type]
    again = made.given[-1]
    assert again.tasks == ("y",)
    assert isinstance(again, commands.AwaitTasks if leader else commands.AttachTasks)
    made.tasks.notify(events.ChildrenSettled((end,), leader))
    assert [told.tasks[0].task for told in made.heard[1:]] == ["y"]


def test_tasks_of_all_peers_come_with_the_names_of_those_who_said_nothing() -> None:
    made = Service()
    for everywhere in (False, True):
        made.tasks.list_tasks(made.link, 4, {"everywhere": everywhere}, lambda each: each.task)
        command = made.given[-1]
        made.tasks.notify(
            events.TasksListed(command.request, (view("t"),), (BOSS,), unavailable=(3,))
        )
    here, all_of_them = [msgspec.msgpack.decode(answer.value) for answer in made.heard]
    assert here == ["t"]
    assert all_of_them == {
        "tasks": ["t"],
        "left": 0,
        "silent": ["anna"],
        "unavailable": [3],
        "next": None,
        "unsearched_before": None,
    }


def test_dead_letters_are_redriven_with_word_of_who_said_nothing() -> None:
    made = Service()
    made.tasks.redrive(made.link, 4, {"all": True, "everywhere": True})
    command = made.given[-1]
    made.tasks.notify(events.TasksRedriven(command.request, ("t",), (), (BOSS,), unavailable=(3,)))
    (told,) = made.heard
    assert msgspec.msgpack.decode(told.value) == {
        "redriven": ["t"], "refused": [], "more": False, "silent": ["anna"], "unavailable": [3],
    }  # fmt: skip


def test_whoever_cancels_is_named_by_the_system_user() -> None:
    made = Service()
    made.tasks.cancel(made.link, Cancel(request=4, task="t", reason="enough"))
    assert made.given == [commands.CancelTasks(1, "t", "enough", "ann")]
