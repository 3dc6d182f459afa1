"""Reads the inputs of `submit_many` in batches, and accounts for them if it is refused."""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sized
from typing import Any

from mesh.client.core import ClientCore, ClientTask, Submission
from mesh.client.outcome import error_of
from mesh.local.errors import BatchRefused, Refused
from mesh.local.messages import NIL, SettledTask
from mesh.local.options import typed

BATCH, BATCH_BYTES = 128, 256 * 1024
"""The tasks and bytes of inputs in one batch. Larger batches are accepted a little faster, but a
peer needs more memory for them and answers others later."""
KEYED_SCALE = 2
"""A batch with a caller's keys is this many times larger, because it spans all partitions."""
FILL_S = 0.02
"""How long a batch waits for slow inputs before it is sent with those that it has."""

Inputs = Mapping[str, Any]
Batch = list[tuple[ClientTask, Inputs]]


class BatchReader:
    """Makes batches of inputs, and reads them only as they are needed.

    Attributes:
        entries: The tasks of all inputs that were read.
        is_over: No more inputs are to be read.
        is_slow: The last batch was sent early, because its inputs came slowly.
        error: The exception that the caller's iterables raised, if any.
    """

    def __init__(
        self,
        core: ClientCore,
        order: Submission,
        inputs: Iterable[Inputs],
        keys: Iterable[str] | None,
        resume: BatchRefused | None,
    ) -> None:
        if isinstance(inputs, Mapping | str) and inputs:
            raise TypeError(
                "submit_many takes one dict of inputs for each task: put them into a list, as in "
                '[{"n": 1}, {"n": 2}]; for a single task there is `submit`'
            )
        if isinstance(keys, str):
            raise TypeError("keys= takes one key for each input; for a prefix use options(key=…)")
        self._core = core
        self._order = order
        self._prefix = order.options.key if keys is None else None
        if resume is None:
            self._refuse_remainder(inputs)
        if core.refused_batch and core.refused_batch[0] == self._prefix:
            core.refused_batch = None
        self._length = len(inputs) if isinstance(inputs, Sized) and resume is None else None
        self._left_over = _left_over(resume)
        self._was_unknown = resume is not None and resume.outcome_unknown
        self._resumed = len(self._left_over)
        self._inputs = iter(inputs)
        self._read = 0 if resume is None else resume.read
        self._keys: Iterator[str] | None = None if keys is None else iter(keys)
        self._scale = KEYED_SCALE if keys is not None or order.options.key else 1
        self.entries: list[ClientTask] = []
        self.is_over = self.is_slow = False
        self.error: Exception | None = None

    def _refuse_remainder(self, inputs: Iterable[Inputs]) -> None:
        """Refuses what a refused call has left, because its keys would be numbered from 0 again."""
        if self._core.refused_batch is None:
            return
        prefix, iterator, lengths = self._core.refused_batch
        is_rest = inputs is iterator or (isinstance(inputs, Sized) and len(inputs) in lengths)
        if is_rest and prefix == self._prefix:
            raise ValueError(
                "these inputs seem to be the rest of a refused call, and would get the keys of its "
                f"first tasks, from {prefix}/0 on: pass its BatchRefused as resume=, repeat the "
                "call with all its inputs, or give keys="
            )

    def next_batch(self) -> Batch:
        """Returns the next tasks with their inputs. The last may have been refused already."""
        batch: Batch = []
        size, until = 0, self._core.clock() + FILL_S
        # Inputs that are left over have keys and the others may not, so they share no batch.
        is_resuming = bool(self._left_over)
        try:
            for inputs, key in self._resumed_inputs() if is_resuming else self._new_inputs():
                entry = self._entry(inputs, key)
                batch.append((entry, inputs))
                size += entry.size
                if entry.outcome is not None:
                    break
                self.is_slow = self._core.clock() > until
                is_full = len(batch) == self._scale * BATCH or size >= self._scale * BATCH_BYTES
                if is_full or self.is_slow:
                    return batch
            else:
                if is_resuming:
                    return batch
        except Exception as error:  # noqa: BLE001  # It is raised once all batches are answered.
            self.error = error
        self.is_over = True
        return batch

    def refusal(self, unaccepted: Batch) -> BatchRefused:
        """Returns the error for the inputs that were read, of which these were not accepted."""
        reasons = [_reason(entry) for entry, _ in unaccepted]
        first, start, unsent = reasons[0], unaccepted[0][0].index, self._left_over
        is_unknown = any(reason.outcome_unknown for reason in reasons)
        is_unknown = is_unknown or (self._was_unknown and start < self._resumed)
        if self._prefix:
            # A list that lacks only one input may be the whole call without the bad one.
            skipped = [] if self._length is None else [start, start + 1, self._read]
            lengths = {(self._length or 0) - count for count in skipped if count > 1} - {0}
            self._core.refused_batch = self._prefix, self._inputs, lengths
        return BatchRefused(
            Refused(
                first.kind, first.message, start, first.retry_after, outcome_unknown=is_unknown
            ),
            [entry.id for entry in self.entries] + [""] * len(unsent),
            [inputs for _, inputs in unaccepted] + [inputs for inputs, _ in unsent],
            [entry.key or self._core.new_key() for entry, _ in unaccepted]
            + [key for _, key in unsent],
            self._read,
        )

    def _resumed_inputs(self) -> Iterator[tuple[Inputs, str]]:
        while self._left_over:
            yield self._left_over.popleft()

    def _new_inputs(self) -> Iterator[tuple[Inputs, str]]:
        for inputs in self._inputs:
            key = self._key(self._read)
            self._read += 1
            yield inputs, key

    def _entry(self, inputs: Inputs, key: str) -> ClientTask:
        index = len(self.entries)
        try:
            entry = self._core.mapped(self._order, index, inputs, key)
        except TypeError as error:
            entry = self._core.entry(self._order, index, NIL, key)
            entry.outcome = Refused("InvalidInput", str(error))
        self.entries.append(entry)
        return entry

    def _key(self, index: int) -> str:
        if self._keys is None:
            prefix = self._order.options.key
            return f"{prefix}/{index}" if prefix else ""
        key = next(self._keys, "")
        if key == "":
            raise ValueError(f"keys= has no key for input {index}: give one for each input")
        return typed("key", key, str)


def _left_over(error: BatchRefused | None) -> deque[tuple[Inputs, str]]:
    """Returns the inputs that a refused call had read but not submitted, with their keys."""
    if error is None:
        return deque()
    if not isinstance(error, BatchRefused):
        raise TypeError("resume= takes the BatchRefused that an earlier call has raised")
    if len(error.inputs) != len(error.keys):
        raise ValueError("to leave an input out, delete it from both error.inputs and error.keys")
    return deque(zip(error.inputs, error.keys, strict=True))


def _reason(entry: ClientTask) -> Refused:
    """Returns why a task was not accepted."""
    end = entry.outcome
    assert end is not None, "a task without an id was refused, or has expired"
    if isinstance(end, SettledTask):
        error = error_of(end)
        return Refused(error.kind, error.message, outcome_unknown=error.outcome_unknown)
    return end
