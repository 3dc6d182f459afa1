"""Merges the small submissions that one client has sent together into fewer commands.

Most of what a submission costs does not depend on its size. A client with many submissions in
flight has dozens in each read from its socket, so those that go to the same partition are given to
the core as one. If that one is refused, nothing has happened, and each is given again by itself.
"""

from collections.abc import Callable
from typing import NamedTuple

from mesh.runtime.local_server.connection import Link
from protocols.tasks.commands import SubmitTasks
from protocols.tasks.ids import drawn_hint, keyed_id

MERGED_TASKS = 128
MERGED_BYTES = 1024 * 1024
"""The most tasks, and bytes of their inputs, that submissions are merged up to."""


class Submission(NamedTuple):
    """A submission that has not been answered. `request` is the connection's number for it."""

    connection: Link
    request: int
    command: SubmitTasks


class Merger:
    """Buffers a client's small submissions, so that the core gets several in one command."""

    def __init__(self, partition_of: Callable[[str], int]) -> None:
        self._partition_of = partition_of
        self._groups: dict[tuple[object, ...], list[Submission]] = {}
        self._tasks = self._bytes = 0

    def takes(self, submission: Submission) -> bool:
        """Buffer a submission for merging and return True, or return False if it must go alone."""
        command = submission.command
        spec = command.tasks[0]
        is_special = command.again or command.is_awaited or command.is_local or command.homes
        # A deadline also limits how long its submission waits for a leader.
        if is_special or len(command.tasks) > 1 or spec.parent or spec.deadline_ms or not spec.key:
            return False
        partition = self._partition_of(keyed_id(spec.space, spec.key))
        is_drawn = bool(drawn_hint(spec.key))
        alike = (partition, is_drawn, command.wait_ms, command.is_detached, command.actors)
        self._groups.setdefault(alike, []).append(submission)
        self._tasks += 1
        self._bytes += len(spec.input)
        return True

    @property
    def is_full(self) -> bool:
        """Whether the buffered submissions have reached the limit of tasks or of bytes."""
        return self._tasks >= MERGED_TASKS or self._bytes >= MERGED_BYTES

    def take(self) -> list[list[Submission]]:
        """Empty the buffer, and return its submissions in groups that can share a command."""
        if not self._groups:
            return []
        groups, self._groups = self._groups, {}
        self._tasks = self._bytes = 0
        return list(groups.values())
