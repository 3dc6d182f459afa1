"""The group commit: what all partitions of a peer change goes into one write after another."""

from protocols.partitions.storage.store import Operation, Write


class WriteQueue:
    """Collects operations while the previous write is under way.

    Attributes:
        collecting: The number of the write that takes the operations that are added now.
        written: The number of the last write that has ended.
    """

    def __init__(self) -> None:
        self._operations: list[Operation] = []
        self._sync = self._keeps_copy = self._overwrites = False
        self.collecting = 1
        self.written = 0

    @property
    def is_writing(self) -> bool:
        """Whether a write is under way."""
        return self.collecting > self.written + 1

    @property
    def is_wanted(self) -> bool:
        """Whether there is a reason for another write."""
        return self._sync or bool(self._operations)

    def add(self, operation: Operation) -> None:
        """Add an operation to the next write."""
        self._operations.append(operation)

    def require_sync(self) -> None:
        """Ask for a write soon, which is synced."""
        self._sync = True

    def keep_copy(self) -> None:
        """Ask for a write soon, before which the store is copied, because it gives up data."""
        self._sync = self._keeps_copy = True

    def overwrite(self) -> None:
        """Have the next write overwrite what it deletes."""
        self._overwrites = True

    def start(self) -> Write:
        """Return the next write, which is under way from now on."""
        assert not self.is_writing, "a second write while one is under way"
        write = Write(tuple(self._operations), self._sync, self._keeps_copy, self._overwrites)
        self._operations = []
        self._sync = self._keeps_copy = self._overwrites = False
        self.collecting += 1
        return write

    def end(self) -> None:
        """Note that the write that was under way has ended."""
        assert self.is_writing, "a write has ended that was never started"
        self.written += 1
