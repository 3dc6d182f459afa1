"""Chooses the tasks of a list from those in memory and those that are paged out."""

import heapq
from collections.abc import Iterator
from itertools import islice
from operator import attrgetter
from typing import NamedTuple

from msgspec.structs import replace

from mesh.definitions.limits import PEOPLE
from protocols.tasks.context import LeaderContext
from protocols.tasks.messages import Selection, TasksWanted
from protocols.tasks.parameters import LISTED_EVERYWHERE_LIMIT, LISTED_LIMIT
from protocols.tasks.rows.index import PagedOut, Position
from protocols.tasks.rows.kinds import Kind
from protocols.tasks.search.listing import CANDIDATES_LIMIT, Listing
from protocols.tasks.search.text_search import TextSearch
from protocols.tasks.state.schedule import is_schedule
from protocols.tasks.state.selection import selected
from protocols.tasks.state.task import ACCEPTED, UNFINISHED, Task
from protocols.tasks.stored.reading import peek, peek_anywhere

Listed = tuple[Task, PagedOut | None]
"""A task in memory, or a copy of a paged-out one with what else is known of it."""


class Page(NamedTuple):
    """One page of a task listing. `left` and `searched_to` are as in `messages.TasksTold`."""

    tasks: list[Listed]
    left: int
    searched_to: Position | None


class Lists:
    """Lists and counts one leader's tasks, whether they are in memory or paged out."""

    def __init__(self, context: LeaderContext) -> None:
        self._catalogue = context.catalogue
        self._store = context.store
        self._partitions = context.partitions
        self._listing = Listing(context.partitions)

    def paged_out_undecided(self) -> int:
        """Return how many paged-out tasks have not ended."""
        return self._listing.count(lambda kind: kind.state in UNFINISHED)

    def queued(self) -> int:
        """Return how many tasks, in memory or paged out, are due and wait to be sent to a peer.

        That includes those which a pause or a limit holds back.
        """
        accepted = [task for task in self._store.tasks.values() if task.state == ACCEPTED]
        in_memory = sum([not (task.envelope.stands_for or is_schedule(task)) for task in accepted])
        return in_memory + self._listing.count(lambda kind: kind.state == ACCEPTED)

    def page(self, wanted: TasksWanted) -> Page:
        """Return the next page of the tasks that match a peer's request for a listing."""
        only, most = wanted.only or Selection(), min(wanted.limit, LISTED_LIMIT)
        if only.run:
            tops = (only.run, *only.others)
            return self._runs(tops, min(wanted.skip, LISTED_EVERYWHERE_LIMIT), most)
        rest = only if wanted.after is None else replace(only, before=wanted.after)
        resident = _matching(list(self._store.tasks.values()), wanted, rest)
        text, reached = None, None
        if only.text:
            resident, reached = _containing(resident, TextSearch(only.text, self._catalogue))
            text = TextSearch(only.text, self._catalogue)
            rest = rest if reached is None else replace(rest, since_ns=reached[0])

        def is_wanted(kind: Kind) -> bool:
            return _is_wanted(kind, wanted, only)

        found, searched_to = self._listing.search(
            rest, is_wanted, lambda task: bool(_matching([task], wanted, rest)), most + 1, text
        )
        searched_to = max(filter(None, (searched_to, reached)), default=None)
        listed: list[Listed] = [(each.task, each.paged_out) for each in found]
        listed += [(task, None) for task in resident]
        if searched_to is not None:
            listed = [each for each in listed if _position(each[0]) >= searched_to]
        first = heapq.nlargest(most, listed, key=lambda each: _position(each[0]))
        left = len(resident) + len(found) - len(first)
        if len(listed) > len(first):
            searched_to = _position(first[-1][0]) if first else None
        if searched_to is not None and only == Selection(roots=only.roots, skill=only.skill):
            total = len(_matching(list(self._store.tasks.values()), wanted, only))
            left = max(left, total + self._listing.count(is_wanted) - wanted.skip - len(first))
        return Page(first, left, searched_to)

    def children(self, task: Task, most: int) -> tuple[str, ...]:
        """Return the ids of a task's first children."""
        return tuple(self._children(task.id, task.partition, most))

    def _children(self, task: str, partition: int, most: int) -> list[str]:
        paged_out = self._listing.children(task, partition, most)
        return [*paged_out, *islice(self._store.children.get(task, ()), most - len(paged_out))]

    def _runs(self, tops: tuple[str, ...], skip: int, most: int) -> Page:
        """Return some tasks and their descendants, parents before children."""
        ids: list[tuple[str, int]] = []
        for top in tops:
            task = self._store.tasks.get(top)
            if task is None and (peeked := peek_anywhere(self._partitions, top)) is not None:
                task = peeked.task
            partition = self._partitions.partition_of(top) if task is None else task.partition
            found = self._descend(top, partition, skip + most - len(ids))
            ids += [(each, partition) for each in found if each != top or task]
        page: list[Listed] = []
        read, end = 0, skip
        for each, partition in ids[skip : skip + most]:
            led = self._partitions.by_number.get(partition)
            if read >= CANDIDATES_LIMIT:
                break
            end += 1
            if (resident := self._store.tasks.get(each)) is not None:
                page.append((resident, None))
            elif led is not None and (peeked := peek(led, each, with_steps=True)) is not None:
                page.append((peeked.task, peeked.paged_out))
                read += 1 + len(peeked.task.steps or ()) // 16 + peeked.size // 65_536
        return Page(page, max(0, len(ids) - end), None)

    def _descend(self, top: str, partition: int, enough: int) -> Iterator[str]:
        """Yield the ids of a run level by level. Beyond `enough`, only memory is searched."""
        ids, seen = [top], {top}
        for each in ids:
            yield each
            if len(ids) > 2 * LISTED_EVERYWHERE_LIMIT:
                continue  # No page gets that far.
            if len(ids) <= enough + 1:
                below = self._children(each, partition, LISTED_EVERYWHERE_LIMIT + 1)
            elif each in self._store.children:
                below = []
            else:
                continue
            below += islice(self._store.children.get(each, ()), LISTED_EVERYWHERE_LIMIT + 1)
            new = [child for child in dict.fromkeys(below) if child not in seen]
            seen.update(new)
            ids += new


