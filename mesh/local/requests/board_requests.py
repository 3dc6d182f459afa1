"""The blackboard's data types, and the requests that it sends to a peer. This does no I/O.

Users call `board` and `async_board`, which both send these requests.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from hashlib import blake2b
from typing import Any, ClassVar, NamedTuple, TypeVar

import msgspec
from msgspec import UNSET, UnsetType

from mesh.definitions.limits import SOURCE_BYTES
from mesh.definitions.typed_values import plain_value
from mesh.definitions.where import parse as parse_where
from mesh.definitions.where import plain as plain_where
from mesh.local import mesh_warnings
from mesh.local.errors import Refused
from mesh.local.ipc.value_encoding import SHARED, encode_plain, made_plain
from mesh.local.options import milliseconds
from mesh.local.parsing.durations import SECONDS_LIMIT, Duration, seconds_of
from mesh.local.requests.embedding import Vector, packed, unpacked
from mesh.local.values.conversion import converter_of
from mesh.local.values.differences import Changed, Comparison
from mesh.local.values.kept_types import as_declared, given, has_marks
from mesh.local.values.repairs import without_zones
from mesh.local.values.shapes import Shape
from mesh.local.verbs import may_repeat
from mesh.local.verbs.data import ADDING_ACTIONS

T = TypeVar("T")

PAGE = 1000
"""The most entries that one request asks for."""
BATCH_EDITS, BATCH_BYTES = 1000, 1024 * 1024
"""The approximate number of edits and bytes per request when many entries are written."""
WAIT_S = 10.0
"""How long a peer is asked to wait for changes, before it is asked again."""
MICRO = 1_000_000
EVENTS_WAIT_MS = 10_000
EVENTS_PAGE = 500
ROWS = 10_000
SECONDS = 5.0
DEPOSIT_MOST = 9_007_199_254
"""The largest amount that one deposit can add to a pheromone, in whole units."""
_TYPED = msgspec.structs.replace(SHARED, has_zones=True)


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """One key of the blackboard (the shared key-value store), with its value and metadata.

    Attributes:
        key: The full key, in the form ``space/name``.
        type: The key's data type: register, multivalue, counter, set, map, log or pheromone.
        value: The key's value, as plain data in which decimals, dates and integer keys are kept.
        writer: The name of the peer that wrote to the key last.
        updated: The time of that write by the writer's clock, in seconds since 1970.
        expires: The time at which the key expires, in seconds since 1970, or None if it never does.
        conflicts: The number of other values that were written to a register concurrently.
        embedding: The vector that `search` compares. It is None if the key has none, and always in
            entries from `ls` and `watch`.
        half_life: For a pheromone, the half-life of its last deposit in seconds.
        part_expires: When each item, element, field or concurrent value expires, in the order of
            `value`. Only `entry` and `export` set it, and only if `expires` does not say it all.
        omits_embedding: True if the key has an embedding that `ls` or `watch` has left out.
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
    part_expires: list[float | None] | UnsetType = UNSET
    omits_embedding: bool | UnsetType = UNSET

    __mesh_added_fields__: ClassVar = ("part_expires", "omits_embedding")


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """A change to one blackboard key, as `board.watch` yields it.

    Attributes:
        key: The full key, in the form ``space/name``.
        entry: The key's current entry, or None if the key is now absent.
        cursor: The position from which to resume watching after this change, at any peer:
            ``watch(since=change.cursor)``.
        is_reset: Whether this change is part of a full snapshot, which is sent if the watch's
            cursor is too old. Keys that the snapshot does not include no longer exist. An empty
            snapshot arrives as the deletion of one earlier key, if there was any.
    """

    key: str
    entry: Entry | None
    cursor: str
    is_reset: bool = False

    @property
    def value(self) -> Any:
        """The key's new value, or None if the key is now absent."""
        return None if self.entry is None else self.entry.value


class Written(msgspec.Struct, frozen=True, omit_defaults=True):
    """The confirmation that a blackboard write is on the connected peer's disk.

    Attributes:
        replicated: Whether the write is also on another peer's disk.
        yielded: Whether nothing was written, because a reaction has written to its own entry after
            somebody else had changed that.
    """

    replicated: bool
    yielded: bool = False

    __mesh_added_fields__: ClassVar = ("yielded",)


