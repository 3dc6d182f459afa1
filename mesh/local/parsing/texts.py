"""Reads the text, JSON and TOML that users save or type, in the same way for all callers.

A text is in UTF-8, unless its first bytes show UTF-16 or UTF-32. The standard library detects
which, and no other encoding is tried. JSON that parsers would read differently is refused: a key
that occurs twice in one object, and NaN or infinite numbers. Every refusal is a ValueError of one
line, which says where, why, and what to write instead.
"""

import ast
import codecs
import io
import json
import re
import unicodedata
import warnings
from collections import Counter
from collections.abc import Generator
from typing import Any, BinaryIO, cast

from mesh.definitions.limits import LOCAL_MESSAGE_LIMIT
from mesh.definitions.quantities import size_text

TEXT_LIMIT = LOCAL_MESSAGE_LIMIT
"""The most bytes of one input text. A longer one would not fit into a message."""
SHOWN = 60
"""The most characters of a text that an error message quotes."""
LITERAL_LIMIT = 10_000
"""The most characters of a text that is parsed as a Python literal, in order to suggest its
JSON."""
_INVALID, _MARK_INVALID = "\udcff", "mesh.mark-invalid"
"""A character that no valid text has, and the error handler that puts it for invalid bytes."""
codecs.register_error(_MARK_INVALID, lambda error: (_INVALID, cast(UnicodeDecodeError, error).end))
_LINE_END = re.compile(r"\r\n?|\n")
_CURLY = "“”„‟«»‘’‚‛"  # noqa: RUF001  # they are what this is about
_DECIMAL_COMMA = re.compile(r"\s*([+-]?[0-9]+),([0-9]+)\s*")
_LONG_NUMBER = re.compile(r"[0-9_]{4301}")
_DEEP = re.compile(r"(?:[\[{]\s*){129}")
"""Matches more levels of nesting than a value may have."""
_UNSEEN = re.compile(
    r"[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\xa0\xad\u034f\u061c\u115f\u1160\u17b4\u17b5\u180b-\u180f"
    r"\u2000-\u200f\u2028-\u202f\u205f-\u206f\u2800\u3164\ufe00-\ufe0f\ufeff\uffa0\ufff0-\ufffb"
    r"\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U000e0000-\U000e0fff]|\r(?!\n|\Z)"
)
"""Matches control characters, Unicode's default-ignorable ones, and what looks like a space."""


class NotText(ValueError):
    """A line has invalid bytes. The message quotes nothing, because a file may hold secrets."""

    def __init__(self, line: int, encoding: str) -> None:
        name = encoding.removesuffix("-sig").removesuffix("-le").removesuffix("-be").upper()
        super().__init__(f"line {line} is not valid {name}: save the file as UTF-8")


def read_at_most(file: BinaryIO, limit: int = TEXT_LIMIT) -> bytes:
    """Return the whole contents of a file, provided that it has at most `limit` bytes.

    Raises:
        ValueError: The file is longer.
    """
    data = file.read(limit + 1)
    if len(data) > limit:
        raise ValueError(f"it is larger than the limit of {size_text(limit)}")
    return data


def text_of(data: bytes) -> str:
    """Decode the bytes of a text file, and drop its byte-order mark.

    Raises:
        NotText: The bytes are not valid in the detected encoding.
    """
    try:
        return data.decode(json.detect_encoding(data))
    except UnicodeDecodeError as error:
        before = error.object[: error.start].decode(error.encoding)
        raise NotText(len(_LINE_END.findall(before)) + 1, error.encoding) from None


def lines_of(file: io.BufferedReader, size: int) -> Generator[tuple[int, str], None, None]:
    """Decode a pipe or file of any length like `text_of`, into numbered lines. It stays open.

    A line of more than `size` characters comes in pieces, which have the same number.

    Raises:
        NotText: at the first line that is not valid, after all lines before it.
    """
    text = io.TextIOWrapper(file, json.detect_encoding(file.peek(4)[:4]), _MARK_INVALID)
    number = 1
    try:
        while piece := text.readline(size):
            if _INVALID in piece:
                raise NotText(number, text.encoding)
            yield number, piece
            number += piece.endswith("\n")
    finally:
        text.detach()


def parse_json(text: str, other: json.JSONDecoder | None = None) -> Any:
    """Parse a JSON value with `decoder`, or with the decoder `other` if that is given.

    Raises:
        ValueError: The text is not JSON, has a duplicate key or a number that is not finite, or is
            nested too deeply.
    """
    try:
        return (other or decoder).decode(text)
    except json.JSONDecodeError as error:
        line = f"line {error.lineno}: " if "\n" in text.strip() else ""
        raise ValueError(line + cause(text, error)) from None
    except (ValueError, RecursionError) as error:
        raise ValueError(_beyond(text, error)) from None


