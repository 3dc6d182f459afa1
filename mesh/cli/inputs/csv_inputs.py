"""Tables as inputs: each row of a CSV file is one, and its header names them.

Cells are text. A skill's schema says which become numbers, truth values, dates, lists or
objects; what spreadsheets write of them is read where it has one meaning, and refused with its
line and column where it has several.
"""

import csv
import difflib
import re
from collections.abc import Callable, Iterator
from datetime import date, datetime, time, timedelta
from decimal import Decimal, InvalidOperation
from typing import Any

import msgspec

from mesh.local.parsing.texts import parse_json

SEPARATORS = {",": "a comma", ";": "a semicolon", "\t": "a tab", "|": "a bar"}
ALIKE = 0.75
"""From how alike on a column may be a misspelt input."""
DEPTH_LIMIT = 20
"""References that are followed for the type of one input."""
EXACT_LIMIT = 2**53
"""From here on, a float cannot hold every whole number."""
SHORTENED_LEAST = 10**11
"""From here on, spreadsheets write a number with an exponent, and drop its last digits."""
_SPACES = "[ \u00a0\u202f'\u2019]"
"""What stands between the thousands of a number, commas and points aside."""
_SPACED = re.compile(rf"([+-]?[0-9]{{1,3}})((?:{_SPACES}[0-9]{{3}})+)([.,][0-9]+)?")
_WHOLE = re.compile(r"[+-]?[0-9]{1,4000}")
_PADDED = re.compile(r"[+-]?[0-9]+(?:\.0*)?")
_FRACTION = re.compile(r"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")
_GROUPED = re.compile(r"[+-]?[1-9][0-9]{0,2}(?:([.,])[0-9]{3})(?:\1[0-9]{3})*")
TOTALS_LIMIT = 5
"""How many rows of totals are named."""
_TOTAL = re.compile(
    r"\b(?:(?:grand[ -]?|sub-?)?totals?|sum|totale|totaal|totalt|total g[eé]n[eé]ral|somme|suma"
    r"|soma|summa|razem|(?:gesamt|zwischen)?summe|gesamt(?:ergebnis)?|итого|всего|[合总總小][计計])\b"
)
"""What spreadsheets and people call a row of totals."""
_TRUTHS = {"true": True, "yes": True, "1": True, "false": False, "no": False, "0": False}
_FORMATS: dict[str, tuple[Any, str]] = {
    "date": (date, "2024-12-31"),
    "date-time": (datetime, "2024-12-31T18:00:00Z"),
    "time": (time, "18:00:00"),
    "duration": (timedelta, "PT90S"),
}