class BoardStatus(msgspec.Struct, frozen=True):
    """Whether a peer's copy of the blackboard is up to date, as `board.status` returns it.

    Attributes:
        state: ``current``; ``catching-up``, while reads and writes wait; or ``stale``, if the peer
            answers from a copy that may be behind.
        reason: Why it is not current, for people.
        fetched: How many of the writes that it lacked have arrived.
        total: How many writes it lacked, or 0 while it does not know.
    """

    state: str
    reason: str = ""
    fetched: int = 0
    total: int = 0

    def __str__(self) -> str:
        """Describes the peer's state in one line."""
        if self.state == "current":
            return "its copy of the blackboard is current"
        if self.state == "stale":
            return f"its copy of the blackboard may be stale, because {self.reason}"
        progress = f"{self.fetched:,} of {self.total:,} writes" if self.total else "asking members"
        return f"it is catching up with the blackboard ({progress}), because {self.reason}"


class Answer(msgspec.Struct, frozen=True):
    """The result of a SQL query with `board.sql`. Iterate over it to get each row as a dict.

    A query with ``everywhere=True`` sees the 10,000 newest tasks of the whole mesh in the views
    ``tasks`` and ``attempts``.

    Attributes:
        columns: The names of the columns.
        rows: The rows, each as a list of values.
        is_cut: Whether rows were left out because the query returned more than its `limit`.
        silent: Empty, because a query that lacks the tasks of a peer is refused.
        left: With `everywhere`, the number of older tasks that were left out of those views.
        unavailable: Empty, because a query that lacks the tasks of a partition is refused.
    """

    columns: list[str]
    rows: list[list[Any]]
    is_cut: bool = False
    silent: list[str] = []
    left: int = 0
    unavailable: list[int] = []

    def __iter__(self) -> Iterator[dict[str, Any]]:
        """Yields each row as a dict from column names to values."""
        return (dict(zip(self.columns, row, strict=True)) for row in self.rows)

    def __len__(self) -> int:
        """Returns the number of rows."""
        return len(self.rows)

    @property
    def is_partial(self) -> bool:
        """Whether the peer was catching up, and may have had only a part of a group of edits."""
        return isinstance(self, _PartialAnswer)


class _PartialAnswer(Answer, frozen=True):
    """An `Answer` that is partial. A new field would change the fingerprints of recorded calls."""


class Found(msgspec.Struct, frozen=True, kw_only=True):
    """A blackboard entry that `board.search` has found.

    Attributes:
        key: The entry's full key.
        score: The cosine similarity between the entry's embedding and the query, from -1 to 1.
            A search by words gives a BM25 score, and one by both a sum of reciprocal ranks.
        type: The entry's data type, as in `Entry`.
        value: The entry's value.
        writer: The name of the peer that wrote to the key last.
    """

    key: str
    score: float
    type: str
    value: Any
    writer: str = ""


Parameters = Sequence[Any] | Mapping[str, Any]
"""The parameters of a SQL query: a list for ``?`` placeholders, or a dict for ``:name``."""


class Unstated(NamedTuple):
    """The options that a put omits, which a reaction's write-back then takes from its entry.

    Attributes:
        expiry: The put sets no expiry. If the entry has one, a write-back is refused.
        record: The class of a value that is not a dict or list. Such a put omits other fields.
        schema: The type of the view through which it is written.
    """

    embedding: bool = False
    expiry: bool = False
    record: type | None = None
    schema: type | None = None


class BoardAsked(msgspec.Struct, frozen=True):
    """One request to a peer, with the function that decodes its reply.

    Attributes:
        verb: The name of the local protocol's command.
        arguments: The command's arguments, as plain data.
        read: The function that converts the reply to the value that the caller gets.
        is_repeatable: Whether the request may be retried if no reply arrives, if its maker knows
            better than the table of requests.
        on_stale: What a worker calls if the reply comes from a stale copy of the blackboard.
        unstated: What its puts leave open, by full key. As arguments, that would change the
            fingerprints of recorded steps.
        may_drop: The keys whose embeddings its puts remove on purpose, or None if any put may. It
            is no argument, for the same reason.
        recorded: What a step's fingerprint covers, if that is not `arguments`.
        on_warning: What a worker calls with each warning of the reply.
        keeps_marks: Whether `read` gets the reply's marked form, because it is encoded again.
    """

    verb: str
    arguments: dict[str, Any]
    read: Callable[[Any], Any]
    is_repeatable: bool | None = None
    on_stale: Callable[[], None] | None = None
    unstated: dict[str, Unstated] = {}
    on_warning: Callable[[str], None] = mesh_warnings.warn
    may_drop: tuple[str, ...] | None = None
    recorded: dict[str, Any] | None = None
    keeps_marks: bool = False

    @property
    def may_repeat(self) -> bool:
        """Whether the request may be retried if no reply arrives."""
        stated = self.is_repeatable
        return may_repeat(self.verb, self.arguments) if stated is None else stated


