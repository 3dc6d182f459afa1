"""Changes a blackboard entry that a person has opened, without losing what others wrote meanwhile.

An edit is sent like a reaction's write-back (`protocols.blackboard.values.write_backs`): it names
the version that was opened, the peer refuses it if the entry has another by then, and it loses to a
concurrent write that the peer has not heard of yet.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from mesh.definitions.typed_values import plain_value
from mesh.local.errors import Refused
from mesh.local.requests.board_requests import Edits, Entry, entry_of, full_prefix
from mesh.web import notation
from mesh.web.fields import Field, fields_of
from mesh.web.typed_edits import with_types_of
from mesh.web.wording import line, literal
from protocols.blackboard.keys import MAP, MULTIVALUE, PHEROMONE, WHOLE_VALUES

Ask = Callable[..., Awaitable[Any]]
TEXT, ANY = {"type": "string"}, dict[str, Any]()
TAKES: dict[str, dict[str, dict[str, Any]]] = {
    "counter": {"increment": {"by": {"type": "integer"}}},
    "set": {"add": {"element": ANY}, "remove": {"element": ANY}},
    "map": {"set": {"field": TEXT, "value": ANY}, "unset": {"field": TEXT}},
    "log": {"append": {"item": ANY}},
    PHEROMONE: {"deposit": {"amount": {"type": "number"}}},
}
"""For each type of entry, the methods of `Edits` that change a part of it, with the schemas of
their arguments."""
UNCHANGED = "Nothing was changed"


class OpenedEntry:
    """The version of an entry that a person has opened, from an answer to ``board.get``."""

    def __init__(self, ask: Ask, told: dict[str, Any]) -> None:
        self._ask = ask
        self._version, self._clock = told["version"]
        self.entry, value = _shown(told), told["value"]
        values = value if self.entry.type == MULTIVALUE else [value]
        self._typed = {"value": values[0]} if len(values) == 1 else {}
        self._fields = value if self.entry.type == MAP else {}
        self._given = plain_value(self._typed)
        """The initial contents of the form for the entry's whole value. It is empty if the entry
        has several concurrent values."""

    @property
    def shows_value(self) -> bool:
        """Whether the form shows the whole value, so that the dialog need not repeat it."""
        return bool(self._given) and "put" in self.forms()

    def forms(self) -> dict[str, list[Field]]:
        """Return the form fields of each `Edits` method that can change the entry."""
        if self.entry.type not in WHOLE_VALUES:
            return {call: _fields(takes) for call, takes in TAKES.get(self.entry.type, {}).items()}
        if notation.written(self._given) is None:
            return {}
        is_text = isinstance(self._given.get("value"), str)
        return {"put": _fields({"value": TEXT if is_text else ANY}, self._given)}

    async def change(self, call: str, given: dict[str, Any]) -> str:
        """Apply the method `call` of `Edits` to the entry, and say what was done.

        Raises:
            ValueError: That would undo somebody's write, or bring back an entry that is gone.
        """
        key, told = self.entry.key, await _get(self._ask, self.entry.key)
        if told is None or (call == "put" and told["version"][0] != self._version):
            raise _conflict(key, told)
        if call == "put" and notation.is_same(given, self._given):
            return UNCHANGED
        if call == "put":
            given = with_types_of(self._typed, given)
        elif call == "set" and given["field"] in (fields := self._fields):
            given = with_types_of({"value": fields[given["field"]]}, given)
        kept = {"half_life": self.entry.half_life} if call == "deposit" else {}
        edits = getattr(Edits(), call)(key, **given, **kept)
        if call == "put":
            edits.edits[0] |= {"expires_ms": told.get("expires_ms", 0), "keeps_embedding": True}
        if not await _write(self._ask, edits, key, self._version, self._clock):
            raise _conflict(key, await _get(self._ask, key))
        return "Written"

    async def delete(self) -> str:
        """Delete the entry, and say so.

        Raises:
            ValueError: It is no longer the version that was opened.
        """
        key, told = self.entry.key, await _get(self._ask, self.entry.key)
        is_unchanged = told is not None and told["version"][0] == self._version
        edits = Edits().delete(key)
        if not (is_unchanged and await _write(self._ask, edits, key, self._version, self._clock)):
            raise _conflict(key, await _get(self._ask, key))
        return "Deleted"


async def open_entry(ask: Ask, key: str) -> OpenedEntry:
    """Read an entry.

    Raises:
        ValueError: The entry does not exist.
    """
    if (told := await _get(ask, key)) is None:
        raise ValueError(f"{key} no longer exists")
    return OpenedEntry(ask, told)


def new_fields(key: str) -> list[Field]:
    """Return the form fields for `create`, with the key prefilled with `key`."""
    return _fields({"key": TEXT, "value": ANY}, {"key": key} if key else {})


async def create(ask: Ask, given: dict[str, Any]) -> str:
    """Write an entry that is not there yet.

    Raises:
        ValueError: The entry exists already.
    """
    key = full_prefix(given["key"].lstrip("/"))
    is_new = await ask("board.get", key=key) is None
    if not (is_new and await _write(ask, Edits().put(key, given["value"]), key, "", b"")):
        raise ValueError(f"{key} exists already, so nothing was written. Edit that entry instead.")
    return "Written"


def _fields(takes: dict[str, Any], given: dict[str, Any] | None = None) -> list[Field]:
    return fields_of({"properties": takes, "required": list(takes)}, "", given or {})


async def _get(ask: Ask, key: str) -> dict[str, Any] | None:
    told: dict[str, Any] | None = await ask("board.get", key=key, version_of=key)
    return told


async def _write(ask: Ask, edits: Edits, key: str, version: str, clock: bytes) -> bool:
    """Return False if the edits have yielded to a newer version than this one."""
    seen = {"key": key, "version": version, "clock": clock, "guards_deposits": True}
    try:
        told = await ask("board.write", edits=edits.edits, replaces=seen)
    except Refused as refused:
        if refused.kind != "EntryChanged":  # The delete of a sum is refused instead of yielding.
            raise
        return False
    return told["replicated"] is not None


def _shown(told: dict[str, Any]) -> Entry:
    return entry_of(told | {"value": plain_value(told["value"])})


def _conflict(key: str, told: dict[str, Any] | None) -> ValueError:
    if told is None:
        return ValueError(
            f"{key} has expired or was deleted since you opened it, so nothing was written. To "
            "bring it back, use “New entry…”."
        )
    now = _shown(told)
    return ValueError(
        f"{key} was changed at {now.writer} since you opened it, so nothing was written. Its value "
        f"is now: {line(literal(now.value))}\nCopy what you need, and open the entry again."
    )
