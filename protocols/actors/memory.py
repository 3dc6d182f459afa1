"""Reads and changes the memory of one actor.

    M/NUMBER nNAME         an `Entry`, which says whether the name holds a value or a list
    M/NUMBER vNAME         a value
    M/NUMBER iLIST INDEX   an item of a list

An append writes one row for each item and the list's entry, however long the list is. Each list has
a number of its own, so that its name can be used again while its items are still being deleted.
"""

from collections.abc import Iterable

import msgspec

from mesh.definitions.limits import UNDECODABLE
from mesh.definitions.quantities import size_text
from protocols.errors import Refused
from protocols.tasks.messages import NIL, MemoryOperation
from protocols.tasks.rows.actor_rows import Actor, ActorRows, memory_prefix
from protocols.tasks.rows.index import number_key
from protocols.tasks.rows.prefixes import new_number
from protocols.tasks.rows.tables import end_of
from protocols.wire import encode

NAME_BYTES = 256
VALUE_BYTES = 1024 * 1024
"""The largest value, and the largest item of a list."""
READ_BYTES = 4 * 1024 * 1024
ITEMS_LIMIT = 10_000
"""How many items and names one step may read or append."""
SCANNED_ITEMS = 32
"""A list is read in pages of this many items, so that large items reach `READ_BYTES` early."""
SCANS_LIMIT = 16
"""How many `range` and `names` operations one step may have. Each passes over all new changes."""
SNAPSHOT_NAMES, SNAPSHOT_VALUE_BYTES = 16, 1024
"""A memory with at most this many names is sent with each turn, with the values up to this size."""
READS = ("get", "length", "range", "names")
INVALID = "InvalidMemory"


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """Describes a name in an actor's memory: its size in bytes, and a list's number and length."""

    size: int
    list: int = 0
    length: int = 0


_entry_decoder = msgspec.msgpack.Decoder(Entry)


