"""A crew without I/O: the real `stages`, `roster` and `requests`, in a world that a seed makes up.

The world stands in for the mesh, git, the agents and the people. It keeps its own account of what
has happened, and judges the rules by that alone. People give their orders at peers that lag, and
an order takes a while to reach the hosts, so orders cross each other and the agents' questions.
The items are issues, which are reopened, or only seem to be because a list has lacked them.
"""

import json
import random
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import PurePath

from msgspec.structs import replace

from mesh.crew import orders, stages
from mesh.crew.backlog.drafts import Known
from mesh.crew.backlog.edits import merge_edits
from mesh.crew.backlog.reading import read_backlog
from mesh.crew.backlog.requests import Requests
from mesh.crew.errors import CrewError
from mesh.crew.records import (
    Change,
    Checked,
    Order,
    Progress,
    Report,
    Review,
    Share,
    Snapshot,
    Tested,
    Verdict,
)
from mesh.crew.roster import Failure, Roster, Workflow
from mesh.crew.stages import Facts, Rules, Work, machine_of

AGENTS = ("ann", "bob", "codex@lent")
ENDINGS = (
    *["done"] * 6, "exited", "unsaid", "partial", "blocked", "timeout", "reservation", "failed",
    "refused",
)  # fmt: skip
STEPS_LIMIT = 5000


@dataclass
class Run:
    """One workflow. Its history survives every crash, so a call's result is never lost."""

    number: int
    task: str
    progress: Progress
    accepted_at: float
    state: str = "running"
    has_failed: bool = False
    action: str = ""
    decision: stages.Decision | None = None
    asked: tuple = ()
    outcome: object = None


@dataclass
class Given:
    """An order, and what its person was really looking at."""

    order: Order
    seen: list
    asked_by: str
    at: float
    is_closed: bool = False
    """Whether a commit has carried it out, or has been accepted without it."""


@dataclass
class Account:
    """What has really happened to one item."""

    orders: list = field(default_factory=list)
    """Those that have reached the hosts."""
    under_way: list = field(default_factory=list)
    question: tuple | None = None
    """The attempt whose question an agent has stopped with, and the item's text at that time."""
    carried_out: set = field(default_factory=set)
    """The instructions with which an attempt has ended well."""
    served: set = field(default_factory=set)
    finished: set = field(default_factory=set)
    """Each tree that an agent has finished, with what it had been asked."""
    approved: set = field(default_factory=set)
    lent: set = field(default_factory=set)
    disputed: set = field(default_factory=set)
    attempts: int = 0
    tree: str = ""
    """The tree of its latest paid work."""
    landed: str = ""
    """The tree that has landed last."""
    reverted_at: float = 0.0
    landed_at: float = 0.0
    reopened_at: float = 0.0
    unasked_since: float = 0.0
    """When it was done and has returned in a list that showed no new request, or 0."""


class Tracker:
    """The issues, and git's view of a list that is in no commit."""

    is_committed, edited_at = False, 0.0

    def __init__(self, world, seed):
        self.world, self.random = world, random.Random(f"tracker {seed}")
        self.rows = {
            id: {"id": id, "title": id, "body": "after: a\n0" if id == "c" else "0"} for id in "abc"
        }
        for id in self.rows:
            self.change(id)

    def change(self, id, **values):
        updated = datetime.fromtimestamp(self.world.tick(), UTC).isoformat()
        self.rows[id] |= {"updated_at": updated, **values}

    def refresh(self, without=""):
        world = self.world
        text = json.dumps([row for id, row in self.rows.items() if id != without])
        file = read_backlog(PurePath("issues.json"), text.encode(), "", Known(items=world.items))
        edits = merge_edits(file.items, world.items, None, is_fetched=True, closed=file.closed)
        requests = Requests(file, self, world.items, world.logs, is_fetched=True)
        world.items = world.items | {it.id: it for it in requests.added_to(edits.items)}

    def landed(self, id):
        return self.world.commits.get(id, {})

    def digests(self, id):
        return [*self.landed(id)]

    def has_lapsed(self, *_):
        return False

    def merged_at(self, *_):
        return None