def _position(task: Task) -> Position:
    return task.accepted_wall, task.id


def _containing(tasks: list[Task], text: TextSearch) -> tuple[list[Task], Position | None]:
    """Return the newest tasks that contain a text, and the last one looked at if there are more."""
    found: list[Task] = []
    tasks = sorted(tasks, key=attrgetter("accepted_wall", "id"), reverse=True)
    for task in tasks:
        if text.finds(task):
            found.append(task)
        if text.is_spent and task is not tasks[-1]:
            return found, _position(task)
    return found, None


def _matching(tasks: list[Task], wanted: TasksWanted, only: Selection) -> list[Task]:
    states = wanted.states
    tasks = [task for task in tasks if not task.envelope.stands_for]
    if "scheduling" in states:
        return selected([task for task in tasks if is_schedule(task)], only)
    if states:
        tasks = [task for task in tasks if task.state in states]
    if wanted.only_workflows:
        tasks = [t for t in tasks if t.envelope.is_workflow and t.envelope.skill != PEOPLE]
    return selected(tasks, only)


def _is_wanted(kind: Kind, wanted: TasksWanted, only: Selection) -> bool:
    """Return whether paged-out tasks of a kind may match. Schedules are never paged out."""
    if "scheduling" in wanted.states or (wanted.states and kind.state not in wanted.states):
        return False
    if wanted.only_workflows and not kind.is_workflow:
        return False
    return (kind.is_root or not only.roots) and only.skill in ("", kind.skill)
