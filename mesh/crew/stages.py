"""The state machine of one item. It does no I/O: `turns` carries out what it decides.

    ready ──► work ──► check ──► review ──► land ──► landed
               ▲ │                 │          │
               └─┴─────────────────┴──────────┘  unfinished work, a setback, or a conflict

A change is tested in the queue. One that fails the tests which the branch had before it is also
tested before its review, which then has to decide whether the item calls for that.

The merge of the crew's base begins at `land`. If it conflicts or fails there, the base is tested
alone, and only then does an agent work on it. Its change is what it alters in git's own merge.

Any stage can lead to `needs-person` or `cancelled`. The stage is never remembered: `decide` derives
it from the item's progress, its text, its orders, the branch and the settings, so a change to any
of these takes effect by itself. The other functions record what an action has come to.

Invariants:
    crew-done: unless a person accepts it, a change lands only after an attempt that has ended well,
        and that was given the item's present text and instructions.
    crew-latest-order: an acceptance holds only while its person has seen every instruction.
    crew-own-question: an agent's question stays open until an order names that very question, or
        the item's text is edited.
    crew-carried-out: a commit names only the instructions with which an attempt has ended well.
    crew-unseen-code: a change from a machine that is not trusted is neither tested, reviewed nor
        continued elsewhere, until a person has accepted its tree.
    crew-waiver: an acceptance applies to one tree, and never replaces a test.
    crew-rounds: an item gets no further attempt after `rounds` setbacks, until a person revises it.
"""

import dataclasses
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Literal, NamedTuple

from msgspec.structs import replace

from mesh import BlobRef
from mesh.crew.errors import PASSING
from mesh.crew.records import (
    OWN_MACHINE,
    Change,
    Checked,
    Goal,
    Item,
    Merging,
    Obstacle,
    Order,
    Progress,
    Queued,
    Report,
    Request,
    Review,
    Setback,
    Share,
    Snapshot,
    Stage,
    Verdict,
    Wait,
    clipped,
    digest,
    named,
)
from mesh.external_programs.changes import listed

SETBACKS_PER_AGENT = 2
"""After this many of its setbacks, an agent leaves an item to the others."""
CONFLICTS_PER_SETBACK = 3
PUBLISH_TRIES = 4
PAUSE_FIRST_S, PAUSE_MOST_S = 0.5, 15.0
"""The pause before something that has to wait is tried again. It doubles."""
NOTE_BYTES, REVIEWS_BYTES = 2000, 6000
OVER_BUDGET = "the budget is used up: raise `budget` in crew.toml"
UNLISTED = (
    "it may be closed, or may have fallen off the tracker's first page: list all issues, and the "
    "closed ones too if it is one"
)
NEEDLESS = (
    "If the item needs no change, tick it, close its issue or remove it from the backlog, which "
    "also frees the items that come after it"
)
REVISED = "The task has been revised since this change was made. Bring the change in line with it."
LANDED = (
    "This task has been done before, and the files have that work. Only the further instructions "
    "are left to do, in one more commit."
)
AGAIN = (
    "A task with this name has been done before, and the files have that work. It has been asked "
    "for again since, so find out what is left to do now."
)
REMINDER = (
    "The last answer did not end with one of the three lines below. Check what is left to do, and "
    "end with one of them."
)
_WAITED_OUT = ("NoBidder", "UnknownSkill", "NoHost", "Cancelled", *PASSING)
"""The kinds of errors that say nothing about an item: agents have left, or peers are down."""
_CUT_OFF = ("timeout", "reservation", "failed", "stopped")
_INTERRUPTED = (*_CUT_OFF, "refused")
"""The endings after which a change may be complete, although nobody has said so."""

Action = Literal["work", "check", "old-tests", "test", "review", "land", "publish", "rest"]


@dataclass(frozen=True)
class Rules:
    """The settings that decide an item's way.

    Attributes:
        has_judge: Whether an agent can decide on a change that fails the branch's own tests.
        checks: A digest of the settings on which the checks depend.
    """

    rounds: int = 3
    has_review: bool = False
    has_publish: bool = False
    trusted: Collection[str] = ()
    has_judge: bool = False
    checks: str = ""


