"""The entries that describe a paged-out task, so that lists and questions need not load it."""

from msgspec.structs import replace

from protocols.tasks.ids import drawn_hint
from protocols.tasks.lifecycle.redrive_plan import has_undo_left
from protocols.tasks.messages import NIL, OPEN
from protocols.tasks.replication import index
from protocols.tasks.replication.index import PagedOut, entry_key, listed_key
from protocols.tasks.replication.kinds import Kind
from protocols.tasks.replication.partition import Partition
from protocols.tasks.state.questions import ABOUT_LIMIT, Questions
from protocols.tasks.state.store import TaskStore
from protocols.tasks.state.task import UNDECIDED, Task
from protocols.tasks.state.waiting import awaits
from protocols.tasks.stored.facets import children_range, facet
from protocols.wire import encode

OTHERS_LIMIT = 1024
"""How many members of its family one row names. The last of them names the next ones."""


def describe(
    family: list[Task], at: int, partition: Partition, store: TaskStore, questions: Questions
) -> tuple[PagedOut, dict[bytes, bytes]]:
    """Return the `PagedOut` of a member without its entries, and its entries with their values."""
    task = family[at]
    envelope, steps = task.envelope, task.steps
    others = () if at % OTHERS_LIMIT else family[at + 1 : at + 1 + OTHERS_LIMIT]
    ranges = [facet("tag", *tag) for tag in envelope.tags]
    ranges.append(Kind.of_task(task).range())
    if task.key and not drawn_hint(task.key):
        ranges.append(facet("key", task.key))
    if envelope.principal:
        ranges.append(facet("principal", envelope.principal))
    if steps is not None and steps.status.warnings:
        ranges.append(facet("warned"))
    listed = [listed_key(each, task.accepted_wall, task.id) for each in ranges]
    entries = dict.fromkeys(() if envelope.stands_for else listed, b"")
    if not envelope.stands_for:
        partition.text.add(task)
    for parent in (envelope.parent, *[asker for asker, _ in store.askers.get(task.id, ())]):
        if parent:
            order = (task.accepted_wall, partition.rank_of(task.id))
            entries[entry_key(children_range(parent), task.id, *order)] = b""
    if steps is not None:
        entries |= _questions_of(task, questions)
    held_by = task.waits_for if task.state in UNDECIDED else ""
    paged_out = PagedOut(
        task.state,
        (),
        partition.let_go(task.id),
        family[0].id if at else "",
        tuple([each.id for each in others]),
        held_by or awaits(task),
        bool(held_by),
        task.progress,
        0 if steps is None else len(steps),
        0 if steps is None else steps.size,
        has_undo_left(task),
    )
    return paged_out, entries


def _questions_of(task: Task, questions: Questions) -> dict[bytes, bytes]:
    entries: dict[bytes, bytes] = {}
    told = questions.told_at(task)
    for view in questions.views_at(task):
        short = replace(view, answer=NIL) if len(view.answer) > ABOUT_LIMIT else view
        entries[entry_key(index.QUESTIONS, view.id)] = encode(short)
        if view.state == OPEN:
            entries[entry_key(index.OPEN_QUESTIONS, view.id, view.asked_wall_ns)] = b""
            if view.id not in told:
                entries[entry_key(index.UNTOLD, view.id, view.asked_wall_ns)] = b""
    return entries
