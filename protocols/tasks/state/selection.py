"""Filters tasks by a `Selection`, except for its text, which `search/text_search.py` handles."""

import re

from protocols.tasks.causes import ENTRY, decode_cause, owner_in
from protocols.tasks.messages import Selection
from protocols.tasks.state.task import Task


def actor_of(task: Task) -> tuple[str, str] | None:
    """Return the type and key of the actor that a task is a call of, if any."""
    turn = task.bounds.turn
    return None if turn is None else turn.address[:2]


def actor_around(task: Task) -> tuple[str, str] | None:
    """Return the type and key of the actor whose call a task is or descends from, if any."""
    actor = task.bounds.actor
    return None if actor is None else actor[:2]


def listed_chain(task: Task) -> str:
    """Return the id of the chain under which listings find a task, in hex, or "".

    Only a reaction's task, a delivery that follows from earlier work, and a task that has written
    to the blackboard or to a topic are listed under their chain.
    """
    if (cause := decode_cause(task.envelope.cause)) is None:
        return ""
    # Most events lead to nothing further, and their deliveries need no entry in the index.
    is_hop = task.bounds.event is not None and (cause.after or cause.path[-1].kind == ENTRY)
    return cause.chain.hex() if is_hop or task.account.written else ""


def listed_after(task: Task) -> str:
    """Return the id of the task whose write, event or vote has started this task, or "".

    Listings filter by it (`Selection.after`). Only a chain's first hop and a voter have one.
    """
    if task.bounds.asker:
        return "" if task.envelope.parent else task.bounds.asker
    cause = decode_cause(task.envelope.cause)
    return cause.after if cause is not None and (cause.hops, cause.run) == (1, task.id) else ""


def listed_owner(task: Task) -> str:
    """Return the owner by which a listing's filter finds a task (`Selection.owner`), or "".

    That is the principal whose token or post has caused it. Child tasks have none, and nor have
    tasks whose own principal is the owner.
    """
    owner = "" if task.envelope.parent else owner_in(task.envelope.cause)
    return "" if owner == task.envelope.principal else owner


def selected(tasks: list[Task], only: Selection) -> list[Task]:
    """Return the tasks that match all filters in `only` except its `text` and its `run`.

    There may be 100,000 tasks, so the cheap filters run first.
    """
    if since := only.since_ns:
        tasks = [task for task in tasks if task.accepted_wall >= since]
    if until := only.until_ns:
        tasks = [task for task in tasks if task.accepted_wall < until]
    if key := only.key:
        tasks = [task for task in tasks if task.key == key]
    if only.roots:
        tasks = [task for task in tasks if not task.envelope.parent]
    if only.warned:
        tasks = [task for task in tasks if task.steps is not None and task.steps.status.warnings]
    if skill := only.skill:
        tasks = [task for task in tasks if task.envelope.skill == skill]
    if principal := only.principal:
        tasks = [task for task in tasks if task.envelope.principal == principal]
    if actor := only.actor:
        tasks = [task for task in tasks if actor_of(task) == actor]
    for tag in only.tags:
        tasks = [task for task in tasks if tag in task.envelope.tags]
    if only.entries:
        tasks = [task for task in tasks if task.bounds.event and task.bounds.event.change]
        tasks = [task for task in tasks if dict(task.envelope.tags).get("key") in only.entries]
    if only.chain:
        chains = (only.chain, *only.others)
        has_any = re.compile("|".join(map(re.escape, chains))).search
        tasks = [task for task in tasks if has_any(task.envelope.cause.hex())]
        tasks = [task for task in tasks if listed_chain(task) in chains]
    if only.after:
        named = re.compile(b"|".join([re.escape(each.encode()) for each in only.after])).search
        tasks = [task for task in tasks if named(task.envelope.cause) or task.bounds.asker]
        tasks = [task for task in tasks if listed_after(task) in only.after]
    if owner := only.owner:
        tasks = [task for task in tasks if owner.encode() in task.envelope.cause]
        tasks = [task for task in tasks if listed_owner(task) == owner]
    if before := only.before:
        tasks = [task for task in tasks if (task.accepted_wall, task.id) < before]
    return tasks