@dataclass(frozen=True)
class Facts:
    """What is known of an item, beside its progress.

    Attributes:
        orders: What people have decided, in any order.
        commits: The commits on the branch that have its id, by the digests of their texts.
        renamed: The id and the commit under which its text has landed, if that id is gone.
        agents: The agents that can work now.
        reverted: Its latest commit and the one that has reverted that, if there is one.
        served: The ids of the orders that its commits name.
    """

    item: Item
    orders: Sequence[Order]
    commits: Mapping[str, str]
    renamed: tuple[str, str] | None = None
    agents: Collection[str] = ()
    reverted: tuple[str, str] | None = None
    served: Collection[str] = ()

    @property
    def in_order(self) -> list[Order]:
        """The orders that count, the latest last."""
        return counting(self.orders)

    @property
    def landed(self) -> dict[str, str]:
        """Its commits, apart from those that a person wants done again."""
        redone = {order.redoes for order in self.orders}
        return {text: commit for text, commit in self.commits.items() if commit not in redone}

    @property
    def commit(self) -> str:
        """The commit as which its present text has landed with all its instructions, or ""."""
        text = self.item.text_digest
        is_open = self.item.merge is None and any(
            it.text_digest == text for it in self.instructions
        )
        return "" if is_open else self.landed.get(text, "")

    @property
    def instructions(self) -> list[Order]:
        """The orders that have a note, apart from those that have landed or were waived."""
        landed, notes = self.landed, [it for it in self.in_order if it.note]
        if self.item.merge is not None:
            return [it for it in notes if it.text_digest == self.item.text_digest]
        served = self.served if landed else ()
        final = [it for it in self.orders if it.id in served and not it.note]
        waived = {key for it in final for key in it.seen or ()}
        return [
            it
            for it in notes
            if it.key not in waived
            and (it.id not in served if it.id else it.text_digest not in landed)
        ]

    @property
    def task(self) -> Item:
        """The item as agents and reviewers are told it."""
        if self.item.text_digest in self.landed:
            remark = LANDED
        elif self.landed and self.request.follows:
            remark = AGAIN
        else:
            return self.item
        return replace(self.item, context=f"{remark}\n\n{self.item.context}".strip())

    @property
    def request(self) -> Request:
        """What the item's backlog has shown of it."""
        return self.item.request or Request()

    @property
    def revision(self) -> str:
        """A digest of everything that an agent is asked to do."""
        notes = [order.note + order.id for order in self.instructions]
        return digest(self.item.text_digest, "" if self.item.text else self.item.title, *notes)

    def accepts(self, tree: str) -> bool:
        """Return whether a person has accepted a tree, and had seen every instruction."""
        return bool(self.acceptances(tree))

    def acceptances(self, tree: str) -> list[Order]:
        """Return the acceptances that let a tree land. Only a merge can land without a change."""
        is_landable = bool(tree or self.item.merge)
        return [it for it in self._standing(tree) if is_landable or it.seen is None]

    def settles(self, progress: Progress) -> bool:
        """Return whether a person has accepted that its earlier commits leave nothing to do.

        An acceptance from release 0.7 asks for an empty commit instead.
        """
        if progress.tree or self.item.merge or not self.landed:
            return False
        return any(it.seen is not None and it.fits(progress) for it in self._standing(""))

    def _standing(self, tree: str) -> list[Order]:
        latest = takewhile(lambda order: not order.note, reversed(self.in_order))
        return [it for it in latest if (it.text_digest, it.tree) == (self.item.text_digest, tree)]

    def named_by_commit(self, progress: Progress) -> list[str]:
        """Return the ids of the orders that a commit of the item's change would carry out.

        An acceptance stands in for the instructions that it waives, so that they count as closed.
        """
        instructions = [it for it in self.instructions if it.id]
        waiving = [it.id for it in self.acceptances(progress.tree) if it.id]
        if not (waiving and any(map(progress.lacks, instructions))):
            return [it.id for it in instructions]
        return [*(it.id for it in instructions if not progress.lacks(it)), waiving[-1]]

    def outdates(self, revision: str) -> bool:
        """Return whether what was begun for a revision is of no use now."""
        is_gone = self.item.is_removed or self.item.is_unlisted
        return bool(self.commit) or is_gone or self.revision != revision

    def withdraws(self, progress: Progress) -> bool:
        """Return whether a queued change is outdated, or adds to a commit that is now reverted."""
        is_reverted = self.reverted is not None and self.reverted[1] != progress.reverted
        return is_reverted or self.outdates(progress.revision)


class Decision(NamedTuple):
    """What to do next. For work, `avoided` are the agents that must not bid."""

    action: Action
    stage: Stage
    note: str = ""
    avoided: Sequence[str] = ()
    machine: str = ""
    """The only machine whose agents may bid, if there is one."""


class Work(NamedTuple):
    """What an attempt has come to.

    Attributes:
        change: The item's whole change after it, or None if there is none.
        has_edited: Whether this attempt has contributed to that.
        marked: The files in which the change leaves conflict markers.
        leaks: The files from which a secret was removed.
    """

    agent: str
    report: Report
    change: Change | None = None
    has_edited: bool = False
    summary: str = ""
    warnings: Sequence[str] = ()
    marked: Sequence[str] = ()
    leaks: Sequence[str] = ()


