"""Reads the inputs of `submit_many` in batches, and accounts for them if it is refused."""

from collections.abc import Iterable, Iterator, Mapping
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
        self._inputs = enumerate(inputs)
        self._keys: Iterator[str] | None = None if keys is None else iter(keys)
        self._scale = KEYED_SCALE if keys is not None or order.options.key else 1
        self.entries: list[ClientTask] = []
        self.is_over = self.is_slow = False
        self.error: Exception | None = None

    def next_batch(self) -> Batch:
        """Returns the next tasks with their inputs. The last may have been refused already."""
        batch: Batch = []
        size, until = 0, self._core.clock() + FILL_S
        try:
            for index, inputs in self._inputs:
                entry = self._entry(index, inputs)
                self.entries.append(entry)
                batch.append((entry, inputs))
                size += entry.size
                if entry.outcome is not None:
                    break
                self.is_slow = self._core.clock() > until
                is_full = len(batch) == self._scale * BATCH or size >= self._scale * BATCH_BYTES
                if is_full or self.is_slow:
                    return batch
        except Exception as error:  # noqa: BLE001  # It is raised once all batches are answered.
            self.error = error
        self.is_over = True
        return batch

    def refusal(self, unaccepted: Batch) -> BatchRefused:
        """Returns the error for the inputs that were read, of which these were not accepted."""
        reasons = [_reason(entry) for entry, _ in unaccepted]
        first, tasks = reasons[0], [entry.id for entry in self.entries]
        return BatchRefused(
            Refused(
                first.kind, first.message, unaccepted[0][0].index, first.retry_after,
                outcome_unknown=any(reason.outcome_unknown for reason in reasons),
            ),
            tasks,
            [inputs for _, inputs in unaccepted],
            [entry.key or self._core.new_key() for entry, _ in unaccepted],
        )  # fmt: skip

    def _entry(self, index: int, inputs: Inputs) -> ClientTask:
        key = self._key(index)
        try:
            return self._core.mapped(self._order, index, inputs, key)
        except TypeError as error:
            entry = self._core.entry(self._order, index, NIL, key)
            entry.outcome = Refused("InvalidInput", str(error))
            return entry

    def _key(self, index: int) -> str:
        if self._keys is None:
            prefix = self._order.options.key
            return f"{prefix}/{index}" if prefix else ""
        key = next(self._keys, "")
        if key == "":
            raise ValueError(f"keys= has no key for input {index}: give one for each input")
        return typed("key", key, str)


def _reason(entry: ClientTask) -> Refused:
    """Returns why a task was not accepted."""
    end = entry.outcome
    assert end is not None, "a task without an id was refused, or has expired"
    if isinstance(end, SettledTask):
        error = error_of(end)
        return Refused(error.kind, error.message, outcome_unknown=error.outcome_unknown)
    return end