class World:
    def __init__(self, seed):
        self.random = chance = random.Random(seed)
        self.rules = Rules(
            chance.choice((1, 3)), chance.random() < 0.5, has_judge=chance.random() < 0.5
        )
        self.accounts = {id: Account() for id in "abc"}
        self.logs = {id: [] for id in self.accounts}
        self.board, self.runs, self.commits, self.reverted = {}, {}, {}, {}
        self.now, self.budget, self.spent, self.is_calm = 0.0, chance.choice((4, 1000)), 0, False
        self.items, self.tracker = {}, Tracker(self, seed)
        self.tracker.refresh()
        self.hosts = [Host(self), Host(self)]

    def tick(self):
        self.now += 1
        return self.now

    def facts(self, id):
        commits, reverted = self.commits.get(id, {}), self.reverted.get(id)
        served = {*self.accounts[id].served}
        return Facts(self.items[id], [*self.logs[id]], commits, None, AGENTS, reverted, served)

    def instructions(self, id):
        return [it for it in self.accounts[id].orders if it.order.note]

    def wanted(self, id):
        notes = frozenset(it.order.note for it in self.instructions(id))
        return self.items[id].text, notes, self.accounts[id].reopened_at

    def is_accepted(self, id, tree):
        return any(
            (it.order.note, it.order.tree) == ("", tree)
            and it.order.text_digest == self.items[id].text_digest
            and all(each.order in it.seen for each in self.instructions(id))
            for it in self.accounts[id].orders
        )

    def is_done(self, id):
        """Return whether the branch has an item's present text, and no instruction is open."""
        text, commits = self.items[id].text_digest, self.commits.get(id, {})
        notes = [it for it in self.instructions(id) if it.order.text_digest == text]
        return text in commits and all(it.is_closed for it in notes)

    def needs_nothing(self, id):
        """Return whether a person has accepted an item's commits, and no work has come since."""
        account = self.accounts[id]
        # A workflow that has failed before it took in its first result is then not redriven.
        runs = [run for (each, _), run in self.runs.items() if each == id]
        is_unrecorded = any(it.state == "failed" and not it.progress.tree for it in runs[-1:])
        has_no_work = is_unrecorded or account.tree in ("", account.landed)
        return id in self.commits and has_no_work and self.is_accepted(id, "")

    @property
    def open_runs(self):
        return [(id, run) for (id, _), run in self.runs.items() if run.state == "running"]

    # A workflow.

    def advance(self, id, run):
        if run.action and run.outcome is None:
            run.outcome = self.carry_out(id, run)
            return
        progress = replace(run.progress)
        stages.begin_turn(progress, run.task, self.tick() + self.random.choice((0, -50)), 0)
        if run.outcome is not None:
            run.outcome(progress)
        facts = self.facts(id)
        while (decision := stages.decide(progress, facts, self.rules)).action == "check":
            concerns = ["it is protected"] * (self.random.random() < 0.15)
            old_tests = self.random.choice(("", "", "due"))
            is_disputed = progress.tree in self.accounts[id].disputed  # It still alters the tests.
            stages.checked(progress, Checked("", concerns, "due" if is_disputed else old_tests))
        stages.show(progress, decision, self.now)
        if self.is_calm or decision.action != "rest" or self.random.random() < 0.8:
            self.board[id] = progress  # Otherwise its last write is lost.
        if not self.is_calm and self.random.random() < 0.1:
            return  # Its host has died before the step was recorded.
        run.progress, run.decision, run.outcome = progress, decision, None
        run.action, run.asked = decision.action, self.wanted(id)
        run.state = "done" if decision.action == "rest" else "running"

    def carry_out(self, id, run):
        """Make a workflow's call, and return what records its outcome."""
        account, tree, action = self.accounts[id], run.progress.tree, run.action
        facts, revision = self.facts(id), run.progress.revision
        if facts.withdraws(run.progress) if action == "land" else facts.outdates(revision):
            return lambda progress: None
        if action == "work":
            return self.work(id, run)
        self.judge_question(id)
        assert tree not in account.lent or self.is_accepted(id, tree), "unseen code has run"
        is_good = self.random.random() < 0.75
        if action == "review":
            assert (tree, run.asked) not in account.approved, "a review is paid for again"
            account.approved |= {(tree, run.asked)} if is_good else set()
            return lambda progress: stages.reviewed(progress, [Review("cy", tree, is_good, "")])
        verdict = Verdict("passed" if is_good else "failed", "no")
        if action == "old-tests":
            (account.disputed.discard if is_good else account.disputed.add)(tree)
        elif self.random.random() < 0.15:
            verdict = Verdict(self.random.choice(("conflict", "held", "unlandable")), "no")
        elif is_good:
            verdict = Verdict("landed" if action == "land" else "passed", "", Tested("commit", ""))
            if action == "land":
                self.land(id, run.progress)
        return lambda progress: stages.judged(progress, action, verdict)

    def work(self, id, run):
        account, start, decision = self.accounts[id], run.progress, run.decision
        if self.spent >= start.budget["usd"]:
            return lambda progress: stages.call_failed(progress, "work", "BudgetExceeded", "")
        self.judge_question(id)
        is_ordered = any(
            it.at > account.unasked_since or (it.order.note and not it.is_closed)
            for it in account.orders
        )
        assert is_ordered or not account.unasked_since, "landed work is paid for again"
        assert self.attempts_in(start) == account.attempts, "a recorded attempt is forgotten"
        is_follow_up = not start.tree and account.tree == account.landed
        assert start.tree == account.tree or is_follow_up, "paid work is lost"
        assert len(start.setbacks) < self.rules.rounds
        able = [
            it
            for it in AGENTS
            if it not in decision.avoided and decision.machine in ("", machine_of(it))
        ]
        agent, ending = self.random.choice(able), self.random.choice(ENDINGS)
        is_unseen = start.tree in account.lent and not self.is_accepted(id, start.tree)
        assert not is_unseen or "@" in agent, "unseen code is continued elsewhere"
        self.spent, account.attempts, edits = (
            self.spent + 1,
            account.attempts + 1,
            self.random.random() < 0.75,
        )
        account.tree = tree = f"tree-{self.tick()}" if edits else start.tree
        was_cut_off = start.report is not None and start.report.ending not in (
            "done", "exited", "partial", "blocked", "unsaid",
        )  # fmt: skip
        if ending == "done" or (ending == "exited" and (edits or was_cut_off)):
            account.finished.add((tree, run.asked))
            account.carried_out |= run.asked[1]
        task = f"task-{self.tick()}"
        account.question = (task, run.asked[0]) if ending == "blocked" else None
        if edits and "@" in agent:
            account.lent.add(tree)
        elif "@" not in agent and ending in ("done", "exited"):
            account.lent.discard(tree)
        change = Change(Snapshot(["base"]), tree, agent, machine_of(agent)) if tree else None
        work = Work(agent, Report(ending, "words", retries=1), change, edits)

        def record(progress):
            stages.charged(progress, {"usd": 0, "tokens": 0}, [(agent, Share(1))])
            stages.attempted(progress, task)
            stages.worked(progress, work)

        return record

    def judge_question(self, id):
        """Check that an item goes on only if its question was seen. All have the same words."""
        account = self.accounts[id]
        if account.question is not None and id not in self.commits:
            task, text = account.question
            is_seen = any(it.asked_by == task for it in account.orders)
            assert is_seen or text != self.items[id].text, "another question's answer is applied"

    @staticmethod
    def attempts_in(progress):
        return sum(share.attempts for share in progress.shares.values())

    def land(self, id, progress):
        tree, named = progress.tree, self.facts(id).named_by_commit(progress)
        account, item, key = self.accounts[id], self.items[id], (tree, self.wanted(id))
        assert tree, "it lands as an empty commit"
        assert not self.is_done(id), "it lands twice"
        is_wanted = any(it.at > account.reverted_at for it in account.orders)
        assert is_wanted or not account.reverted_at, "it lands again after its revert"
        if not self.is_accepted(id, tree):
            assert key in account.finished, "it lands unfinished, or against the latest order"
            needs_review = self.rules.has_review or tree in account.disputed
            assert key in account.approved or not needs_review, "it lands without its review"
        for it in self.instructions(id):
            is_true = it.order.id not in named or it.order.note in account.carried_out
            assert is_true, "a commit names an instruction that was not carried out"
            it.is_closed = True
        account.served.update(named)
        account.landed, account.landed_at = tree, self.tick()
        earlier = {k: it for k, it in self.commits.get(id, {}).items() if k != item.text_digest}
        self.commits[id] = {item.text_digest: f"commit-{self.tick()}", **earlier}
        self.reverted.pop(id, None)

    # People and faults.

    def interfere(self):
        chance, id = self.random, self.random.choice([*self.items])
        account = self.accounts[id]
        match chance.choice(
            ("accept", "accept", "revise", "edit", "revert", "crash", "fail", "raise")
        ):
            case "accept" | "revise" as kind:
                self.give(id, kind)
                while chance.random() < 0.4:  # A colleague is looking at the same item.
                    self.give(id, chance.choice(("accept", "revise")))
            case "edit":
                self.tracker.change(id, body="after: a\n" * (id == "c") + f"{self.tick()}")
                self.tracker.refresh()
                account.unasked_since = 0.0
            case "revert" if len(self.commits.get(id, ())) == 1:
                [commit] = self.commits.pop(id).values()
                self.reverted[id], account.reverted_at = (commit, f"{self.tick()}"), self.now
            case "fail" if self.open_runs:
                # The work in a workflow that fails again at its redrive cannot be had.
                if not (run := chance.choice(self.open_runs)[1]).has_failed:
                    run.state, run.has_failed = "failed", True
            case "raise" | "crash" as kind:
                self.budget += 4 * (kind == "raise")
                self.hosts[chance.randrange(2)] = Host(self)

    def use_tracker(self):
        """Have an issue leave the list and return, or answer one that waits after its landing."""
        id = self.tracker.random.choice([*self.commits] or [*self.items])
        if id in self.commits and self.hosts[0].shown(id).stage == "needs-person":
            self.give(id, "accept")
        else:
            self.leave_and_return(id)

    def leave_and_return(self, id):
        account, tracker, item = self.accounts[id], self.tracker, self.items[id]
        is_done = self.is_done(id) or self.needs_nothing(id)
        why = tracker.random.choice(("wrong list", "label", "reopened", "listed as closed"))
        if id in self.commits and not is_done:
            why = "wrong list"
        if why == "listed as closed":
            tracker.change(id, state="closed")
        tracker.refresh(without=id * (why != "listed as closed"))
        if why != "wrong list":
            tracker.change(id, state="open")
        tracker.refresh()
        if is_done:
            account.unasked_since = self.tick() * (why != "listed as closed")
            if why in ("reopened", "listed as closed"):
                account.reopened_at = self.now
        is_same = self.items[id].text_digest == item.text_digest
        assert is_same or why != "wrong list", "a wrong list has made a new request"

    def give(self, id, kind):
        shown, seen = self.random.choice(self.hosts).shown(id), [*self.logs[id]]
        records = orders.Records(self.items[id], shown, seen)
        now = self.tick() + self.random.choice((0, -50))
        try:
            if kind == "accept":
                order = orders.accept(records, records.seen, f"{self.now}", now)
            else:
                order = orders.revise(records, records.seen, f"{self.now}", "me", now)
        except CrewError:
            return
        asked_by = shown.last_task * bool(shown.question)
        self.accounts[id].under_way.append(Given(order, seen, asked_by, self.now))

    def deliver(self):
        for id, account in self.accounts.items():
            for given in [*account.under_way]:
                if self.is_calm or self.random.random() < 0.15:
                    account.under_way.remove(given)
                    account.orders.append(given)
                    self.logs[id].insert(self.random.randint(0, len(self.logs[id])), given.order)

    def step(self):
        self.deliver()
        if self.open_runs and self.random.random() < 0.6:
            self.advance(*self.random.choice(self.open_runs))
        else:
            self.random.choice(self.hosts).step()

    def play(self, steps=250):
        for _ in range(steps):
            self.interfere() if self.random.random() < 0.12 else self.step()
            if self.tracker.random.random() < (0.06 if self.commits else 0.004):
                self.use_tracker()
        self.is_calm, self.hosts = True, [host := Host(self)]
        for _ in range(STEPS_LIMIT):
            self.step()
            if not self.open_runs and not host.step():
                break
        else:
            raise AssertionError("the run does not end")
        for id, item in self.items.items():
            shown, has_landed = host.shown(id), self.is_done(id)
            has_landed |= shown.stage == "landed" and self.needs_nothing(id)
            assert (shown.stage == "landed") == has_landed
            account = self.accounts[id]
            settled = [it.at for it in account.orders if not (it.order.note or it.order.tree)]
            is_present = max([account.landed_at, *settled]) >= account.reopened_at
            assert is_present or not has_landed, "an earlier request's landing counts"
            is_blocked = any(host.shown(each).stage != "landed" for each in item.after)
            is_explained = shown.note if shown.stage == "needs-person" else host.roster.halted
            assert has_landed or is_blocked or is_explained, "the run does not say why it has ended"
        return self


