"""How the partitions reach their peer's disk.

A store holds *spaces*. A space is a set of rows, ordered by key as bytes are. The store knows
nothing of what the rows mean; `layout.py` says what the partitions keep in them.

Reads are calls that return at once. Writes are jobs: the machine hands out a `Write`, and its
driver answers with `Written`. At most one write is under way, so whatever the partitions of a
peer change in the meantime shares the next transaction and its sync.

Every store keeps these rules:

- A write is atomic. After a crash or a power cut it is there whole or not at all, and if it is
  there, so are all earlier writes.
- A write with `sync` is on the disk when it is reported, and so are all earlier writes.
- Whatever a store shows after it was opened is on the disk. A store that opens after a crash
  syncs first, because it may show a write whose sync never happened.
- A read sees every write that was reported. It may also see the one that is under way.
"""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Annotated, Protocol

import msgspec

KEY_LIMIT = 1024
"""Bytes in the key of a row."""
LAST_KEY = b"\xff" * (KEY_LIMIT + 1)
"""Sorts after every key, so a range that ends here has no upper bound."""
SPACE_LIMIT = 2**62
"""Spaces are numbered from zero up to this number."""

KeyField = Annotated[bytes, msgspec.Meta(max_length=KEY_LIMIT)]


class Row(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key and its value."""

    key: KeyField
    value: bytes


class Change(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Sets the row with this key, or deletes it if `value` is None."""

    key: KeyField
    value: bytes | None


class Store(Protocol):
    """The reading side of a store. A read that finds damage raises `StorageCorrupt`."""

    def get(self, space: int, key: bytes) -> bytes | None:
        """Return the value of one row, or None if there is no such row."""

    def get_many(self, space: int, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return what `get` would for each of a few keys."""

    def scan(
        self, space: int, start: bytes, end: bytes, max_rows: int, max_bytes: int
    ) -> list[Row]:
        """Return the rows with `start <= key < end`, in the order of their keys.

        The list ends after `max_rows` rows, or with the row that brings the sum of the lengths of
        keys and values to `max_bytes` or more. It is empty only if the range is.
        """

    def inspecting(self) -> AbstractContextManager[None]:
        """Return a context in which damage is raised too, but does not stop the peer."""

    def spaces(self) -> list[int]:
        """Return the numbers of the spaces that hold rows, in ascending order."""


class ChangeRows(msgspec.Struct, frozen=True, tag="change-rows", gc=False):
    """Applies changes to a space, in order."""

    space: int
    changes: tuple[Change, ...]


class DeleteRows(msgspec.Struct, frozen=True, tag="delete-rows", gc=False):
    """Deletes the rows of a space with `start <= key < end`."""

    space: int
    start: bytes
    end: bytes


class DropSpace(msgspec.Struct, frozen=True, tag="drop-space", gc=False):
    """Gives up a space, which is never read or written again.

    A store may delete the rows later, a few at a time, so that a large space does not hold up
    other writes. Until then, and after a crash, `Store.spaces` may still list it.
    """

    space: int


class ComputeChecksum(msgspec.Struct, frozen=True, tag="compute-checksum", gc=False):
    """Asks for the checksum of a space as it is at the end of this write.

    The store may take its time, and later writes do not wait for it. It answers with
    `ChecksumComputed`, whose digest is that of `checksum.checksum_of`. If the rows cannot be read,
    the digest is `checksum.DAMAGED`, and the store goes on working.
    """

    space: int
    request: int


Operation = ChangeRows | DeleteRows | DropSpace | ComputeChecksum


class Write(msgspec.Struct, frozen=True, tag="partitions.write", gc=False):
    """The job of carrying out these operations, in order, in one transaction.

    Attributes:
        keeps_copy: Whether a copy of the whole store is first put aside for the operator.
        overwrites: Whether the disk space that it frees is overwritten, together with the store's
            own record of earlier writes. That is slow, so few writes ask for it.
    """

    operations: tuple[Operation, ...]
    sync: bool
    keeps_copy: bool = False
    overwrites: bool = False


class Written(msgspec.Struct, frozen=True, tag="partitions.written", gc=False):
    """Tells the machine that the write that was under way has ended."""

    sync_ns: int = 0
    """How long the disk took for its sync, or 0 if there was none or that is not known."""


class ChecksumComputed(msgspec.Struct, frozen=True, tag="partitions.checksum-computed", gc=False):
    """Answers a `ComputeChecksum`."""

    request: int
    digest: bytes
