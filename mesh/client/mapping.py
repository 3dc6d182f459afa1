"""What one `map` has outstanding: inputs taken lazily, so many of them and no more at a time."""

from collections.abc import Iterable, Mapping
from typing import Any

from mesh.client.core import CHUNK, CHUNK_BYTES, ClientCore, ClientTask, Submission
from mesh.local.errors import Refused
from mesh.local.messages import SettledTask

WINDOW = 4096
"""Inputs submitted whose results have not been taken."""
WINDOW_BYTES = 64 * 1024 * 1024
"""Of inputs, and of the results that they are expected to have, that one map holds at a time."""
SLOW_INPUTS_S = 0.002
"""Inputs that take longer than this to come are submitted without waiting for more."""
MEMORY = 16
"""Results after which the size of an earlier one counts for little."""


def located(entry: ClientTask) -> SettledTask | Refused:
    """What became of an input of a map; a refusal says which input it is."""
    outcome = entry.outcome
    assert outcome is not None, "not yet"
    if isinstance(outcome, Refused):
        text = f"input {entry.index}: {outcome.message}"
        return Refused(outcome.kind, text, entry.index, outcome.retry_after)
    return outcome


class MapWindow:
    """What one map has submitted and not handed out: so many inputs at most, and so many bytes.

    How large a result is, is known once it is there: those to come are taken to be like the
    last ones. One input is outstanding whatever its size.
    """

    def __init__(self, order: Submission, inputs: Iterable[Mapping[str, Any]], window: int) -> None:
        """Takes inputs as they are needed.

        Raises:
            TypeError: they are the inputs of one task, not of several.
            ValueError: there is no room for one.
        """
        if isinstance(inputs, Mapping | str) and inputs:
            raise TypeError(
                "map takes one object of inputs for each task: put them into a list, as in "
                '[{"n": 1}, {"n": 2}]; for a single task there is `call`'
            )
        if window < 1:
            raise ValueError("window must be at least 1")
        self.outstanding: dict[int, ClientTask] = {}
        self.is_slow = False
        """The last inputs took their time to come: others may, too."""
        self._order = order
        self._inputs = iter(inputs)
        self._chunk = min(CHUNK, window)
        self._refill_at = window - self._chunk
        self._is_exhausted = False
        self._count = 0
        self._bytes = 0
        self._result_bytes = 0.0

    @property
    def has_room(self) -> bool:
        """Whether more inputs are wanted."""
        if self._is_exhausted or len(self.outstanding) > self._refill_at:
            return False
        expected = self._result_bytes * len(self.outstanding)
        return not self.outstanding or self._bytes + expected < WINDOW_BYTES

    def refill(self, core: ClientCore) -> list[ClientTask]:
        """The next inputs to submit, as many as go together; none where there is no room."""
        self.is_slow = False
        if not self.has_room:
            return []
        chunk: list[ClientTask] = []
        size = 0
        key = self._order.options.key
        begun = core.clock()
        for inputs in self._inputs:
            index = self._count
            self._count += 1
            entry = core.mapped(self._order, index, inputs, f"{key}/{index}" if key else "")
            chunk.append(entry)
            size += entry.size
            if len(chunk) == self._chunk or size >= CHUNK_BYTES:
                break
            if core.clock() - begun > SLOW_INPUTS_S:
                self.is_slow = True
                break
        else:
            self._is_exhausted = True
        self._bytes += size
        self.outstanding.update((entry.index, entry) for entry in chunk)
        return chunk

    def take(self, entry: ClientTask) -> SettledTask | Refused:
        """Hands out what became of an input: it is outstanding no more."""
        del self.outstanding[entry.index]
        self._bytes -= entry.size
        end = located(entry)
        if isinstance(end, SettledTask):
            size = memoryview(end.value).nbytes
            self._result_bytes += (size - self._result_bytes) / MEMORY
        return end
