"""Keeps the results of tools within `PAGE_BYTES`, and always says what is left out."""

from collections.abc import Iterable
from typing import Any

from mesh.local.values.json_values import json_bytes

PAGE_BYTES = 32 * 1024
"""The JSON of one result. Hosts cut off what is much longer."""
ROOM_BYTES = PAGE_BYTES - 8 * 1024
"""What values and rows may take of a page. The rest is for keys, tickets and advice."""
ROW_BYTES = 4 * 1024
"""The largest value that a list shows in one of its rows."""


def size_of(value: Any) -> int:
    """Return the bytes of a value's JSON."""
    return len(json_bytes(value))


def abridged(row: dict[str, Any], *fields: str, limit: int = ROW_BYTES) -> dict[str, Any]:
    """Return a row without those of these fields that are large. ``omitted`` has their sizes."""
    omitted = {name: size for name in fields if (size := size_of(row.get(name))) > limit}
    kept = {name: value for name, value in row.items() if name not in omitted}
    return kept | {"omitted": omitted} if omitted else kept


def fitting(rows: Iterable[dict[str, Any]], room: int = ROOM_BYTES) -> list[dict[str, Any]]:
    """Return as many of the first rows as fit, but at least one."""
    page: list[dict[str, Any]] = []
    for row in rows:
        room -= size_of(row) + 1
        if room < 0 and page:
            break
        page.append(row)
    return page


def excerpt(name: str, value: Any, offset: int = 0, room: int = ROOM_BYTES) -> dict[str, Any]:
    """Return ``{name: value}``, or else a part of the value's JSON and where the next begins."""
    if not offset and size_of(value) <= room:
        return {name: value}
    text = json_bytes(value).decode()
    if offset >= len(text):
        raise ValueError(f"offset must be below {len(text)}, which is the length of the {name}")
    part = text[offset : offset + room]
    while (size := size_of(part)) > room:
        part = part[: len(part) * room // size - 1]
    end = offset + len(part)
    return {f"{name}_json_part": part, "next_offset": end if end < len(text) else None}
