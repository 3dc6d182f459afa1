"""Says which of the chains that a task has posted are cancelled with it.

After a post, the task records a `REST` step that ends at once with the value `OWN`. The chain is
then the task's own, like a child, except while its last wait for it has ended.

No such step exists while the post is under way, for a post inside a step, or after `ctx.go_on` has
cleared the history. So the task's account lists those chains (`chains/posted_chains.py`).
"""

from protocols.tasks.messages import OPEN, OWN, REST
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.steps import Steps, is_undo
from protocols.tasks.state.task import CANCELLED, DEAD, EXPIRED, FAILED, Task


def chains_to_cancel(task: Task, steps: Steps, store: ResidentTasks) -> list[bytes]:
    """Return the chains that stop with a task that has ended, or whose undo steps are due.

    A failure stops none, also not above the task. Its redrive continues with the same chains, and
    a cancelled chain cannot be resumed as a child can.
    """
    if not is_stopped(task):
        return []
    own = own_chains(task, steps)
    if own and any(_end_of(each) in (FAILED, DEAD) for each in store.lineage(task)):
        return []
    return own


def is_stopped(task: Task) -> bool:
    """Return whether a task is cancelled, expired or falling back, which cancels its chains."""
    return _end_of(task) in (CANCELLED, EXPIRED)


def own_chains(task: Task, steps: Steps) -> list[bytes]:
    """Return the chains that a task has posted and that would now be cancelled with it."""
    own = dict.fromkeys(map(bytes.hex, task.account.posts), True) | _recorded(steps)
    return [bytes.fromhex(chain) for chain, is_wanted in own.items() if is_wanted]


def unrecorded_chains(task: Task, steps: Steps) -> list[bytes]:
    """Return the posted chains that a task's account lists, but no recorded step does."""
    recorded = _recorded(steps) if task.account.posts else {}
    return [chain for chain in task.account.posts if chain.hex() not in recorded]


def _recorded(steps: Steps) -> dict[str, bool]:
    own: dict[str, bool] = {}
    for step in steps.by_place.values():
        if step.kind != REST or step.is_inherited or is_undo(step.place):
            continue
        if step.value == OWN:
            own[step.label] = True
        elif step.label in own:
            own[step.label] = step.state == OPEN
    return own


def _end_of(task: Task) -> str:
    if task.falls_back:
        return CANCELLED  # Its history is given up, so no redrive continues with its chains.
    return task.state if task.ending is None else task.ending.state