# Requests.


def _write(*edits: dict[str, Any], durable: bool = False, is_repeatable: bool = True) -> BoardAsked:
    arguments = {"edits": list(edits), "durability": "disk" if durable else "process"}
    return BoardAsked("board.write", arguments, _written, is_repeatable)


def _written(answer: Mapping[str, Any]) -> Written:
    """Decodes a write's answer. Its ``replicated`` is None if the write has yielded."""
    return Written(bool(answer["replicated"]), answer["replicated"] is None)


def source_of(*names: str) -> bytes:
    """Returns the name under which a writer numbers its writes, so that late ones lose."""
    return blake2b(msgspec.msgpack.encode(names), digest_size=SOURCE_BYTES).digest()


class Edit(dict[str, Any]):
    """An edit that carries a value, with the object that this plain value was made from."""

    __slots__ = ("given",)
    given: Any


def _edit(key: str, action: str, value: Any = msgspec.UNSET, **more: Any) -> dict[str, Any]:
    edit = {"key": key, "action": action} | {name: each for name, each in more.items() if each}
    if value is not msgspec.UNSET:
        edit = Edit(edit, value=made_plain(value, SHARED))
        edit.given = value
    return edit


def _field(name: Any) -> Any:
    if isinstance(name, int | float):
        raise Refused(
            "InvalidInput",
            f'a map\'s field must be text, not {type(name).__name__}: write "{name}", or store a '
            "whole dict with `put`, which keeps integer keys",
        )
    return plain_value(name)


def _put(
    key: str, value: Any, type: str, ttl: Duration | None, embedding: Vector | None
) -> dict[str, Any]:
    vector = b"" if embedding is None else packed(embedding)
    if embedding is not None and not vector:
        raise ValueError("an embedding must have 1 to 4096 numbers, but this one is empty")
    return _edit(key, "put", value, type=type, ttl_ms=_ms("ttl", ttl), embedding=vector)


def _ms(name: str, duration: Duration | None) -> int:
    if duration is None:
        return 0
    seconds = seconds_of(duration, name)
    if not 0 < seconds <= SECONDS_LIMIT:  # no number is neither
        raise ValueError(
            f"{name} must be above zero and at most {SECONDS_LIMIT} seconds, not {duration}"
        )
    return milliseconds(seconds)


def entry_of(told: Mapping[str, Any]) -> Entry:
    """Decodes an entry from a peer's answer."""
    expires_ms, half_life_ms = told.get("expires_ms", 0), told.get("half_life_ms", 0)
    parts = [each / 1000 if each else None for each in told.get("part_expires_ms", ())]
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
        part_expires=parts or UNSET,
        omits_embedding=told.get("omits_embedding", UNSET),
    )


def drop_part_expiry(asked: BoardAsked, answer: Any) -> None:
    """Removes from an answer what a run without `Rule.PART_EXPIRY` does not see."""
    if asked.verb in ("board.get", "board.scan") and isinstance(answer, dict):
        for told in answer.get("entries", [answer]):
            told.pop("part_expires_ms", None)
            told.pop("omits_embedding", None)


def full_prefix(prefix: str) -> str:
    """Completes a prefix. As with keys, one without a slash is in the space ``default``."""
    return prefix if not prefix or "/" in prefix else f"default/{prefix}"


def entry_asked(key: str) -> BoardAsked:
    """Returns the request for the `Entry` at a key, which gives None if there is none."""
    return BoardAsked(
        "board.get", {"key": key}, lambda answer: None if answer is None else entry_of(answer)
    )


def status_asked() -> BoardAsked:
    """Returns the request for whether the peer's copy is up to date."""
    return BoardAsked("board.status", {}, lambda answer: msgspec.convert(answer, BoardStatus))


