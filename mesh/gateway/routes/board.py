"""Reads, watches, searches and writes the blackboard, under the prefixes of the caller's token."""

import time
from typing import Annotated, Any, Literal

from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import asdict
from starlette.responses import Response

from mesh.gateway import limits
from mesh.gateway.auth import Authenticated, Caller
from mesh.gateway.operations import KEY, Fields, Operation, checking_arguments, key_of
from mesh.gateway.problems import json_response
from mesh.gateway.waiting import CHECK_S
from mesh.local.errors import Refused
from mesh.local.parsing.texts import parse_json
from mesh.local.requests.board_prefixes import portion_asked
from mesh.local.requests.board_requests import (
    PAGE,
    BoardStatus,
    Change,
    Edits,
    Entry,
    Found,
    Written,
    changes_asked,
    changes_of,
    search_asked,
)

Seconds = Annotated[float, Meta(gt=0)]
Embedding = Annotated[list[float], Meta(min_length=1, max_length=4096)]
Limit = Annotated[int, Meta(ge=1, le=PAGE)]
Hint = Annotated[
    str, Meta(description="Advice, if the prefix or the filter selects nothing by mistake.")
]
ARGUMENTS = {
    "put": ("value", "type ttl embedding keep_embedding"),
    "delete": ("", ""),
    "increment": ("", "by"),
    "add": ("value", ""),
    "remove": ("value", ""),
    "set": ("field value", ""),
    "unset": ("field", ""),
    "append": ("value", "ttl"),
    "deposit": ("", "amount half_life"),
}
"""The required and the optional fields of each action, as the method of `Edits` takes them."""


class EntriesQuery(Fields):
    """Which entries to list."""

    prefix: str = ""
    after: Annotated[str, Meta(description="The `next` of the previous page.")] = ""
    limit: Limit = 100
    embeddings: bool = False
    where: Annotated[
        str, Meta(description="A filter as JSON. A page may then be empty without being the last.")
    ] = ""


class EntryPage(Struct):
    """Entries in the order of their keys. `next` is null on the last page."""

    entries: list[Entry]
    next: str | None
    hint: Hint | UnsetType = UNSET


class Deletion(Fields):
    """The entries to delete, by a prefix, a filter or both. `dry_run` only counts them."""

    prefix: str = ""
    where: dict[str, Any] | None = None
    dry_run: bool = False
    partial: Annotated[bool, Meta(description="Allows a prefix that does not end in `/`.")] = False


class Deleted(Struct):
    """How many entries were deleted, or would be."""

    deleted: int


class ChangesQuery(Fields):
    """Which changes to report."""

    prefix: str = ""
    since: Annotated[str, Meta(description="A `cursor`. Without one, all entries come.")] = ""
    limit: Limit = 100
    wait: Annotated[float, Meta(ge=0, le=limits.WATCH_S, description="Seconds to wait.")] = 0


class ChangePage(Struct):
    """Changed keys. If `reset` is true, forget all earlier ones: a snapshot begins here."""

    changes: list[Change]
    cursor: str
    reset: bool
    hint: Hint | UnsetType = UNSET


class BoardSearch(Fields):
    """A vector, words or both, and a filter on the fields of values."""

    vector: Embedding | None = None
    text: str = ""
    where: dict[str, Any] | None = None
    prefix: str = ""
    k: Annotated[int, Meta(ge=1, le=200)] = 10
    offset: Annotated[int, Meta(ge=0, description="How many of the best entries to skip.")] = 0


class SearchResults(Struct):
    """The best entries first."""

    results: list[Found]
    hint: Hint | UnsetType = UNSET


class NewValue(Fields):
    """A register's value. With `durable`, the write also survives a power cut.

    A null `embedding` removes the entry's embedding.
    """

    value: Any
    ttl: Seconds | None = None
    embedding: Embedding | UnsetType | None = UNSET
    keep_embedding: bool = False
    durable: bool = False


class BoardEdit(Fields):
    """One change of one key. Each action takes only its own fields."""

    action: Literal[
        "put", "delete", "increment", "add", "remove", "set", "unset", "append", "deposit"
    ]
    key: str
    value: Any = UNSET
    field: str | UnsetType = UNSET
    type: Literal["register", "multivalue"] | UnsetType = UNSET
    ttl: Seconds | UnsetType = UNSET
    embedding: Embedding | UnsetType | None = UNSET
    keep_embedding: bool | UnsetType = UNSET
    by: int | UnsetType = UNSET
    amount: float | UnsetType = UNSET
    half_life: Seconds | UnsetType = UNSET


class BoardEdits(Fields):
    """Changes that are made together or not at all."""

    edits: Annotated[list[BoardEdit], Meta(min_length=1, max_length=4096)]
    durable: bool = False


class _Reading(Authenticated):
    only_reads = True


async def list_entries(caller: Caller, query: EntriesQuery) -> Response:
    """Lists the entries under a prefix that the token may read.

    The blackboard's routes need a token with prefixes. A gateway reads its own peer's copy, so a
    write may show a moment later at another one.
    """
    try:
        where = parse_json(query.where) if query.where else None
    except ValueError as error:
        text = f'`where` must be JSON, such as {{"team": "a"}}: {error}'
        raise Refused("InvalidInput", text) from None
    with checking_arguments():
        asked = portion_asked(query.prefix, query.after, query.limit, where, query.embeddings)
    entries, after = await caller.client.ask_board(asked)
    hint = await _hint(caller, query.prefix, entries, where)
    return json_response(EntryPage(entries, after, hint))


