"""Adds a message to a paged-out task without loading it, so that a send costs a few rows.

The task's `PagedOut` row has the totals of its mailbox. A message that would wake the task is not
handled here.
"""

from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import RECEIPT_MESSAGE
from protocols.machine import Now
from protocols.tasks.messages import RECEIVE, MessageGiven
from protocols.tasks.records import StepSnapshot
from protocols.tasks.rows import tables
from protocols.tasks.rows.index import PagedOut
from protocols.tasks.rows.led_partitions import LedPartitions
from protocols.tasks.rows.partition import Partition
from protocols.tasks.state import mailbox
from protocols.tasks.state.steps import mail_size_of, size_of
from protocols.tasks.state.task import Task
from protocols.wire import encode

AWAITED_LIMIT = 64
"""A task that waits for more names than this is loaded for every message."""


class StoredMailbox(NamedTuple):
    """The mailbox of a paged-out task, opened in order to add one message.

    `row` is the key for that message's id, and `known` is the message already stored there, if any.
    """

    partition: Partition
    paged_out: PagedOut
    summary: mailbox.Summary
    row: bytes
    known: StepSnapshot | None

    def mail(
        self,
        task: str,
        message_id: str,
        name: str,
        value: msgspec.Raw,
        by: str = "",
        *,
        now: Now,
        heard: bytes = b"",
        vector: bytes = b"",
    ) -> bool:
        """Add the message to the task's rows. Results and refusals are as in `OpenSteps.mail`."""
        letter = mailbox.letter_of(message_id, name, value, by, now.wall_ns, heard, vector)
        if mailbox.is_repeat(letter, self.known):
            return False
        paged_out, before = self.paged_out, self.summary
        mailbox.check_new(task, paged_out.state, before, letter, is_awaited=False)
        self.partition.rows.changes[self.row] = encode((before.next_rank, letter))
        after = replace(
            before, unread=before.unread + 1, size=before.size + mail_size_of(letter),
            next_rank=before.next_rank + 1,
        )  # fmt: skip
        size = paged_out.step_bytes + size_of(letter)
        self.partition.index.add(task, replace(paged_out, mailbox=after, step_bytes=size), {})
        return True


def stored_mailbox(partitions: LedPartitions, message: MessageGiven) -> StoredMailbox | None:
    """Return a paged-out task's mailbox, to which a message can be added on disk.

    Return None if the task has to be in memory instead, for example because it waits for this
    message or has no unread ones yet.
    """
    found = partitions.paged_out(message.task, message.partition)
    if found is None or (summary := found[1].mailbox) is None:
        return None
    if summary.awaited is None or message.name in (*summary.awaited, RECEIPT_MESSAGE):
        return None
    partition, paged_out = found
    row = tables.step_key(tables.prefix_of(message.task), message.message_id, is_letter=True)
    value = partition.rows.get(row)
    try:
        known = None if value is None else tables.step_decoder.decode(value)[1]
    except tables.UNREADABLE:
        return None
    partitions.confirm(partition.number)
    return StoredMailbox(partition, paged_out, summary, row, known)


def summary_to_store(task: Task, partition: Partition) -> mailbox.Summary | None:
    """Return the mailbox totals to store when a task is paged out, or None without unread mail."""
    steps = task.steps
    if steps is None or not steps.mail:
        return None
    waiting = [steps.by_place[place] for place in steps.open]
    names = tuple(dict.fromkeys(step.label for step in waiting if step.kind == RECEIVE))
    return replace(
        mailbox.summary_of(steps), next_rank=partition.next_rank_of(task.id),
        awaited=names if len(names) <= AWAITED_LIMIT else None,
    )  # fmt: skip
