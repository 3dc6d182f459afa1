"""Starts the workflows of the items that can go on, and says when none can.

It keeps nothing of its own: a new run, or another host's, reads the blackboard and goes on. Two
that start one item use the same idempotency key, so they start one workflow.

Items are admitted in the backlog's order, and only a few ahead of the agents. So each starts from a
recent tip, and little is paid for while landing waits.
"""

import contextlib
import queue
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator

from msgspec.structs import replace

from mesh import MeshError, Refused
from mesh.crew import stages
from mesh.crew.board import ITEMS, ORDERS, PROGRESS
from mesh.crew.errors import is_passing
from mesh.crew.host import Host
from mesh.crew.records import VERSION, Item, Order, Progress, clipped
from mesh.crew.reports import Activity, Row, read_activities, rows_of
from mesh.crew.stages import Decision
from mesh.crew.turns import FAILED, NOTE_BYTES, OVER_BUDGET

LOOK_S = 0.5
"""How often the running tasks are listed."""
REVIEW_S = 5.0
"""How often the open workflows, the agents and the branch are looked at."""
RELOAD_S = 60.0
"""How often everything is read again, in case the watch has missed a change."""
PATIENCE_S = 10.0
FAILURES_LIMIT = 3
"""After this many items in a row that no agent could finish, no further one is started."""


