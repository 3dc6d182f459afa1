"""What is asked of a peer for the blackboard, and what its answers mean. No I/O.

`board` and `async_board` are what people use; both make these requests.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, TypeVar

import msgspec

from mesh.local.conversion import converter_of
from mesh.local.differences import Changed, Comparison
from mesh.local.embedding import Vector, packed, unpacked
from mesh.local.errors import Refused
from mesh.local.options import SECONDS_LIMIT, milliseconds
from mesh.local.repairs import without_zones
from mesh.local.values import SHARED, encode_plain, made_plain

T = TypeVar("T")

PAGE = 1000
"""Entries asked for at once."""
BATCH_EDITS, BATCH_BYTES = 1000, 1024 * 1024
"""About what one request has when many entries are written."""
WAIT_S = 10.0
"""How long a peer is asked to wait for changes, before it is asked again."""
MICRO = 1_000_000
EVENTS_WAIT_MS = 10_000
EVENTS_PAGE = 500
ROWS = 10_000
SECONDS = 5.0
DEPOSIT_MOST = 9_007_199_254
"""What the blackboard takes at once, in whole units."""
_TYPED = msgspec.structs.replace(SHARED, has_zones=True)


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """What a key reads as.

    Attributes:
        key: in full.
        type: register, multivalue, counter, set, map, log or pheromone.
        value: the plain value.
        writer: the name of the peer that wrote last.
        updated: when, by that peer's clock, seconds since 1970.
        expires: when it ends, seconds since 1970; None for never.
        conflicts: how many other values of a register were written at the same time.
        embedding: what `search` compares; None where there is none, and in what `ls` and
            `watch` tell.
        half_life: of a pheromone's last deposit, seconds.
    """

    key: str
    type: str
    value: Any
    writer: str = ""
    updated: float = 0
    expires: float | None = None
    conflicts: int = 0
    embedding: list[float] | None = None
    half_life: float | None = None


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """A key that changed.

    Attributes:
        key: in full.
        entry: what it reads as now; None where it is absent.
        cursor: where to go on after this one, at any peer: ``watch(since=change.cursor)``.
        is_reset: this is of the whole state, because where the watch went on from is too
            long ago: keys that are not told are gone.
    """

    key: str
    entry: Entry | None
    cursor: str
    is_reset: bool = False

    @property
    def value(self) -> Any:
        """The plain value; None where the key is absent."""
        return None if self.entry is None else self.entry.value


class Written(msgspec.Struct, frozen=True):
    """A write is on the peer's disk. `replicated`: on that of another peer too."""

    replicated: bool


class Answer(msgspec.Struct, frozen=True):
    """What a question in SQL is answered with.

    Attributes:
        columns: their names.
        rows: a list of values each.
        is_cut: there were more rows than the limit.
        silent: with `everywhere`, the names of peers that did not answer.
        left: with `everywhere`, how many older tasks were left out.
        unavailable: with `everywhere`, the partitions for which no leader answered.
    """

    columns: list[str]
    rows: list[list[Any]]
    is_cut: bool = False
    silent: list[str] = []
    left: int = 0
    unavailable: list[int] = []

    def __iter__(self) -> Iterator[dict[str, Any]]:
        """The rows, each by the names of its columns."""
        return (dict(zip(self.columns, row, strict=True)) for row in self.rows)

    def __len__(self) -> int:
        """How many rows there are."""
        return len(self.rows)


class Found(msgspec.Struct, frozen=True, kw_only=True):
    """An entry that a search has found. `score` is the cosine, from -1 to 1."""

    key: str
    score: float
    type: str
    value: Any
    writer: str = ""


Parameters = Sequence[Any] | Mapping[str, Any]
"""Of a question in SQL: a list for each ``?``, or by name for ``:name``."""


class BoardAsked(msgspec.Struct, frozen=True):
    """One request to a peer.

    Attributes:
        verb: of the local protocol's ``ask``.
        arguments: plain.
        read: makes of the answer what the caller gets.
        is_repeatable: may be asked again where no answer came; what adds to something may not,
            for it might add twice.
    """

    verb: str
    arguments: dict[str, Any]
    read: Callable[[Any], Any]
    is_repeatable: bool = True


# Requests.