def mark_asked(key: str) -> BoardAsked:
    """Returns the request for a pheromone's current strength, which is 0.0 if it is absent."""

    def left(answer: Any) -> float:
        if answer is None:
            return 0.0
        entry = entry_of(answer)
        if entry.type != "pheromone":
            raise Refused(
                "WrongType",
                f"{entry.key} is a {entry.type}, but `sense` only reads pheromones: use `get`",
            )
        return float(entry.value)

    return BoardAsked("board.get", {"key": key}, left)


Page = tuple[list[Entry], bool]
"""A page of entries, and whether more follow."""


def page_asked(prefix: str, after: str, limit: int, embeddings: bool = False) -> BoardAsked:
    """Returns the request for a `Page` of a prefix, in the order of keys after `after`."""
    arguments = {
        "prefix": full_prefix(prefix), "after": after, "limit": limit,
        "paged": True, "embeddings": embeddings,
    }  # fmt: skip

    def read(answer: Any) -> Page:
        return [entry_of(each) for each in answer["entries"]], answer["more"]

    return BoardAsked("board.scan", arguments, read)


def changes_asked(prefix: str, since: str | None) -> BoardAsked:
    """Returns the request that waits for changes since a cursor. See `changes_of`."""
    arguments: dict[str, Any] = {
        "prefix": full_prefix(prefix),
        "limit": PAGE,
        "wait_ms": milliseconds(WAIT_S),
    }
    if since is not None:
        arguments["since"] = since
    return BoardAsked("board.changes", arguments, lambda answer: answer)


def changes_of(answer: Mapping[str, Any]) -> Iterator[Change]:
    """Yields an answer's changes, each with a cursor that lies just after it."""
    told, begun = answer["changes"], answer["begun"].rpartition(".")[0]
    for left, each in zip(range(len(told))[::-1], told, strict=True):
        entry = None if each["entry"] is None else entry_of(each["entry"])
        cursor = f"{begun}.{each['position']}" if left else answer["cursor"]
        yield Change(key=each["key"], entry=entry, cursor=cursor, is_reset=answer["reset"])


def sql_asked(
    sql: str,
    params: Parameters,
    limit: int,
    seconds: Duration,
    everywhere: bool,
    searches: Mapping[str, Mapping[str, Any]] | None = None,
) -> BoardAsked:
    """Returns the request for an SQL query.

    Raises:
        TypeError: the parameters are neither a list nor named, or a search has an unknown key.
    """
    if isinstance(params, str | bytes):
        raise TypeError(f"parameters must be a list, as in board.sql(sql, [{params!r}])")
    values = dict(params) if isinstance(params, Mapping) else list(params)

    def read(answer: Any) -> Answer:
        missing = answer.get("silent", []), answer.get("left", 0), answer.get("unavailable", [])
        kind = _PartialAnswer if answer.get("partial") else Answer
        return kind(answer["columns"], answer["rows"], answer["cut"], *missing)

    arguments: dict[str, Any] = {
        "sql": sql,
        "params": made_plain(values, SHARED),
        "limit": limit,
        "seconds": seconds_of(seconds, "seconds"),
    }
    if everywhere:
        arguments["everywhere"] = True
    if searches:
        arguments["searches"] = {name: _search_in_sql(each) for name, each in searches.items()}
    return BoardAsked("board.sql", arguments, read)


def _search_in_sql(search: Any) -> dict[str, Any]:
    defaults: dict[str, Any] = {"vector": None, "k": 10, "prefix": "", "text": None, "where": None}
    defaults["offset"] = 0
    if not isinstance(search, Mapping) or not search.keys() <= defaults.keys():
        raise TypeError(
            "a search in a query is a dict with some of the keys vector, text, where, prefix, "
            'k and offset, such as {"text": "refund", "k": 50}'
        )
    return search_asked(*{**defaults, **search}.values()).arguments


