"""Wraps the decimals in the result of a call by name, for runs without `Rule.TYPED_VALUES`.

Such a run's history has only a decimal's text, in which ``2 * price`` would be ``"19.9919.99"``. So
the peer sends the schema of a result that has decimals, and the run wraps those texts in a
`DecimalText`. Such a run may have compared one with a number, so its replay needs the same.
"""

import json
import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from functools import lru_cache
from typing import Any, NoReturn

from mesh.local.values.repairs import may_hold_zones, without_zones
from mesh.local.values.sensitive import Marks

SCHEMAS_REMEMBERED = 1024
_NUMBER = re.compile(r"[+-]?[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]{1,6})?")


class DecimalText(str):
    """The text of a decimal, which cannot be multiplied, ordered, or added to another one."""

    __slots__ = ()
    __hash__ = str.__hash__

    def _refuse(self, other: object) -> NoReturn:
        raise TypeError(
            "this value is the text of a Decimal, because its skill was called by name: convert it "
            "with Decimal(value), or pass the skill's function instead of its name"
        )

    __mul__ = __rmul__ = __lt__ = __le__ = __gt__ = __ge__ = _refuse

    def __add__(self, other: Any) -> str:
        """Appends an ordinary text, such as a currency."""
        if isinstance(other, DecimalText) or not isinstance(other, str):
            self._refuse(other)
        return str(self) + other

    def __eq__(self, other: object) -> bool:
        """Compares with a number as a number, because a text would never equal one."""
        return (Decimal(self) if isinstance(other, Decimal | int | float) else str(self)) == other

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        """Is pickled as an ordinary text, so that no stored data names this class."""
        return str, (str(self),)

    def __deepcopy__(self, memo: object) -> "DecimalText":
        """Returns itself, because it cannot change."""
        return self


def is_decimal(choices: Sequence[Any]) -> bool:
    """Return whether the alternatives of a JSON Schema describe a `Decimal`, or one or None."""
    stated = [each for each in choices if isinstance(each, dict) and each.get("type") != "null"]
    # Pydantic describes a Decimal as a number or a string.
    is_either = [each.get("type") for each in stated] == ["number", "string"]
    return is_either or any(each.get("format") == "decimal" for each in stated)


def _describes_decimal(schema: Mapping[str, Any]) -> bool:
    choices = schema.get("anyOf")
    return is_decimal(choices if isinstance(choices, list) else [schema])


@lru_cache(SCHEMAS_REMEMBERED)
def if_decimal(schema: bytes) -> str:
    """Return a schema's text if it describes a `Decimal` anywhere, and else ""."""
    parts: list[dict[str, Any]] = []

    def collect(part: dict[str, Any]) -> dict[str, Any]:
        parts.append(part)
        return part

    try:
        json.loads(text := schema.decode(), object_hook=collect)
    except (ValueError, RecursionError):
        return ""
    return text if any(map(_describes_decimal, parts)) else ""


class _Decimals(Marks):
    def _is_place(self, schema: Mapping[str, Any]) -> bool:
        return _describes_decimal(schema)


def read_by_name(schema: str, plain: Any) -> Any:
    """Return a result as plain data, with a `DecimalText` wherever its schema has a decimal."""
    plain = without_zones(plain, Any) if may_hold_zones(plain) else plain
    return _Decimals(schema).replaced(plain, _wrapped, plain)


def _wrapped(name: str, found: Any, is_usable: bool) -> Any:
    return DecimalText(found) if isinstance(found, str) and _NUMBER.fullmatch(found) else found
