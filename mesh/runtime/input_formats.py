"""Checks the dates, UUIDs and similar texts in inputs as the worker that gets them would.

To JSON Schema a format is only a note, so a peer accepts any text as a date, and the task fails
when its worker converts it. `mesh map` and the web UI's forms must know that before they submit.
"""

import json
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import UUID

import msgspec

from mesh.core.schemas import Check, compile_schema
from mesh.local.values.conversion import convert

_KINDS: dict[str, Any] = {
    "date": date, "date-time": datetime, "time": time, "partial-time": time,
    "duration": timedelta, "uuid": UUID, "decimal": Decimal, "base64": bytes,
}  # fmt: skip
_IN_MODELS: dict[str, Callable[[str], object]] = {
    "date": datetime.fromisoformat, "date-time": datetime.fromisoformat,
    "time": time.fromisoformat, "uuid": UUID,
}  # fmt: skip
"""What reads the further spellings that pydantic accepts. Other formats are left to pydantic."""
_LAX = "ISO "
"""Begins the name of a format in a pydantic model."""


def check_with_formats(schema: dict[str, Any]) -> Check:
    """Compile a schema whose formats count.

    Raises:
        ValueError: it is no JSON Schema, or too large to check.
    """
    formats = {name: partial(_converts, kind) for name, kind in _KINDS.items()}
    formats |= {_LAX + name: partial(_fits_model, name) for name in _IN_MODELS}
    return compile_schema(json.dumps(_with_known_formats(schema)).encode(), formats)


def _converts(kind: Any, text: str) -> bool:
    try:
        convert(text, kind)
    except msgspec.ValidationError:
        return False
    return True


def _fits_model(name: str, text: str) -> bool:
    try:
        _IN_MODELS[name](text)
    except ValueError:
        is_timestamp = name.startswith("date") and text.lstrip("-").replace(".", "", 1).isdigit()
        return is_timestamp or _converts(_KINDS[name], text)
    return True


def _with_known_formats(schema: Any, is_in_model: bool = False) -> Any:
    """A schema without the formats that no worker checks, such as "email"."""
    if isinstance(schema, list):
        return [_with_known_formats(each, is_in_model) for each in schema]
    if not isinstance(schema, dict):
        return schema
    known: dict[str, Any] = {}
    for keyword, inner in schema.items():
        if keyword in ("enum", "const"):
            known[keyword] = inner
        elif keyword == "properties" and isinstance(inner, dict):
            # Pydantic gives each field a title, and msgspec does not.
            known[keyword] = {
                name: _with_known_formats(each, isinstance(each, dict) and "title" in each)
                for name, each in inner.items()
            }
        elif keyword not in ("format", "contentEncoding") or not isinstance(inner, str):
            known[keyword] = _with_known_formats(inner, is_in_model)
        elif inner in (_IN_MODELS if is_in_model else _KINDS):
            known["format"] = _LAX + inner if is_in_model else inner
    return known
