"""Loads tasks from rows into memory: after a failover, after an import, and to page them in.

A leader has each id in memory once. A local call gives way to its *twin*, the call of the same
id that its client has submitted elsewhere, and leaves its messages to it. If two partitions that
are led here have one id, then one of these leaderships has usually ended unnoticed. So the second
task is loaded only when the first leadership has ended, or has been confirmed.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import NamedTuple

from protocols.errors import Refused
from protocols.machine import SECOND_NS, Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.adoption import Adoption
from protocols.tasks.paging.dormant import DormantTasks
from protocols.tasks.paging.entries import OTHERS_LIMIT
from protocols.tasks.paging.large_families import LargeFamily
from protocols.tasks.paging.recovery import Recovery
from protocols.tasks.paging.unloading import Unloading
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.records import Frozen, TaskSnapshot
from protocols.tasks.rows.histories import PORTION_BYTES, STEPS_PER_TASK, HistoryReader
from protocols.tasks.rows.index import PagedOut
from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.tables import StoredTask, prefix_of
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.questions import Questions
from protocols.tasks.state.steps import MAIL
from protocols.tasks.workflows.open_steps import OpenSteps

DOUBTS_LIMIT = 1024
READERS_LIMIT = 8
"""How many long histories are read in portions at a time. Any further one is read at once."""
READER_NS = 10 * SECOND_NS
"""What was read of a history is dropped if nobody has asked for its task for this long."""


class _Reading(NamedTuple):
    """A history that is being read, and how its task was paged out when that began."""

    partition: Partition
    paged_out: PagedOut
    reader: HistoryReader
    asked_at: int


class Loader(Part):
    """Loads one leader's tasks into memory, from its partitions' rows or from an import."""

    def __init__(
        self,
        context: LeaderContext,
        questions: Questions,
        adoption: Adoption,
        local: LocalStore,
        open_steps: OpenSteps,
        unloading: Unloading,
        begin_recovery: Callable[[Now], Recovery],
    ) -> None:
        self._me = context.me
        self._store = context.store
        self._questions = questions
        self._partitions = context.partitions
        self._adoption = adoption
        self._local = local
        self._open_steps = open_steps
        self._unloading = unloading
        self._begin_recovery = begin_recovery
        self._outbox = context.outbox
        parameters = context.parameters
        self._portion = STEPS_PER_TASK * parameters.resident_tasks
        self._family_limit = min(parameters.portion_tasks, OTHERS_LIMIT)
        self._large: dict[int, LargeFamily] = {}
        """The family that each partition is loading in portions."""
        self._ticket = 0
        """Of the last such portion."""
        self._reading: dict[str, _Reading] = {}
        self._doubts: dict[tuple[int, str], dict[int, int]] = {}
        """The commits that each paged-out family waits for, because others have some of its ids."""

    def confirm_rivals(self, ids: Iterable[str], confirmed: Iterable[int]) -> dict[int, int]:
        """Confirm this peer's leadership of other partitions that have tasks with these ids.

        If two led partitions have one id, one of the leaderships has usually ended unnoticed. So
        make an empty commit in each that is not in `confirmed`, and return the commits' numbers by
        partition.
        """
        outbox = self._outbox
        others = {task.partition for task in map(self._store.tasks.get, ids) if task}
        rivals = sorted(others.intersection(self._partitions.by_number).difference(confirmed))
        for rival in rivals:
            outbox.commit(rival, ())
        return {rival: outbox.last(rival) for rival in rivals}

    def page_in(
        self, partition: Partition, task: str, paged_out: PagedOut, now: Now, can_wait: bool
    ) -> bool:
        """Load a paged-out task with its family. Return False if it has to be asked for again.

        That is needed after a commit if another partition has one of its ids. If the caller
        `can_wait`, it is also needed for each portion of a long history. A large family is always
        loaded in the background.
        """
        head = partition.index.paged_out(paged_out.head) if paged_out.head else paged_out
        if head is not None and len(head.others) >= self._family_limit:
            self.load_in_portions(partition, paged_out.head or task)
            return False
        return self._load(partition, family_of(partition, task, paged_out), now, can_wait)

    def load_in_portions(self, partition: Partition, head: str) -> None:
        """Begin to page in a very large run in batches, unless its partition is loading one."""
        if partition.number not in self._large:
            self._large[partition.number] = LargeFamily(partition, head, self._family_limit)

    def _load(
        self, partition: Partition, family: dict[str, PagedOut], now: Now, can_wait: bool
    ) -> bool:
        long = {each: found for each, found in family.items() if self._is_long(found)}
        if long and not self._read_histories(partition, long, now.monotonic_ns, can_wait):
            return False
        if self._is_in_doubt(partition.number, family):
            return False
        self._partitions.change(partition.number)
        histories = [self._reading.pop(each).reader for each in long]
        short = [partition.rows_of(each, family[each]) for each in family if each not in long]
        rows = [row for mine in short for row in mine]
        self._partitions.loaded_bytes += sum([len(value) for _, value in rows])
        self._partitions.loaded_bytes += len(long) * PORTION_BYTES
        for each, found in family.items():
            partition.remove_entries(each, found)
            partition.index.set_resident(each, True)
        self.restore(partition, *partition.read(rows, histories), now)
        for each, found in family.items():
            if (loaded := self._store.tasks.get(each)) is not None:
                loaded.progress = found.progress
        return True

    def is_reading(self, task: str) -> bool:
        """Return whether a task's rows are being read in portions, and so must not change."""
        return task in self._reading

    def _is_long(self, found: PagedOut) -> bool:
        rows = found.step_count + (0 if found.mailbox is None else found.mailbox.unread)
        return rows > self._portion or found.step_bytes > PORTION_BYTES

    def _read_histories(
        self, partition: Partition, tasks: dict[str, PagedOut], now: int, can_wait: bool
    ) -> bool:
        """Read a portion of these histories, or all of them. Return whether they were complete."""
        can_wait = can_wait and len(self._reading.keys() | tasks) <= READERS_LIMIT
        readers: list[HistoryReader] = []
        for task, found in tasks.items():
            known = self._reading.get(task)
            if known is not None and (known.partition, known.paged_out) == (partition, found):
                readers.append(known.reader)
            else:
                readers.append(HistoryReader(partition.rows, prefix_of(task), self._portion))
            self._reading[task] = _Reading(partition, found, readers[-1], now)
        for reader in readers:
            while not reader.is_done:
                reader.read_on()
                if can_wait:
                    return False
        return True

    def work_lists(self) -> WorkLists:
        """Return the families that are loaded in portions."""
        return (self._large,)

    def deadline(self) -> int:
        """Return 0 if the next portion of a large run can be loaded now, and otherwise `NEVER`."""
        return 0 if self._large and not self._outbox.is_held(self._ticket) else NEVER

    def wake(self, now: Now) -> None:
        """Load the next portion of a large run, and drop half-read histories that nobody awaits."""
        for task, reading in tuple(self._reading.items()):
            if reading.asked_at + READER_NS <= now.monotonic_ns:
                del self._reading[task]
        if not self.deadline():
            number, family = next(iter(self._large.items()))
            if not self._load_portion(family, now):
                del self._large[number]

    def _load_portion(self, family: LargeFamily, now: Now) -> bool:
        """Load further members of a large family, and return whether to go on with it."""
        partitions, partition = self._partitions, family.partition
        is_led = partitions.by_number.get(partition.number) is partition
        if not is_led or partition.index.paged_out(family.head) is None:
            return False
        partitions.confirm(partition.number)
        self._ticket = self._outbox.ticket(partition.number)
        is_last = family.is_reduced
        ids = family.left if is_last else family.next_portion()
        # Their rows are read again, because an expiry may have been moved.
        members = {task: found for task in ids if (found := partition.index.paged_out(task))}
        is_loaded = not members or self._load(partition, members, now, can_wait=is_last)
        # If an earlier portion has to wait, the next request starts again with what is left.
        return is_loaded != is_last

    def _is_in_doubt(self, number: int, family: dict[str, PagedOut]) -> bool:
        key = (number, min(family))
        commits = self._doubts.pop(key, {})
        if all(self._outbox.is_committed(*commit) for commit in commits.items()):
            further = self.confirm_rivals(family, commits)
            if not further:
                return False
            commits |= further
        self._doubts[key] = commits
        if len(self._doubts) > DOUBTS_LIMIT:
            del self._doubts[next(iter(self._doubts))]
        return True

    def restore(
        self,
        partition: Partition,
        tasks: list[StoredTask],
        unreadable: list[bytes],
        now: Now,
        dormant: DormantTasks | None = None,
    ) -> None:
        """Put tasks that were read from a partition's rows into memory, and resume them."""
        number = partition.number
        for key in unreadable:
            text = f"partition {number} has a row that cannot be read, and is left as it is"
            self._outbox.blame(self._me, f"{text}: {key[:80]!r}")
        tasks.sort(key=lambda each: (each.whole.accepted_wall_ns, each.head.rank))
        dropped = self._local.give_way(
            [each.whole.accepted.task for each in tasks], self._unloading.leave
        )
        if dormant:
            dropped += self._local.give_way(dormant.twins(), self._unloading.leave)
            dormant.join()
        recovery = self._begin_recovery(now)
        for each in tasks:
            if each.whole.accepted.task in self._store.tasks:
                partition.delete_task(each.whole.accepted.task)  # Another partition has it.
                self._partitions.change(number)
                continue
            self._questions.restore(each.head.told)
            partition.restored(recovery.restore(each.whole, number, each.history))
        recovery.finish(None if dormant is None else dormant.unmended)
        self._pass_on_messages(dropped, now)

    def imported(
        self, partition: int, tasks: list[Frozen], left_out: list[Frozen], now: Now
    ) -> None:
        """Restore and resume tasks that were imported from a local store.

        The tasks in `left_out` are not imported, because the partition has its own copies (twins).
        """
        dropped = self._local.give_way(
            [each.task.accepted.task for each in tasks], self._unloading.leave
        )
        recovery = self._begin_recovery(now)
        for each in tasks:
            if each.task.accepted.task not in self._store.tasks:
                self._questions.restore(each.told)
                recovery.restore(each.task, partition)
        recovery.finish()
        self._questions.imported({each.task.accepted.task for each in tasks})
        copies = [each.task for each in left_out]
        self._adoption.adopt_superfluous(copies, partition)
        self._pass_on_messages([*dropped, *copies], now)

    def _pass_on_messages(self, calls: Iterable[TaskSnapshot], now: Now) -> None:
        """Give the messages of calls that were dropped to their twins, unless those have ended."""
        mail = self._open_steps.mail
        for call in calls:
            for step in call.steps if not call.envelope.is_workflow else ():
                if step.kind == MAIL:
                    with suppress(Refused):
                        mail(call.accepted.task, step.place, step.label, step.value, now=now)


def family_of(partition: Partition, task: str, paged_out: PagedOut) -> dict[str, PagedOut]:
    """Return the index records of a paged-out task and of all tasks that are loaded with it."""
    family = {task: paged_out}
    members = [paged_out.head or task]
    seen: set[str] = set()
    for member in members:
        found = paged_out if member == task else partition.index.paged_out(member)
        if found is not None and member not in seen:
            seen.add(member)
            family[member] = found
            members += found.others
    return family
