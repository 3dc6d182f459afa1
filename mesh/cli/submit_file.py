"""`mesh submit --from FILE`: submits a task for each input in a file, and prints their ids.

Every task gets the idempotency key ``KEY/INDEX``, with a random ``KEY`` unless the user gives one.
So however the command ends, running it again with that key submits only what is missing.
"""

import os
import shlex
import sys
from collections.abc import Iterator
from itertools import count, islice
from typing import Any

from mesh.cli.input_files import InputFile
from mesh.cli.interrupts import on_interrupt
from mesh.cli.output import (
    FAILED,
    NO_PEER,
    TIMED_OUT,
    USAGE,
    Progress,
    fail,
    fail_refused,
    json_text,
    say,
)
from mesh.client import BatchRefused, Client, NoPeer
from mesh.local.errors import counted

SEGMENT = 10_000
"""The most tasks that are kept in memory before their ids are printed."""


class FileSubmission:
    """One run of the command."""

    def __init__(self, client: Client, skill: str, key: str | None, *, as_json: bool) -> None:
        """`client` has the tasks' options, and `key` is the user's prefix for their keys."""
        self._client = client
        self._skill = skill
        self._key = key or os.urandom(8).hex()
        self._as_json = as_json
        self._accepted = 0
        self._progress = Progress("tasks accepted")

    def run(self, file: InputFile) -> None:
        """Submits all inputs of a file.

        Raises:
            SystemExit: Not all of them were submitted.
        """
        inputs = file.until_fault()
        with on_interrupt(lambda: f"interrupted\n{self._how_to_go_on()}"), self._progress:
            while self._submit_segment(file, inputs) == SEGMENT:
                pass
        if file.fault:
            fail(f"{file.fault}\n{self._how_to_go_on(may_be_more=False)}", USAGE)
        if not self._as_json:
            say(f"{counted(self._accepted, 'task')} accepted, with the key {self._key!r}")

    def _submit_segment(self, file: InputFile, inputs: Iterator[dict[str, Any]]) -> int:
        """Submits the next inputs, prints their tasks, and returns how many there were."""
        first = self._accepted
        lines: list[int] = []

        def segment() -> Iterator[dict[str, Any]]:
            for each in islice(inputs, SEGMENT):
                lines.append(file.line)
                yield each

        def advance(accepted: int) -> None:
            self._progress.advance(count=first + accepted - self._accepted)
            self._accepted = first + accepted

        keys = map(self._key_of, count(first))
        try:
            handles = self._client.submit_many(self._skill, segment(), keys=keys, progress=advance)
        except BatchRefused as error:
            self._accepted = first + error.accepted
            self._print(first, error.tasks)
            why = f"line {lines[error.index]}: {error.kind}: {error.reason}"
            status = TIMED_OUT if error.kind == "Busy" else FAILED
            if isinstance(error.__cause__, NoPeer):
                why, status = str(error.__cause__), NO_PEER
            advice = self._how_to_go_on(may_be_more=error.outcome_unknown)
            fail_refused(error.kind, f"{why}\n{advice}", status)
        self._print(first, [handle.id for handle in handles])
        return len(handles)

    def _key_of(self, index: int) -> str:
        return f"{self._key}/{index}"

    def _print(self, first: int, tasks: list[str]) -> None:
        self._progress.clear()
        for index, task in enumerate(tasks, first):
            if task:
                row = {"index": index, "task": task, "key": self._key_of(index)}
                print(json_text(row) if self._as_json else task)
        sys.stdout.flush()

    def _how_to_go_on(self, *, may_be_more: bool = True) -> str:
        if not (self._accepted or may_be_more):
            return "nothing was submitted"
        return (
            f"accepted so far: {counted(self._accepted, 'task')}. To submit the rest, run this "
            f"again with `--key {shlex.quote(self._key)}` and the inputs in the same order: "
            "nothing is submitted twice"
        )