def _write(*edits: dict[str, Any], durable: bool = False, is_repeatable: bool = True) -> BoardAsked:
    arguments = {"edits": list(edits), "durability": "disk" if durable else "process"}
    return BoardAsked("board.write", arguments, lambda answer: Written(**answer), is_repeatable)


def _edit(key: str, action: str, value: Any = msgspec.UNSET, **more: Any) -> dict[str, Any]:
    edit = {"key": key, "action": action} | {name: each for name, each in more.items() if each}
    if value is not msgspec.UNSET:
        edit["value"] = made_plain(value, SHARED)
    return edit


def _put(
    key: str, value: Any, type: str, ttl: float | None, embedding: Vector | None
) -> dict[str, Any]:
    vector = b"" if embedding is None else packed(embedding)
    if embedding is not None and not vector:
        raise ValueError("an embedding must have 1 to 4096 numbers, but this one is empty")
    return _edit(key, "put", value, type=type, ttl_ms=_ms(ttl), embedding=vector)


def _ms(seconds: float | None) -> int:
    if seconds is None:
        return 0
    if not 0 < seconds <= SECONDS_LIMIT:  # no number is neither
        raise ValueError(
            f"a time to live or a half-life must be above zero and at most {SECONDS_LIMIT} "
            f"seconds, not {seconds}"
        )
    return milliseconds(seconds)


def entry_of(told: Mapping[str, Any]) -> Entry:
    """An entry as a peer tells it."""
    expires_ms, half_life_ms = told.get("expires_ms", 0), told.get("half_life_ms", 0)
    return Entry(
        key=told["key"],
        type=told["type"],
        value=told["value"],
        writer=told.get("writer", ""),
        updated=told.get("updated_ms", 0) / 1000,
        expires=expires_ms / 1000 if expires_ms else None,
        conflicts=told.get("conflicts", 0),
        embedding=unpacked(told["embedding"]) if "embedding" in told else None,
        half_life=half_life_ms / 1000 if half_life_ms else None,
    )


def full_prefix(prefix: str) -> str:
    """A prefix of whole keys: as with keys, one without a slash is of the space ``default``."""
    return prefix if not prefix or "/" in prefix else f"default/{prefix}"


def entry_asked(key: str) -> BoardAsked:
    """What is at a key: an `Entry`, or None."""
    return BoardAsked(
        "board.get", {"key": key}, lambda answer: None if answer is None else entry_of(answer)
    )


def mark_asked(key: str) -> BoardAsked:
    """What is left at a key of all deposits; 0.0 where nothing is."""

    def left(answer: Any) -> float:
        if answer is None:
            return 0.0
        entry = entry_of(answer)
        if entry.type != "pheromone":
            raise Refused(
                "WrongType", f"{entry.key} is a {entry.type}, and sense reads a pheromone: use get"
            )
        return float(entry.value)

    return BoardAsked("board.get", {"key": key}, left)


Page = tuple[list[Entry], bool]
"""Some entries, and whether there are more."""


def page_asked(prefix: str, after: str, limit: int, embeddings: bool = False) -> BoardAsked:
    """A `Page` of a prefix in the order of keys, from after one on."""
    arguments = {
        "prefix": full_prefix(prefix), "after": after, "limit": limit,
        "paged": True, "embeddings": embeddings,
    }  # fmt: skip

    def read(answer: Any) -> Page:
        if isinstance(answer, list):  # of a peer that is older than this client
            return [entry_of(each) for each in answer], len(answer) >= limit
        return [entry_of(each) for each in answer["entries"]], answer["more"]

    return BoardAsked("board.scan", arguments, read)


def changes_asked(prefix: str, since: str | None) -> BoardAsked:
    """What changed since a cursor; waits for it. See `changes_of`."""
    arguments: dict[str, Any] = {
        "prefix": full_prefix(prefix),
        "limit": PAGE,
        "wait_ms": milliseconds(WAIT_S),
    }
    if since is not None:
        arguments["since"] = since
    return BoardAsked("board.changes", arguments, lambda answer: answer)


