"""Workflows, questions, schedules and budgets that a release left half-way are finished.

The release runs `programs/flows.py` until each run waits, and is stopped. The version at hand then
starts in its folder. No step that had finished may run again.
"""

import pytest

from mesh import Client
from mesh.testing import replay
from tests.compatibility.released.flows import (
    AGENT,
    EXPECTED,
    PATIENCE_S,
    Runs,
    await_replicas,
    result_of,
)
from tests.compatibility.released.json_keys import missing, shape
from tests.compatibility.released.programs import flows
from tests.support.processes.rig import until
from tests.support.releases.release import (
    FIFTH,
    FOURTH,
    LAST_WITH_SHARDS,
    SECOND,
    SEVENTH,
    SIXTH,
    THIRD,
    at_hand,
    mesh_folder,
    socket_of,
)

pytestmark = [pytest.mark.slow, pytest.mark.processes]
OTHERS = ("idempotent", "dead", "fallback", "failed", "resent", "uncertain", "hibernation", "nap")
LOOKING = [
    ("workflows",),
    ("questions",),
    ("schedule", "ls"),
    ("budget", "{principal}"),
    ("task", "{budgeted}"),
    ("why", "{branches}"),
    ("trace", "{parent}"),
]
"""The verbs that show workflows, each with the keys of its ``--json``."""


class Upgraded:
    """A mesh that the release left half-way and that the version at hand has started again.

    Attributes:
        before, after: what each verb of `LOOKING` printed before and after the upgrade.
        ticks_before: how often the frequent schedule had fired when the release was stopped.
    """

    def __init__(self, folder, release, peers, how):
        self.newer = at_hand(folder)
        self.release = release
        older = release.at(folder)
        older.mesh("up", "--peers", str(peers), "--agents", AGENT, "--detach")
        await_replicas(older, peers)
        self.address = socket_of(folder, "peer-1")
        self.ticks = folder / "ticks"
        add = ("schedule", "add", "--name")
        older.mesh(*add, "often", "* * * * * *", "tick", f"log={self.ticks}", "--missed", "all")
        older.mesh(*add, "rare", "0 8 29 2 *", "tick", "log=never", "--zone", "Europe/Berlin")
        self.later = older.mesh("submit", "tick", "log=never", "--delay", "7d").rows[0]
        self.people = older.mesh("submit", "mesh.people", "text=Paint it blue?").rows[0]["task"]
        self.runs = Runs(older, self.address, folder / "logs", [*EXPECTED, *OTHERS])
        self.before = self._look(older)
        older.stop(how)
        self.ticks_before = len(self.ticks.read_text().splitlines())
        self.runs.fix("resent")
        self.runs.fix("uncertain")
        self.newer.mesh("up", "--detach")
        await_replicas(self.newer, peers)
        self.after = self._look(self.newer)

    def _look(self, version):
        names = {**self.runs.tasks, "principal": self.runs.logs}
        return {
            words[0]: version.mesh(*(word.format(**names) for word in words)).rows
            for words in LOOKING
        }


@pytest.fixture(
    scope="module",
    params=[
        pytest.param((SECOND, 3, "down"), id="replicated-down"),
        pytest.param((SECOND, 3, "kill -9"), id="replicated-kill -9"),
        pytest.param((SECOND, 1, "kill -9"), id="one peer-kill -9"),
        pytest.param((THIRD, 3, "kill -9"), id="cc0032d2-kill -9"),
        pytest.param((FOURTH, 3, "kill -9"), id="a242b26d-kill -9"),
        pytest.param((FIFTH, 3, "kill -9"), id="effe9f6c-kill -9"),
        pytest.param((SIXTH, 3, "kill -9"), id="200ed6fa-kill -9"),
        pytest.param((SEVENTH, 3, "kill -9"), id="73ea6d8a-kill -9"),
        pytest.param((LAST_WITH_SHARDS, 3, "down"), id="110ff7c1-down"),
    ],
)
def upgraded(request):
    with mesh_folder() as folder:
        yield Upgraded(folder, *request.param)


@pytest.fixture
def client(upgraded):
    with Client(address=upgraded.address) as client:
        yield client


def chosen(rows, *keys):
    return sorted(([row[key] for key in keys] for row in rows), key=str)


def test_verbs_print_the_keys_that_scripts_read(upgraded):
    lacks = {
        verb: list(missing(shape(rows), shape(upgraded.after[verb])))
        for verb, rows in upgraded.before.items()
    }
    assert {verb: keys for verb, keys in lacks.items() if keys} == {}