def counting(orders: Iterable[Order]) -> list[Order]:
    """Return the orders by time, without acceptances that have missed an earlier instruction.

    Two people can give orders at two peers at once, and the log may put those anywhere.
    """
    kept: list[Order] = []
    instructions: set[str] = set()
    for order in sorted(orders, key=lambda it: it.time):
        if order.note:
            instructions.add(order.key)
        elif order.seen is not None and not instructions.issubset(order.seen):
            continue
        kept.append(order)
    return kept


def machine_of(agent: str) -> str:
    """Return the machine that an agent's name says it is on."""
    return agent.partition("@")[2] or OWN_MACHINE


def distrust(change: Change, rules: Rules) -> str:
    """Return why a change must not run on this host before it is accepted, or ""."""
    if change.machine == OWN_MACHINE or change.machine in rules.trusted:
        return ""
    machine = change.machine or "an unknown machine"
    return f"its change comes from {machine}, and a test would run it on this host"


def placeholders_in(paths: Sequence[str]) -> str:
    """Return why a change cannot land if some of its files have had a secret removed."""
    return (
        f"a placeholder stands for a removed secret in {listed(paths)}, so the change cannot land: "
        "tell an agent what belongs there, with `mesh crew revise`"
    )


def pause_s(progress: Progress) -> float:
    """Return how long an item pauses before its next action."""
    longer = PAUSE_FIRST_S * 2.0 ** min(progress.pauses - 1, 20)
    return min(longer, PAUSE_MOST_S) if progress.pauses else 0.0


# The next action.


def decide(progress: Progress, facts: Facts, rules: Rules) -> Decision:
    """Take in an item's edits and orders, and return its next action."""
    if facts.commit:
        return _landed(progress, facts, rules)
    if facts.item.is_removed:
        why = "it is no longer needed" if facts.item.merge else "it was removed from the backlog"
        return Decision("rest", "cancelled", why)
    if facts.item.is_unlisted:
        return Decision("rest", "blocked", UNLISTED)
    if facts.reverted is not None and facts.reverted[1] != progress.reverted:
        progress.commit, progress.reverted = facts.reverted
    _take_revision(progress, facts)
    progress.given = [it.id for it in facts.instructions if it.id]
    commits = [*progress.earlier_commits, *reversed(facts.landed.values())]
    progress.earlier_commits = [*dict.fromkeys(commits)] if facts.landed else []
    if (merge := facts.item.merge) is not None:
        _take_merge(progress, facts, merge)
    _take_orders(progress, facts)
    if facts.settles(progress):
        progress.question, progress.commit = "", ""
        clear_obstacle(progress)
        return Decision("rest", "landed", "its earlier commits leave nothing to do")
    if decision := _after_other_landing(progress, facts):
        return decision
    if progress.obstacle:
        return _person(progress.obstacle)
    if progress.question:
        return _person(f"its agent cannot go on: {progress.question}")
    if not progress.needs_work and facts.accepts(progress.tree):
        return _land(progress)
    if merge is not None and (decision := _before_an_agent(progress, facts, merge)):
        return decision
    if progress.needs_work or progress.change is None:
        return _work(progress, facts, rules)
    return _judge(progress, progress.change, rules)


def show(progress: Progress, decision: Decision, now: float) -> None:
    """Note the stage and the reason that people see. An item that waits keeps its reason."""
    if progress.stage != decision.stage:
        progress.stage, progress.changed = decision.stage, now
    if decision.action == "rest":
        progress.workflow, progress.contested = "", []
        go_on(progress)
    if progress.queued is not None and progress.queued.goal != decision.action:
        progress.queued = None
    if not progress.pauses:
        progress.note = decision.note


def _person(note: str) -> Decision:
    return Decision("rest", "needs-person", note)


def _has_passed(progress: Progress) -> bool:
    return progress.tested is not None and bool(progress.tested.commit)


def _land(progress: Progress) -> Decision:
    return Decision("land", "landing" if progress.verdict or _has_passed(progress) else "testing")


def _landed(progress: Progress, facts: Facts, rules: Rules) -> Decision:
    if not progress.commit:
        # The run that has moved the branch may have died before it could record that.
        progress.is_publishing = not progress.needs_work
    progress.commit, progress.needs_work, progress.evidence = facts.commit, True, ""
    progress.orders, progress.question, progress.contested = len(facts.orders), "", []
    if progress.is_publishing and rules.has_publish and facts.item.merge is None:
        if progress.obstacle:
            return Decision("rest", "landed", progress.obstacle)
        return Decision("publish", "landing")
    progress.is_publishing = False
    clear_obstacle(progress)
    return Decision("rest", "landed")


