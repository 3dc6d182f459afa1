"""Whether an item that has landed is asked for again. Git is real, and the mesh is a dictionary."""

import json
import time
from collections import defaultdict

import pytest
from msgspec.structs import replace

from mesh.crew import stages
from mesh.crew.backlog.live import LiveBacklog
from mesh.crew.backlog.naming import backlog_name, check_not_renamed
from mesh.crew.board import ITEMS
from mesh.crew.branches import open_base, open_branch
from mesh.crew.commits import message
from mesh.crew.errors import CrewError
from mesh.crew.home import Home
from mesh.crew.host import Host
from mesh.crew.records import Order, Progress
from mesh.crew.repository import Repository
from mesh.crew.settings import Settings

OPEN, TICKED, OTHER = "- [ ] Update\n", "- [x] Update\n", "- [ ] Other\n"
LANDED, WORK, PERSON = "landed", "working", "needs-person"


class Board:
    def __init__(self):
        self.entries = defaultdict(dict)

    def all(self, kind, _):
        return dict(self.entries[kind])

    def put(self, kind, records):
        self.entries[kind] |= {it.id: it for it in records}


class Crew:
    """Runs of one repository, which end once they know what each item needs."""

    def __init__(self, shop, file="backlog.md", **settings):
        self.shop, self.file, self.settings = shop, file, settings
        self.repository, self.boards = Repository(shop.top), defaultdict(Board)
        self.now = int(time.time()) - 1000

    def tick(self):
        self.now += 2
        self.shop.env["GIT_AUTHOR_DATE"] = f"@{self.now} +0000"

    def commit(self, text):
        self.tick()
        self.shop.commit("Plan", {self.file: text})

    def run(self, text=None):
        if text is not None:
            self.shop.write({self.file: text})
        repository, file = self.repository, self.shop.top / self.file
        self.name = name = backlog_name(repository, file)
        settings = Settings(backlog=name, branch=f"crew/{name}", **self.settings)
        self.branch = branch = open_branch(repository, settings)
        branch.base = open_base(repository, "", "main")
        branch.create()
        self.backlog = LiveBacklog(file, repository, settings, branch, print)
        check_not_renamed(repository, file, name, self.backlog.current)
        self.board = board = self.boards[name]
        board.names = Home(repository).names(name, branch.name, "")
        self.backlog.share(board)
        self.backlog.close()
        self.items = {id: it for id, it in board.all(ITEMS, None).items() if not it.is_removed}
        host, self.decisions = Host(settings, repository, branch, board, None), {}
        for id, item in self.items.items():
            facts = host.facts(item, board.entries["orders"].get(id, []), self.items, ["ann"])
            self.decisions[id] = stages.decide(Progress(id), facts, stages.Rules())
        return {id: it.stage for id, it in self.decisions.items()}

    def land(self, *ids):
        for id in ids or self.items:
            self.tick()
            tip, text = self.branch.tip, message(self.name, self.items[id], "ann", "")
            commit = self.repository.commit(f"{tip}^{{tree}}", [tip], text)
            assert self.branch.move(id, [tip], commit)

    def order(self, id, note=""):
        orders = self.board.entries["orders"].setdefault(id, [])
        digest, seen = self.items[id].text_digest, [it.id for it in orders]
        orders.append(Order(digest, "me", note, time=len(orders), id=f"{len(orders)}", seen=seen))

    def merge(self):
        self.tick()
        self.shop.git("merge", "-q", "--no-edit", self.branch.name)

    def lose_mesh(self, *, and_memory=True):
        self.boards.clear()
        if and_memory:
            (self.shop.top / ".git/mesh-crew/memory.json").unlink()

    def as_of_the_last_release(self):
        self.board.put(
            ITEMS, [replace(it, request=None) for it in self.board.all(ITEMS, 0).values()]
        )


def issue(state="open", at=0, **more):
    stamp = {"updated_at": f"2040-01-01T00:00:{at:02}Z"} if at else {}
    return json.dumps([{"number": 1, "title": "A", "body": "Do.", "state": state, **stamp, **more}])


NEVER, REOPENED = issue(stateReason=""), issue(stateReason="REOPENED")