async def _hint(
    caller: Caller, prefix: str, found: list[Any], where: Any = None
) -> str | UnsetType:
    return UNSET if found else await caller.client.board.hint_for(prefix, where) or UNSET


async def get_board_status(caller: Caller) -> Response:
    """Returns whether the copy of the gateway's peer is current, catching up or stale.

    Reads and writes wait while it is catching up.
    """
    return json_response(await caller.client.board.status())


async def get_entry(caller: Caller, key: str) -> Response:
    """Returns one entry."""
    entry = await caller.client.board.entry(key)
    if entry is None:
        raise Refused("NotFound", f"there is no entry at {key!r}")
    return json_response(entry)


async def list_changes(caller: Caller, query: ChangesQuery) -> Response:
    """Returns what has changed since a cursor from any gateway, and can wait for a change."""
    until, since = time.monotonic() + query.wait, query.since
    while True:
        left = max(0.0, until - time.monotonic())
        asked = changes_asked(query.prefix, since)
        asked.arguments.update(limit=query.limit, wait_ms=round(1000 * min(left, CHECK_S)))
        answer = await caller.client.ask_board(asked)
        since = answer["cursor"]
        is_over = left <= CHECK_S or caller.gateway.stopping_since is not None
        if answer["changes"] or is_over or await caller.request.is_disconnected():
            hint = await _hint(caller, query.prefix, answer["changes"])
            return json_response(ChangePage(list(changes_of(answer)), since, answer["reset"], hint))


async def search_entries(caller: Caller, body: BoardSearch) -> Response:
    """Searches the entries that the token may read, by vector, by words or by both."""
    if body.vector is None and not body.text and body.where is None:
        raise Refused("InvalidInput", "a search needs at least one of `vector`, `text` and `where`")
    with checking_arguments():  # `board.search` would put the hint into our log.
        asked = search_asked(body.vector, body.k, body.prefix, body.text, body.where, body.offset)
    found = await caller.client.ask_board(asked)
    return json_response(SearchResults(found, await _hint(caller, body.prefix, found, body.where)))


async def put_entry(caller: Caller, key: str, body: NewValue) -> Response:
    """Sets the value of a key."""
    with checking_arguments():
        return json_response(await caller.client.board.put(key, **asdict(body)))


async def delete_entry(caller: Caller, key: str) -> Response:
    """Deletes a key of any type. It need not exist."""
    return json_response(await caller.client.board.delete(key))


async def delete_entries(caller: Caller, body: Deletion) -> Response:
    """Deletes the entries under a prefix that pass a filter, in portions. It is safe to repeat.

    The token must be allowed to read and to write all of the prefix.
    """
    with checking_arguments():
        return json_response(Deleted(await caller.client.board.delete_many(**asdict(body))))


async def edit_entries(caller: Caller, body: BoardEdits) -> Response:
    """Changes keys atomically. With an Idempotency-Key, what it adds counts once for 24 hours.

    Each increment, append or deposit then takes about 250 bytes of the blackboard for that long.
    Use a new key for each request, because a different body is not refused and may be skipped as a
    repeat. Other edits may be made again by a retry, and then replace what was written in between.
    """
    edits = Edits()
    for number, edit in enumerate(body.edits):
        try:
            _add(edits, edit)
        except ValueError as error:
            raise Refused("InvalidInput", f"edits[{number}]: {error}") from None
    asked = edits.asked(body.durable)
    if (key := key_of(caller.request)) and not edits.is_repeatable:
        asked.arguments["once"] = {"id": key, "begun_ms": round(time.time() * 1000)}
    return json_response(await caller.client.ask_board(asked))


def _add(edits: Edits, edit: BoardEdit) -> None:
    required, optional = (names.split() for names in ARGUMENTS[edit.action])
    given = {name: each for name, each in asdict(edit).items() if each is not UNSET}
    del given["action"], given["key"]
    if missing := [name for name in required if name not in given]:
        raise ValueError(f"{edit.action} needs `{missing[0]}`")
    positional = [given.pop(name) for name in required]
    if extra := [name for name in given if name not in optional]:
        known = ", ".join(["key", *required, *optional])
        raise ValueError(f"{edit.action} takes no `{extra[0]}`, but only: {known}")
    getattr(edits, edit.action)(edit.key, *positional, **given)


BODIES = (NewValue, BoardEdits, BoardSearch, Deletion)
_ENTRY = "/v1/board/entries/{key:path}"
OPERATIONS = (
    Operation("GET", "/v1/board/entries", list_entries, {200: EntryPage}, query=EntriesQuery),
    Operation("GET", "/v1/board/status", get_board_status, {200: BoardStatus}),
    Operation("GET", _ENTRY, get_entry, {200: Entry}),
    Operation("PUT", _ENTRY, put_entry, {200: Written}, body=NewValue),
    Operation("DELETE", _ENTRY, delete_entry, {200: Written}),
    Operation(
        "POST", "/v1/board/edits", edit_entries, {200: Written}, body=BoardEdits, headers=(KEY,)
    ),
    Operation("POST", "/v1/board/delete", delete_entries, {200: Deleted}, body=Deletion),
    Operation("GET", "/v1/board/changes", list_changes, {200: ChangePage}, query=ChangesQuery),
    Operation(
        "POST",
        "/v1/board/search",
        search_entries,
        {200: SearchResults},
        body=BoardSearch,
        endpoint=_Reading,
    ),
)
