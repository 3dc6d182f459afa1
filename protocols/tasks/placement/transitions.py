"""Begins and ends attempts, for workers and takers alike, and keeps the counters of the pools.

Other modules decide what happens to a task. Only this one changes where the task is counted:

| The task | Its pool counts it as | Entered by | Left by |
|---|---|---|---|
| has an attempt in flight | `running` | `begin` | `end` |
| has one that waits for its children | `parked` | `park` | `unpark`, `end` |
| waits for a time, a step or people | `delayed` | `delay` | `undelay` |
| waits at the gate, for a key or a bid | `aside` | `set_aside` | `take_from_aside` |

Any other open task is in its pool's queue. `Pools.check_counters` compares these counters with the
tasks, and a test of the source checks that no other module assigns them.
"""

from collections.abc import Sequence

from protocols.tasks.placement.scheduler import Pool, pool_of, slots_of
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.task import RUNNING, WAITING, Attempt, Task


def begin(store: ResidentTasks, task: Task, attempt: Attempt) -> None:
    """Make an attempt the current one of a task that has left its queue.

    The attempt may be new, restored from storage, or a lost one that is adopted again.
    """
    if attempt in task.history:
        # A new leader takes the last attempt for the current one. Any later ones were refused.
        task.history = tuple([each for each in task.history if each is not attempt])
    task.history += (attempt,)
    task.attempts = max(task.attempts, attempt.number)
    task.current = attempt
    task.move(RUNNING)
    task.pool.running += 1
    store.take_off(attempt.peer, task)


def end(store: ResidentTasks, task: Task) -> Attempt:
    """Take a task's current attempt out of flight, free its slot, and return it."""
    attempt, pool = task.current, pool_of(task)
    assert attempt is not None, "one-attempt-out: nothing is out"
    if attempt.is_parked:
        pool.parked -= 1
        pool.queue.note_unparked(task)
    else:
        pool.running -= 1
        if (slots := slots_of(attempt)) is not None:
            slots.pool.unseat(slots, task)
    attempt.slots = task.current = None
    store.land(attempt.peer, task)
    return attempt


def move(store: ResidentTasks, task: Task, attempt: Attempt, peer: bytes) -> None:
    """Let a running attempt go on at another peer, where it has no slot."""
    if (slots := slots_of(attempt)) is not None:
        slots.pool.unseat(slots, task)
    store.land(attempt.peer, task)
    store.take_off(peer, task)
    attempt.peer, attempt.slots = peer, None


def park(task: Task, attempt: Attempt) -> None:
    """Free the slot of an attempt while it waits for its children."""
    pool, attempt.is_parked = pool_of(task), True
    pool.parked += 1
    pool.queue.note_parked(task)
    pool.running -= 1
    if (slots := slots_of(attempt)) is not None:
        pool.unseat(slots, task)


def unpark(task: Task, attempt: Attempt) -> None:
    """Give a parked attempt its slot back, if that is still held."""
    pool, attempt.is_parked = pool_of(task), False
    pool.parked -= 1
    pool.queue.note_unparked(task)
    pool.running += 1
    if (slots := slots_of(attempt)) is not None:
        pool.seat(slots, [task])


def delay(task: Task) -> None:
    """Mark a task as waiting. It must be in no queue, and have no attempt in flight."""
    task.move(WAITING)
    task.pool.delayed += 1


def undelay(task: Task) -> None:
    """Remove a waiting task from its pool's `delayed` count. The caller sets its next state."""
    task.pool.delayed -= 1


def count_delayed(pool: Pool, tasks: Sequence[Task]) -> None:
    """Add waiting tasks that were loaded separately to a pool and to its `delayed` count."""
    pool.delayed += len(tasks)
    # Their first pool may have been forgotten meanwhile, because it seemed to be empty.
    for task in () if pool is pool_of(tasks[0]) else tasks:
        task.pool = pool


def set_aside(task: Task) -> None:
    """Count a task that is ready to run, but is held outside its pool's queue."""
    task.is_aside = True
    task.pool.aside += 1


def take_from_aside(task: Task) -> None:
    """Stop counting a task as ready but held outside its pool's queue (`aside`)."""
    task.is_aside = False
    task.pool.aside -= 1


def transfer(task: Task, new: Pool) -> None:
    """Move a task that is in no queue to another pool, and update both pools' counters."""
    old, task.pool = pool_of(task), new
    for pool, change in ((old, -1), (new, 1)):
        pool.running += change * (task.current is not None)
        pool.delayed += change * (task.state == WAITING)
        pool.aside += change * task.is_aside