def test_open_questions_are_the_same(upgraded):
    before, after = upgraded.before["questions"], upgraded.after["questions"]
    assert len(before) >= len(EXPECTED)
    keys = ("id", "question", "options", "about", "task", "place", "schema", "default", "who")
    assert chosen(after, *keys) == chosen(before, *keys)


def test_what_was_spent_is_the_same(upgraded):
    for verb in ("budget", "task"):
        (before,), (after,) = upgraded.before[verb], upgraded.after[verb]
        assert after["spent"]["tokens"] == before["spent"]["tokens"] == 600


@pytest.mark.parametrize("name", EXPECTED)
def test_a_history_without_fingerprints_is_exported_and_replays(upgraded, client, name):
    history = client.export(upgraded.runs.tasks[name])
    assert history.steps
    assert upgraded.release != SECOND or not any(step.fingerprint for step in history.steps)
    assert replay(history, flows.agent).outcome == "waiting"


@pytest.mark.parametrize("name", EXPECTED)
def test_a_suspended_run_finishes_without_repeating_a_step(upgraded, client, name):
    upgraded.runs.resume(client, name)
    upgraded.runs.check(client, name)
    assert replay(client.export(upgraded.runs.tasks[name]), flows.agent).result == EXPECTED[name][0]


def test_a_question_of_a_script_is_answered(upgraded, client):
    (question,) = (each for each in client.questions() if each["task"] == upgraded.people)
    client.answer(question["id"], "green")
    assert result_of(client, upgraded.people) == "green"


def test_an_idempotency_key_still_names_its_run(upgraded, client):
    runs = upgraded.runs
    keyed = client.options(key=f"{runs.logs}/idempotent")
    assert (
        keyed.submit("question", log=str(runs.logs / "idempotent")).id == runs.tasks["idempotent"]
    )
    assert runs.effects("idempotent") == ["before"]


def test_a_sleep_ends_when_it_is_due_and_no_sooner(upgraded, client):
    runs = upgraded.runs
    assert runs.result(client, "nap") >= 15
    assert runs.effects("nap") == ["before", "after"]
    assert client.task(runs.tasks["hibernation"])["state"] == "waiting"
    assert runs.effects("hibernation") == ["before"]


def test_an_interrupted_step_runs_again_under_the_same_idempotency_key(upgraded, client):
    assert upgraded.runs.result(client, "resent") == "finished"
    first, second = upgraded.runs.effects("resent")
    assert first == second


def test_an_interrupted_step_that_is_not_repeatable_has_an_unknown_outcome(upgraded, client):
    result = upgraded.runs.result(client, "uncertain")
    (key,) = upgraded.runs.effects("uncertain")
    assert result == f"unknown {key}"


@pytest.mark.parametrize(
    ("name", "effects"),
    [("dead", ["charged", "shipped", "shipped"]), ("failed", ["charged", "shipped"])],
)
def test_a_redrive_repeats_only_what_failed(upgraded, client, name, effects):
    runs = upgraded.runs
    assert client.task(runs.tasks[name])["state"] == name
    runs.fix(name)
    assert client.redrive(runs.tasks[name])["redriven"] == [runs.tasks[name]]
    assert runs.result(client, name) == ["CHARGED", "SHIPPED"]
    assert runs.effects(name) == effects


def test_a_redrive_leaves_a_caught_failure_on_record(upgraded, client):
    runs = upgraded.runs
    runs.fix("fallback")
    client.redrive(runs.tasks["fallback"])
    assert runs.result(client, "fallback") == ["BY POST", "SHIPPED"]
    assert runs.effects("fallback") == ["by courier", "by post", "shipped", "shipped"]


def test_a_delayed_task_still_waits_for_its_time(upgraded, client):
    task = client.task(upgraded.later["task"])
    assert (task["attempts"], task["not_before"]) == (0, upgraded.later["not_before"])
    assert task["state"] == upgraded.later["state"]


def test_schedules_are_the_same_and_keep_firing(upgraded, client):
    before, after = upgraded.before["schedule"], upgraded.after["schedule"]
    keys = ("name", "cron", "zone", "skill", "missed", "task")
    assert chosen(after, *keys) == chosen(before, *keys)
    assert chosen(after, "name", "next")[1] == chosen(before, "name", "next")[1]

    def has_fired():
        return len(set(upgraded.ticks.read_text().splitlines())) > upgraded.ticks_before + 2

    until(has_fired, "the schedule to fire", PATIENCE_S)
    client.unschedule("often")
    assert [each["name"] for each in client.schedules()] == ["rare"]
