"""Gives a write-back the fields of its entry that the handler's type has hidden from it."""

from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from mesh.agent.signatures.signature import InvalidInput
from mesh.local.ipc.codec import encode_value
from mesh.local.ipc.value_encoding import SHARED, decode_value, made_plain

ReadInput = Callable[[msgspec.Raw], dict[str, Any]]
"""Converts a task's inputs to its handler's types."""


class HiddenFields:
    """Compares the stored value of a reaction's entry with what its handler's type shows of it."""

    def __init__(self, inputs: msgspec.Raw, read_input: ReadInput) -> None:
        self._inputs = inputs
        self._read_input = read_input
        self._reread: dict[str, Any] = {}

    def note_read(self, value: Any) -> None:
        """The handler has read the whole entry, so a dict that it writes means what it says."""
        self._reread = {"value": value}

    def added_to(self, written: Any, record: type | None, warn: Callable[[str], None]) -> Any:
        """Return a plain value with the hidden fields, or None if it is not made from the entry.

        A value that is not of the handler's own class may be meant to remove them, so that warns.
        """
        if not isinstance(written, dict | list) or (self._reread and record is None):
            return None
        inputs = decode_value(self._inputs) | self._reread
        try:
            # The handler may have changed its own copy.
            given = self._read_input(encode_value(inputs)).get("value")
            shown = made_plain(given, SHARED)
        except (InvalidInput, TypeError):
            return None
        stored = inputs.get("value")
        if isinstance(written, dict) and not _has_all(written, shown, stored):
            return None
        whole = _restored(written, shown, stored)
        if record is not type(given) and (name := next(_added(whole, written), None)) is not None:
            warn(
                f"a write-back keeps the fields that the type of `value` does not declare, such as "
                f"{name!r}: to remove them, use ctx.board.write(Edits().delete(key).put(key, new))"
            )
        return whole


def _added(whole: Any, written: Any) -> Iterator[Any]:
    """Yield the names of the fields that were restored, at any depth."""
    if isinstance(whole, dict) and isinstance(written, dict):
        for name, each in whole.items():
            yield from _added(each, written[name]) if name in written else (name,)
    elif isinstance(whole, list) and isinstance(written, list):
        for pair in zip(whole, written, strict=True):
            yield from _added(*pair)


def _has_all(written: dict[str, Any], shown: Any, stored: Any) -> bool:
    """Return whether a dict has all the fields that the handler got from the entry."""
    if not (isinstance(shown, dict) and isinstance(stored, dict)):
        return False
    return all(name in written for name in shown if stored.get(name) is not None)


def _restored(written: Any, shown: Any, stored: Any) -> Any:
    if all(isinstance(each, dict) for each in (written, shown, stored)):
        own = {
            name: _restored(it, shown.get(name), stored.get(name)) for name, it in written.items()
        }
        hidden = {name: it for name, it in stored.items() if name not in shown and name not in own}
        return own | hidden if _has_all(written, shown, stored) else own
    are_lists = all(isinstance(each, list) for each in (written, shown, stored))
    # Items have no identity. After any change but an append, one could be taken for another.
    if not are_lists or len(shown) != len(stored) or written[: len(shown)] != shown:
        return written
    kept = list(map(_restored, shown, shown, stored))
    if kept != shown and not _agree(shown, stored):
        kept = stored  # The type has converted them, and may have changed their order too.
    return [*kept, *written[len(shown) :]]


def _agree(shown: Any, stored: Any) -> bool:
    """Return whether two values are equal in all the fields that both have."""
    if isinstance(shown, dict) and isinstance(stored, dict):
        return all(_agree(it, stored[name]) for name, it in shown.items() if name in stored)
    if isinstance(shown, list) and isinstance(stored, list):
        return len(shown) == len(stored) and all(map(_agree, shown, stored))
    return bool(shown == stored)
