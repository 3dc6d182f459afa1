"""The live ops of one key, which are read from their rows only as far as somebody asks."""

from collections.abc import Iterator, Sequence

import msgspec

from protocols.blackboard.log.ops import PUT, EncodedOp, Op, decode_stored
from protocols.blackboard.storage.cells import cell_name, decode_cell
from protocols.blackboard.storage.rows import Rows
from protocols.blackboard.storage.tables import DELETES, KEYS, PUTS
from protocols.blackboard.values.receipts import is_receipt
from protocols.wire import encode

NO_KEY = b"\xff"
"""Receipts are stored under this name, which is no text and sorts after every key."""

_decode = msgspec.msgpack.Decoder(tuple[int, int, int, int, int, str | None, bool]).decode


def name_of(key: str) -> bytes:
    """Return a key or a prefix as bytes, which sort as the text does."""
    return key.encode(errors="surrogatepass")


def name_for(op: Op) -> bytes:
    """Return the name of the key under which an op is stored."""
    return NO_KEY if is_receipt(op) else op.key.encode()


class KeyState(msgspec.Struct, eq=False, gc=False):
    """A view of one key. It is valid until the replica changes.

    Attributes:
        ops: How many live ops it has.
        puts: How many of them put something.
        newest: The greatest stamp that was ever applied.
        position: That of its last change, by the replica's count.
        mark: See `Replica.mark`.
        type: That of its cells; empty if they are, or once were, of several.
        has_fields: Whether any of its cells ever had a field.
    """

    _rows: Rows
    name: bytes
    ops: int = 0
    puts: int = 0
    newest: int = 0
    position: int = 0
    mark: int = 0
    type: str | None = None
    has_fields: bool = False

    @classmethod
    def of(cls, rows: Rows, name: bytes, row: bytes | None) -> "KeyState":
        """Return the state that a row of the table `KEYS` describes, or an empty one."""
        return cls(rows, name, *_decode(row)) if row else cls(rows, name)

    def save(self) -> None:
        """Write the key's row, or delete it if no op is left."""
        if self.ops:
            self._rows.put(KEYS + self.name, encode(msgspec.structs.astuple(self)[2:]))
        else:
            self._rows.delete(KEYS + self.name)

    def in_cell(self, type_: str, field: bytes) -> list[EncodedOp]:
        """Return the live ops of one cell."""
        if not self.ops:
            return []
        name = cell_name(self.name, type_, field)
        row = self._rows.get(PUTS + name) if self.puts else None
        if row is None and self.ops > self.puts:
            row = self._rows.get(DELETES + name)
        return _ops_in(row) if row else []

    def replace(self, before: Sequence[EncodedOp], after: Sequence[EncodedOp]) -> None:
        """Replace all live ops of one cell. `save` must follow."""
        op = (after or before)[0][0]
        name = cell_name(self.name, op.type, op.field)
        old = self._count(before, -1) if before else None
        new = self._count(after, 1) if after else None
        if old and old != new:
            self._rows.delete(old + name)
        if new:
            write = self._rows.put if old == new else self._rows.add
            write(new + name, encode([each[1] for each in after]))
            self.type = op.type if self.type in (None, op.type) else ""
            self.has_fields = self.has_fields or bool(op.field)

    def _count(self, cell: Sequence[EncodedOp], sign: int) -> bytes:
        """Count the ops of a cell in or out, and return its table."""
        table = DELETES
        for op, _ in cell:
            self.ops += sign
            if op.action == PUT:
                self.puts += sign
                table = PUTS
        return table

    def cells(self, with_deleted: bool = True) -> Iterator[list[EncodedOp]]:
        """Yield the live ops of each cell. Without `with_deleted`, tombstones may be left out."""
        if self.type and not self.has_fields:
            yield self.in_cell(self.type, b"")
            return
        for table, is_read in (PUTS, self.puts), (DELETES, with_deleted and self.ops > self.puts):
            if is_read:
                for _, row in self._rows.under(table + self.name + b"\0"):
                    yield _ops_in(row)

    def live(self) -> Iterator[EncodedOp]:
        """Yield the live ops of all cells."""
        for cell in self.cells():
            yield from cell

    def putting(self) -> Iterator[Op]:
        """Yield the ops that put something. Deleted cells cost nothing."""
        return (op for cell in self.cells(with_deleted=False) for op, _ in cell if op.action == PUT)


def _ops_in(row: bytes) -> list[EncodedOp]:
    return [(decode_stored(encoded), encoded) for encoded in decode_cell(row)]
