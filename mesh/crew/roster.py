"""Decides which items one run starts a workflow for. It does no I/O: `scheduler` does that.

An item's workflows are numbered, and each number is an idempotency key. So two hosts that start one
item start one workflow. What a roster finds out about an idle item is only shown to people: each
workflow begins from what the one before it has recorded.

Items are admitted in the backlog's order, and only a few ahead of the agents. So each starts from a
recent tip, and little is paid for while landing waits.

Invariants:
    crew-one-writer: a workflow is started only once the one before it has ended, and from the
        progress with which that has ended.
"""

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from mesh.crew import stages
from mesh.crew.records import BASE, Item, Progress
from mesh.crew.stages import OVER_BUDGET, Decision, Facts, Rules

FAILURES_LIMIT = 3
"""After this many items in a row that no agent could finish, no further one is started."""
REFUSALS_LIMIT = 2
"""The same for items that could not be landed. A remote may refuse one for its content."""


class Workflow(NamedTuple):
    """One workflow of an item."""

    number: int
    task: str


class Failure(NamedTuple):
    """A workflow that has ended without a result.

    Attributes:
        is_over_budget: Whether the budget has stopped it.
        can_resume: Whether a redrive can continue it. Its history may have paid work.
        is_earlier: Whether it was started before this run, or was cancelled by it.
    """

    workflow: Workflow
    why: str
    is_over_budget: bool = False
    can_resume: bool = False
    is_earlier: bool = False


class Start(NamedTuple):
    """How an item goes on: by a redrive of the task `failed`, or else from a `progress`.

    One that `is_free` needs no agent next, so a budget that is used up does not keep it back.
    """

    progress: Progress
    failed: Workflow | None
    is_free: bool


