"""The live ops of one key, which are read lazily from their rows."""

from collections.abc import Iterator, Sequence

import msgspec

from protocols.blackboard.log.ops import PUT, EncodedOp, Op, decode_stored
from protocols.blackboard.storage.cells import cell_name, decode_cell
from protocols.blackboard.storage.rows import Rows
from protocols.blackboard.storage.tables import DELETES, KEYS, PUTS
from protocols.blackboard.values.receipts import is_receipt
from protocols.wire import encode

NO_KEY = b"\xff"
"""The name under which receipts are stored. It is invalid UTF-8, and sorts after every key."""

_decode = msgspec.msgpack.Decoder(tuple[int, int, int, int, int, str | None, bool]).decode


def name_of(key: str) -> bytes:
    """Encode a key or a prefix as bytes that sort in the same order as the text."""
    return key.encode(errors="surrogatepass")


def name_for(op: Op) -> bytes:
    """Return the encoded key under which an op is stored, which is `NO_KEY` for a receipt."""
    return NO_KEY if is_receipt(op) else op.key.encode()


class KeyState(msgspec.Struct, eq=False, gc=False):
    """A view of one key's live ops, which is valid until the replica next changes.

    Attributes:
        ops: The number of the key's live ops.
        puts: How many of those ops are puts.
        newest: The greatest timestamp of any op that was applied to the key.
        position: The position of the key's last change in the replica's order of changes.
        mark: See `Replica.mark`.
        type: The type of the key's cells, or "" if they have, or once had, different types.
        has_fields: Whether any of the key's cells has ever had a field.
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
        """Add a cell's ops to the counts, or subtract them, and return the cell's table."""
        table = DELETES
        for op, _ in cell:
            self.ops += sign
            if op.action == PUT:
                self.puts += sign
                table = PUTS
        return table

    def cells(self, with_deleted: bool = True) -> Iterator[list[EncodedOp]]:
        """Yield each cell's live ops. If not `with_deleted`, cells without puts may be skipped."""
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
        """Yield the key's live puts, without reading the cells that hold only tombstones."""
        return (op for cell in self.cells(with_deleted=False) for op, _ in cell if op.action == PUT)


def _ops_in(row: bytes) -> list[EncodedOp]:
    return [(decode_stored(encoded), encoded) for encoded in decode_cell(row)]