def parse_toml(data: bytes) -> dict[str, Any]:
    """Parse the bytes of a TOML file.

    Raises:
        ValueError: They are not valid TOML.
    """
    import tomllib

    text = text_of(data)
    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        raise ValueError(_beyond(text, error)) from None


def cause(text: str, error: json.JSONDecodeError) -> str:
    """Explain why a text is not JSON, by naming the common mistake and what to write instead."""
    if error.msg.startswith("Illegal trailing comma"):
        # Since Python 3.13, the error points at the comma instead of the bracket.
        bracket = len(text) - len(text[error.pos + 1 :].lstrip())
        error = json.JSONDecodeError(error.msg, text, bracket)
    rest = text[error.pos :].lstrip()
    if not text.strip():
        return "it is empty"
    if rest[:1] and rest[0] in _CURLY:
        return f'{rest[0]} is not a JSON quotation mark: write "'
    if found := _DECIMAL_COMMA.fullmatch(text):
        whole, part = found.groups()
        other = f"{whole}{part} without it" if len(part) == 3 else f"[{whole},{part}] for a list"
        return f"a number with a comma: write {whole}.{part}, or {other}"
    if instead := _in_json(text):
        return f"write {instead}"
    if rest[:1] in ("}", "]") and text[: error.pos].rstrip().endswith(","):
        return f"a comma before {rest[0]} at column {error.colno}"
    if error.msg.startswith("Expecting property name") and rest[:1].isidentifier():
        name = shortened(re.split(r"[:,}]", rest)[0])
        return (
            f'no quotes around {name}: write {{"name": …}}; a shell removes them unless the whole '
            "value is in single quotes"
        )
    if text.strip()[0] not in '{["':
        return f"{shortened(text.strip().splitlines()[0])!r} is a text without quotes"
    if error.msg.startswith("Invalid control character"):
        if not rest:
            return f"it is cut off within a text, at column {error.colno}"
        escape = json.dumps(text[error.pos])[1:-1]
        return f"a text holds a control character at column {error.colno}: write {escape}"
    if _DEEP.search(text, 0, error.pos):  # Newer Pythons parse on, where 3.11 runs out of stack.
        return "nested too deep"
    what = error.msg.removesuffix(" at").removesuffix(" starting")
    return f"{what} at column {error.colno}"


def _in_json(text: str) -> str:
    """Return the JSON for a Python literal, or "" for other text or if the JSON is long."""
    if len(text) > LITERAL_LIMIT:
        return ""
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", SyntaxWarning)
            value = ast.literal_eval(text.strip())
        found = json.dumps(value, ensure_ascii=False, allow_nan=False)
    except (ValueError, TypeError, SyntaxError, RecursionError, MemoryError):
        return ""
    return found if len(found) <= SHOWN else ""


def _beyond(text: str, error: Exception) -> str:
    """Describe a parser's error that has no position, and add its line if that can be found."""
    if isinstance(error, RecursionError):
        return _located(text, _DEEP) + "nested too deep"
    if str(error).startswith("Exceeds the limit"):
        return _located(text, _LONG_NUMBER) + "a whole number of more than 4300 digits"
    return str(error)


def _located(text: str, place: re.Pattern[str]) -> str:
    found = place.search(text) if "\n" in text.strip() else None
    return f"line {text.count(chr(10), 0, found.start()) + 1}: " if found else ""


def folded(text: str) -> str:
    """Normalise a text for comparisons that ignore case and the encoding of accents."""
    return text.lower() if text.isascii() else unicodedata.normalize("NFC", text.casefold())


def revealed(code: str) -> str:
    """Write the characters of some code that cannot be seen, or that reorder it, as <U+200B>."""
    return _UNSEEN.sub(lambda found: f"<U+{ord(found[0]):04X}>", code)


def shortened(text: str) -> str:
    """Shorten a text to `SHOWN` characters, for quoting it in an error message."""
    return text if len(text) <= SHOWN else f"{text[:SHOWN]}…"


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    made = dict(pairs)
    if len(made) < len(pairs):
        counts = Counter(key for key, _ in pairs)
        twice = next(key for key, count in counts.items() if count > 1)
        raise ValueError(f"the key {shortened(twice)!r} comes twice in one object")
    return made


def _float(text: str) -> float:
    number = float(text)
    if number in (float("inf"), float("-inf")):
        raise ValueError(f"{shortened(text)} is too large for a float: pass it as a string")
    return number


def _constant(word: str) -> None:
    raise ValueError(f'{word} is not a JSON number: write null, or "{word}" as a string')


decoder = json.JSONDecoder(object_pairs_hook=_object, parse_float=_float, parse_constant=_constant)
"""The JSON decoder that refuses what `parse_json` refuses, for callers that parse a text value by
value."""
