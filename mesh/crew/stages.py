"""The state machine of one item. It does no I/O: `items` carries out what it decides.

    ready ──► working ──► testing ──► reviewing ──► landing ──► landed
                 ▲           │            │            │
                 └───────────┴────────────┴────────────┘  a setback, or a conflict

Without reviewers, the test and the landing are one action. Any stage can lead to `needs-person` or
`cancelled`. The stage is never remembered: `decide` derives it from the item's progress, its text,
its orders, the branch and the settings, so a change to any of these takes effect by itself.

Invariants:
    crew-unseen-code: a change from a machine that is not trusted is neither tested, reviewed nor
        continued elsewhere, until a person has accepted its tree.
    crew-waiver: an acceptance applies to one tree, and never replaces a test.
    crew-rounds: an item gets no further attempt after `rounds` setbacks, until a person revises it.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from mesh.crew.records import (
    OWN_MACHINE,
    Change,
    Item,
    Order,
    Progress,
    Review,
    Setback,
    Stage,
    digest,
)

SETBACKS_PER_AGENT = 2
"""After this many of its setbacks, an agent leaves an item to the others."""
CONFLICTS_PER_SETBACK = 3
REVISED = "The task has been revised since this change was made. Bring the change in line with it."

Action = Literal["work", "test", "review", "land", "publish", "rest"]


@dataclass(frozen=True)
class Rules:
    """The settings that decide an item's way."""

    rounds: int = 3
    has_review: bool = False
    has_publish: bool = False
    trusted: Collection[str] = ()


@dataclass(frozen=True)
class Facts:
    """What is known of an item, beside its progress.

    Attributes:
        landed: The commits on the branch that have its id, by the digests of their texts.
        renamed: The id and the commit under which its text has landed, if that id is gone.
        agents: The agents that can work now.
    """

    item: Item
    orders: Sequence[Order]
    landed: Mapping[str, str]
    renamed: tuple[str, str] | None = None
    agents: Collection[str] = ()

    @property
    def notes(self) -> list[str]:
        """The instructions that people have added, apart from those for a text that has landed."""
        return [it.note for it in self.orders if it.note and it.text_digest not in self.landed]

    @property
    def revision(self) -> str:
        """A digest of everything that an agent is asked to do."""
        return digest(self.item.text_digest, "" if self.item.text else self.item.title, *self.notes)


class Decision(NamedTuple):
    """What to do next. For work, `avoided` are the agents that must not bid."""

    action: Action
    stage: Stage
    note: str = ""
    avoided: Sequence[str] = ()
    machine: str = ""
    """The only machine whose agents may bid, if there is one."""


def machine_of(agent: str) -> str:
    """Return the machine that an agent's name says it is on."""
    return agent.partition("@")[2] or OWN_MACHINE


def is_accepted(progress: Progress) -> bool:
    """Return whether a person has accepted the item's present change."""
    return progress.accepted == progress.tree


def distrust(change: Change, rules: Rules) -> str:
    """Return why a change must not run on this host before it is accepted, or ""."""
    if change.machine == OWN_MACHINE or change.machine in rules.trusted:
        return ""
    machine = change.machine or "an unknown machine"
    return f"its change comes from {machine}, and a test would run it on this host"


def decide(progress: Progress, facts: Facts, rules: Rules) -> Decision:
    """Take in an item's edits and orders, and return its next action."""
    if commit := facts.landed.get(facts.item.text_digest):
        return _landed(progress, commit, rules)
    if facts.item.is_removed:
        return Decision("rest", "cancelled", "it was removed from the backlog")
    is_answered = _take_orders(progress, facts)
    if not is_answered and (decision := _after_other_landing(progress, facts)):
        return decision
    if progress.obstacle:
        return _person(progress.obstacle)
    if progress.needs_work:
        return _work(progress, facts, rules)
    if _is_unseen(progress, rules):
        assert progress.change is not None, "it is unseen"
        return _person(distrust(progress.change, rules))
    if not rules.has_review or is_accepted(progress) or progress.verdict == "approved":
        return Decision("land", "landing" if _has_passed(progress) else "testing")
    if _has_passed(progress):
        return Decision("review", "reviewing")
    return Decision("test", "testing")


def show(progress: Progress, decision: Decision, now: float, waits_for: str = "") -> None:
    """Note the stage and the reason that people see."""
    if progress.stage != decision.stage:
        progress.stage, progress.changed = decision.stage, now
    progress.note = waits_for or decision.note


def _person(note: str) -> Decision:
    return Decision("rest", "needs-person", note)


def _has_passed(progress: Progress) -> bool:
    return progress.tested is not None and bool(progress.tested.commit)


def _is_unseen(progress: Progress, rules: Rules) -> bool:
    change = progress.change
    return change is not None and not is_accepted(progress) and bool(distrust(change, rules))