def changes_of(answer: Mapping[str, Any]) -> Iterator[Change]:
    """The changes of an answer, each with a cursor from which it and those before are past."""
    told, begun = answer["changes"], answer["begun"].rpartition(".")[0]
    for left, each in zip(range(len(told))[::-1], told, strict=True):
        entry = None if each["entry"] is None else entry_of(each["entry"])
        cursor = f"{begun}.{each['position']}" if left else answer["cursor"]
        yield Change(key=each["key"], entry=entry, cursor=cursor, is_reset=answer["reset"])


def sql_asked(
    sql: str, params: Parameters, limit: int, seconds: float, everywhere: bool
) -> BoardAsked:
    """A question in SQL.

    Raises:
        TypeError: the parameters are neither a list nor named.
    """
    if isinstance(params, str | bytes):
        raise TypeError(f"parameters are a list, as in board.sql(sql, [{params!r}])")
    given = dict(params) if isinstance(params, Mapping) else list(params)

    def read(answer: Any) -> Answer:
        if everywhere and "silent" not in answer:
            text = "this peer runs an older release that cannot query other peers; update it"
            raise Refused("UnknownArgument", text)
        missing = answer.get("silent", []), answer.get("left", 0), answer.get("unavailable", [])
        return Answer(answer["columns"], answer["rows"], answer["cut"], *missing)

    arguments: dict[str, Any] = {
        "sql": sql, "params": made_plain(given), "limit": limit, "seconds": seconds,
    }  # fmt: skip
    if everywhere:
        arguments["everywhere"] = True
    return BoardAsked("board.sql", arguments, read)


def search_asked(vector: Vector, count: int, prefix: str) -> BoardAsked:
    """A search by a vector."""
    arguments = {"vector": packed(vector), "count": count, "prefix": prefix}
    return BoardAsked("board.search", arguments, lambda answer: [Found(**each) for each in answer])


def events_asked(kinds: Iterable[str], task: str, since: str | None, wait_ms: int) -> BoardAsked:
    """The events after a cursor; None asks from the end on."""
    arguments = {
        "cursor": since or "", "from_end": since is None, "kinds": list(kinds), "task": task,
        "limit": EVENTS_PAGE, "wait_ms": wait_ms,
    }  # fmt: skip
    return BoardAsked("board.events", arguments, lambda answer: answer)


def events_of(answer: Any) -> Iterator[dict[str, Any]]:
    """The events of an answer; a gap before them is an event of its own."""
    if answer["gap"]:
        yield {"event": "log.gap", "cursor": ""}
    yield from answer["events"]