@pytest.mark.parametrize(
    ("versions", "stage"),
    [
        pytest.param([OPEN, OTHER + OPEN], LANDED, id="another item is added"),
        pytest.param([OPEN, TICKED + OPEN], WORK, id="ticked and added again"),
        pytest.param([OPEN, TICKED, TICKED + OPEN], WORK, id="ticked, and later added again"),
        pytest.param([TICKED + OPEN, TICKED + OPEN], LANDED, id="its twin was ticked before"),
        pytest.param([TICKED + OPEN, OPEN], LANDED, id="its twin is tidied away"),
        pytest.param([TICKED + OPEN, OPEN, TICKED + OPEN], PERSON, id="and one is there again"),
        pytest.param([OPEN, TICKED, OPEN], PERSON, id="ticked and unticked"),
        pytest.param([OPEN, "- [ ] Update > \n"], PERSON, id="its title gets a symbol"),
        pytest.param(["## Update\nAll.", "## Update++\nAll."], PERSON, id="and it has a text"),
        pytest.param([OPEN, "- [ ]  UPDATE\n"], LANDED, id="only its case and spaces change"),
        pytest.param(["## Update\nAll.", "## B\nB.", "## Update\nAll."], PERSON, id="removed"),
        pytest.param(
            ["## Update\nAll.", "## Update\nIt.\n# Done\n## Update\nAll."], WORK, id="done"
        ),
    ],
)
def test_an_item_of_a_markdown_file_after_its_landing(shop, versions, stage):
    crew = Crew(shop)
    crew.run(versions[0])
    crew.land()

    assert [crew.run(it) for it in versions[1:]][-1]["update"] == stage
    assert crew.run()["update"] == stage
    assert ("update" in crew.backlog.landed) == (stage == LANDED)


@pytest.mark.parametrize(
    ("versions", "stage"),
    [
        pytest.param([NEVER, REOPENED], WORK, id="reopened while no run was going"),
        pytest.param([issue(), "[]", REOPENED], WORK, id="closed and reopened"),
        pytest.param([issue(), issue("closed"), issue()], WORK, id="listed as closed"),
        pytest.param([issue(at=1), issue("closed", 2), issue(at=3)], WORK, id="with times"),
        pytest.param([issue(at=1), issue("closed", 2), issue(at=1)], LANDED, id="an older list"),
        pytest.param([REOPENED, REOPENED], LANDED, id="reopened before it landed"),
        pytest.param([REOPENED, NEVER, REOPENED], LANDED, id="and an older list in between"),
        pytest.param([REOPENED, "[]", REOPENED], PERSON, id="perhaps reopened again"),
        pytest.param([issue(), REOPENED], PERSON, id="the line has asked for no reason before"),
        pytest.param([issue(), "[]", issue()], PERSON, id="a wrong list or a reopening"),
        pytest.param([issue(at=1), "[]", issue(at=1)], LANDED, id="a wrong list"),
        pytest.param([issue(at=1), "[]", issue(at=2)], PERSON, id="a label or a reopening"),
        pytest.param([NEVER, "[]", NEVER], LANDED, id="a label that was briefly removed"),
        pytest.param([issue(at=1), issue(at=2)], LANDED, id="a comment"),
    ],
)
def test_an_issue_after_its_landing(shop, versions, stage):
    crew = Crew(shop, "issues.json", refresh="true")
    crew.run(versions[0])
    crew.land()

    assert [crew.run(it) for it in versions[1:]][-1] == {"1": stage}


def test_an_issue_that_changes_and_is_open_after_its_merge_waits(shop):
    crew = Crew(shop, "issues.json")
    crew.run(issue(at=1))
    crew.land()
    crew.merge()

    assert (crew.run(), crew.run(issue(at=2))) == ({"1": LANDED}, {"1": PERSON})


def test_an_issue_that_has_fallen_off_the_first_page_is_not_paid_for_again(shop):
    def listed(*numbers):
        row = {"title": "A", "body": "", "updatedAt": "2026-01-01T00:00:00Z"}
        return json.dumps([{"number": it, **row} for it in numbers])

    crew = Crew(shop, "issues.json", refresh="true")
    crew.run(listed(1))
    crew.land()
    crew.run(listed(*range(31, 1, -1)))

    assert crew.run(listed(1)) == {"1": LANDED}


