"""Turns the rows of a file into the lines of `mesh board import`.

A file whose first row has `key` and `value` holds *entries*, as an export does. Any other holds
*records*: each row is a value, and its id makes its key. A table's cells are text, so a column of
records gets another type only if all its cells have that type, and none of them would change.
"""

import re
import tempfile
from collections.abc import Callable, Iterable, Iterator
from decimal import Decimal
from itertools import chain
from pathlib import Path
from typing import Any

import msgspec

from mesh.cli.inputs.csv_inputs import Columns
from mesh.cli.inputs.input_files import BadInput, InputFile
from mesh.local.parsing.texts import parse_json
from mesh.local.requests.board_requests import full_prefix

IDS, EMBEDDINGS = ("id", "_id"), ("embedding", "vector")
NUMBER, TRUTH, JSON, TEXT = "number", "boolean", "object", "string"
"""The types of columns, as `Columns` names them."""
TYPE_NAMES = {NUMBER: "numbers", TRUTH: "true or false", JSON: "JSON", TEXT: "text"}
SETTING_TYPES = dict.fromkeys(("expires", "half_life", "updated", "conflicts"), NUMBER)
SETTING_TYPES |= {"type": TEXT, "ttl": TEXT, "embedding": JSON, "part_expires": JSON}
"""The types of the columns in a table of entries."""
_NUMBER = re.compile(r"-?(?:0|[1-9][0-9]{0,17})(?P<fraction>(?:\.[0-9]+)?(?:[eE][+-][0-9]{1,3})?)")
_LAST_ZERO = re.compile(r"[.,][0-9]+0$")
"""Such a zero means nothing in a price, but it does in a version."""

Row = dict[str, Any]


class Layout(msgspec.Struct, frozen=True):
    """What the options of `mesh board import` say about a file."""

    prefix: str = ""
    id: str = ""
    embedding: str = ""
    texts: tuple[str, ...] = ()
    numbers: tuple[str, ...] = ()
    decimal: str = ""

    @property
    def named(self) -> list[str]:
        """The columns that it names, which only records have."""
        return [each for each in (self.id, self.embedding, *self.texts, *self.numbers) if each]