class Scheduler:
    """One run's view of its crew.

    Attributes:
        halted: Why no further item is started, or "".
    """

    def __init__(self, host: Host, warn: Callable[[str], None]) -> None:
        self._host, self._board, self._client = host, host.board, host.board.client
        self._slots = sum(host.settings.agents[name].slots for name in host.settings.workers)
        self._changed: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._items: dict[str, Item] = {}
        self._progress: dict[str, Progress] = {}
        self._orders: dict[str, list[Order]] = {}
        self._agents: list[str] = []
        self._activities: dict[str, Activity] = {}
        self._open: dict[str, tuple[int, str]] = {}
        """The number and the task of each item's open workflow."""
        self._ready: dict[str, Decision] = {}
        self._undecided: set[str] = set()
        self._failures, self._warn = 0, warn
        self._trouble: type[Exception] | None = None
        self._looked_at = self._reviewed_at = self._loaded_at = float("-inf")
        self.halted = ""
        threading.Thread(target=self._watch, name="crew-watch", daemon=True).start()
        self._load()
        self._retried = {id for id, it in self._progress.items() if it.obstacle or it.workflow}
        """The items whose obstacle is from an earlier run, and so gets another try."""

    def rows(self) -> list[Row]:
        """Return how the items stand."""
        return rows_of(self._items, self._progress, self._activities)

    def step(self, *, starts: bool = True) -> bool:
        """Wait briefly for news, and act on it. Return whether any item can still go on."""
        try:
            is_going = self._step(starts)
        except (MeshError, TimeoutError) as error:
            if not is_passing(error):
                raise
            if self._trouble != (trouble := type(error)):
                self._warn(f"the crew waits, because {error}")
            self._trouble, self._loaded_at = trouble, float("-inf")
            time.sleep(1)
            return True
        self._trouble = None
        return is_going

    def _step(self, starts: bool) -> bool:
        for key in self._news():
            self._reread(key)
        now = time.monotonic()
        if now > self._loaded_at + RELOAD_S:
            self._load()
        if now > self._reviewed_at + REVIEW_S:
            self._review()
        if now > self._looked_at + LOOK_S:
            self._looked_at, self._activities = now, read_activities(self._board)
        if self._act(starts):
            return True
        self._load()  # The end needs a complete view.
        return self._act(starts)

    def _act(self, starts: bool) -> bool:
        self._decide()
        for id in self._admitted() if starts else ():
            self._start(id)
        return bool(self._open)

    # Reading.

    def _watch(self) -> None:
        while not self._host.stopped.is_set():
            with contextlib.suppress(MeshError, TimeoutError):
                for change in self._client.board.watch(self._host.names.key("")):
                    self._changed.put(change.key)
            self._host.stopped.wait(1)
            self._loaded_at = float("-inf")

    def _news(self) -> set[str]:
        keys: set[str] = set()
        with contextlib.suppress(queue.Empty):
            keys.add(self._changed.get(timeout=0 if self._undecided else LOOK_S / 2))
            while True:
                keys.add(self._changed.get_nowait())
        return keys

    def _load(self) -> None:
        self._items = self._board.all(ITEMS, Item)
        self._orders = self._board.all(ORDERS, list[Order])
        for progress in self._board.all(PROGRESS, Progress).values():
            self._take(progress)
        self._loaded_at = time.monotonic()
        self._agents = self._host.agents()
        self._undecided.update(self._items)

    def _reread(self, key: str) -> None:
        kind, _, id = key.removeprefix(self._host.names.key("")).partition("/")
        if kind == PROGRESS:
            self._take(self._board.progress(id))
        elif kind == ORDERS:
            self._orders[id] = self._board.orders(id)
        elif kind == ITEMS and (item := self._board.item(id)) is not None:
            self._items[id] = item
        else:
            return
        self._undecided.add(id)

    def _take(self, progress: Progress, *, has_failed: bool = False) -> None:
        id = progress.id
        runs, task = self._open.get(id, (0, None))
        if progress.runs < runs or (progress.failed_workflow == task and not has_failed):
            return  # Its new workflow has not written yet.
        self._progress[id] = progress
        if progress.workflow:
            self._open[id] = progress.runs, progress.workflow
        elif self._open.pop(id, None) and not (progress.obstacle and id in self._retried):
            self._count(progress)

    def _count(self, progress: Progress) -> None:
        """Stop starting items if they would only fail too."""
        self._failures = self._failures + 1 if progress.obstacle.startswith(FAILED) else 0
        if progress.obstacle.startswith(OVER_BUDGET):
            self.halted = progress.obstacle
        elif self._failures >= FAILURES_LIMIT:
            self.halted = f"the agents have failed at {self._failures} items in a row"

    def _review(self) -> None:
        """Notice workflows that have ended without saying so, and agents that have come or gone."""
        self._reviewed_at = time.monotonic()
        if (agents := self._host.agents()) != self._agents:
            self._agents = agents
            self._undecided.update(self._items)
        for id, (runs, task) in list(self._open.items()):
            try:
                row = self._client.task(task)
            except Refused as refused:
                if refused.kind != "UnknownTask":
                    raise
                row = {"state": "unknown", "settled": True, "error": None}
            if row["settled"]:
                self._ended(id, runs, task, row["state"], row["error"])
            elif id in self._items and self._items[id].is_removed:
                self._client.cancel(task, "its item was removed from the backlog")

    def _ended(
        self, id: str, runs: int, task: str, state: str, error: dict[str, str] | None
    ) -> None:
        progress = self._board.progress(id)
        is_open = progress.workflow or progress.failed_workflow == task
        if progress.runs > runs or (progress.runs == runs and not is_open):
            self._take(progress)
        elif state == "done":
            return  # Its last write is on its way.
        else:
            why = f"its workflow {task} is {state}" + (f": {error['message']}" if error else "")
            is_removed = id in self._items and self._items[id].is_removed
            progress = replace(
                progress, runs=runs, workflow="", pauses=0,
                failed_workflow=task if state in ("failed", "dead") else "",
                obstacle="" if is_removed else clipped(why, NOTE_BYTES),
            )  # fmt: skip
            self._board.put(PROGRESS, [progress])
            self._take(progress, has_failed=True)
        self._undecided.add(id)

    # Deciding.

    def _decide(self) -> None:
        """Find out of each idle item whether it can go on, and show why not."""
        idle = [id for id in self._undecided if id in self._items and id not in self._open]
        if not idle:
            self._undecided.clear()
            return
        host, changed = self._host, []
        landed = [it for id in idle if (it := self._progress.get(id)) and it.commit]
        host.branch.refresh(is_urgent=any(not host.branch.landings.of(it.id) for it in landed))
        present = {id for id, item in self._items.items() if not item.is_removed}
        for id in idle:
            stored, progress = self._progress.get(id, Progress(id)), self._starting_point(id)
            facts = host.facts(self._items[id], self._orders.get(id, ()), present, self._agents)
            decision = stages.decide(progress, facts, host.rules)
            self._ready.pop(id, None)
            if decision.action != "rest":
                self._ready[id] = decision
                progress = replace(stored, stage="ready", note="")
            else:
                stages.show(progress, decision, time.time())
            if progress != stored:
                changed.append(progress)
        self._board.put(PROGRESS, changed)
        self._progress |= {progress.id: progress for progress in changed}
        self._undecided.clear()

    def _starting_point(self, id: str) -> Progress:
        """Return a copy of an item's progress. A renamed item continues its former work."""
        progress, former = self._progress.get(id), self._progress.get(self._items[id].former_id)
        if (progress is None or not progress.runs) and former and not former.commit:
            return Progress(
                id, revision=former.revision, needs_work=former.needs_work, change=former.change,
                evidence=former.evidence, has_markers=former.has_markers,
            )  # fmt: skip
        progress = replace(progress or Progress(id))
        if id in self._retried:
            progress.obstacle = ""
        return progress

    def _admitted(self) -> Iterator[str]:
        stage = Counter(self._stage_of(id) for id in self._open)
        working = stage.pop("working", 0)
        running = sum(it.job == "code" and it.is_running for it in self._activities.values())
        capacity = max(self._slots, running, 1)
        room = min(capacity + max(1, self._slots) - working, 2 * capacity + 2 - stage.total())
        waiting = sorted(self._ready, key=lambda id: self._items[id].position)
        for id in waiting:
            item, needs_agent = self._items[id], self._ready[id].action == "work"
            if needs_agent and (room <= 0 or self.halted):
                continue
            if item.former_id not in self._open and all(map(self._is_done, item.after)):
                room -= needs_agent
                yield id

    def _stage_of(self, id: str) -> str:
        progress = self._progress.get(id)
        return progress.stage if progress is not None and progress.workflow else "working"

    def _is_done(self, id: str) -> bool:
        if id not in self._items or self._items[id].is_removed:
            return True
        return id not in self._open and self._progress.get(id, Progress(id)).stage == "landed"

    def _start(self, id: str) -> None:
        progress = self._starting_point(id)
        failed, progress.failed_workflow = progress.failed_workflow, ""
        # A failed workflow's history may have an agent's result, which is not paid for again.
        if failed and self._client.redrive(failed)["redriven"]:
            self._open[id] = progress.runs, failed
        elif task := self._submit(replace(progress, runs=progress.runs + 1)):
            self._open[id] = progress.runs + 1, task
        del self._ready[id]
        self._retried.discard(id)

    def _submit(self, progress: Progress) -> str:
        """Start a workflow, and return its task, or "" if the budget is used up."""
        names = self._host.names
        key = f"{names.crew}/{progress.id}/{progress.runs}"
        client = self._client.options(
            key=key, principal=names.principal, budget=self._host.settings.budget,
            tags={"crew": names.crew, "item": progress.id}, patience=PATIENCE_S,
        )  # fmt: skip
        try:
            return client.submit(f"{names.skill('item')}@{VERSION}", progress=progress).id
        except Refused as refused:
            if refused.kind == "BudgetExceeded":
                self.halted = f"{OVER_BUDGET}: raise `budget` in crew.toml"
                return ""
            if refused.kind != "KeyConflict" or not (found := self._client.tasks(key=key)):
                raise
            return str(found[0]["task"])