def test_each_request_lands_once_and_git_remembers_which_was_last(shop):
    crew = Crew(shop)
    for count in range(3):
        assert crew.run(TICKED * count + OPEN) == {"update": WORK}
        crew.land()
        assert crew.run() == {"update": LANDED}
    last = crew.items["update"].text_digest
    crew.run(OPEN)
    crew.lose_mesh()

    assert (crew.run(), crew.items["update"].text_digest) == ({"update": LANDED}, last)
    assert crew.run("- [ ] Update\n  Now more.") == {"update": PERSON}


def test_a_person_settles_a_doubt_once_and_the_next_is_a_new_one(shop):
    crew = Crew(shop)
    crew.commit(OPEN)
    crew.run()
    crew.land()
    for note, stage in (("", LANDED), ("", LANDED), ("Again.", WORK)):
        crew.commit(TICKED)
        crew.commit(OPEN)
        assert crew.run() == {"update": PERSON}
        assert "has left the backlog and returned" in crew.decisions["update"].note
        crew.order("update", note)
        assert crew.run() == {"update": stage}
    crew.land()
    last = crew.items["update"].text_digest
    crew.lose_mesh()

    assert (crew.run(), crew.items["update"].text_digest) == ({"update": LANDED}, last)


def test_instructions_that_were_given_before_its_return_are_an_answer(shop):
    crew = Crew(shop, "issues.json")
    crew.run(issue())
    crew.land()
    crew.order("1", "It is still broken.")
    crew.run("[]")

    assert crew.run(issue()) == {"1": WORK}


@pytest.mark.parametrize("between", [TICKED, OTHER, "# Nothing is left\n", ""])
@pytest.mark.parametrize("is_lost", [False, True])
def test_git_shows_that_an_item_has_left_while_no_run_was_going(shop, between, is_lost):
    crew = Crew(shop)
    crew.commit(OPEN)
    crew.run()
    crew.land()
    crew.merge()
    crew.commit(between)
    crew.commit(OPEN)
    if is_lost:
        crew.lose_mesh()
        shop.git("branch", "-D", "crew/backlog")

    assert crew.run() == {"update": PERSON}


def test_a_switch_of_branch_and_back_leaves_everything_landed(shop):
    crew = Crew(shop)
    crew.commit(OTHER)
    shop.git("branch", "lacking")
    crew.commit(OPEN)
    shop.git("branch", "unticked")
    crew.run()
    crew.land()
    crew.commit(TICKED + OPEN)
    crew.run()
    crew.land()

    for branch in ("lacking", "main", "unticked", "main"):
        shop.git("switch", "-q", branch)
        assert crew.run().get("update") == (None if branch == "lacking" else LANDED)


@pytest.mark.parametrize("forget", [Crew.lose_mesh, Crew.as_of_the_last_release])
@pytest.mark.parametrize(
    ("file", "first", "last", "stage"),
    [
        ("backlog.md", OPEN, OPEN, LANDED),
        ("backlog.md", OPEN, TICKED + OPEN, PERSON),
        ("issues.json", NEVER, NEVER, LANDED),
        ("issues.json", NEVER, REOPENED, PERSON),
    ],
)
def test_a_sign_of_unknown_age_pays_for_nothing(shop, forget, file, first, last, stage):
    crew = Crew(shop, file)
    crew.run(first)
    crew.land()
    forget(crew)

    assert [*crew.run(last).values()] == [stage]


@pytest.mark.parametrize("has_returned", [False, True])
def test_a_host_remembers_what_its_lost_mesh_had_seen_leave(shop, has_returned):
    crew = Crew(shop, "issues.json")
    crew.run(issue())
    crew.land()
    for text in ["[]", issue()][: 1 + has_returned]:
        crew.run(text)
    crew.lose_mesh(and_memory=False)

    assert crew.run(issue()) == {"1": PERSON}


A, B = "- [ ] A\n  Run the tests.\n", "- [ ] B\n  Run the tests.\n"


@pytest.mark.parametrize(
    ("versions", "stage"),
    [
        pytest.param([A, B], LANDED, id="renamed"),
        pytest.param([A, B, B + OTHER, B.replace("B", "C")], LANDED, id="renamed twice"),
        pytest.param([A, A.replace("[ ]", "[x]") + B], WORK, id="beside the ticked one"),
        pytest.param([A + B, B], WORK, id="beside one that is removed"),
        pytest.param([A + B, B, B.replace("B", "C")], WORK, id="and then renamed"),
        pytest.param([A, OTHER, B], PERSON, id="added after the other has gone"),
    ],
)
def test_an_item_with_the_text_of_another_that_has_landed(shop, versions, stage):
    crew = Crew(shop)
    crew.run(versions[0])
    crew.land("a")

    assert [*[crew.run(it) for it in versions[1:]][-1].values()] == [stage]


