"""Which of an operator's pauses holds a task. `operations/pause.py` keeps the table current.

The gate looks up a task's skill, actor, subscription, reaction and ancestors in the table, when the
task becomes ready and again just before it gets a slot. While the table is empty, that costs one
test.

The pause of a skill holds whole lanes of the backlog. Any other pause moves its tasks to a side
lane, so that the rest of their lane can pass. After a change of the table, the tasks at the gate
are checked again in portions, oldest first.

A call of an actor waits in its paused caller's partition, where it blocks no mailbox. The result of
a call tells a workflow nothing about pauses, so the gate also holds the children that a paused
workflow has made since its pause began.

The leader marks its answers to the steps of a paused workflow. The worker then treats the next step
as a long wait, which suspends the workflow once all its branches wait. A workflow that stays in
memory repeats a recorded step's request every two seconds, until the answer has no mark.

A call that has been sent to an actor is outside its caller's pause, because holding it would block
the actor for everybody. A leader cannot see whether a chain of actor calls ends at a paused skill,
so it reports no deadlock during such a pause: a real deadlock then lasts longer, but no paused work
is lost.
"""

from collections.abc import Callable, Iterator

from protocols.machine import MILLISECOND_NS
from protocols.tasks.pause_table import (
    ACTOR,
    REACTION,
    RUN,
    SKILL,
    SUBSCRIPTION,
    Pause,
    PauseTable,
    Target,
)
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.task import CANCELLED, Task

Find = Callable[[str], Task | None]


class Pauses:
    """The operators' pauses in the newest committed table that this peer has seen.

    Attributes:
        by_target: Its pauses. Hot paths test whether there are any before they call `of`.
        changed_wall: When this peer applied it, or 0 if it comes from the journal.
        may_be_old: This peer has been out of touch, and has yet to learn if there is a newer table.
    """

    def __init__(self, store: ResidentTasks) -> None:
        self._store = store
        self.table = PauseTable()
        self.by_target: dict[Target, Pause] = {}
        self.changed_wall = 0
        self.may_be_old = False

    def replace(self, table: PauseTable, wall_ns: int = 0) -> None:
        """Replace the table of pauses with `table`, which takes effect at once."""
        self.table, self.changed_wall = table, wall_ns
        self.by_target = {pause.target: pause for pause in table.pauses}

    def of(self, task: Task, find: Find | None = None) -> Pause | None:
        """Return a pause that holds a task. `find` reads ancestors that may be paged out."""
        if not self.by_target:
            return None
        return self._of_its_own(task) or self.inherited_by(task, find)

    def _of_its_own(self, task: Task) -> Pause | None:
        return next(filter(None, map(self.by_target.get, _targets_of(task))), None)

    def inherited_by(self, task: Task, find: Find | None = None) -> Pause | None:
        """Return a pause that holds a task through its run or its calling workflow, or None.

        A workflow's pause holds only the calls that it has made since the pause began.
        """
        find = find or self._store.tasks.get
        for run_id, run in _lineage(task, find):
            pause = self.by_target.get((RUN, run_id, ""))
            if pause is not None and not (run and _is_cancelled(run)):
                return pause
        caller = find(task.envelope.parent) if task.envelope.parent else None
        pause = self._of_its_own(caller) if caller and caller.envelope.is_workflow else None
        return pause if pause and task.accepted_wall >= pause.wall_ms * MILLISECOND_NS else None

    def may_delay(self, top: Task) -> bool:
        """Return whether a task may be waiting for work that an operator has paused.

        The pause of any skill or actor counts, because the task may reach it through calls in other
        partitions, which are not seen here.
        """
        store = self._store
        for kind, name, _ in self.by_target:
            run = store.tasks.get(name) if kind == RUN else None
            if kind in (SKILL, ACTOR) or (run is not None and top in store.lineage(run)):
                return True
        return self.of(top) is not None

    def of_subscription(self, topic: str, name: str, skill: str) -> Pause | None:
        """Return a pause that keeps a subscription from starting deliveries."""
        paused = self.by_target
        return paused.get((SUBSCRIPTION, topic, name)) or paused.get((SKILL, skill, ""))

    def of_reaction(self, name: str, skill: str) -> Pause | None:
        """Return a pause that keeps a reaction from creating tasks."""
        return self.by_target.get((REACTION, name, "")) or self.by_target.get((SKILL, skill, ""))


def _targets_of(task: Task) -> Iterator[Target]:
    yield SKILL, task.envelope.skill, ""
    turn, event = task.bounds.turn, task.bounds.event
    if turn is not None and not turn.is_query:
        yield ACTOR, turn.address.type, ""
        yield ACTOR, turn.address.type, turn.address.key
    if event is not None and event.change is not None:
        yield REACTION, event.change.reaction, ""
    elif event is not None:
        yield SUBSCRIPTION, event.topic, event.subscription


def _lineage(task: Task, find: Find) -> Iterator[tuple[str, Task | None]]:
    yield task.id, task
    parent, seen = task.envelope.parent, {""}
    while parent not in seen:
        seen.add(parent)
        above = find(parent)
        yield parent, above
        parent = "" if above is None else above.envelope.parent


def _is_cancelled(run: Task) -> bool:
    """Return whether somebody has cancelled this very task, and so wants its undo steps to run."""
    end = run.ending or run
    return end.state == CANCELLED and bool(end.by)