def search_asked(
    vector: Vector | None,
    count: int,
    prefix: str,
    text: str | None = None,
    where: Mapping[str, Any] | None = None,
    offset: int = 0,
) -> BoardAsked:
    """Returns the request for a search by a vector, by words, by fields, or by several.

    Raises:
        ValueError: `where` is not a valid filter.
    """
    arguments: dict[str, Any] = {}
    if vector is not None:
        # Both names mean the same, but the one that is used is part of a step's fingerprint.
        arguments["embedding" if text or where else "vector"] = packed(vector)
    arguments |= {"count": count, "prefix": prefix}
    if text is not None:
        arguments["text"] = text
    if where is not None:
        arguments["where"] = plain_where(parse_where(where))
    if offset:
        arguments["offset"] = offset

    def read(answer: Any) -> list[Found]:
        return [Found(**{name: it[name] for name in it if name != "rank"}) for it in answer]

    return BoardAsked("board.search", arguments, read)


def events_asked(kinds: Iterable[str], task: str, since: str | None, wait_ms: int) -> BoardAsked:
    """Returns the request for the events after a cursor, or for new ones if it is None."""
    arguments = {
        "cursor": since or "", "from_end": since is None, "kinds": list(kinds), "task": task,
        "limit": EVENTS_PAGE, "wait_ms": wait_ms,
    }  # fmt: skip
    return BoardAsked("board.events", arguments, lambda answer: answer)


def events_of(answer: Any) -> Iterator[dict[str, Any]]:
    """Yields an answer's events, after an event for any gap that precedes them."""
    if answer["gap"]:
        yield {"event": "log.gap", "cursor": ""}
    yield from answer["events"]


