"""Checks values against JSON Schema, compiled once per schema.

Checks run on a peer's event loop, so none may take long. The work that a check can take is
therefore estimated and limited beforehand (`schema_work`). Errors are reported for a small part of
the value only, because the library builds an error for every invalid element before it returns the
first.
"""

import json
import math
import re
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property, reduce
from itertools import islice
from operator import getitem
from typing import Any, NoReturn

import jsonschema_rs

from mesh.core.schema_work import steps_of
from mesh.definitions.limits import CHECK_STEPS_LIMIT, ITEMS_LIMIT, SCHEMA_STEPS_LIMIT, TooMuchWork

Check = Callable[[object], str | None]
Formats = Mapping[str, Callable[[str], bool]]
SENSITIVE, MASK = b'"sensitive":true', "[sensitive]"
"""The keyword that marks a value as sensitive, and the text that replaces the values of such a
schema in error messages."""
FAULTS_SHOWN = 3
"""The most errors in one message. A misspelt name causes two: an unexpected field and a missing
one."""
EXPLAINED_STEPS = 2_000
"""The most steps of a value whose errors are listed, because building an error takes a thousand
times as long as a step."""
PATTERN_BYTES = 100_000
"""The most memory of a compiled pattern that counts as fast on texts of any length."""
PATTERN_TEXT_LIMIT = 64 * 1024
"""The most characters that are matched against a pattern larger than `PATTERN_BYTES`."""
SEARCHED = 1_000
"""The most lists and objects that are searched for a value's longest list."""
INFINITE, NO_NUMBER = 2**52 - 0.5, 2**52 - 1.5
"""The stand-ins for infinity and NaN, which JSON lacks. They are far beyond usual bounds, and are
not integers."""
_DECIMAL = re.compile(r"-?\d+(?:\.\d+)?(?:E[+-]\d+)?", re.ASCII)
_WORDS = {
    repr(-NO_NUMBER): "NaN", repr(NO_NUMBER): "NaN",
    repr(-INFINITE): "-Infinity", repr(INFINITE): "Infinity",
}  # fmt: skip


def compile_schema(schema: bytes, formats: Formats | None = None) -> Check:
    """Compile a schema to a function that returns None for a valid value, or else the errors.

    Args:
        schema: JSON text.
        formats: checks of texts, by the name of their format. Without them, formats are ignored.

    Raises:
        ValueError: `schema` is not a JSON Schema, or refers to something outside itself.
        TooMuchWork: checking even the smallest value would take too many steps.
    """
    try:
        parsed = json.loads(schema)
    except RecursionError:
        raise ValueError("the schema is nested too deeply") from None
    if parsed in (True, {}):
        return _anything
    steps = steps_of(parsed)
    if steps[0] > SCHEMA_STEPS_LIMIT:
        raise TooMuchWork(
            "the schema's references multiply, so that checking even the smallest value takes "
            f"more than {SCHEMA_STEPS_LIMIT:,} steps"
        )
    # What is wrong with a value that people shall not read is told without it.
    mask = MASK if SENSITIVE in schema.replace(b" ", b"") else None
    try:
        try:
            validator = _validator(parsed, mask, formats, jsonschema_rs.RegexOptions(PATTERN_BYTES))
            text_limit = 0
        except jsonschema_rs.ValidationError:
            validator = _validator(parsed, mask, formats, jsonschema_rs.RegexOptions())
            text_limit = PATTERN_TEXT_LIMIT
    except jsonschema_rs.ValidationError as error:
        raise ValueError(_fault(error)) from None
    return _Compiled((schema, formats), validator, steps, text_limit)


def _validator(
    parsed: Any, mask: str | None, formats: Formats | None, patterns: jsonschema_rs.RegexOptions
) -> jsonschema_rs.Validator:
    checked: dict[str, Any] = {"formats": formats, "validate_formats": True} if formats else {}
    return jsonschema_rs.validator_for(
        parsed, retriever=_retrieve_nothing, pattern_options=patterns, mask=mask, **checked
    )