class Columns:
    """What a skill takes, as far as a table must know it.

    Attributes:
        known: the inputs that the skill describes, with their schemas.
        left_out: columns of the table that was read last which the skill does not take.
    """

    def __init__(
        self,
        schema: dict[str, Any] | None,
        decimal: str = "",
        warn: Callable[[str], None] = lambda _: None,
    ) -> None:
        """Takes the inputs' JSON Schema, the mark before a fraction, and who gets warnings."""
        self._warn = warn
        self._totals: set[int] = set()
        self._schema = schema or {}
        self._decimal = decimal
        self.known: dict[str, Any] = self._schema.get("properties", {})
        self._required = self._schema.get("required", ())
        others = self._schema.get("additionalProperties", True)
        self._others = None if others is False else others
        self._kinds: dict[str, tuple[set[str], str]] = {}
        self.left_out: list[str] = []

    def named(self, cell: str) -> str:
        """Returns the name of the input that a header's cell refers to, or "" if none."""
        name = cell.strip()
        if name in self.known:
            return name
        alike = [each for each in self.known if _plain(each) == _plain(name)]
        if len(alike) == 1:
            return alike[0]
        return "" if self._others is None else name

    def knows(self, cell: str) -> bool:
        """Returns whether a cell of the header means an input that the skill describes."""
        return self.named(cell) in self.known

    def check(self, names: list[str], others: list[str]) -> None:
        """Refuses a header without what the skill needs, or with what may be misspelt.

        Raises:
            ValueError: says which.
        """
        takes = f"the skill takes {', '.join(self.known) or 'nothing'}"
        missing = [name for name in self._required if name not in names]
        if missing or not names:
            lacks = f"no column {missing[0]!r}" if missing else "no column that matches an input"
            raise ValueError(
                f"there is {lacks}: the first line of a table must name the inputs, and {takes}"
            )
        absent = [name for name in self.known if name not in names]
        for other in others:
            if near := difflib.get_close_matches(_plain(other), absent, 1, ALIKE):
                raise ValueError(f"is the column {other.strip()!r} meant to be {near[0]!r}?")

    def notice(self, line: int, cells: list[str]) -> None:
        """Warns of a row that seems to add up the others, once, however often a table is read."""
        if line in self._totals or len(self._totals) > TOTALS_LIMIT:
            return
        if label := _total_in(cells):
            self._totals.add(line)
            if len(self._totals) > TOTALS_LIMIT:
                self._warn(f"mesh: warning: so does line {line}, and later ones are not named")
            else:
                self._warn(
                    f"mesh: warning: line {line} looks like a row of totals ({label[:40]!r}), but "
                    "is read like any other. If it is one, delete it, and what it has left behind"
                )

    def value(self, name: str, cell: str, separator: str) -> Any:
        """Converts a cell to a value, or to `msgspec.UNSET` if it is empty and has a default.

        Raises:
            ValueError: it is not what the skill takes, or may mean several things.
        """
        kinds, form = self._kinds_of(name)
        if not cell.strip():
            return self._empty(name, cell, kinds)
        if form in _FORMATS:
            kind, example = _FORMATS[form]
            try:
                msgspec.convert(cell.strip(), kind)
            except msgspec.ValidationError:
                raise ValueError(f"{cell!r} is not a valid {form}: write {example}") from None
            return cell.strip()
        if "string" in kinds or not kinds:
            return cell
        if kinds & {"integer", "number"}:
            return self._number(cell, separator, kinds)
        if "boolean" in kinds:
            if cell.strip().lower() in _TRUTHS:
                return _TRUTHS[cell.strip().lower()]
            raise ValueError(f"{cell!r} is neither true nor false: write one of them")
        return parse_json(cell)

    def _empty(self, name: str, cell: str, kinds: set[str]) -> Any:
        if name not in self._required and name in self.known:
            return msgspec.UNSET
        if "null" in kinds:
            return None
        if name not in self.known:
            return cell
        raise ValueError("the cell is empty, and the skill has no default for it")

    def _number(self, cell: str, separator: str, kinds: set[str]) -> int | float:
        text = cell.strip().replace("\u2212", "-")
        if spaced := _SPACED.fullmatch(text):
            text = spaced[1] + re.sub(_SPACES, "", spaced[2]) + (spaced[3] or "")
        if _WHOLE.fullmatch(text):
            return int(text)
        number = _FRACTION.fullmatch(self._with_point(cell, text, separator))
        if number is None:
            raise ValueError(f"{cell!r} is not a number")
        found = float(number[0])
        if found in (float("inf"), float("-inf")):
            raise ValueError(f"{cell!r} is too large to store as a number")
        is_long_whole = abs(found) >= EXACT_LIMIT and _PADDED.fullmatch(number[0])
        if "number" in kinds and not (is_long_whole and "integer" in kinds):
            return found
        return _whole_number(cell, number[0])

    def _with_point(self, cell: str, text: str, separator: str) -> str:
        """Rewrites a number without thousands separators, and with a decimal point."""
        marks = [mark for mark in text if mark in ".,"]
        if not marks:
            return text
        decimal = self._decimal
        if len(set(marks)) == 2:
            decimal = decimal or marks[-1]  # the last one is the other's
        elif len(marks) > 1:
            decimal = decimal or ("," if marks[0] == "." else ".")
        elif not decimal and _GROUPED.fullmatch(text) and (marks[0], separator) != (".", ","):
            whole, part = text.split(marks[0])
            raise ValueError(
                f"{cell!r} may be {whole}{part} or {whole}.{part}: say which with --decimal . or "
                "--decimal ,"
            )
        else:
            decimal = decimal or marks[0]
        whole, _, fraction = text.partition(decimal)
        groups = "," if decimal == "." else "."
        if groups in whole:
            if not _GROUPED.fullmatch(whole):
                raise ValueError(f"{cell!r} is not a number")
            whole = whole.replace(groups, "")
        return f"{whole}.{fraction}" if decimal in text else whole

    def _kinds_of(self, name: str) -> tuple[set[str], str]:
        found = self._kinds.get(name)
        if found is None:
            forms: list[str] = []
            kinds = self._types(self.known.get(name, self._others), forms, 0)
            is_one = len(set(forms)) == 1 and kinds <= {"string", "null"}
            found = self._kinds[name] = (kinds, forms[0] if is_one else "")
        return found

    def _types(self, schema: Any, forms: list[str], depth: int) -> set[str]:
        """Returns the JSON types that a schema allows, or none if it allows all."""
        if not isinstance(schema, dict) or depth > DEPTH_LIMIT:
            return set()
        if reference := schema.get("$ref", ""):
            own = self._schema.get("$defs", {}).get(str(reference).rpartition("/")[2])
            return self._types(own, forms, depth + 1)
        if "enum" in schema or "const" in schema:
            values = schema.get("enum", [schema.get("const")])
            return {_TYPES.get(type(value), "object") for value in values}
        for either in ("anyOf", "oneOf"):
            if either in schema:
                branches = [self._types(each, forms, depth + 1) for each in schema[either]]
                return set().union(*branches) if all(branches) else set()
        kinds = schema.get("type", [])
        found = {kinds} if isinstance(kinds, str) else set(kinds)
        if "string" in found:
            forms.append(schema.get("format", ""))
        return found


