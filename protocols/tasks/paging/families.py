"""Which tasks leave memory together, whether they may leave now, and when they have to be back.

A *family* is a set of tasks that rely on each other being in memory: a task with the children that
its steps refer to, and an undecided task with its ancestors. An ended child that no step refers to
is a family of its own. So the rest of the leader's code never meets half a family.
"""

from collections.abc import Container, Iterator

from protocols.machine import MILLISECOND_NS
from protocols.tasks.lifecycle.attempts import GIVEN_UP
from protocols.tasks.messages import REST
from protocols.tasks.parameters import NEVER
from protocols.tasks.placement.backlog import Overflow
from protocols.tasks.state.bills import owes_report
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.schedule import SCHEDULE
from protocols.tasks.state.task import DONE, FINISHED, TAKER, WAITING, Task
from protocols.tasks.workflows.shared_children import REMOTE


def idle_family(
    first: Task, store: ResidentTasks, most: int, oversized: Container[str]
) -> tuple[list[Task], bool]:
    """Return the tasks that are paged out together with `first`, and True if all are idle.

    A task is idle if only a request, a timer or room in its queue can change it. Otherwise return
    some of these tasks and False. The search also ends in that way with a member that is
    `oversized`, or that is one more than `most`.
    """
    if _is_alone(first, store):
        return [first], _is_idle(first, store)
    family: list[Task] = []
    for task in members(first, store):
        if task.partition != first.partition or not _is_idle(task, store):
            return family or [first], False
        family.append(task)
        if len(family) > most or task.id in oversized:
            return family, False
    return family, True


def members(first: Task, store: ResidentTasks) -> Iterator[Task]:
    """Yield a task, and then the callers and children that are paged in and out with it."""
    yield first
    if _is_alone(first, store):
        return
    seen = {first}
    left = [first]
    while left:
        for other in _relatives(left.pop(), store):
            if other is not None and other not in seen:
                seen.add(other)
                left.append(other)
                yield other


def _is_alone(task: Task, store: ResidentTasks) -> bool:
    """Return whether a task certainly has no relatives. That is true of nearly all tasks."""
    return not (task.envelope.parent or task.id in store.askers or task.id in store.children)


def _relatives(task: Task, store: ResidentTasks) -> Iterator[Task | None]:
    """Yield the tasks that belong with a task. Those that are likely to be busy come first."""
    tasks = store.tasks
    if _is_tied(task, task.envelope.parent, store):
        yield tasks.get(task.envelope.parent)
    yield from (tasks.get(asker) for asker, _ in store.askers.get(task.id, ()))
    if task.steps is not None and task.state not in FINISHED:
        yield from (tasks.get(task.steps.by_place[place].child) for place in task.steps.open)
    for child in map(tasks.get, store.children.get(task.id, ())):
        if child is not None and _is_tied(child, task.id, store):
            yield child


def _is_tied(task: Task, caller: str, store: ResidentTasks) -> bool:
    """Return whether a step refers to a child, or a cancellation may have to pass through it."""
    if (askers := store.askers.get(task.id)) is not None:
        is_apart = task.account.called_at and caller == task.envelope.parent
        if not is_apart or any(asker == caller for asker, _ in askers):
            return True
    return bool(caller) and not store.is_at_rest(task)


def _is_idle(task: Task, store: ResidentTasks) -> bool:
    """Return whether nothing but a request, a time or room in its lane can make a task change."""
    if task.account.tab is not None or task in store.dormant or task in store.unwinding:
        return False
    if task.account.spent_by and owes_report(task):
        return False
    if task.state in FINISHED:
        if task.account.permit is not None:
            return False
        # It may have yet to pass on its result, or the key of its actor or its event.
        return not (task.turn.has_arrived or task.turn.callers or task.account.subscription)
    envelope, steps = task.envelope, task.steps
    is_tended = (
        task.is_watched
        or envelope.exclusive is not None
        or (envelope.stands_for and task.bounds.turn is None)
        or envelope.skill == SCHEDULE
        or (steps is not None and any(steps.by_place[it].kind == REST for it in steps.open))
        or (
            task.id in store.askers
            and any(asker.startswith(REMOTE) for asker, _ in store.askers[task.id])
        )
    )
    return not is_tended and (task.state == WAITING or isinstance(task.window, Overflow))


def queue_entries(family: list[Task]) -> list[bytes]:
    """Return the index keys by which these related tasks wait in the queue while on disk.

    There is one for each sub-queue (lane) that they wait in: the key of the first of them there.
    """
    firsts: dict[bytes, bytes] = {}
    for task in family:
        if isinstance(overflow := task.window, Overflow):
            key = overflow.key_of(task)
            firsts[overflow.lane] = min(key, firsts.get(overflow.lane, key))
    return list(firsts.values())


def due_wall(family: list[Task]) -> int:
    """Return when the first timer of these related tasks ends, by the wall clock, or `NEVER`.

    If the tasks are paged out, they have to be loaded again by then.
    """
    times = [NEVER]
    for task in family:
        if task.state not in FINISHED:
            times += (task.expires_wall, task.start_by_wall, task.due_wall, task.turn.until_wall_ns)
            waits_for_actor = task.turn.has_arrived or task.turn.joined or task.turn.is_forwarded
            if task.state == WAITING and not (task.attempts or waits_for_actor):
                times.append(task.bounds.not_before_wall_ns)
            if task.steps is not None:
                times += [task.steps.by_place[place].due_wall_ns for place in task.steps.open]
    return min(filter(None, times))


def backoff_wall(family: list[Task], wall: int) -> int:
    """Return `wall`, or the start of these tasks' latest retry backoff if that is later.

    Return 0 if none of them waits for a retry.
    """
    waiting = [task for task in family if task.due_wall]
    begun = [task.history[-1].ended_wall for task in waiting if task.history]
    return max([wall, *begun]) if waiting else 0


def given_up_wall(family: list[Task]) -> int:
    """Return when a leader last gave up an attempt at any of these tasks, or 0 if never.

    Such an attempt may still be running.
    """
    latest = 0
    for task in family:
        for attempt in task.history:
            if attempt.status in GIVEN_UP and attempt.peer != TAKER:
                latest = max(latest, attempt.ended_wall)
    return latest


def cached_until_wall(family: list[Task]) -> int:
    """Return until when the result cache may serve a result that one of these tasks computed.

    Return 0 if none of them has a cached result.
    """
    latest = 0
    for task in family:
        if task.state == DONE and task.bounds.skill.cache_ms and not task.account.is_cached:
            latest = max(latest, task.settled_wall + task.bounds.skill.cache_ms * MILLISECOND_NS)
    return latest