def _landed(progress: Progress, commit: str, rules: Rules) -> Decision:
    if not progress.commit:
        # The run that has moved the branch may have died before it could record that.
        progress.is_publishing = not progress.needs_work
    progress.commit, progress.needs_work, progress.evidence = commit, True, ""
    if progress.is_publishing and rules.has_publish:
        if progress.obstacle:
            return Decision("rest", "landed", progress.obstacle)
        return Decision("publish", "landing")
    progress.is_publishing, progress.obstacle = False, ""
    return Decision("rest", "landed")


def _take_orders(progress: Progress, facts: Facts) -> bool:
    """Apply what is new. Return whether a person has ordered anything for the present text."""
    if progress.revision != facts.revision:
        if facts.landed and progress.commit:
            progress.change, progress.commit = None, ""  # That change is on the branch.
        progress.revision, progress.needs_work = facts.revision, True
        progress.setbacks, progress.idle, progress.conflicts = [], [], 0
        progress.obstacle, progress.tested = "", None
        earlier = progress.evidence.removeprefix(REVISED).strip()
        progress.evidence = "" if progress.change is None else f"{REVISED}\n\n{earlier}".strip()
        if facts.notes:
            progress.commit = ""
    for order in facts.orders[progress.orders :]:
        is_current = (order.text_digest, order.tree) == (facts.item.text_digest, progress.tree)
        if is_current and not order.note:
            progress.accepted, progress.needs_work = progress.tree, False
            progress.obstacle = progress.commit = ""
    progress.orders = len(facts.orders)
    is_for_text = any(order.text_digest == facts.item.text_digest for order in facts.orders)
    return is_for_text and not progress.commit


def _after_other_landing(progress: Progress, facts: Facts) -> Decision | None:
    """Keep an item from being paid for again by accident."""
    if facts.landed:
        commit = next(iter(facts.landed.values()))
        return _person(f"its text has changed since it landed as {commit[:10]}")
    if facts.renamed is not None:
        other, commit = facts.renamed
        return Decision("rest", "landed", f"its text has landed as {other}, in {commit[:10]}")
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
    able = {agent for agent in facts.agents if agent not in progress.idle}
    if facts.agents and not able:
        why = progress.evidence.partition("\n")[0]
        return _person("no agent has changed anything" + f" since it went back: {why}" * bool(why))
    machine = ""
    if progress.change is not None and _is_unseen(progress, rules):
        machine = progress.change.machine
        if own := {agent for agent in able if machine_of(agent) == machine}:
            able = own
        else:
            machine, progress.change, progress.evidence = "", None, ""
    counts = Counter(setback.agent for setback in progress.setbacks)
    turns = {agent: counts[agent] // SETBACKS_PER_AGENT for agent in able}
    tired = [agent for agent in sorted(able) if turns[agent] > min(turns.values())]
    return Decision("work", "working", avoided=[*progress.idle, *tired], machine=machine)


# What the actions have come to.


def changed(progress: Progress, change: Change) -> None:
    """Record an agent's new change, which has to pass every stage again."""
    progress.change, progress.needs_work, progress.evidence = change, False, ""
    progress.tested, progress.verdict, progress.certificate = None, "", None
    progress.idle, progress.warnings = [], []


def unchanged(progress: Progress, agent: str, warnings: Sequence[str] = ()) -> None:
    """Record that an agent has left the files as it got them."""
    progress.idle, progress.warnings = [*progress.idle, agent], [*warnings] or progress.warnings


def set_back(progress: Progress, agent: str, reason: str, evidence: str) -> None:
    """Send the item back with the evidence, and count that against its rounds."""
    progress.setbacks = [*progress.setbacks, Setback(agent, reason)]
    progress.needs_work, progress.evidence = True, evidence


def conflicted(progress: Progress, agent: str, evidence: str) -> None:
    """Send the item back, because the branch has moved. Only every third time is a setback."""
    progress.conflicts += 1
    progress.needs_work, progress.evidence = True, evidence
    if progress.conflicts % CONFLICTS_PER_SETBACK == 0:
        reason = f"its change has conflicted with the branch {progress.conflicts} times"
        set_back(progress, agent, reason, evidence)


def reviewed(progress: Progress, agent: str, reviews: list[Review], doubt: str = "") -> None:
    """Record the reviews of a change. With a `doubt`, they do not prove an approval."""
    progress.reviews = reviews
    if rejections := [review for review in reviews if not review.is_approved]:
        names = ", ".join(review.reviewer for review in rejections)
        said = "\n\n".join(f"{review.reviewer}: {review.text}" for review in rejections)
        set_back(
            progress, agent, f"{names} rejected its change", f"A review rejected it:\n\n{said}"
        )
    elif doubt:
        # Nobody has rejected it, so the next run may ask again.
        progress.obstacle = f"the vote on its change was not certified: {doubt}"
    else:
        progress.verdict = "approved"