class Roster:
    """One run's view of its crew.

    Args:
        rules: The rules of each item.
        budget: The limits with which this run starts workflows.
        slots: How many items this host's agents work on at once.
        recorded: What the workflows had recorded when the run began.

    Attributes:
        open: The workflow of each item that is not known to have ended.
        shown: How each item stands.
        awaits_base: Whether no agent begins an item while the base's merge is in the queue.
    """

    def __init__(
        self, rules: Rules, budget: Mapping[str, float], slots: int, recorded: Iterable[Progress]
    ) -> None:
        self._rules, self._budget, self._slots = rules, dict(budget), slots
        self.items: dict[str, Item] = {}
        self.open: dict[str, Workflow] = {}
        self.shown: dict[str, Progress] = {}
        self.awaits_base = False
        self._recorded: dict[str, Progress] = {}
        self._failures: dict[str, Failure] = {}
        self._ready: dict[str, Decision] = {}
        self._reasons: dict[str, object] = {}
        self._tried: dict[str, object] = {}
        """All that has made each item ready: most recently, and when it was last started."""
        self._redriven: set[str] = set()
        self._retried: set[str] = set()
        """The items whose obstacle is from an earlier run, and so gets another try."""
        self._spared: set[str] = set()
        """The items whose finished change has had another workflow after the budget's end."""
        self._in_a_row = Counter[str]()
        self._is_over_budget = False
        for progress in recorded:
            self._keep(progress)
            if progress.obstacle or progress.workflow:
                self._retried.add(progress.id)
            if progress.failed_workflow:
                self.open[progress.id] = Workflow(progress.runs, progress.failed_workflow)
        self._refused = {id for id, it in self._recorded.items() if it.obstacle_kind == "landing"}
        """The items that an earlier run could not land. They show whether landing works now."""

    @property
    def halted(self) -> str:
        """Why no further item is started, or ""."""
        if self._is_over_budget:
            return OVER_BUDGET
        if (count := self._in_a_row["agents"]) >= FAILURES_LIMIT:
            return f"the agents have failed at {count} items in a row"
        if (count := self._in_a_row["landing"]) >= REFUSALS_LIMIT:
            return f"{count} items in a row could not be landed"
        return ""

    @property
    def is_merging(self) -> bool:
        """Whether the merge of the base is in the queue, or on its way there."""
        if BASE not in self.open:
            return BASE in self._ready and self._ready[BASE].action == "land"
        progress = self.recorded(BASE)
        return self.is_quiet(BASE) or (progress.queued is not None and not progress.needs_work)

    @property
    def is_stalled(self) -> bool:
        """Whether no item is under way, apart from those that keep having to wait."""
        return all(self.recorded(id).pauses for id in self.open)

    def needs_agent(self, id: str) -> bool:
        """Return whether an admitted item begins with an agent's work."""
        return self._ready[id].action == "work"

    def recorded(self, id: str) -> Progress:
        """Return the latest progress that a workflow is known to have recorded."""
        return self._recorded.get(id) or Progress(id)

    def is_quiet(self, id: str) -> bool:
        """Return whether an open workflow has yet to record its first turn, or has had its last."""
        progress = self.recorded(id)
        return progress.runs < self.open[id].number or not progress.workflow

    # News.

    def take(self, progress: Progress) -> None:
        """Take what a workflow has recorded, unless that is old."""
        id, known = progress.id, self.recorded(progress.id)
        if progress.version <= known.version:
            if progress.version == known.version and progress == stages.without_blobs(known):
                self._recorded[id] = progress  # Its next workflow must not look for them.
            return
        had_rested = progress.runs == known.runs and not known.workflow
        self._keep(progress)
        if not progress.workflow and not had_rested:
            self._count(progress)
        if id in self._failures and self._failures[id].workflow.number <= progress.runs:
            del self._failures[id]

    def started(self, id: str, workflow: Workflow) -> None:
        """Take the news that a workflow has been started, by any host, or redriven."""
        self.open[id] = workflow
        self._ready.pop(id, None)
        if (failure := self._failures.pop(id, None)) and failure.workflow == workflow:
            self._redriven.add(workflow.task)
        if workflow.number > self.recorded(id).runs:
            self._retried.discard(id)
            self._tried[id] = self._reasons.get(id)
            if self.recorded(id).obstacle_kind == "budget" and not self.recorded(id).needs_work:
                self._spared.add(id)

    def ended(self, result: Progress) -> None:
        """Take the progress with which a workflow has ended, whether or not its write arrives."""
        known = self.recorded(result.id)
        if result.runs == known.runs and result != known:
            # The write of a step that was never recorded may seem to be newer.
            result = replace(result, turned=max(result.turned, known.turned + 0.001))
        self.take(result)
        if result.id in self.open and self.open[result.id].number <= result.runs:
            del self.open[result.id]

    def failed(self, id: str, failure: Failure) -> None:
        """Take the news that an item's open workflow has ended without a result."""
        del self.open[id]
        is_retried = failure.is_earlier and failure.workflow.task not in self._redriven
        self._failures[id] = failure._replace(is_earlier=is_retried)
        self._is_over_budget |= failure.is_over_budget and not is_retried

    def retry(self, id: str) -> None:
        """Give an item's obstacle another try, as the next run would."""
        self._retried.add(id)

    def refused(self, id: str) -> None:
        """Take the news that the budget allows no further workflow."""
        self._is_over_budget = True
        del self._ready[id]

    def _keep(self, progress: Progress) -> None:
        id = progress.id
        self._recorded[id] = self.shown[id] = progress
        self._ready.pop(id, None)
        if progress.workflow and (id not in self.open or self.open[id].number < progress.runs):
            self.open[id] = Workflow(progress.runs, progress.workflow)

    def _count(self, progress: Progress) -> None:
        """Stop starting items if they would only fail too."""
        kind = progress.obstacle_kind
        self._refused.discard(progress.id)
        if progress.obstacle and self._is_retried(progress):
            return
        self._is_over_budget |= kind == "budget"
        self._in_a_row["agents"] = (self._in_a_row["agents"] + 1) * (kind == "agents")
        self._in_a_row["landing"] += kind == "landing"
        if progress.commit:
            self._in_a_row["landing"] = 0

    def _is_retried(self, progress: Progress) -> bool:
        is_raised = any(
            it < self._budget.get(unit, math.inf) for unit, it in progress.budget.items()
        )
        is_spared = not progress.needs_work and progress.id not in self._spared
        is_budget = progress.obstacle_kind == "budget"
        return progress.id in self._retried or (is_budget and (is_raised or is_spared))

    # Deciding.

    def decide(self, facts: Facts, now: float) -> None:
        """Find out whether an idle item can go on, and show why not."""
        id, failure = facts.item.id, self._failures.get(facts.item.id)
        progress = self._starting_point(id)
        waiting = replace(progress, stage="ready", note="")
        if failure is not None and not failure.is_earlier:
            is_budget = failure.is_over_budget
            why = OVER_BUDGET if is_budget else failure.why
            stages.obstruct(progress, why, "budget" if is_budget else "other")
        decision = stages.decide(progress, facts, self._rules)
        if decision.action != "rest":
            recorded = self.recorded(id)
            attempts = sum(share.attempts for share in recorded.shares.values())
            self._reasons[id] = decision, facts, recorded.tree, attempts
            is_stuck = recorded.stage == "needs-person" and not (recorded.obstacle or failure)
            if not is_stuck or self._reasons[id] != self._tried.get(id):
                self._ready[id], self.shown[id] = decision, waiting
                return
            # Its workflow has run on a host with other settings, and would do so again.
            progress, decision = replace(recorded), Decision("rest", recorded.stage, recorded.note)
        self._ready.pop(id, None)
        self._refused.discard(id)
        earlier = self.shown.get(id)
        stages.show(progress, decision, now)
        if earlier is not None and earlier.stage == progress.stage:
            progress.changed = earlier.changed
        self.shown[id] = progress

    def admitted(self, running: int) -> Iterator[str]:
        """Yield the items to start now, while agents on all machines are `running` so many."""
        stage = Counter(self._stage_of(id) for id in self.open)
        working = stage.pop("working", 0)
        capacity = max(self._slots, running, 1)
        room = min(capacity + max(1, self._slots) - working, 2 * capacity + 2 - stage.total())
        is_held = self.awaits_base and self.is_merging
        for id in sorted(self._ready, key=lambda id: self.items[id].position):
            item, needs_agent = self.items[id], self.needs_agent(id)
            is_probing = any(it in self.open for it in self._refused)
            if needs_agent and (room <= 0 or self.halted or is_probing or is_held):
                continue
            if item.former_id not in self.open and all(map(self._is_done, item.after)):
                room -= needs_agent
                yield id

    def start_of(self, id: str) -> Start:
        """Return how an admitted item goes on."""
        progress, failure = self._starting_point(id), self._failures.get(id)
        following = replace(progress, runs=progress.runs + 1, budget=self._budget)
        is_free = self._ready[id].action not in ("work", "review")
        # A workflow keeps its budget, so one that the budget has stopped would only stop again.
        if failure is None or not failure.can_resume or failure.is_over_budget:
            return Start(following, None, is_free)
        is_hopeless = failure.workflow.task in self._redriven
        return Start(following, None if is_hopeless else failure.workflow, is_free)

    def _starting_point(self, id: str) -> Progress:
        """Return a copy of an item's progress. A renamed item continues its former work."""
        progress, former = self.recorded(id), self._recorded.get(self.items[id].former_id)
        if not progress.runs and former is not None and not former.commit:
            progress = stages.renamed(former, id)
        runs = self._failures[id].workflow.number if id in self._failures else progress.runs
        progress = replace(progress, runs=runs, workflow="", failed_workflow="", pauses=0)
        if self._is_retried(progress):
            stages.clear_obstacle(progress)
        return progress

    def _stage_of(self, id: str) -> str:
        progress = self.recorded(id)
        return progress.stage if progress.runs >= self.open[id].number else "working"

    def _is_done(self, id: str) -> bool:
        if id not in self.items or self.items[id].is_removed:
            return True
        return id not in self.open and self.shown.get(id, Progress(id)).stage == "landed"