def _take_revision(progress: Progress, facts: Facts) -> None:
    if progress.revision == facts.revision:
        return
    if facts.landed and progress.commit:
        progress.change, progress.commit = None, ""  # That change is on the branch.
    earlier = progress.evidence.removeprefix(REVISED).strip() if progress.change else ""
    if (question := progress.question) and not _stays_open(progress, facts):
        progress.question = ""
        if all(it.question != question for it in facts.instructions):
            earlier = f"{earlier}\n\nAn earlier attempt has stopped with: {question}".strip()
    progress.evidence = f"{REVISED * bool(progress.change)}\n\n{earlier}".strip()
    progress.revision, progress.needs_work = facts.revision, True
    progress.setbacks, progress.idle, progress.dropped = [], [], []
    progress.conflicts, progress.failures, progress.contested = 0, 0, []
    progress.is_reminded = False
    go_on(progress)
    _forget_judgements(progress)
    clear_obstacle(progress)


def _stays_open(progress: Progress, facts: Facts) -> bool:
    """Return whether the news is only an instruction whose person had not seen the question."""
    news = [it for it in facts.instructions if it.id and it.id not in progress.given]
    before = dataclasses.replace(facts, orders=[it for it in facts.orders if it not in news])
    is_answered = any(it.names_question(progress) for it in news)
    return before.revision == progress.revision and not is_answered


def _take_merge(progress: Progress, facts: Facts, merge: Merging) -> None:
    """Begin with git's own merge, if the base has moved or the branch has lost its merge."""
    if progress.merging != merge.commit or progress.commit:
        progress.merging, progress.is_base_sound = merge.commit, False
        progress.needs_work = bool(facts.instructions)
        progress.change, progress.report, progress.commit, progress.evidence = None, None, "", ""
        progress.has_markers, progress.warnings = False, []
        progress.log(f"{merge.base} has moved to {merge.commit[:10]}")


def _before_an_agent(progress: Progress, facts: Facts, merge: Merging) -> Decision | None:
    """Return the next action for a merge, unless it goes an item's usual way from here."""
    text = facts.item.text_digest
    if merge.is_rewritten and all(it.text_digest != text for it in facts.in_order):
        return _person(
            f"{merge.base} was rewritten, and no longer has {merge.since[:10]}. A merge would keep "
            "what it has dropped. Rebase the crew's branch onto it, or accept the merge"
        )
    if progress.change is not None:
        return None
    if not progress.needs_work:
        return _land(progress)
    return None if progress.is_base_sound else Decision("old-tests", "testing")


def _take_orders(progress: Progress, facts: Facts) -> None:
    """Act on the latest order once. Orders are only ever added, so their number shows news."""
    acceptances = facts.acceptances(progress.tree)
    progress.accepted = progress.tree if acceptances else None
    if len(facts.orders) <= progress.orders:
        return
    progress.orders, latest = len(facts.orders), facts.in_order[-1]
    if any(it.fits(progress) for it in acceptances):
        progress.needs_work, progress.question, progress.commit = False, "", ""
        clear_obstacle(progress)
    elif (
        latest.note
        and latest.text_digest == facts.item.text_digest
        and latest.names_landing(progress)
    ):
        progress.commit = ""


def _after_other_landing(progress: Progress, facts: Facts) -> Decision | None:
    """Keep an item from being paid for again by accident."""
    if progress.commit and facts.reverted is not None:
        return _person(
            f"it had landed as {progress.commit[:10]}, which {progress.reverted[:10]} has "
            "reverted. If it is not wanted, remove the item from the backlog"
        )
    text = facts.item.text_digest
    if not progress.commit and any(it.text_digest == text for it in facts.in_order):
        return None
    if facts.landed and facts.item.text_digest not in facts.landed:
        commit = next(iter(facts.landed.values()))
        if facts.request.has_landed(facts.landed):
            return _person(f"its text has changed since it landed as {commit[:10]}")
        if facts.request.doubt and not (facts.instructions or progress.commit):
            return _person(
                f"it may have been asked for again since it landed as {commit[:10]}, because "
                f"{facts.request.doubt}. Say what is left to do, or accept it if nothing is"
            )
    if facts.renamed is not None and not facts.request.is_copy:
        other, commit = facts.renamed
        note = f"its text has landed as {other}, in {commit[:10]}"
        if facts.item.former_id:
            return Decision("rest", "landed", note)
        if progress.change is None:
            return _person(f"{note}. If it is new work, say what to do. {NEEDLESS}")
    if progress.commit:
        return _person(
            f"it had landed as {progress.commit[:10]}, which the branch no longer has. If its "
            "change was merged in another way, remove the item from the backlog"
        )
    return None


