"""What `mesh doctor` says about queued tasks whose skill has no host."""

import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from mesh.cli.doctor import skills
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused
from mesh.local.notices import stranded

LED = [{"leader": "peer-1"}]


class Peer:
    """Answers the three requests of the check. `queue` has each task's skill, newest first."""

    def __init__(self):
        self.queue, self.hosted, self.waiting, self.missing = [], [], [], []
        self.suspended = []
        self.errors, self.asked, self.is_held = {}, [], False

    def ask(self, _socket, verb, arguments, _timeout_s):
        if verb == "tasks" and arguments["states"] == ["waiting"]:
            runs = [{"skill": skill, "steps": 1, "tags": {}} for skill in self.suspended]
            return {"tasks": runs, "next": None}
        self.asked.append(verb)
        if verb in self.errors:
            raise self.errors[verb]
        return getattr(self, verb)(arguments)

    def skills(self, _):
        rows = [{"skill": skill, "peers": ["peer-1"]} for skill in self.hosted]
        return rows + [{"skill": skill, "peers": []} for skill in self.waiting]

    def backlog(self, _):
        names = [skill.partition("@")[0] for skill in self.queue]
        waiting = [skill.partition("@")[0] for skill in self.waiting]
        rows = [
            {
                "skill": name,
                "queued": names.count(name),
                "oldest_seconds": 60.0 * len(names),
                "wait_for_workers": name in waiting,
            }
            for name in sorted({*names, "idle"})
        ]
        return {"skills": rows, "missing": self.missing}

    def tasks(self, wanted):
        only, limit, now = wanted["only"], wanted["limit"], time.time_ns()
        rows = [
            {
                "task": f"t{age}",
                "skill": skill,
                "waits_for": "its turn" if self.is_held else f"a peer that hosts {skill}",
            }
            for age, skill in enumerate(self.queue, 1)
            if skill.startswith(f"{only['skill']}@")
            and now - age * 60 * 10**9 < only.get("until_ns", now)
        ]
        return {"tasks": rows[:limit], "next": [0, ""] if rows[limit:] else None}


@pytest.fixture
def peer(monkeypatch):
    made = Peer()
    monkeypatch.setattr("mesh.local.ipc.one_shot_request.ask", made.ask)
    return made


def look(partitions=LED):
    return list(skills.look([Path("one"), Path("two")], partitions))


def test_tasks_of_a_skill_without_a_host_are_counted_without_reading_them(peer):
    peer.queue, peer.hosted = ["work@1"] * 2, ["renamed@1"]
    (found,) = look()
    assert (found.check, found.subject, found.level) == ("skills", "work", "warning")
    assert found.found == "no live peer or worker hosts this skill, and it has 2 queued tasks"
    assert "`mesh tasks --skill work --state accepted`" in found.remedy
    assert "tasks" not in peer.asked


def test_tasks_of_a_version_without_a_host_are_reported(peer):
    peer.queue, peer.hosted = ["work@2", "work@1"], ["work@2"]
    (found,) = look()
    assert (found.subject, found.level) == ("work@1", "warning")
    assert found.found.endswith("it has 1 queued task")


def test_a_suspended_run_of_a_version_without_a_host_is_reported(peer):
    peer.suspended, peer.hosted = ["work@2", "work@1"], ["work@2"]
    (found,) = look()
    assert (found.subject, found.level) == ("work@1", "warning")
    assert found.found.endswith("it has 1 suspended run")


def test_an_old_version_is_found_behind_a_long_queue(peer):
    peer.queue, peer.hosted = ["work@2"] * 3 * stranded.TASKS_LIMIT + ["work@1"] * 2, ["work@2"]
    (found,) = look()
    assert found.found.endswith("it has at least 1 queued task")
    assert peer.asked.count("tasks") == 2


def test_a_task_that_waits_for_something_else_may_still_change_its_version(peer):
    peer.queue, peer.hosted, peer.is_held = ["work@1"], ["work@2"], True
    assert [each.level for each in look()] == ["ok"]


@pytest.mark.parametrize(
    ("queued", "hosted", "level"),
    [("2", [], "ok"), ("1", [], "ok"), ("10", ["2"], "ok"), ("2", ["10"], "warning")],
    ids=["scaled to zero", "old workers may return", "only an old version runs", "replaced"],
)
def test_a_skill_may_wait_for_workers(peer, queued, hosted, level):
    peer.queue, peer.waiting = [f"work@{queued}"], ["work@10"]
    peer.hosted = [f"work@{version}" for version in hosted]
    assert [each.level for each in look()] == [level]


@pytest.mark.parametrize("partitions", [None, [], [*LED, {"leader": None}]])
def test_nothing_is_asked_during_an_outage(peer, partitions):
    assert look(partitions) == []
    assert peer.asked == []


def test_a_partial_count_is_a_lower_bound(peer):
    peer.queue, peer.hosted, peer.missing = ["gone@1", "work@1"], ["work@1"], [3]
    gone, unchecked = look()
    assert gone.found.endswith("at least 1 queued task")
    assert unchecked.found.startswith("not fully checked")
    assert "tasks" not in peer.asked


@pytest.mark.parametrize("verb", ["backlog", "skills", "tasks"])
@pytest.mark.parametrize("error", [NoAnswer("silent", refused=False), QuestionRefused("busy")])
def test_a_failed_request_is_reported_and_not_repeated(peer, verb, error):
    peer.queue, peer.hosted, peer.errors = ["a@1", "b@1"], ["a@1", "b@1"], {verb: error}
    (found,) = look()
    assert (found.level, found.found) == ("warning", f"not fully checked: {error}")
    assert peer.asked.count(verb) == 1


def test_the_check_stops_when_its_time_is_up(peer, monkeypatch):
    peer.queue = peer.hosted = [f"skill{number}@1" for number in range(100)]
    clock = SimpleNamespace(monotonic=lambda: len(peer.asked), time=time.time)
    monkeypatch.setattr(stranded, "time", clock)
    (found,) = look()
    assert found.level == "ok"
    assert "were not checked" in found.found
    assert len(peer.asked) <= stranded.VERSIONS_S + 2