class Edits:
    """A batch of edits to the blackboard (the shared key-value store), applied atomically.

    Each method adds one edit and returns the batch, so that calls can be chained. Nothing is
    written until you pass the batch to `Board.write`.
    """

    def __init__(self) -> None:
        self.edits: list[dict[str, Any]] = []
        self.is_repeatable = True
        self._unstated: dict[str, Unstated] = {}
        self._may_drop: list[str] = []

    def _add(self, edit: dict[str, Any]) -> "Edits":
        self.edits.append(edit)
        self.is_repeatable = self.is_repeatable and edit["action"] not in ADDING_ACTIONS
        return self

    def put(
        self,
        key: str,
        value: Any,
        *,
        type: str = "",
        ttl: Duration | UnsetType | None = UNSET,
        keep_ttl: bool = False,
        embedding: Vector | UnsetType | None = UNSET,
        keep_embedding: bool = False,
    ) -> "Edits":
        """Adds an edit that sets the value of a key. The arguments are those of `Board.put`.

        The last of several concurrent writes wins, unless ``type="multivalue"`` keeps them all.
        """
        vector = None if embedding is UNSET else embedding
        edit = _put(key, value, type, None if ttl is UNSET else ttl, vector)
        if keep_ttl and "ttl_ms" in edit:
            raise ValueError("a put cannot both keep its expiry and get a `ttl`: leave one out")
        if keep_ttl:
            edit["keeps_expiry"] = True
        if keep_embedding and "embedding" in edit:
            raise ValueError("a put cannot both keep its embedding and get one: leave one out")
        self._add(edit | {"keeps_embedding": True} if keep_embedding else edit)
        if isinstance(key, str):  # The peer refuses any other.
            record = None if isinstance(value, dict | list) else value.__class__
            self._unstated[full_prefix(key)] = Unstated(embedding is UNSET, ttl is UNSET, record)
            if embedding is None:
                self._may_drop.append(key)
        return self

    def delete(self, key: str) -> "Edits":
        """Adds an edit that deletes a key of any type."""
        return self._add(_edit(key, "delete"))

    def increment(self, key: str, by: int = 1) -> "Edits":
        """Adds an edit that changes the counter at `key` by `by`, which may be negative."""
        return self._add(_edit(key, "increment", by))

    def add(self, key: str, element: Any) -> "Edits":
        """Adds an edit that puts an element into the set at `key`."""
        return self._add(_edit(key, "add", element))

    def remove(self, key: str, element: Any) -> "Edits":
        """Adds an edit that removes an element from the set at `key`."""
        return self._add(_edit(key, "remove", element))

    def set(self, key: str, field: str, value: Any) -> "Edits":
        """Adds an edit that sets one field of the map (a dict) at `key`."""
        return self._add(_edit(key, "set", value, field=_field(field)))

    def unset(self, key: str, field: str) -> "Edits":
        """Adds an edit that removes one field from the map (a dict) at `key`."""
        return self._add(_edit(key, "unset", field=_field(field)))

    def append(self, key: str, item: Any, *, ttl: Duration | None = None) -> "Edits":
        """Adds an edit that appends an item to the log (an append-only list) at `key`."""
        edit = _edit(key, "append", item, ttl_ms=_ms("ttl", ttl))
        return self._add(edit)

    def deposit(
        self, key: str, amount: float = 1.0, *, half_life: Duration | None = None
    ) -> "Edits":
        """Adds an edit that increases the pheromone at `key` by `amount`.

        A pheromone is a number that decays over time: it halves every `half_life`.
        """
        if not 0.5 < amount * MICRO <= DEPOSIT_MOST * MICRO:
            raise ValueError(f"a deposit must be from 0.000001 to {DEPOSIT_MOST}, not {amount:g}")
        edit = _edit(
            key, "deposit", round(amount * MICRO), half_life_ms=_ms("half_life", half_life)
        )
        return self._add(edit)

    def restore(self, entry: Entry, key: str = "") -> "Edits":
        """Replaces a key with an entry, including its type, embedding, expiry time and half-life.

        Args:
            entry: An entry from `Board.entry` or `Board.export`, possibly from another mesh.
            key: The key to write. The default is the entry's own key.

        Raises:
            ValueError: The entry is from `ls` or `watch`, which have left out its embedding.
        """
        if entry.omits_embedding is True and entry.embedding is None:
            raise ValueError(
                f"{entry.key} would lose its embedding, because `ls` and `watch` leave it out: "
                "read the entry with `export` or `entry`, or write only its value with `put`"
            )
        key = key or entry.key
        is_repeatable, first = self.is_repeatable, len(self.edits)
        self.delete(key)
        match entry.type:
            case "register":
                self.put(key, entry.value, embedding=entry.embedding)
            case "multivalue":
                # An early run's entry has no `part_expires`, and it writes only the newest value.
                for value in entry.value[:-1] if entry.part_expires else ():
                    self.put(key, value, type=entry.type)
                self.put(key, entry.value[-1], type=entry.type, embedding=entry.embedding)
                for edit in self.edits[first + 2 :]:
                    edit["is_beside"] = True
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
        parts = self.edits[first + 1 :]
        ends = entry.part_expires or [entry.expires] * len(parts)
        if len(ends) != len(parts):
            del self.edits[first:]
            raise ValueError(
                f"{entry.key} has {len(parts)} parts, but `part_expires` has {len(ends)} times: "
                "give one for each, or leave it out"
            )
        for edit, expires in zip(parts, ends, strict=True):
            if expires is not None and entry.type != "pheromone":
                edit["expires_ms"] = round(expires * 1000)
        # It may be asked again: it begins by deleting what it may have made already.
        self.is_repeatable = is_repeatable
        return self

    def put_as(self, key: str, value: T, schema: type[T] | None, **options: Any) -> "Edits":
        """Adds the put of a typed view. Internal."""
        self.put(key, checked(value, schema), **options)
        name = full_prefix(key)
        self._unstated[name] = self._unstated[name]._replace(schema=schema)
        return self

    def asked(self, durable: bool) -> BoardAsked:
        """Returns the write request for these edits. Used by `Board.write`. Internal."""
        asked = _write(*self.edits, durable=durable, is_repeatable=self.is_repeatable)
        may_drop = tuple(self._may_drop) if self._unstated else None
        return msgspec.structs.replace(asked, unstated=dict(self._unstated), may_drop=may_drop)


def restoring(entries: Iterable[Entry]) -> Iterator[tuple[Edits, int]]:
    """Yields the batches of edits that restore entries, each with its number of entries.

    Only a large entry is split across batches.
    """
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
    """Returns the plain data to write, from which a reader of the type gets the same value.

    Raises:
        TypeError: The value is not of the type, or would arrive changed.
    """
    if schema is None:
        return value
    plain = without_zones(made_plain(value, _TYPED), schema)
    if has_marks(plain):
        plain = as_declared(plain, Shape([schema]))
    try:
        Comparison().check(value, _converted(given(plain), schema))
    except msgspec.ValidationError as error:
        raise TypeError(f"not a {_name(schema)}: {error}") from None
    except Changed as changed:
        raise TypeError(changed.told()) from None
    return plain


def typed(entry: Entry, schema: type[T] | None) -> T:
    """Converts an entry's value to a type.

    Raises:
        msgspec.ValidationError: The value does not match the type.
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
