"""Finds the voter that a task works for. See docs/design/voting.md#votes-count-parties."""

from mesh.limits import VOTER_PRINCIPAL
from protocols.tasks.ids import LOCAL
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.task import UNFINISHED, Task


def open_voter_above(task: Task, store: ResidentTasks) -> Task | None:
    """Return the voter's task at the top of a task's run, if that is local and has not ended."""
    if task.envelope.principal != VOTER_PRINCIPAL:
        return None
    *_, top = store.lineage(task)
    return top if top.is_voter and top.partition == LOCAL and top.state in UNFINISHED else None
