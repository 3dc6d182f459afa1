"""When the watch of `mesh dev` and `mesh.embedded` looks, and what it tells, in virtual time."""

import time
from collections import Counter
from pathlib import Path

import pytest

from mesh.local.ipc.one_shot_request import NoAnswer
from mesh.local.notices import news, watch


class Mesh:
    """Two peers that answer from the same tasks, of which the second leads all."""

    def __init__(self):
        self.rows, self.hosted, self.told = [], ["work@1"], []
        self.signs, self.asked, self.now = {}, Counter(), 0.0
        self.unavailable, self.is_frozen, self.reactions = [], False, []
        self.watch = watch.Watch(Path("/my state"), lambda *notice: self.told.append(notice))

    def add(self, state, skill="work@1", message="broken", **fields):
        row = {
            "task": f"t{len(self.rows)}", "state": state, "skill": skill, "settled": self.now,
            "error": {"kind": "KeyError", "message": message}, "reason": "retries", "tags": {},
            "warnings": [], "steps": 1, "waits_for": None, "not_before": None, "redriven": None,
        } | fields  # fmt: skip
        self.rows.insert(0, row)
        self.count("dead" if state == "dead" else "attempts")
        return row

    def count(self, sign):
        self.signs[sign] = self.signs.get(sign, 0) + 1

    def run(self, seconds):
        """Return what is newly told to be wrong."""
        before = len(self.told)
        for _ in range(seconds):
            self.now += 1
            self.watch.tick(self.now)
        return [problem for problem, _ in self.told[before:]]

    def ask(self, socket, verb, wanted, _timeout_s):
        self.asked[verb] += 1
        if self.is_frozen and verb != "signs":
            raise NoAnswer("it is frozen", refused=False)
        match verb:
            case "signs":
                return self.signs if socket.name == "two" else {}
            case "skills":
                return [{"skill": skill, "peers": ["one"]} for skill in self.hosted]
            case "backlog":
                queued = Counter(it["skill"][:-2] for it in self.rows if it["state"] == "accepted")
                usual = {"oldest_seconds": 9, "wait_for_workers": False}
                rows = [usual | {"skill": name, "queued": n} for name, n in queued.items()]
                return {"skills": rows, "missing": self.unavailable}
            case "tasks":
                rows = [it for it in self.rows if it["state"] in wanted.get("states", it["state"])]
                rows = [
                    it for it in rows if it["warnings"] or "warned" not in wanted.get("only", ())
                ]
                page = rows[: wanted["limit"]]
                left = len(rows) - len(page)
                told = {"tasks": page, "left": left, "next": left and [0, ""]}
                return told | {"unavailable": self.unavailable} if "everywhere" in wanted else page
        return {"reactions": self.reactions, "topics": [], "unavailable": self.unavailable}


@pytest.fixture
def mesh(monkeypatch):
    made = Mesh()
    monkeypatch.setattr(watch.one_shot_request, "ask", made.ask)
    monkeypatch.setattr(watch, "sockets", lambda _: [("one", Path("one")), ("two", Path("two"))])
    return made


def test_an_idle_mesh_is_checked_once_a_minute_and_a_busy_one_every_five_seconds(mesh):
    assert mesh.run(120) == []
    assert mesh.asked["backlog"] == 2
    for _ in range(50):
        mesh.add("done")
        assert mesh.run(1) == []
    assert mesh.asked["backlog"] == 12


def test_a_dead_letter_is_reported_at_once_and_again_only_if_it_dies_again(mesh):
    mesh.run(1)
    row = mesh.add("dead", cause={"kind": "entry", "source": "tickets/1"})
    (told,) = mesh.run(1)
    assert "work@1: the task t0 (for the entry tickets/1) is a dead letter: KeyError" in told
    assert "`mesh redrive t0 --dir '/my state'`" in mesh.told[0][1]
    assert mesh.run(200) == []
    row["settled"] = mesh.now
    mesh.count("dead")
    assert mesh.run(1) == [told]


def test_a_warning_that_was_logged_with_its_result_gets_only_its_remedy(mesh):
    mesh.watch = watch.Watch(
        Path("/state"), lambda *notice: mesh.told.append(notice), lambda task, _: task == "t0"
    )
    mesh.add("done", warnings=["it differs"])
    (told,) = mesh.run(1)
    assert "it differs" not in told
    assert "through `ctx.step`" in mesh.told[0][1]
    mesh.add("done", warnings=["it differs"])
    (told,) = mesh.run(10)
    assert "it differs" in told


def test_a_flood_is_summed_up_and_its_end_is_counted(mesh):
    for _ in range(100):
        for _ in range(10):
            mesh.add("dead")
        mesh.run(1)
    mesh.watch.stop()
    assert len(mesh.told) < 15
    assert "10 tasks are dead letters, such as t9" in mesh.told[0][0]
    assert "has 1,000 dead letters in all" in mesh.told[-1][0]


def test_notices_come_at_once_again_after_a_flood(mesh):
    for _ in range(40):
        mesh.add("dead")
        mesh.run(1)
    mesh.run(60)
    for _ in range(2):
        mesh.add("dead")
        assert len(mesh.run(1)) == 1


def test_findings_beyond_the_limit_are_counted(mesh):
    for number in range(watch.NOTICES_LIMIT + 4):
        mesh.add("dead", f"skill{number}@1")
    *named, rest = mesh.run(1)
    assert len(named) == watch.NOTICES_LIMIT
    assert rest == "there are further notices: 4 about dead-letters"


