"""What the tasks machine does after it has applied an input: a command, a message or a wake.

Applying an input changes only the tasks that it names, and leaves notes such as `gate.touched` and
`pools.dirty`. The phases work off these notes in a fixed order. So the tasks of one input share
their commits and messages, and no part is entered again while it is at work. A part whose work
lists are empty (`parts.py`) is left out.

The machine works in this order:

1. It sends the clients' submissions that are due.
2. It pages in the tasks whose turn or time has come.
3. It advances tasks: it expires them, passes ends on to callers and descendants, runs the checks,
   reports results, and assigns queued tasks to slots.
4. It moves tasks from the local store into their partitions, and advances them again.
5. It sends what is meant for other partitions.
6. It writes the changed tasks as rows, pages out idle ones, and commits.
7. It starts to watch the attempts and tasks that have left.
8. It releases the effects that wait for no commit, and lets the worker start jobs.
"""

from collections.abc import Callable
from dataclasses import dataclass

from protocols.effects import Effect, Emit
from protocols.machine import Now
from protocols.tasks.channels import Channels
from protocols.tasks.dispatch.dispatcher import Dispatcher
from protocols.tasks.dispatch.gate_rounds import GateRounds
from protocols.tasks.dispatch.kept_calls import KeptCalls
from protocols.tasks.events import Drained
from protocols.tasks.hooks import BEFORE_ADVANCE, ENDS_FOLLOWED, SEND, WRITTEN, Hooks
from protocols.tasks.lifecycle.losses import Losses
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.result_watchers import ResultWatchers
from protocols.tasks.lifecycle.stray_results import StrayResults
from protocols.tasks.lifecycle.task_timers import TaskTimers
from protocols.tasks.lifecycle.worker_liveness import WorkerLiveness
from protocols.tasks.local_store.imports import Imports
from protocols.tasks.local_store.interrupted import InterruptedCalls
from protocols.tasks.local_store.promotion import Promotion
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.paging.pager import Pager
from protocols.tasks.paging.unloading import Unloading
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import Parts
from protocols.tasks.placement.backlog import Backlog
from protocols.tasks.placement.exclusive import Exclusion
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.versions import Versions
from protocols.tasks.requests.submissions import ClientSubmissions
from protocols.tasks.routing.result_watches import CLIENTS, ResultWatches
from protocols.tasks.rows.led_partitions import LedPartitions
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.commit_outbox import CommitOutbox
from protocols.tasks.state.task import Task
from protocols.tasks.state.timers import Timers
from protocols.tasks.worker.board_claims import BoardClaims
from protocols.tasks.worker.worker import Worker
from protocols.tasks.workflows.consequences import Consequences
from protocols.tasks.workflows.key_claims import KeyClaims
from protocols.tasks.workflows.open_steps import OpenSteps
from protocols.tasks.workflows.shared_children import SharedChildren
from protocols.tasks.workflows.step_replies import StepReplies
from protocols.tasks.workflows.step_requests import UNREPLICATED, StepRequests