class _Compiled:
    """A compiled schema that can be called to check a value. It is pickled as its source text."""

    def __init__(
        self,
        source: tuple[bytes, Formats | None],
        validator: jsonschema_rs.Validator,
        steps: list[int],
        text_limit: int,
    ) -> None:
        self._source = source
        self._validator = validator
        self._steps = steps
        self._text_limit = text_limit
        self._is_quick = not text_limit and max(steps) * ITEMS_LIMIT <= CHECK_STEPS_LIMIT

    def __call__(self, value: object) -> str | None:
        if not self._is_quick and self._work(value) > CHECK_STEPS_LIMIT:
            raise TooMuchWork(
                "checking it against its schema may take too long: use a smaller value, or a "
                "simpler schema"
            )
        if self._validator.is_valid(value):
            return None
        if _is_finite(value):
            return self._faults(value)
        # NaN is within no bound, be it a least or a greatest one.
        faults = self._faults(_finite(value, NO_NUMBER)) or self._faults(_finite(value, -NO_NUMBER))
        for number, word in _WORDS.items():
            faults = faults and faults.replace(number, word)
        return faults

    def _work(self, value: object) -> int:
        """The most steps that checking a value takes."""
        last, work, text = len(self._steps) - 1, 0, 0
        for depth, level in enumerate(_levels(value)):
            work += len(level) * self._steps[min(depth, last)]
            if self._text_limit:
                text += sum(len(each) for each in level if isinstance(each, str))
            if work > CHECK_STEPS_LIMIT or text > self._text_limit:
                return CHECK_STEPS_LIMIT + 1
        return work

    def _faults(self, value: object) -> str | None:
        small, begin, path = self._narrowed(value)
        if self._work(small) > EXPLAINED_STEPS:
            if self._validator.is_valid(value):
                return None
            return "the value does not match its schema, and is too large to show where"
        faults = islice(self._validator.iter_errors(small), FAULTS_SHOWN)
        return "; ".join(_fault(it, path, begin) + self._advice(it) for it in faults) or None

    def _advice(self, error: jsonschema_rs.ValidationError) -> str:
        """Return what to add to a fault that may come from a decimal being text to a schema."""
        kind, given = error.kind, error.instance
        if isinstance(kind, jsonschema_rs.ValidationErrorKind.AnyOf):
            inner = (each for branch in kind.context for each in branch)
            return next(filter(None, map(self._advice, inner)), "")
        if not isinstance(kind, jsonschema_rs.ValidationErrorKind.Type):
            return ""
        if "number" in kind.types and isinstance(given, str) and _DECIMAL.fullmatch(given):
            return " (a schema sees a Decimal as text, so give a float, or declare a decimal)"
        if type(given) in (int, float) and self._format_at(error.schema_path[:-1]) == "decimal":
            return ' (give a decimal as a Decimal, or as text such as "100")'
        return ""

    @cached_property
    def _parsed(self) -> Any:
        return json.loads(self._source[0])

    def _format_at(self, path: list[str | int]) -> object:
        try:
            return reduce(getitem, [*path, "format"], self._parsed)
        except (LookupError, TypeError):
            return None

    def _narrowed(self, value: object) -> tuple[object, int, list[Any]]:
        """Shorten the longest list of an invalid value, such that the value stays invalid.

        Return the smaller value, the index at which the remaining part began, and the list's path.
        """
        path, longest = _longest_list(value)
        begin = 0
        while len(longest) > 1 and self._work(value) > EXPLAINED_STEPS:
            half = len(longest) // 2
            for start, part in ((0, longest[:half]), (half, longest[half:])):
                smaller = _with(value, path, part)
                if not self._validator.is_valid(smaller):
                    value, longest, begin = smaller, part, begin + start
                    break
            else:
                break  # only all of it is wrong, and no part
        return value, begin, path

    def __reduce__(self) -> tuple[Callable[..., Check], tuple[bytes, Formats | None]]:
        return compile_schema, self._source


def _fault(
    error: jsonschema_rs.ValidationError, moved: list[Any] | None = None, by: int = 0
) -> str:
    """Format an error as one line, and add `by` to its index in the list at the path `moved`."""
    steps: list[Any] = list(error.instance_path)
    if by and moved is not None and steps[: len(moved)] == moved and len(steps) > len(moved):
        steps[len(moved)] += by
    path = ".".join(map(str, steps))
    return f"{path}: {error.message}" if path else str(error.message)


def _levels(value: object) -> Iterator[list[Any]]:
    """All parts of a value, by their depth."""
    level = [value]
    while level:
        yield level
        below: list[Any] = []
        for each in level:
            if isinstance(each, dict):
                below += each.values()
            elif isinstance(each, list):
                below += each
        level = below


def _longest_list(value: object) -> tuple[list[Any], list[Any]]:
    """The path of the longest list near the top of a value, and the list; an empty one for none."""
    found: tuple[list[Any], list[Any]] = [], []
    todo: deque[tuple[list[Any], Any]] = deque()
    if isinstance(value, dict | list):
        todo.append(([], value))
    for _ in range(SEARCHED):
        if not todo:
            break
        path, each = todo.popleft()
        if isinstance(each, list) and len(each) > len(found[1]):
            found = path, each
        parts = each.items() if isinstance(each, dict) else enumerate(each)
        todo += (
            ([*path, name], part)
            for name, part in islice(parts, SEARCHED)
            if isinstance(part, dict | list)
        )
    return found


def _with(value: Any, path: list[Any], part: list[Any]) -> Any:
    """A value with another list at a path."""
    if not path:
        return part
    copy = value.copy()
    copy[path[0]] = _with(value[path[0]], path[1:], part)
    return copy


def _is_finite(value: object) -> bool:
    """Return whether all numbers in a value are finite. The validator treats others as null."""
    try:
        json.dumps(value, allow_nan=False)
    except ValueError:
        return False
    return True


def _finite(value: object, no_number: float) -> object:
    """Return a value with stand-ins for NaN and infinity, which the validator can compare."""
    if isinstance(value, dict):
        return {key: _finite(each, no_number) for key, each in value.items()}
    if isinstance(value, list):
        return [_finite(each, no_number) for each in value]
    if isinstance(value, float) and not math.isfinite(value):
        return no_number if math.isnan(value) else math.copysign(INFINITE, value)
    return value


def _retrieve_nothing(uri: str) -> NoReturn:
    # A schema comes from another peer: it must not make this one read files or dial.
    raise ValueError(f"a schema may not refer to {uri}")


def _anything(value: object) -> str | None:
    return None