# Lists with the same file name.

PLANS = {
    "specs/{}/tasks.md": "- [ ] T001 Create the folders\n- [ ] T002 Write {}\n",
    ".kiro/specs/{}/tasks.md": "# Implementation Plan\n- [ ] 1. Set up\n- [ ] 2. Write {}\n",
    "{}/todo.md": "- [ ] Set up\n- [ ] Write {}\n",
}


@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize("path", PLANS)
def test_a_second_list_with_the_same_file_name_is_new_work(shop, path, is_lost):
    shop.commit("Plans", {path.format(it): PLANS[path].format(it) for it in ("one", "two")})
    crew = Crew(shop, path.format("one"))
    crew.run()
    crew.land()
    crew.merge()
    if is_lost:
        crew.lose_mesh()

    crew.file = path.format("two")
    assert [*crew.run().values()] == [WORK, WORK]
    crew.land()
    if is_lost:
        crew.lose_mesh()
    for crew.file in map(path.format, ("two", "one")):
        assert [*crew.run().values()] == [LANDED, LANDED]


def test_the_plan_of_another_git_branch_is_new_work_and_a_moved_one_is_not(shop):
    path, text = next(iter(PLANS.items()))
    crew = Crew(shop, path.format("one"))
    crew.run(text.format("one"))
    crew.land()
    (shop.top / crew.file).unlink()

    crew.file = path.format("two")
    assert ([*crew.run(text.format("two")).values()], crew.name) == ([WORK] * 2, "specs-two-tasks")
    crew.file = path.format("first")
    assert [*crew.run(text.format("one")).values()] == [LANDED, LANDED]


@pytest.mark.parametrize(("text", "stage"), [(OPEN + OTHER, LANDED), (OPEN + A, PERSON)])
def test_a_backlog_that_is_gone_passes_on_its_name(shop, text, stage):
    crew = Crew(shop)
    crew.run(OPEN + OTHER)
    crew.land()
    (shop.top / crew.file).unlink()
    crew.file = "plans/backlog.md"

    assert (crew.run(text)["update"], crew.name) == (stage, "backlog")


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_renamed_backlog_is_refused_while_it_has_items_that_have_landed(shop, is_lost):
    crew = Crew(shop)
    crew.commit(OPEN + OTHER)
    crew.run()
    crew.land("update")
    shop.git("mv", "backlog.md", "plan.md")
    if is_lost:
        shop.git("commit", "-qm", "Rename")
        crew.lose_mesh()
    crew.file = "plan.md"

    with pytest.raises(CrewError, match=r"update landed when it was backlog\.md"):
        crew.run()
    assert crew.run(TICKED + OTHER) == {"other": WORK}


def test_an_issue_without_a_body_lands_for_its_present_title_and_git_remembers_that(shop):
    crew = Crew(shop, "issues.json")
    crew.run(issue(body="", title="Set it to 5"))
    first = crew.items["1"].text_digest

    assert crew.run(issue(body="", title="Set it to 7")) == {"1": WORK}
    assert crew.items["1"].text_digest != first, "so work for the old title is revised"
    crew.land()
    crew.lose_mesh()
    assert crew.run() == {"1": LANDED}


def test_a_plan_keeps_the_name_that_the_last_release_has_given_it(shop):
    path, text = next(iter(PLANS.items()))
    crew = Crew(shop, path.format("two"))
    shop.commit("Plans", {path.format(it): text.format(it) for it in ("one", "two")})
    with Home(crew.repository).changing() as memory:
        memory.files["tasks"] = crew.file
    crew.run()
    crew.land()
    crew.commit(text.format("two").replace("[ ] T002", "[x] T002"))
    crew.lose_mesh()

    assert backlog_name(crew.repository, shop.top / path.format("one")) == "specs-one-tasks"
    assert (crew.run(), crew.name) == ({"T001": LANDED}, "tasks")
