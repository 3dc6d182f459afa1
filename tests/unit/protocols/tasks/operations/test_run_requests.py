"""The history of a run is exported and a waiting run is moved to another version."""

import msgspec
import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.bounds import Terms
from protocols.tasks.messages import AWAY, ExportWanted, MoveWanted, RunAnswer
from protocols.tasks.operations import export as exports
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import ask, begin, call, note, timed, workflow
from tests.support.tasks.mesh import hanging, skill, spec, written
from tests.support.tasks.run_requests import MARKED, NEW, OLD, answered, running, send, told
from tests.support.tasks.stores import in_both_stores


def export(made, task, after=0, at="b", **fields):
    return answered(made, ExportWanted(0, task, after, **fields), at).answer


def move(made, task, revision=None, version="2", at="b", **fields):
    revision = revision or export(made, task, at=at).page.run.revision
    return answered(made, MoveWanted(0, task, version, revision, **fields), at).answer


def suspended(*skills):
    """A run on version 1 that waits for a question and for a sleep of a minute."""
    made, handler = running(*skills)
    handler.keep(ask("1.1.1"), timed("1.2.1", "sleep", 60_000), note("1.3.1", "noted"))
    handler.end(AWAY, ["1.1.1"])
    return made, handler


@pytest.mark.parametrize("at", ["a", "b"])
def test_a_history_has_the_ended_steps_in_their_order_and_then_the_open_ones(at):
    made, handler = suspended()
    page = export(made, handler.task, at=at).page
    assert [msgspec.msgpack.decode(value) for value in page.values] == ["input", None, None]
    assert [(step.place, step.state) for step in page.steps] == [
        ("1.3.1", "done"), ("1.1.1", "open"), ("1.2.1", "open"),
    ]  # fmt: skip
    assert (page.run.version, page.run.state, page.left) == ("1", "waiting", 0)


def test_a_long_history_comes_in_pages(monkeypatch):
    monkeypatch.setattr(exports, "PAGE_BYTES", 1)
    made, handler = suspended()
    pages = [export(made, handler.task, after).page for after in range(7)]
    assert [(len(page.values), len(page.steps), page.left) for page in pages] == [
        (1, 0, 5), (1, 0, 4), (1, 0, 3), (0, 1, 2), (0, 1, 1), (0, 1, 0), (0, 0, 0),
    ]  # fmt: skip
    assert len({page.run.revision for page in pages}) == 1


def test_sensitive_values_leave_their_leader_only_on_request():
    made, handler = running(skill("vault", output_schema=MARKED))
    assert export(made, handler.task).page is not None
    handler.keep(call("1", name="vault"))
    refused = export(made, handler.task)
    assert (refused.refusal, refused.page) == ("Sensitive", None)
    assert export(made, handler.task, with_sensitive=True).page.steps[0].label == "vault"


def test_a_credential_in_a_context_leaves_its_leader_only_on_request():
    made, handler = running()
    handler.keep(note("1", label="context changes"))
    assert export(made, handler.task).page is not None
    handler.keep(msgspec.structs.replace(note("2", label="context changes"), fingerprint=b"!"))
    assert export(made, handler.task).refusal == "Sensitive"


def test_only_a_workflow_that_somebody_keeps_has_a_history():
    made, plain = begin(skill("other"))
    assert export(made, plain.task).refusal == "NoWorkflow"
    unknown = answered(made, ExportWanted(0, "nowhere"))
    assert (unknown.answer, unknown.silent) == (None, ())
    made.drop = lambda sender, to, message: isinstance(message, RunAnswer) and sender.name == "a"
    unheard = answered(made, ExportWanted(0, plain.task))
    assert unheard.answer is None
    assert "partition 0 has no leader that answers" in unheard.unavailable


def test_the_history_of_another_task_is_no_answer():
    made, handler = suspended()
    page = export(made, handler.task).page
    made.drop = lambda sender, to, message: isinstance(message, RunAnswer)
    request = send(made, ExportWanted(0, "another"))
    made.run(0)
    asked = [message for _, _, message in made.sent if isinstance(message, ExportWanted)][-1]
    effects = made["b"].receive(made["a"], RunAnswer(asked.request, page=page))
    assert [type(effect).__name__ for effect in effects] == ["Blame"]
    assert not told(made, request)