def test_more_runs_with_warnings_than_can_be_read_are_reported(mesh):
    for _ in range(news.READ_LIMIT + 1):
        mesh.add("done", warnings=["it differs"])
    assert "has more than 200 runs with warnings" in mesh.run(200)[-1]
    assert len(mesh.told) == 2


def test_the_memory_of_reported_events_is_bounded(mesh, monkeypatch):
    monkeypatch.setattr(news, "REMEMBERED_LIMIT", 2)
    first = mesh.add("dead")
    mesh.run(10)
    mesh.rows.clear()
    mesh.add("dead", task="a"), mesh.add("dead", task="b")
    mesh.run(10)
    mesh.rows[:] = [first]
    assert len(mesh.run(60)) == 1


def test_users_text_can_neither_drive_the_terminal_nor_fill_it(mesh):
    cause = {"kind": "entry", "source": "a\n\x1b[2J\u202e"}
    mesh.add("dead", message="\x1b]0;x\x07\x9b" + "y" * 5000 + "\nTraceback", cause=cause)
    (told,) = mesh.run(1)
    assert told.isprintable()
    assert told.endswith("y…")
    assert len(told) < 600


def test_each_warning_of_a_run_is_reported_once(mesh):
    run = mesh.add("waiting", warnings=["first"])
    assert [it.rpartition(" ")[2] for it in mesh.run(70)] == ["first"]
    run["warnings"] += ["second"]
    mesh.count("attempts")
    assert [it.rpartition(" ")[2] for it in mesh.run(70)] == ["second"]


@pytest.mark.parametrize("state", ["accepted", "waiting"])
def test_a_stranded_run_is_reported_once_each_time_that_it_is_stranded(mesh, state):
    def host(skill):
        mesh.hosted = mesh.signs["skills"] = [skill]

    mesh.add(state, waits_for="a peer that hosts work@1")
    for _ in range(2):
        host("work@2")
        (told,) = mesh.run(100)
        assert told.startswith("skills: work@1: no live peer or worker hosts this version")
        host("work@1")
        assert mesh.run(100) == []


def test_a_host_that_is_away_for_a_moment_or_still_loading_strands_nothing(mesh):
    mesh.add("accepted")
    mesh.hosted, mesh.signs["loading"] = [], True
    assert mesh.run(100) == []
    mesh.signs["loading"] = False
    while not mesh.asked["backlog"]:
        assert mesh.run(1) == []
    mesh.hosted = ["work@1"]
    assert mesh.run(100) == []


def test_failed_entries_are_reported_only_if_no_dead_letter_covers_them(mesh):
    mesh.reactions = [{"reaction": "work", "skill": "work", "stalled": None, "failed_entries": 1}]
    mesh.add("dead")
    assert len(mesh.run(100)) == 1
    mesh.rows.clear()
    assert mesh.run(100) == ["reactions: work: the latest state of 1 entry has failed"]


@pytest.mark.parametrize(
    ("task", "count"),
    [
        ({"state": "accepted"}, 1),
        ({"state": "running", "waits_for": "a free slot at one, where its attempt is queued"}, 1),
        ({"state": "running"}, 0),
        ({"state": "accepted", "waits_for": "the rate limit work"}, 0),
        ({"state": "accepted", "not_before": time.time() + 10**6}, 0),
    ],
)
def test_a_single_slot_is_blamed_only_for_calls_that_wait_for_it(mesh, task, count):
    mesh.add(**task)
    mesh.signs |= {"full": ["work"], "open": 2}
    assert len(mesh.run(100)) == count


def test_stopping_reports_pending_findings_but_not_the_departure_of_the_agents(mesh):
    mesh.add("accepted", "gone@1"), mesh.add("waiting")
    mesh.signs["waited"] = ["work"]
    mesh.watch.stop()
    mesh.hosted = []
    mesh.add("dead")
    mesh.watch.report_late_failures()
    checks = [problem.split(": ")[:2] for problem, _ in mesh.told]
    assert checks == [["slots", "work"], ["skills", "gone"], ["dead-letters", "work@1"]]


def test_stopping_reads_only_the_counters_if_nothing_has_happened(mesh):
    mesh.run(1)
    mesh.asked.clear()
    mesh.watch.stop()
    mesh.watch.report_late_failures()
    assert set(mesh.asked) == {"signs"}


@pytest.mark.parametrize("fault", [{"is_frozen": True}, {"unavailable": [3]}])
def test_only_an_incomplete_last_check_is_reported_as_incomplete(mesh, fault):
    vars(mesh).update(fault)
    assert mesh.run(20) == []
    mesh.watch.stop()
    ((told, _),) = mesh.told
    assert told.startswith("the last check for failures is incomplete")


def test_voters_that_a_budget_has_stopped_are_summed_up_once(mesh):
    mesh.run(1)
    mesh.add("failed")
    for _ in range(4):
        mesh.add("failed", error={"kind": "BudgetExceeded", "message": "it is used up"})
    assert mesh.run(120) == [
        "votes: work@1: a budget has stopped 4 voters, such as t4: BudgetExceeded: it is used up"
    ]


def test_the_notice_of_a_dead_letter_over_its_budget_says_how_to_free_the_budget(mesh):
    mesh.add("dead", error={"kind": "BudgetExceeded", "message": "it is used up"})
    mesh.run(1)
    ((_, remedy),) = mesh.told
    assert remedy.index("mesh budget NAME --reset") < remedy.index("mesh redrive t0")