class Edits:
    """A batch of blackboard edits that `Board.write` applies atomically."""

    def __init__(self) -> None:
        self.edits: list[dict[str, Any]] = []
        self.is_repeatable = True

    def _add(self, edit: dict[str, Any], *, is_repeatable: bool = True) -> "Edits":
        self.edits.append(edit)
        self.is_repeatable = self.is_repeatable and is_repeatable
        return self

    def put(
        self,
        key: str,
        value: Any,
        *,
        type: str = "",
        ttl: float | None = None,
        embedding: Vector | None = None,
    ) -> "Edits":
        """Sets a register. With ``type="multivalue"``, it keeps conflicting values."""
        return self._add(_put(key, value, type, ttl, embedding))

    def delete(self, key: str) -> "Edits":
        """Deletes a key of any type."""
        return self._add(_edit(key, "delete"))

    def increment(self, key: str, by: int = 1) -> "Edits":
        """Adds `by`, which may be negative, to a counter."""
        return self._add(_edit(key, "increment", by), is_repeatable=False)

    def add(self, key: str, element: Any) -> "Edits":
        """Adds an element to a set."""
        return self._add(_edit(key, "add", element))

    def remove(self, key: str, element: Any) -> "Edits":
        """Removes an element from a set."""
        return self._add(_edit(key, "remove", element))

    def set(self, key: str, field: str, value: Any) -> "Edits":
        """Sets a field of a map."""
        return self._add(_edit(key, "set", value, field=field))

    def unset(self, key: str, field: str) -> "Edits":
        """Removes a field of a map."""
        return self._add(_edit(key, "unset", field=field))

    def append(self, key: str, item: Any, *, ttl: float | None = None) -> "Edits":
        """Adds an item to a log."""
        edit = _edit(key, "append", item, ttl_ms=_ms(ttl))
        return self._add(edit, is_repeatable=False)

    def deposit(self, key: str, amount: float = 1.0, *, half_life: float | None = None) -> "Edits":
        """Adds to a pheromone, which is an amount that halves every `half_life` seconds."""
        if not 0.5 < amount * MICRO <= DEPOSIT_MOST * MICRO:
            raise ValueError(f"a deposit is from 0.000001 to {DEPOSIT_MOST}, not {amount:g}")
        edit = _edit(key, "deposit", round(amount * MICRO), half_life_ms=_ms(half_life))
        return self._add(edit, is_repeatable=False)

    def restore(self, entry: Entry, key: str = "") -> "Edits":
        """Replaces a key with an entry, including its type, embedding, expiry time and half-life.

        If a multivalue entry has several concurrent values, only the newest is restored.

        Args:
            entry: An entry from `Board.entry` or `Board.export`, possibly from another mesh.
            key: The key to write. The default is the entry's own key.
        """
        key = key or entry.key
        is_repeatable, first = self.is_repeatable, len(self.edits)
        self.delete(key)
        match entry.type:
            case "register":
                self.put(key, entry.value, embedding=entry.embedding)
            case "multivalue":
                self.put(key, entry.value[-1], type=entry.type, embedding=entry.embedding)
            case "counter":
                self.increment(key, entry.value)
            case "set":
                for element in entry.value:
                    self.add(key, element)
            case "map":
                for field, value in entry.value.items():
                    self.set(key, field, value)
            case "log":
                for item in entry.value:
                    self.append(key, item)
            case "pheromone":
                self.deposit(key, min(entry.value, DEPOSIT_MOST), half_life=entry.half_life)
            case _:
                raise ValueError(f"{entry.key} has an unknown type: {entry.type!r}")
        if entry.expires is not None and entry.type != "pheromone":
            for edit in self.edits[first + 1 :]:
                edit["expires_ms"] = round(entry.expires * 1000)
        # It may be asked again: it begins by deleting what it may have made already.
        self.is_repeatable = is_repeatable
        return self

    def asked(self, durable: bool) -> BoardAsked:
        """Returns the write request for these edits. Used by `Board.write`."""
        return _write(*self.edits, durable=durable, is_repeatable=self.is_repeatable)


def restoring(entries: Iterable[Entry]) -> Iterator[tuple[Edits, int]]:
    """Requests that write many entries, and how many each does; only large ones are split."""
    edits, size, count = Edits(), 0, 0
    for entry in entries:
        edits.restore(entry)
        count += 1
        size += len(encode_plain(entry.value)) + 4 * len(entry.embedding or ())
        if len(edits.edits) < BATCH_EDITS and size < BATCH_BYTES:
            continue
        for start in range(0, len(edits.edits), BATCH_EDITS):
            part = Edits()
            part.edits = edits.edits[start : start + BATCH_EDITS]
            part.is_repeatable = start == 0
            yield part, count
            count = 0
        edits, size = Edits(), 0
    if edits.edits:
        yield edits, count


def checked(value: T, schema: type[T] | None) -> Any:
    """What to write for a value, so that a reader of the type gets it unchanged.

    Raises:
        TypeError: it is not of the type, or would arrive changed.
    """
    if schema is None:
        return value
    plain = without_zones(made_plain(value, _TYPED), schema)
    try:
        Comparison().check(value, _converted(plain, schema))
    except msgspec.ValidationError as error:
        raise TypeError(f"not a {_name(schema)}: {error}") from None
    except Changed as changed:
        raise TypeError(changed.told()) from None
    return plain


def typed(entry: Entry, schema: type[T] | None) -> T:
    """An entry's value as one of a type.

    Raises:
        msgspec.ValidationError: it is none.
    """
    if schema is None:
        found: T = entry.value
        return found
    try:
        return _converted(entry.value, schema)
    except msgspec.ValidationError as error:
        raise msgspec.ValidationError(
            f"{entry.key} is not a valid {_name(schema)}: {error}"
        ) from None


def _converted(plain: Any, schema: type[T]) -> T:
    value: T = converter_of(schema, refuses_subclasses=False)(plain)
    return value


def _name(schema: Any) -> str:
    return str(getattr(schema, "__name__", schema))
