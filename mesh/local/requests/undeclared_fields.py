"""Restores the fields of an entry that a type has hidden from the program that writes it again.

Three plain values take part: the *stored* one, what the type has *shown* of it, and the *written*
one. Write-backs, typed views and `board.update` all restore fields in this way.
"""

from typing import Any

import msgspec
from msgspec.structs import replace

from mesh.local.errors import Refused
from mesh.local.ipc.value_encoding import SHARED, made_plain
from mesh.local.requests.board_requests import Entry, checked, typed
from mesh.local.values import kept_types


def with_undeclared(written: Any, entry: Entry, kind: type, is_view: bool) -> Any:
    """Return a plain value of a type with the entry's fields that this type does not declare.

    The entry is marked. Return None if there are none, or if the entry is not of that type.

    Raises:
        Refused: BadValue, if items of a list would lose such fields.
    """
    shown = shown_by(kind, entry, is_view)
    return restored(written, shown, entry.value) if hides(shown, entry.value) else None


def shown_by(kind: type, entry: Entry, is_view: bool = False) -> Any:
    """Return the part of a marked entry that a type declares, or None if it does not fit."""
    try:
        given: Any = typed(replace(entry, value=kept_types.given(entry.value)), kind)
        return made_plain(checked(given, kind) if is_view else given, SHARED)
    except (msgspec.ValidationError, TypeError):
        return None


def has_all(written: dict[str, Any], shown: Any, stored: Any) -> bool:
    """Return whether a dict has all the fields that the handler got from the entry."""
    if not (isinstance(shown, dict) and isinstance(stored, dict)):
        return False
    return all(name in written for name in shown if stored.get(name) is not None)


def restored(written: Any, shown: Any, stored: Any) -> Any:
    """Return a value that was made from `shown`, with the fields that only `stored` has."""
    if all(isinstance(each, dict) for each in (written, shown, stored)):
        own = {
            name: restored(it, shown.get(name), stored.get(name)) for name, it in written.items()
        }
        hidden = {name: it for name, it in stored.items() if name not in shown and name not in own}
        return own | hidden if has_all(written, shown, stored) else own
    if not all(isinstance(each, list) for each in (written, shown, stored)):
        return written
    if len(shown) == len(stored) and written[: len(shown)] == shown:
        kept = list(map(restored, shown, shown, stored))
        if kept != shown and not agree(shown, stored):
            kept = stored  # The type has converted them, and may have changed their order too.
        return [*kept, *written[len(shown) :]]
    return _matched(written, shown, stored) if written and hides(shown, stored) else written


def _matched(written: list[Any], shown: list[Any], stored: list[Any]) -> list[Any]:
    """Return a changed list, in which each unchanged item has its hidden fields.

    Items have no identity, so a new item beside a missing one may be that one or another.
    """
    left = list(zip(shown, stored, strict=True)) if agree(shown, stored) else None
    pairs, whole, new = list(left or ()), [], []
    for item in written:
        pair = next((each for each in left or () if each[0] == item), None)
        if left is None or pair is None:
            new.append(item)
        else:
            left.remove(pair)
        whole.append(item if pair is None else restored(item, *pair))
    # Of items that look the same, nothing tells which one was removed.
    is_ambiguous = any(
        seen in written and any(it == seen and other != was for it, other in pairs)
        for seen, was in left or ()
    )
    missing = stored if left is None else [was for seen, was in left if hides(seen, was)]
    if is_ambiguous or any(hides(item, was) for item in new for was in missing):
        raise Refused(
            "BadValue",
            "nothing was written, because a list has changed whose items have fields that their "
            "type does not declare, and nothing tells which item they belong to: declare those "
            "fields, or take the entry as a dict",
        )
    return whole


def hides(shown: Any, stored: Any) -> bool:
    """Return whether a stored value has a field, at any depth, that the other one lacks."""
    if isinstance(shown, dict) and isinstance(stored, dict):
        return any(name not in shown or hides(shown[name], it) for name, it in stored.items())
    if not (isinstance(shown, list) and isinstance(stored, list) and shown):
        return False
    if agree(shown, stored):
        return any(map(hides, shown, stored))
    # The type has converted the items, and may have changed their order too.
    return any(all(hides(each, it) for each in shown) for it in stored)


def agree(shown: Any, stored: Any) -> bool:
    """Return whether two values are equal in all the fields that both have."""
    if isinstance(shown, dict) and isinstance(stored, dict):
        return all(agree(it, stored[name]) for name, it in shown.items() if name in stored)
    if isinstance(shown, list) and isinstance(stored, list):
        return len(shown) == len(stored) and all(map(agree, shown, stored))
    return bool(shown == stored)
