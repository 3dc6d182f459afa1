"""The chains that wait for one key, beyond those that fit into the key's row (`merged_changes`).

Each has a row of its own, under the number of its *batch*. A task covers all the batches that began
before it. When it has ended, those are closed in portions, and only then can the next task start.
"""

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from protocols.reactions.key_state import KeyState, Overflow
from protocols.tasks.causes import chains_in
from protocols.tasks.rows.chain_rows import KEY, ChainRows
from protocols.tasks.rows.index import number_key
from protocols.tasks.rows.rows import PartitionRows
from protocols.tasks.rows.tables import end_of

MERGED_LIMIT = 32
"""How many waiting chains a key's row holds, and how many of its task."""
CLOSED_AT_ONCE = 128


class OverflowRows:
    """Stores, for one reaction and partition, the waiting chains that overflow their keys' rows.

    These are posted chains that have changed a key, and wait for the task that handles the change.
    """

    def __init__(
        self, rows: PartitionRows, chains: ChainRows, table: bytes, number: int, origin: str
    ) -> None:
        self._rows = rows
        self._chains = chains
        self._table = table
        self._number = number_key(number)
        self._origin = origin.encode()

    def add(self, key: str, state: KeyState) -> None:
        """Store in rows of their own the waiting chains that do not fit into a key's row.

        These posted chains have changed the key, and stay open until its task has ended.
        """
        overflow = state.overflow = state.overflow or Overflow()
        self._add(key, overflow.batch, state.merged[MERGED_LIMIT:])
        self._add(key, overflow.batch - 1, state.carried[MERGED_LIMIT:])

    def _add(self, key: str, batch: int, causes: Iterable[bytes]) -> None:
        for cause in causes:
            chains = chains_in(cause)
            name = _start_of(key) + number_key(batch) + b"".join(chains[-1:]).hex().encode()
            self._rows.changes[self._table + name] = cause
            for chain in chains:
                self._chains.open(chain, KEY, self._number + name, self._origin)

    def close_some(self, key: str, state: KeyState, is_waiting: bool) -> int:
        """Tell a portion of the posted chains in a key's overflow rows that their wait is over.

        These are the chains whose task has ended, whose failure they share, and then the others
        unless the key `is_waiting` for a task. Return how many rows were deleted.
        """
        if (overflow := state.overflow) is None:
            return 0
        start = self._table + _start_of(key)
        rows = self._rows.scan(start, start + number_key(overflow.ended), CLOSED_AT_ONCE)
        if not (rows or is_waiting):
            overflow = state.overflow = replace(overflow, failure=None)
            rows = self._rows.first(start, CLOSED_AT_ONCE)
        for row, cause in rows:
            self._rows.changes[row] = None
            if overflow.failure is not None:
                self._chains.share_failure(cause, *overflow.failure)
            for chain in chains_in(cause):
                self._chains.close(chain, KEY, self._number + row.removeprefix(self._table))
        if not (rows or self._rows.first(start, 1)):
            state.overflow = None
        return len(rows)

    def heir(self, key: str, is_cancelled: Callable[[bytes], object]) -> tuple[bytes, ...]:
        """Find the first chain that waits for a key and is not cancelled, to take over its task.

        Return a tuple with that chain's encoded `Cause`, or an empty tuple if there is none.
        """
        start = self._table + _start_of(key)
        end = end_of(start)
        while rows := self._rows.scan(start, end, CLOSED_AT_ONCE):
            for _, cause in rows:
                if not is_cancelled(cause):
                    return (cause,)
            start = rows[-1][0] + b"\0"
        return ()


def _start_of(key: str) -> bytes:
    return key.encode() + b"\0"