def _work(progress: Progress, facts: Facts, rules: Rules) -> Decision:
    if len(progress.setbacks) >= rules.rounds:
        count = len(progress.setbacks)
        last = progress.setbacks[-1].reason
        return _person(f"it has had {count} setback{'s' * (count > 1)}, and the last was: {last}")
    machine, change, agents = "", progress.change, facts.agents
    is_unseen = change is not None and distrust(change, rules) and not facts.accepts(change.tree)
    own = [agent for agent in agents if change and machine_of(agent) == change.machine]
    if is_unseen and own:
        machine, agents = machine_of(own[0]), own
    able = {agent for agent in agents if agent not in progress.idle}
    if agents and not able:
        why = progress.evidence.partition("\n")[0]
        return _person("no agent has changed anything" + f" since it went back: {why}" * bool(why))
    if is_unseen and not machine:  # Its machine has left.
        progress.change, progress.evidence = None, ""
    counts = Counter(setback.agent for setback in progress.setbacks)
    turns = {agent: counts[agent] // SETBACKS_PER_AGENT for agent in able}
    tired = [agent for agent in sorted(able) if turns[agent] > min(turns.values())]
    return Decision("work", "working", avoided=[*progress.idle, *tired], machine=machine)


def _judge(progress: Progress, change: Change, rules: Rules) -> Decision:
    """Take a finished change through its checks and its review."""
    checked, is_approved = progress.checked, progress.verdict == "approved"
    if checked is None or checked.settings != rules.checks:
        return Decision("check", "testing")
    concerns = [*checked.concerns]
    if progress.dropped:
        concerns.append(f"its change lacks what is too large to store: {listed(progress.dropped)}")
    if why := distrust(change, rules):
        return _person("; ".join([why, *concerns]))
    if checked.old_tests == "due" and not is_approved:
        return Decision("old-tests", "testing")
    is_disputed = checked.old_tests == "failed" and not is_approved
    dispute = ["it fails the tests that the branch had before it"] * is_disputed
    if concerns:
        return _person("; ".join([*concerns, *dispute]))
    if is_disputed and not _has_passed(progress):
        return Decision("test", "testing")
    if is_disputed and not (rules.has_review or rules.has_judge):
        return _person(f"{dispute[0]}, and passes its own. Accept it if the item calls for that")
    if is_disputed or (rules.has_review and not is_approved):
        return Decision("review", "reviewing")
    return _land(progress)


# An item's workflows.


def begin_turn(progress: Progress, task: str, now: float, run_began: float) -> None:
    """Record that a workflow takes a turn. The time before this host's run began is no item's."""
    if progress.workflow:
        progress.seconds += max(0.0, now - max(progress.turned, run_began))
    else:
        progress.workflow, progress.spent_earlier, progress.queued = task, progress.spent, None
    progress.turned = max(now, progress.turned + 0.001)  # The hosts' clocks may differ.


def renamed(former: Progress, id: str) -> Progress:
    """Return the progress with which an item continues the work of its former id."""
    return Progress(
        id, revision=former.revision, needs_work=former.needs_work, change=former.change,
        evidence=former.evidence, has_markers=former.has_markers, report=former.report,
        question=former.question, dropped=former.dropped, placeholders=former.placeholders,
    )  # fmt: skip


def without_blobs(progress: Progress) -> Progress:
    """Return what is left of a progress whose blobs are gone. A cancelled item begins anew."""
    change, tested = progress.change, progress.tested
    if change is not None:
        change = replace(change, snapshot=Snapshot(change.snapshot.bases), tree="")
    return replace(
        progress, change=change if progress.commit else None, needs_work=True, certificate=None,
        tested=tested and replace(tested, output=None),
    )  # fmt: skip


def waits(progress: Progress, note: str, kind: Wait = "other") -> None:
    """Have an item pause, and then try its action again."""
    if not progress.pauses:
        progress.log(note)
    progress.note, progress.wait = clipped(note, NOTE_BYTES), kind
    progress.pauses += 1


def go_on(progress: Progress) -> None:
    """End an item's pauses."""
    progress.pauses, progress.wait = 0, ""


def obstruct(progress: Progress, why: str, kind: Obstacle = "other") -> None:
    """Stop an item until a person answers, or the next run tries again."""
    progress.obstacle, progress.obstacle_kind = clipped(why, NOTE_BYTES), kind
    progress.log(why)
    go_on(progress)


def clear_obstacle(progress: Progress) -> None:
    """Let an item try again what has stopped it."""
    progress.obstacle, progress.obstacle_kind = "", ""


# What the actions have come to.


def charged(
    progress: Progress, spent: Mapping[str, float], shares: Iterable[tuple[str, Share]]
) -> None:
    """Record what the open workflow has spent so far, and add the shares of its latest calls."""
    earlier, sums = progress.spent_earlier, dict(progress.shares)
    progress.spent = {unit: earlier.get(unit, 0) + spent[unit] for unit in ("usd", "tokens")}
    for agent, share in shares:
        sums[agent] = sums.get(agent, Share()).plus(share)
    progress.shares = sums


def attempted(progress: Progress, task: str) -> None:
    """Record the task of an agent, which has a transcript."""
    progress.last_task = task or progress.last_task


def call_failed(progress: Progress, action: Action, kind: str, error: str) -> None:
    """Record that the mesh has given up a call. An order or an edit takes its obstacle away."""
    if kind in _WAITED_OUT:
        who = {"work": "an agent", "review": "its reviewers"}.get(action, "a host")
        waits(progress, f"it waits for {who}: {error}")
    elif kind == "BudgetExceeded":
        obstruct(progress, OVER_BUDGET, "budget")
    elif action == "work":
        obstruct(progress, f"no agent could finish it: {error}", "agents")
    else:
        what = "its review has failed" if action == "review" else "it could not be tested"
        obstruct(progress, f"{what}: {error}")


def assigned(progress: Progress, *, has_markers: bool) -> None:
    """Record whether the next agent is given conflict markers."""
    progress.has_markers |= has_markers


def lost(progress: Progress, why: str) -> None:
    """Give up a change that no host can rebuild."""
    progress.log(f"its change cannot be rebuilt, so it starts anew: {why}")
    progress.change, progress.evidence, progress.needs_work = None, "", True
    _forget_judgements(progress)


def worked(progress: Progress, work: Work) -> bool:
    """Record an attempt, and keep its work however it has ended. Return whether it is to blame."""
    go_on(progress)
    agent, ending, earlier = work.agent, work.report.ending, progress.report
    if progress.change is None:  # The change that had carried them out may have been given up.
        progress.carried_out = [it for it in progress.carried_out if it not in progress.given]
    was_interrupted = earlier is not None and earlier.ending in _INTERRUPTED
    is_idle = ending == "exited" and not (work.has_edited or was_interrupted)
    progress.dropped = list(dict.fromkeys([*progress.dropped, *work.report.dropped]))
    if is_idle or (work.change is None and ending in ("done", "exited")):
        said = [f"{agent} said: {clipped(work.summary, 400)}"] * bool(work.summary)
        said += [f"it left only {listed(progress.dropped)}, which is too large to store"] * bool(
            progress.dropped
        )
        progress.idle = [*progress.idle, agent]
        progress.warnings = [*work.warnings, *said] or progress.warnings
        progress.log(f"{agent} changed nothing: {work.summary}")
        return True
    if work.has_edited or ending not in _CUT_OFF:
        progress.report = work.report
    if work.change is not None and (work.has_edited or ending in ("done", "exited")):
        _take_change(progress, work.change)
        # An agent that merges the base makes markers of its own.
        progress.has_markers |= work.change.snapshot.is_merge is True or bool(progress.merging)
        progress.has_markers &= bool(work.marked)
        progress.placeholders = named(work.leaks)
    if work.has_edited:
        progress.idle, progress.warnings = [], []
    is_reminded, progress.is_reminded = progress.is_reminded, False
    progress.failures = (progress.failures + 1) * (ending == "failed")
    if ending in ("done", "exited"):
        return _finished(progress, work)
    _unfinished(progress, work, is_reminded=is_reminded)
    return ending == "refused"


def _take_change(progress: Progress, change: Change) -> None:
    # On other bases, the same files are another change.
    bases = progress.change and progress.change.snapshot.bases
    if progress.change is None or (change.tree, change.snapshot.bases) != (progress.tree, bases):
        _forget_judgements(progress)
        progress.log(f"{change.agent} changed {change.files} file{'s' * (change.files != 1)}")
    elif not change.summary:  # Its agent has only said that it is done.
        change = replace(change, summary=progress.change.summary)
    progress.change = change


def _finished(progress: Progress, work: Work) -> bool:
    if work.leaks:
        files = listed(work.leaks)
        evidence = (
            f"A secret was in {files}, and a note has been put in its place. Delete such a file, "
            "or have it get the value at run time. No such note may be left."
        )
        set_back(progress, work.agent, f"it has put a secret into {files}", evidence)
    elif progress.has_markers:
        files = listed(work.marked)
        evidence = f"These files still have conflict markers: {files}"
        set_back(progress, work.agent, f"conflict markers are left in {files}", evidence)
    else:
        progress.needs_work, progress.evidence = False, ""
        progress.carried_out = [*dict.fromkeys([*progress.carried_out, *progress.given])]
    return progress.needs_work


def _unfinished(progress: Progress, work: Work, *, is_reminded: bool) -> None:
    """Have the item go back. Why it went back before still holds, so that evidence stays."""
    agent, words = work.agent, work.report.words

    def continues(reason: str, evidence: str) -> None:
        whole = f"{evidence}\n\n{progress.evidence.removeprefix(REMINDER).strip()}".strip()
        set_back(progress, agent, reason, clipped(whole, 2 * REVIEWS_BYTES))

    if work.report.ending in ("failed", "timeout"):
        share = progress.shares.get(agent, Share()).plus(
            Share.of_failure(words, progress.turned, 0)
        )
        progress.shares = progress.shares | {agent: share}
    match work.report.ending:
        case "partial":
            continues(f"{agent} has left undone: {words}", f"This is left to do: {words}")
        case "timeout":
            continues(f"{agent} was cut off at its timeout", "The last attempt ran out of time.")
        case "reservation":
            progress.scales = progress.scales | {agent: 2 * progress.scales.get(agent, 1)}
            continues(f"{agent} was cut off at its reservation", "The last attempt was cut off.")
        case "refused":
            first = words.partition("\n")[0]
            set_back(progress, agent, first, f"Its commit cannot be made, because {words}")
        case "failed" if progress.failures > work.report.retries:
            progress.failures = 0
            obstruct(progress, f"no agent could finish it: {words}", "agents")
        case "failed":
            progress.log(f"{agent} failed: {words}")
        case "blocked":
            progress.question = words or "it gives no reason"
            progress.log(f"{agent} cannot go on: {words}")
        case "unsaid" if is_reminded:
            progress.question = f"twice, it has not said whether it is done. It ended with: {words}"
            progress.log(f"{agent} has again not said whether it is done")
        case "unsaid":
            progress.is_reminded = True
            progress.evidence = f"{REMINDER}\n\n{progress.evidence}".strip()
            progress.log(f"{agent} has not said whether it is done")


def _forget_judgements(progress: Progress) -> None:
    progress.tested, progress.checked, progress.rewritten = None, None, []
    progress.verdict, progress.certificate, progress.queued = "", None, None
    progress.reviews = [review for review in progress.reviews if not review.is_approved]


def set_back(progress: Progress, agent: str, reason: str, evidence: str) -> None:
    """Send the item back with the evidence, and count that against its rounds."""
    progress.setbacks = [*progress.setbacks, Setback(agent, clipped(reason, 300))]
    progress.needs_work, progress.evidence, progress.contested = True, evidence, []
    progress.log(reason)
    go_on(progress)


def checked(progress: Progress, found: Checked) -> None:
    """Record what the checks that run no code have found."""
    progress.checked = found


def enqueued(progress: Progress, goal: Goal) -> str:
    """Have an item enter the queue, or keep its place there, and return its ticket."""
    if progress.queued is None or progress.queued.goal != goal:
        ticket = f"verdict-{digest(repr(progress.version))[:12]}"
        progress.queued = Queued(ticket, goal, progress.turned)
    return progress.queued.ticket


def judged(progress: Progress, action: Action, verdict: Verdict) -> bool:
    """Record the queue's verdict. Return whether the agent is to blame."""
    agent, kind = progress.change.agent if progress.change else "", verdict.kind
    progress.queued = None
    if verdict.tested is not None and verdict.tested != progress.tested:
        progress.tested, progress.rewritten = verdict.tested, verdict.rewritten
    if kind == "held":
        waits(progress, verdict.note)
        return False
    go_on(progress)
    is_gits_own = bool(progress.merging) and progress.change is None
    match kind:
        case "passed" if is_gits_own:
            progress.is_base_sound, progress.tested = True, None
            progress.log("the base passes the tests alone, so an agent gets the merge")
        case "failed" if is_gits_own and action == "old-tests":
            progress.needs_work, progress.contested, progress.conflicts = False, [], 0
            why = f"the base fails its own tests at {progress.merging[:10]}, where {verdict.note}"
            obstruct(progress, f"{why}. It is merged once it has a fix")
        case "failed" if is_gits_own:
            progress.evidence = f"The tests failed on it: {verdict.note}.\n\n{verdict.evidence}"
            progress.needs_work = True
            progress.log(f"on git's own merge, {verdict.note}")
        case "passed" | "failed" if action == "old-tests" and progress.checked is not None:
            progress.checked = replace(
                progress.checked,
                old_tests=kind,
                evidence=verdict.evidence,
                is_flaky=verdict.is_flaky,
            )
            progress.log(f"the tests that the branch had before it {kind}")
        case "passed" | "landed":
            is_flaky = verdict.tested is not None and verdict.tested.is_flaky
            progress.log("the tests passed" + ", at the second try" * is_flaky)
        case "failed":
            evidence = f"The tests failed on it: {verdict.note}.\n\n{verdict.evidence}"
            set_back(progress, agent, verdict.note, evidence)
            return True
        case "conflict":
            _conflicted(progress, agent, verdict.note)
            progress.contested = verdict.paths
        case "unapproved":
            progress.log(verdict.note)
            progress.verdict = ""
        case "obstacle" | "unlandable":
            obstruct(progress, verdict.note, "landing" if kind == "unlandable" else "other")
            progress.placeholders = verdict.paths or progress.placeholders
    return False


def _conflicted(progress: Progress, agent: str, evidence: str) -> None:
    """Send the item back, because the branch has moved. Only every third time is a setback."""
    progress.conflicts += 1
    progress.needs_work, progress.evidence = True, evidence
    progress.log(evidence)
    if progress.conflicts % CONFLICTS_PER_SETBACK == 0:
        reason = f"its change has conflicted with the branch {progress.conflicts} times"
        set_back(progress, agent, reason, evidence)


def reviewers_for(progress: Progress, reviewers: Sequence[str], judges: Sequence[str]) -> list[str]:
    """Return who has yet to read a change. Its author does so only if nobody else can."""
    author = progress.change.agent if progress.change else ""
    others = [name for name in reviewers or judges if name != author] or [*(reviewers or judges)]
    wanted = others if reviewers else others[:1]
    approving = {it.reviewer for it in progress.reviews if it.is_approved}
    return [name for name in wanted if name not in approving] or wanted


def awaits_voters(progress: Progress, present: int, needed: int, *, is_overdue: bool) -> bool:
    """Return whether a vote has to wait, because the reviews of too few electors would be lost."""
    why = f"`mesh crew run` on more electors' hosts: {needed} are needed, and it runs on {present}"
    if present >= needed:
        if progress.wait == "voters":
            go_on(progress)
    elif is_overdue:
        obstruct(progress, f"its vote has waited in vain for {why}")
    else:
        waits(progress, f"its vote waits for {why}", "voters")
    return present < needed


def reviewed(progress: Progress, reviews: Sequence[Review], *, is_whole: bool = True) -> bool:
    """Record reviews, which approve a change if they are whole. Return whether one rejects it."""
    assert progress.change is not None, "it has been reviewed"
    share, names = REVIEWS_BYTES // max(1, len(reviews)), {it.reviewer for it in reviews}
    kept = [it for it in progress.reviews if it.is_approved and it.reviewer not in names]
    new = [replace(it, text=clipped(it.text, share, keeps_end=True)) for it in reviews]
    progress.reviews = [*kept, *new]
    if approving := [it.reviewer for it in new if it.is_approved]:
        progress.log(f"{', '.join(approving)} approved it")
    if rejections := [it for it in new if not it.is_approved]:
        who = ", ".join(it.reviewer for it in rejections)
        said = "\n\n".join(f"{it.reviewer}: {it.text}" for it in rejections)
        evidence = f"A review rejected it:\n\n{said}"
        set_back(progress, progress.change.agent, f"{who} rejected its change", evidence)
    elif is_whole:
        progress.verdict = "approved"
        go_on(progress)
    return bool(rejections)


def voted(progress: Progress, reviews: Sequence[Review], certificate: BlobRef, doubt: str) -> bool:
    """Record a vote, which proves no approval if there is a `doubt`. Return if one rejects it."""
    progress.certificate, progress.reviews = certificate, []
    is_rejected = reviewed(progress, reviews, is_whole=not doubt)
    if doubt and not is_rejected:
        obstruct(progress, f"the vote on its change was not certified: {doubt}")
    return is_rejected


def landed(progress: Progress) -> None:
    """Record that a workflow has found the item's commit on the branch."""
    progress.log(f"it landed as {progress.commit[:10]}")


def published(progress: Progress, failure: str) -> None:
    """Record that `publish` has succeeded, or how it has failed."""
    if not failure:
        progress.is_publishing = False
        progress.log("it was published")
        go_on(progress)
        return
    waits(progress, f"it has landed, but {failure}")
    if progress.pauses >= PUBLISH_TRIES:
        obstruct(progress, progress.note)