def _total_in(cells: list[str]) -> str:
    """Returns the first words of a row if they name a total, or else "".

    Beside other words, as in "North Total", that needs an empty cell, since it may be a title.
    """
    label = next((cell.strip() for cell in cells if any(map(str.isalpha, cell))), "")
    if not (found := _TOTAL.search(words := label.casefold())):
        return ""
    before, after = words[: found.start()], words[found.end() :].partition("(")[0]
    sides = sum(any(map(str.isalpha, side)) for side in (before, after))
    return label if not sides or (sides == 1 and not all(map(str.strip, cells))) else ""


def _whole_number(cell: str, text: str) -> int:
    """Returns the exact value of a whole number that is written with a point or an exponent."""
    try:
        exact = Decimal(text)
    except InvalidOperation:
        raise ValueError(f"{cell!r} has an exponent that is out of range") from None
    if exact != exact.to_integral_value():
        raise ValueError(f"{cell!r} is not a whole number")
    if abs(exact) >= SHORTENED_LEAST and int(exact.as_tuple().exponent) > 0:
        raise ValueError(
            f"{cell!r} may be a longer number that has lost its last digits: write all digits. In "
            "a spreadsheet, format the column as text before you enter or import them"
        )
    return int(exact)


_TYPES = {
    str: "string", bool: "boolean", int: "integer", float: "number", type(None): "null",
    list: "array",
}  # fmt: skip


class BadRow(ValueError):
    """A row that cannot be read; `line` is where."""

    def __init__(self, line: int, what: str) -> None:
        super().__init__(what)
        self.line = line