class Memory:
    """Reads and changes one actor's memory for one step. The caller then stores the actor."""

    def __init__(self, actors: ActorRows, actor: Actor) -> None:
        self._actors = actors
        self._rows = actors.rows
        self._actor = actor
        self._bytes = self._items = self._scans = 0

    def apply(self, operations: Iterable[MemoryOperation]) -> list[object]:
        """Carry out operations in order, all or none, and return their results.

        Raises:
            Refused: No row has changed, and the actor must not be stored.
        """
        before = dict(self._rows.changes)
        try:
            return [self._apply(operation) for operation in operations]
        except Refused:
            self._rows.changes.clear()
            self._rows.changes.update(before)
            raise

    def _apply(self, operation: MemoryOperation) -> object:
        verb, name, values = operation.verb, operation.name, operation.values
        _check_name(name, may_be_empty=verb in ("names", "clear"))
        if (largest := max(map(len, values), default=0)) > VALUE_BYTES:
            raise Refused(
                "TooLarge",
                f"a value of {size_text(largest, VALUE_BYTES)} for {name!r} is over the limit of "
                f"{size_text(VALUE_BYTES)}; split it into the items of a list, or store it as a "
                "blob",
            )
        self._scans += verb in ("range", "names")
        if self._scans > SCANS_LIMIT:
            text = (
                f"one step can have at most {SCANS_LIMIT} range and names operations; use several "
                "steps"
            )
            raise Refused("TooLarge", text)
        match verb:
            case "get":
                return self.get(name)
            case "length":
                return self.length(name)
            case "range":
                return self.range(name, operation.start, operation.count)
            case "names":
                return list(self.entries(name, _name_in(values), operation.count))
            case "append":
                return self._append(name, values)
            case "pop":
                return self._pop(name)
            case "set" if len(values) == 1:
                self._set(name, values[0])
            case "delete":
                self._delete(name)
            case "clear":
                self._actors.forget_memory(self._actor)
            case _:
                raise Refused(
                    INVALID, f"{verb!r} with {len(values)} values is not a valid memory operation"
                )
        return None

    # Reading.

    def get(self, name: str) -> list[msgspec.Raw]:
        """Return a list with the value of a name, or an empty list if it has none."""
        value = self._rows.get(self._key(b"v", name)) if self._actor.memory else None
        if value is None:
            self._entry_of_kind(name, is_list=False)
            return []
        self._count(1, len(value))
        return [msgspec.Raw(value)]

    def length(self, name: str) -> int:
        """Return the number of items in a list."""
        return self._entry_of_kind(name, is_list=True).length

    def range(self, name: str, start: int, count: int) -> list[msgspec.Raw]:
        """Return up to `count` items of a list from `start`, or as many as a step may read.

        A negative `start` counts from the end of the list.
        """
        entry = self._entry_of_kind(name, is_list=True)
        first = max(0, entry.length + start) if start < 0 else start
        prefix = self._items_prefix(entry)
        key, end = prefix + number_key(first), prefix + number_key(min(first + count, entry.length))
        wanted = min(count, entry.length - first)
        items: list[msgspec.Raw] = []
        while len(items) < wanted and (page := self._rows.scan(key, end, SCANNED_ITEMS)):
            for _, value in page:
                if items and (self._bytes + len(value) > READ_BYTES or self._items == ITEMS_LIMIT):
                    return items
                self._count(1, len(value))
                items.append(msgspec.Raw(value))
            key = page[-1][0] + b"\0"
        return items

    def entries(self, prefix: str, after: str, count: int) -> dict[str, Entry]:
        """Return the entries of the first `count` names that have `prefix` and follow `after`."""
        table, first = self._key(b"n", ""), self._key(b"n", prefix)
        key, count = max(first, self._key(b"n", after) + b"\0"), min(count, ITEMS_LIMIT + 1)
        found: dict[str, Entry] = {}
        while count > 0 and (page := self._rows.scan(key, end_of(first), count)):
            self._count(len(page), 0)
            found |= {k.removeprefix(table).decode(): _entry_decoder.decode(v) for k, v in page}
            key, count = page[-1][0] + b"\0", count - len(page)
        return found

    def snapshot(self) -> bytes:
        """Encode all names with their small values or list lengths, or return b"" for too many."""
        rows = (
            self._rows.first(self._key(b"n", ""), SNAPSHOT_NAMES + 1) if self._actor.memory else []
        )
        if len(rows) > SNAPSHOT_NAMES:
            return b""
        found: dict[str, bytes | int | None] = {}
        for key, value in rows:
            name, entry = (
                key.removeprefix(self._key(b"n", "")).decode(),
                _entry_decoder.decode(value),
            )
            is_small = not entry.list and entry.size <= SNAPSHOT_VALUE_BYTES
            found[name] = (
                self._rows.get(self._key(b"v", name)) if is_small else entry.length or None
            )
        return encode(found)

    def _entry(self, name: str) -> Entry:
        """Return the entry of a name. Its size is 0 if the name is not in use."""
        value = self._rows.get(self._key(b"n", name)) if self._actor.memory else None
        return Entry(0) if value is None else _entry_decoder.decode(value)

    def _entry_of_kind(self, name: str, is_list: bool) -> Entry:
        entry = self._entry(name)
        if entry.size and bool(entry.list) != is_list:
            use = "a value, so use get and set" if is_list else "a list, so use append and tail"
            raise Refused(INVALID, f"{name!r} in the actor's memory is {use}, or delete it first")
        return entry

    def _count(self, items: int, size: int) -> None:
        self._items += items
        self._bytes += size
        if self._items > ITEMS_LIMIT or self._bytes > READ_BYTES:
            raise Refused(
                "TooLarge",
                f"one step can read or append at most {ITEMS_LIMIT} items of an actor's memory, "
                f"and read at most {size_text(READ_BYTES)}; use fewer at a time",
            )

    # Writing.

    def _set(self, name: str, value: msgspec.Raw) -> None:
        before = self._entry_of_kind(name, is_list=False)
        self._replace(name, before, Entry(len(name.encode()) + len(value)))
        self._rows.changes[self._key(b"v", name)] = bytes(value)

    def _append(self, name: str, items: tuple[msgspec.Raw, ...]) -> int:
        before = self._entry_of_kind(name, is_list=True)
        if not items:
            return before.length
        self._count(len(items), 0)
        size = (before.size or len(name.encode())) + sum(map(len, items))
        entry = Entry(size, before.list or self._actor.revision + 1, before.length + len(items))
        self._replace(name, before, entry)
        prefix = self._items_prefix(entry)
        for index, item in enumerate(items, before.length):
            self._rows.changes[prefix + number_key(index)] = bytes(item)
        return entry.length

    def _pop(self, name: str) -> list[msgspec.Raw]:
        before = self._entry_of_kind(name, is_list=True)
        if not before.length:
            return []
        key = self._items_prefix(before) + number_key(before.length - 1)
        last = self._rows.get(key) or bytes(NIL)
        self._count(1, len(last))
        if before.length == 1:
            self._delete(name)
        else:
            entry = Entry(before.size - len(last), before.list, before.length - 1)
            self._replace(name, before, entry)
            self._rows.changes[key] = None
        return [msgspec.Raw(last)]

    def _delete(self, name: str) -> None:
        before = self._entry(name)
        if not before.size:
            return
        self._replace(name, before, Entry(0))
        if before.list:
            self._actors.discard(self._items_prefix(before))
        else:
            self._rows.changes[self._key(b"v", name)] = None
        if not self._actor.size:
            self._actors.forget_memory(self._actor)

    def _replace(self, name: str, before: Entry, entry: Entry) -> None:
        actor = self._actor
        actor.memory = actor.memory or new_number(self._actors.rows)
        actor.revision += 1
        actor.size += entry.size - before.size
        if entry != before:
            self._rows.changes[self._key(b"n", name)] = encode(entry) if entry.size else None

    def _key(self, table: bytes, name: str) -> bytes:
        return memory_prefix(self._actor) + table + name.encode()

    def _items_prefix(self, entry: Entry) -> bytes:
        return self._key(b"i", "") + number_key(entry.list)


def _check_name(name: str, may_be_empty: bool) -> None:
    if len(name.encode()) > NAME_BYTES or "\0" in name or not (name or may_be_empty):
        text = f"a name in an actor's memory must have 1 to {NAME_BYTES} bytes, and no NUL"
        raise Refused(INVALID, f"{text}: {name[:64]!r}")


def _name_in(values: tuple[msgspec.Raw, ...]) -> str:
    try:
        name = msgspec.msgpack.decode(values[0], type=str) if values else ""
    except UNDECODABLE:
        raise Refused(INVALID, "the name to continue after must be a text") from None
    _check_name(name, may_be_empty=True)
    return name