class Host:
    """A run's scheduler, which hears of each write at a moment of its own."""

    def __init__(self, world):
        self.world, self.began, self.ended = world, world.tick(), set()
        self.roster = Roster(world.rules, {"usd": world.budget}, 1, world.board.values())

    def shown(self, id):
        return self.roster.shown.get(id, Progress(id))

    def step(self):
        world, roster = self.world, self.roster
        roster.items = dict(world.items)
        for progress in world.board.values():
            if world.is_calm or world.random.random() < 0.5:
                if progress.version > roster.recorded(progress.id).version:
                    self.ended = {it for it in self.ended if it[0] != progress.id}
                roster.take(progress)
        for id, workflow in list(roster.open.items()):
            run = world.runs[id, workflow.number]
            self.ended |= {(id, run.number)} if run.state != "running" else set()
            if run.state == "done":
                roster.ended(run.progress)
            elif run.state == "failed":
                roster.take(world.board.get(id, Progress(id)))
                is_earlier = run.accepted_at < self.began
                roster.failed(id, Failure(workflow, "it has failed", False, True, is_earlier))
        for id in [it for it in world.items if it not in roster.open]:
            roster.decide(world.facts(id), world.now)
        for id in roster.admitted(0):
            self.start(id)
        return bool(roster.open)

    def start(self, id):
        world, (progress, failed, _) = self.world, self.roster.start_of(id)
        number = progress.runs - 1
        earlier = world.runs.get((id, number))
        if earlier is not None and (id, number) not in self.ended:
            pass
        elif failed is not None:
            earlier.state = "running" if earlier.state == "failed" else earlier.state
        else:
            number += 1
            world.runs.setdefault(
                (id, number), Run(number, f"{id}/{number}", progress, world.tick())
            )
        assert sum(each == id for each, _ in world.open_runs) <= 1, "an item has two workflows"
        self.roster.started(id, Workflow(number, f"{id}/{number}"))