def rows(
    first: str, number: int, lines: Iterator[str], columns: Columns, cell_limit: int
) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yields the inputs of a table's rows, each with its line, and skips empty rows.

    Args:
        first: the line with the header, or one that says what separates cells (``sep=;``).
        number: which line of the file that is.
        lines: those that follow.
        columns: what the skill takes.
        cell_limit: characters of the longest cell.

    Raises:
        BadRow: a line that cannot be read, and why.
    """
    csv.field_size_limit(cell_limit)
    if said := re.fullmatch(r'"?sep=(.)"?\s*', first):
        separator, number = said[1], number + 1
        first = next(lines, "")
    else:
        separator = _separator(first, number, columns)
    # Where people write `name, city` the blanks are no part of the cells.
    is_spaced = all(cell[:1] == " " for cell in first.rstrip().split(separator)[1:])
    reader = csv.reader(
        _joined(first, lines), delimiter=separator, strict=True, skipinitialspace=is_spaced
    )
    names: list[str] = []
    line = number
    while True:
        try:
            cells = next(reader, None)
        except csv.Error as error:
            told = "a quotation mark is not closed" if "end of data" in str(error) else str(error)
            raise BadRow(line, told) from None
        if cells is None:
            return
        if not names:
            names = _header(cells, line, columns)
        elif any(cell.strip() for cell in cells):
            columns.notice(line, cells[: len(names)])
            yield line, _row(names, cells, line, columns, separator)
        line = number + reader.line_num


def _joined(first: str, lines: Iterator[str]) -> Iterator[str]:
    yield first
    yield from lines


def _separator(first: str, number: int, columns: Columns) -> str:
    found = {each: next(csv.reader([first], delimiter=each), []) for each in SEPARATORS}
    used = [each for each, cells in found.items() if len(cells) > 1]
    if len(used) > 1:
        fit = [
            each
            for each in used
            if all(columns.knows(cell) for cell in found[each] if cell.strip())
        ]
        if len(fit) != 1:
            ways = " or ".join(SEPARATORS[each] for each in used)
            raise BadRow(
                number,
                f"the separator is ambiguous, and could be {ways}: name it in a line before the "
                "header, such as `sep=;`",
            )
        return fit[0]
    return used[0] if used else ","


def _header(cells: list[str], line: int, columns: Columns) -> list[str]:
    """Returns the input for each column, or "" for a column that the skill does not take."""
    while cells and not cells[-1].strip():
        cells.pop()
    names: list[str] = []
    for place, cell in enumerate(cells, 1):
        # pandas and R write the index of the rows first, in columns without a name.
        if not cell.strip() and any(names):
            raise BadRow(line, f"column {place} has no name; the header names the inputs")
        name = cell.strip() and columns.named(cell)
        if name and name in names:
            raise BadRow(line, f"there are two columns {name!r}")
        names.append(name)
    others = [
        cell.strip() or f"{at + 1} (unnamed)" for at, cell in enumerate(cells) if not names[at]
    ]
    try:
        columns.check([name for name in names if name], others)
    except ValueError as error:
        raise BadRow(line, str(error)) from None
    columns.left_out = others
    return names


def _row(
    names: list[str], cells: list[str], line: int, columns: Columns, separator: str
) -> dict[str, Any]:
    if len(cells) < len(names) or any(cell.strip() for cell in cells[len(names) :]):
        mark = SEPARATORS.get(separator, separator)
        why = f": a text with {mark} in it needs quotation marks" if len(cells) > len(names) else ""
        if why and len(names) == 1:
            why += ". If the first line is a title, delete all that is above the header"
        raise BadRow(line, f"{len(cells)} cells, and the header has {len(names)}{why}")
    row: dict[str, Any] = {}
    for name, cell in zip(names, cells, strict=False):
        if not name:
            continue
        try:
            value = columns.value(name, cell, separator)
        except ValueError as error:
            raise BadRow(line, f"column {name}: {error}") from None
        if value is not msgspec.UNSET:
            row[name] = value
    return row


def _plain(name: str) -> str:
    return re.sub(r"[\s_-]+", "_", name.strip().casefold())