class _Cells(Columns):
    """Leaves all cells as they are. `separator` stays empty unless the file is a table."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        super().__init__(None, warn=warn)
        self.separator = ""

    def value(self, name: str, cell: str, separator: str) -> str:
        self.separator = separator
        return cell


class Lines:
    """The lines that one file stands for.

    Attributes:
        notes: What the user should know of how it was read, once all has been.
    """

    def __init__(self, path: Path, layout: Layout, advance: Callable[[], None]) -> None:
        """Opens a file of records. `advance` is called for each of its rows."""
        self.notes: list[str] = []
        self._cells = _Cells(self.notes.append)
        self._file = InputFile(path, self._cells)
        self._layout, self._advance = layout, advance
        self._keys: dict[str, int] = {}

    def bad_line(self, why: str) -> BadInput:
        """Returns the error for the line that was given last."""
        return self._file.bad_line(why)

    def __iter__(self) -> Iterator[Row]:
        """Yields a dict for each row, with the fields of an entry.

        Raises:
            BadInput: A row cannot be read, a record has no id of its own, or a column's type
                is unclear.
        """
        rows = self._counted(self._file.read())
        if (first := next(rows, None)) is None:
            return
        rows = chain([first], rows)
        if {"key", "value"} <= {name.lower() for name in first} and not self._layout.named:
            yield from self._entries(rows)
        else:
            yield from self._records(rows, self._id_column(first))
        if self._cells.left_out:
            self.notes.append(f"left out the columns {', '.join(self._cells.left_out)}")

    def _counted(self, rows: Iterable[Row]) -> Iterator[Row]:
        for row in rows:
            self._advance()
            yield row

    def _entries(self, rows: Iterable[Row]) -> Iterator[Row]:
        columns = self._columns(SETTING_TYPES)
        for row in rows:
            if self._cells.separator:
                named = ((columns.named(name), cell) for name, cell in row.items())
                typed = {name: self._converted(columns, name, cell) for name, cell in named}
                row = {name: each for name, each in typed.items() if each is not msgspec.UNSET}
            for name in row:
                if name.lower() == "key" and isinstance(row[name], str):
                    row[name] = self._layout.prefix + row[name]
            yield row

    def _id_column(self, first: Row) -> str:
        if wanted := self._layout.id:
            found = [name for name in first if name == wanted]
        else:
            found = [name for name in first if name.lower() in IDS]
        if len(found) != 1:
            fault = f"no column {wanted or 'id'!r}" if not found else f"both {' and '.join(found)}"
            raise self.bad_line(
                f"there is {fault}: name the column of the ids with --id, or give each row a `key` "
                f"and a `value`; it has {', '.join(first)[:200]!r}"
            )
        return found[0]

    def _records(self, rows: Iterable[Row], id: str) -> Iterator[Row]:
        unseen = dict.fromkeys(self._layout.named)
        for row in self._typed(rows, id) if self._cells.separator else rows:
            unseen = {name: None for name in unseen if name not in row}
            line = {"key": self._key(row.get(id), id), "value": row}
            if (name := self._embedding_in(row)) is not None:
                line["embedding"] = row.pop(name)
            yield line
        if unseen:
            raise BadInput(f"no row has the column {next(iter(unseen))!r}, which an option names")
        if not self._layout.prefix and any(key.startswith("default/") for key in self._keys):
            self.notes.append("the keys are in the space default/; --prefix chooses another")

    def _key(self, id: Any, column: str) -> str:
        if type(id) not in (str, int) or not (name := str(id).strip()):
            raise self.bad_line(f"its {column} must be text or a whole number, not {id!r:.80}")
        key = full_prefix(self._layout.prefix + name)
        if key in self._keys:
            raise self.bad_line(
                f"line {self._keys[key]} has the same {column}, {name[:80]!r}, so one row would "
                "replace the other: remove one, or name another column with --id"
            )
        self._keys[key] = self._file.line
        return key

    def _embedding_in(self, row: Row) -> str | None:
        if name := self._layout.embedding:
            return name if row.get(name) is not None else None
        for name in row:
            if name.lower() in EMBEDDINGS and row[name]:
                if _is_vector(row[name]):
                    return name
                note = f"some rows get no embedding, because their {name} is not a list of numbers"
                self.notes += [] if note in self.notes else [note]
        return None

    def _typed(self, rows: Iterable[Row], id: str) -> Iterator[Row]:
        """Reads a whole table to learn its columns' types, and then gives its rows with these."""
        layout, seen = self._layout, dict[str, dict[str, str]]()
        padded: dict[str, str] = {}
        with tempfile.TemporaryFile() as spool:
            for row in rows:
                spool.write(msgspec.json.encode((self._file.line, row)) + b"\n")
                for name, cell in row.items():
                    examples = seen.setdefault(name, {})
                    if cell.strip():
                        type = _type_of(cell.strip(), layout.decimal)
                        example = f"line {self._file.line} has {cell[:40]!r}"
                        examples.setdefault(type, example)
                        if type == NUMBER and _LAST_ZERO.search(cell.strip()):
                            padded.setdefault(name, example)
            types = {name: next(iter(its)) if len(its) == 1 else TEXT for name, its in seen.items()}
            types |= dict.fromkeys(layout.numbers, NUMBER) | dict.fromkeys(
                (id, *layout.texts), TEXT
            )
            types |= {layout.embedding: JSON} if layout.embedding else {}
            if unsure := [
                f"{name} ({example})"
                for name, example in padded.items()
                if types[name] == NUMBER and name not in layout.numbers
            ]:
                raise BadInput(
                    f"these columns would lose trailing zeros as numbers: {', '.join(unsure)}. "
                    "Name each with --text if the zeros matter, as in a version, or with --number "
                    "if they do not, as in a price"
                )
            columns = self._columns(types)
            spool.seek(0)
            for data in spool:
                self._file.line, row = msgspec.json.decode(data)
                for name in [name for name in row if types[name] != TEXT]:
                    row[name] = (
                        self._converted(columns, name, row[name]) if row[name].strip() else None
                    )
                yield row
        lists = {type: [name for name in seen if types[name] == type] for type in TYPE_NAMES}
        said = (f"{', '.join(names)} as {TYPE_NAMES[it]}" for it, names in lists.items() if names)
        self.notes.append(f"read {'; '.join(said)}. --text and --number change that")
        self.notes += (
            f"{name} has numbers, but stays text because {its[TEXT]}"
            for name, its in seen.items()
            if {NUMBER, TEXT} <= its.keys() and name not in (id, *layout.named)
        )

    def _columns(self, types: dict[str, str]) -> Columns:
        properties = {name: {"type": type} for name, type in types.items()}
        return Columns({"properties": properties}, self._layout.decimal)

    def _converted(self, columns: Columns, name: str, cell: str) -> Any:
        try:
            return columns.value(name, cell, self._cells.separator)
        except ValueError as error:
            raise self.bad_line(f"column {name}: {error}") from None


def _is_vector(value: Any) -> bool:
    return isinstance(value, list) and bool(value) and all(type(it) in (int, float) for it in value)


def _type_of(cell: str, decimal: str) -> str:
    """Returns a cell's type. 007, +49 and a fraction with too many digits stay text."""
    written = cell.translate(str.maketrans(",.", ".,")) if decimal == "," else cell
    if number := _NUMBER.fullmatch(written):
        is_exact = not number["fraction"] or Decimal(repr(float(written))) == Decimal(written)
        return NUMBER if is_exact else TEXT
    if cell.lower() in ("true", "false"):
        return TRUTH
    try:
        return JSON if cell[0] in "[{" and parse_json(cell) is not None else TEXT
    except ValueError:
        return TEXT
