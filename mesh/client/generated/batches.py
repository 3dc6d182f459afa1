# Made of mesh/client/async_batches.py by `make unasync`: change that one.
"""Submits many tasks in pipelined batches, for synchronous code. This implements `submit_many`.

The first batch goes alone, so a mistake that concerns all inputs is found before much is sent.
After a refusal no further input is read, and the answers to the batches in flight are awaited, so
that the error can say exactly which inputs were accepted.
"""

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial

from mesh.client.batch_reader import Batch, BatchReader, Inputs
from mesh.client.core import ClientTask, Submission
from mesh.client.generated.waiting import Carrier, wait_for_end
from mesh.local.errors import BatchRefused, NoPeer, Refused, counted

BATCHES_LIMIT = 4
"""The most batches that wait for an answer at one time."""


def submit_all(
    carrier: Carrier,
    order: Submission,
    inputs: Iterable[Inputs],
    keys: Iterable[str] | None,
    progress: Callable[[int], object] | None,
    resume: BatchRefused | None,
    on_accepted: Callable[[int, str], object] | None,
) -> list[ClientTask]:
    """Submits a task for each input, and returns the tasks once all have been accepted.

    Raises:
        BatchRefused: Some were not accepted.
    """
    core = carrier.core
    reader = BatchReader(core, order, inputs, keys, resume)
    in_flight: deque[Batch] = deque()
    unaccepted: Batch = []
    accepted = 0
    try:
        while in_flight or not (reader.is_over or unaccepted):
            window = BATCHES_LIMIT if accepted and not reader.is_slow else 1
            if len(in_flight) < window and not (reader.is_over or unaccepted):
                in_flight.append(reader.next_batch())
                carrier.do(partial(core.submit, [entry for entry, _ in in_flight[-1]]))
                continue
            for entry, _ in in_flight[0]:
                wait_for_end(carrier, entry, None, lambda each: each.id)
            batch = in_flight.popleft()
            _report([batch], on_accepted)
            unaccepted += [pair for pair in batch if not pair[0].id]
            if newly := sum(bool(entry.id) for entry, _ in batch):
                accepted += newly
                if progress is not None:
                    progress(accepted)
    except BaseException as error:
        waiting = [pair for batch in in_flight for pair in batch if not pair[0].id]
        gone = Refused(type(error).__name__, str(error))
        carrier.note(partial(core.abandon, [entry for entry, _ in waiting], gone))
        if isinstance(error, NoPeer | KeyboardInterrupt):
            _report(in_flight, on_accepted)
        if isinstance(error, NoPeer) and waiting:
            raise reader.refusal(unaccepted + waiting) from error
        raise
    if unaccepted:
        raise reader.refusal(unaccepted) from reader.error
    if reader.error is not None:
        reader.error.add_note(f"submit_many had submitted {counted(accepted, 'input')} before this")
        raise reader.error
    return reader.entries


def _report(batches: Iterable[Batch], on_accepted: Callable[[int, str], object] | None) -> None:
    """Tells the caller the position and id of each task of these batches that was accepted."""
    if on_accepted is not None:
        for entry in [entry for batch in batches for entry, _ in batch if entry.id]:
            on_accepted(entry.index, entry.id)