@dataclass(kw_only=True, eq=False, repr=False, slots=True)
class Phases:
    """The order of the work that follows every input, and the parts that do this work."""

    hooks: Hooks
    parts: Parts
    # The leader's side.
    interrupted: InterruptedCalls
    pager: Pager
    timers: Timers
    task_timers: TaskTimers
    claims: KeyClaims
    step_requests: StepRequests
    strays: StrayResults
    shared: SharedChildren
    consequences: Consequences
    gate: Gate
    rounds: GateRounds
    open_steps: OpenSteps
    replies: StepReplies
    outcomes: Outcomes
    watchers: ResultWatchers
    dispatcher: Dispatcher
    exclusion: Exclusion
    versions: Versions
    promotion: Promotion
    kept_calls: KeptCalls
    unloading: Unloading
    channels: Channels
    partitions: LedPartitions
    backlog: Backlog
    losses: Losses
    liveness: WorkerLiveness
    commit_outbox: CommitOutbox
    # The side of clients and workers.
    me: bytes
    catalogue: Catalogue
    watches: ResultWatches
    submissions: ClientSubmissions
    imports: Imports
    worker: Worker
    board_claims: BoardClaims
    outbox: TaskOutbox
    count_local_tasks: Callable[[], int]

    finished_at: int = 0
    """When the last input was finished."""
    has_told_drained: bool = False

    def finish_input(self, now: Now) -> tuple[Effect, ...]:
        """Run all phases after an input, and return the effects that need not wait for a commit."""
        mono, watches, chores = now.monotonic_ns, self.watches, self.hooks.chores

        # 1. Submit what this peer's clients are still waiting to have accepted.
        if watches.lost:
            lost, watches.lost = watches.lost, []
            self.submissions.submit_again(lost, now)
        if any(self.submissions.work):
            self.submissions.send_due(now)

        # 2. Bring back the tasks whose turn or time has come.
        is_holding = any(self.interrupted.work) or self.interrupted.due != NEVER
        if is_holding and (released := self.interrupted.finish_input(mono)):
            self.gate.recheck(released)
        is_paging = self.pager.is_due(now)
        if is_paging:
            self.pager.page_in(now)

        # 3. Advance the tasks as far as they can go.
        for work, do in chores[BEFORE_ADVANCE]:
            if any(work):
                do(now)
        self._advance(now)

        # 4. Move tasks from the local store into their partitions, which may let them go further.
        written: list[Task] = []
        frozen = self.promotion.move(now)
        while self.promotion.has_moved:
            self.unloading.leave(frozen)
            self.gate.recheck(moved := self.promotion.moved_here())
            self.parts.tasks_replicated([task.id for task in moved])
            self.kept_calls.let_out(moved)
            self.step_requests.keys_changed((UNREPLICATED,), now)
            self._advance(now)
            written += self.partitions.write()
            self.partitions.commit(now)
            self.promotion.written()
            frozen = self.promotion.move(now)

        # 5. Send what is meant for other partitions.
        for work, do in chores[SEND]:
            if any(work):
                do(now)
        if any(self.claims.work) or self.claims.due <= mono:
            self.claims.finish_input(mono)
        if any(self.channels.work) and self.channels.deadline() <= mono:
            self.channels.send(mono)

        # 6. Write the changed tasks as rows, page out idle ones, and commit.
        if is_paging or written or any(self.partitions.work) or self.backlog.turned_away:
            self.pager.page_out(written + self.partitions.write(), now)
            self.partitions.commit(now)
        for work, do in chores[WRITTEN]:
            if any(work):
                do(now)

        # 7. Keep track of the attempts and tasks that have left.
        if self.liveness.due == NEVER:
            self.liveness.due = self.losses.sweep_at(mono)
        if any(self.imports.work) or self.imports.due <= mono or self.promotion.has_new_transfers:
            self.imports.finish_input(mono)
        if left := self.unloading.left:
            watches.add(CLIENTS, [task.id for task in left], self.me, mono)
            left.clear()

        # 8. Release the leader's effects that wait for no commit, and let the worker start jobs.
        return self.finish_worker_input(now, self.commit_outbox.finish_input(mono))

    def finish_worker_input(
        self, now: Now, released: tuple[Effect, ...] = ()
    ) -> tuple[Effect, ...]:
        """Let this peer's worker side start jobs after an input, and return the effects to release.

        This is the last phase, and the only one for an input that concerns only the worker.
        """
        self.finished_at = mono = now.monotonic_ns
        self.worker.finish_input(now)
        if any(self.board_claims.work):
            self.board_claims.look(mono)
        if any(self.watches.work):
            self.watches.finish_input(mono)
        own = self.outbox.take()
        if self.worker.is_draining and not self.has_told_drained:
            released += self._tell_drained()
        return own + released

    def _advance(self, now: Now) -> None:
        mono = now.monotonic_ns

        # 3a. Expire tasks. After a takeover or a pause, they would be placed before the next wake.
        if any(self.task_timers.work) and self.timers.next() <= mono:
            self.task_timers.run(now)

        # 3b. Pass news and ends on to steps, callers, descendants, subscriptions and reactions.
        if self.claims.news:
            news = self.claims.news.copy()
            self.claims.news.clear()
            self.step_requests.keys_changed(news, now)
        if any(self.strays.work):
            self.strays.finish_input()
        if any(self.shared.work):
            for work, do in self.hooks.chores[ENDS_FOLLOWED]:
                if any(work):
                    do(now)
            self.shared.finish_input(now)
        if any(self.consequences.work):
            self.consequences.follow(now)
        for source in self.hooks.sources:
            if source.due <= mono:
                source.follow(now)

        # 3c. Let the tasks that pass their checks out of the gate.
        if self.exclusion.admitted:
            pools, self.exclusion.admitted = self.exclusion.admitted, {}
            self.versions.review(pools, now)
        is_due = bool(self.gate.touched)
        for part in self.hooks.gate_parts:
            is_due = is_due or part.due <= mono or (any(part.work) and part.deadline() <= mono)
        if is_due:
            self._admit(now)

        # 3d. Report the steps and tasks that have ended.
        self.open_steps.looked(now)
        if any(self.replies.work):
            self.replies.finish_input()
        if self.outcomes.unreported:
            self._tell_ended()

        # 3e. Assign queued tasks to slots, and ask for the leases of exclusive ones.
        self.dispatcher.dispatch(now)
        if any(self.exclusion.work):
            self.exclusion.finish_input(now)

    def _admit(self, now: Now) -> None:
        """Run rounds until nothing changes: a task's end can bring others to the gate."""
        while True:
            self.rounds.run(now)
            self.consequences.follow(now)
            for source in self.hooks.sources:
                if source.due <= now.monotonic_ns:
                    source.follow(now)
            if not self.gate.touched:
                break
        self.rounds.finish(now)

    def _tell_ended(self) -> None:
        for partition in sorted(self.outcomes.unreported):
            mark = self.commit_outbox.mark()
            self.watchers.ended(self.outcomes.flush(partition))
            self.commit_outbox.rests_on(mark, partition)

    def _tell_drained(self) -> tuple[Effect, ...]:
        if not self.worker.owes_nothing({self.me, *self.catalogue.members}):
            return ()
        self.has_told_drained = True
        return (Emit(Drained(self.count_local_tasks())),)