@in_both_stores
def test_a_moved_run_wakes_in_the_new_version_after_a_restart():
    made, handler = running()
    handler.keep(timed("1", "sleep", 30_000))
    handler.end(AWAY, ["1"])
    assert move(made, handler.task).refusal == ""
    made.crash("a")
    made.start("a")
    handler.again()
    assert handler.peer.started[-1].version == "2"
    assert [step.place for step in handler.recall().steps] == ["1"]


@pytest.mark.parametrize("restarts", [False, True])
@in_both_stores
def test_a_queued_run_changes_its_queue(restarts):
    made, _ = begin(skill("other"), OLD, NEW)
    (task,) = made["a"].submit(spec("flow", version="1", strategy="least_loaded"))
    for name in "bc":
        made.crash(name)
    made.start("b", (NEW, 1), run=hanging)
    made.run(SECOND_NS)
    assert move(made, task).refusal == ""
    if restarts:
        made.crash("a")
        made.start("a")
    made.run(SECOND_NS)
    assert [(job.task, job.version) for job in made["b"].started if job.skill == "flow"] == [
        (task, "2")
    ]


def test_a_run_whose_history_has_grown_since_its_replay_stays():
    made, handler = suspended()
    revision = export(made, handler.task).page.run.revision
    made.run(61 * SECOND_NS)
    assert made["a"].view(handler.task).state == "waiting"
    assert move(made, handler.task, revision).refusal == "HistoryChanged"
    assert made["a"].view(handler.task).version == "1"


def test_a_run_that_is_running_or_has_ended_stays():
    made, handler = running()
    assert move(made, handler.task).refusal == "Running"
    handler.end("ok", 1)
    assert move(made, handler.task).refusal == "Ended"


@pytest.mark.parametrize(
    ("new", "refusal"),
    [
        (workflow(version="3"), "UnknownSkill"),
        (skill("flow", version="2"), "InvalidInput"),
        (workflow(version="2", requires=("gpu",)), "UnknownSkill"),
    ],
    ids=["not hosted", "no workflow", "no host has its labels"],
)
@pytest.mark.parametrize("is_dry_run", [False, True])
def test_a_run_is_not_moved_to_a_version_that_cannot_run_it(new, refusal, is_dry_run):
    made, handler = suspended(new)
    assert move(made, handler.task, is_dry_run=is_dry_run).refusal == refusal


def test_a_run_whose_result_will_be_cached_stays():
    cached = skill("flow", input_schema=b'{"x-mesh": {"workflow": true, "cache_ms": 1000}}')
    made, _ = begin(skill("other"), cached, NEW)
    (task,) = made["a"].submit(spec("flow", version="1", strategy="least_loaded"))
    assert move(made, task).refusal == "Cached"


def test_a_dry_run_changes_nothing_and_a_second_move_is_harmless():
    made, handler = suspended()
    revision = export(made, handler.task).page.run.revision
    before = written(made["a"].effects)
    assert move(made, handler.task, revision, is_dry_run=True).refusal == ""
    assert (made["a"].view(handler.task).version, written(made["a"].effects)) == ("1", before)
    assert move(made, handler.task, revision).refusal == ""
    assert made["a"].view(handler.task).state == "running", "the new code may announce undo steps"
    before = written(made["a"].effects)
    assert move(made, handler.task, revision).refusal == ""
    assert (made["a"].view(handler.task).version, written(made["a"].effects)) == ("2", before)


def replicated():
    """A run that `a` leads and has replicated, and that may begin in an hour."""
    made = founded(hanging, workers="d", hosted=[(OLD, 1), (NEW, 1)])
    terms = Terms(delay_ms=3_600_000)
    (task,) = made.submit("a", spec("flow", version="1", terms=terms))
    return made, task


def test_a_move_is_acknowledged_once_it_is_committed_and_survives_a_failover():
    made, task = replicated()
    revision = export(made, task, at="d").page.run.revision
    made.stall_disks()
    request = send(made, MoveWanted(0, task, "2", revision), "d")
    made.run(SECOND_NS)
    assert not told(made, request, "d")
    made.release_disks()
    made.run(50 * MILLISECOND_NS)
    assert told(made, request, "d")[0].answer.refusal == ""
    made.crash("a")
    made.run(3 * SECOND_NS)
    assert made.view(task).version == "2"


def test_a_run_that_was_replayed_before_a_failover_is_moved_by_its_next_leader():
    made, task = replicated()
    revision = export(made, task, at="d").page.run.revision
    made.crash("a")
    assert move(made, task, revision, at="d").refusal == ""
    assert made.view(task).version == "2"
