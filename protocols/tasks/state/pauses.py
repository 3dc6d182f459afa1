"""Which of an operator's pauses holds a task. `operations/pause.py` keeps the table current."""

from collections.abc import Callable, Iterator

from protocols.tasks.pause_table import ACTOR, RUN, SKILL, SUBSCRIPTION, Pause, PauseTable, Target
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.task import Task

Find = Callable[[str], Task | None]


class Pauses:
    """The newest committed table that this peer has seen.

    Attributes:
        by_target: Its pauses. Hot paths test whether there are any before they call `of`.
    """

    def __init__(self, store: ResidentTasks) -> None:
        self._store = store
        self.table = PauseTable()
        self.by_target: dict[Target, Pause] = {}

    def replace(self, table: PauseTable) -> None:
        """Apply another table from now on."""
        self.table = table
        self.by_target = {pause.target: pause for pause in table.pauses}

    def of(self, task: Task, find: Find | None = None) -> Pause | None:
        """Return a pause that holds a task. `find` reads ancestors that may be paged out."""
        if not self.by_target:
            return None
        targets = _targets_of(task, find or self._store.tasks.get)
        return next(filter(None, map(self.by_target.get, targets)), None)

    def of_subscription(self, topic: str, name: str, skill: str) -> Pause | None:
        """Return a pause that keeps a subscription from starting deliveries."""
        paused = self.by_target
        return paused.get((SUBSCRIPTION, topic, name)) or paused.get((SKILL, skill, ""))


def _targets_of(task: Task, find: Find) -> Iterator[Target]:
    yield SKILL, task.envelope.skill, ""
    turn, event = task.bounds.turn, task.bounds.event
    if turn is not None and not turn.is_query:
        yield ACTOR, turn.address.type, ""
        yield ACTOR, turn.address.type, turn.address.key
    if event is not None:
        yield SUBSCRIPTION, event.topic, event.subscription
    yield RUN, task.id, ""
    parent, seen = task.envelope.parent, {""}
    while parent not in seen:
        yield RUN, parent, ""
        seen.add(parent)
        above = find(parent)
        parent = "" if above is None else above.envelope.parent
