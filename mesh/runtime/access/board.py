"""Which entries of the blackboard a token may read, watch, search and write.

The services apply the token's prefixes before they page or rank, so other entries take no place
in an answer.
"""

from functools import partial
from typing import Any

import msgspec

from mesh.local.ipc.codec import encode_value
from mesh.local.requests.board_requests import PAGE, full_prefix, source_of
from mesh.runtime.access import blobs
from mesh.runtime.access.requests import Request, busy, forbidden
from mesh.runtime.access.scopes import scoped
from mesh.runtime.access.submissions import require_writer
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.data.board import narrowed, spellings
from protocols.blackboard.commands import Once
from protocols.blackboard.keys import full_key
from protocols.blackboard.log.ops import Turn
from protocols.blackboard.writes.local_writes import EDITS_LIMIT
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS

WATCHES_LIMIT, ALL_WATCHES_LIMIT = 64, 512
"""The requests that wait for changes at a peer, of one principal and of all."""
ID_LIMIT = 256
LOGGED_KEYS = 8


class _Edit(msgspec.Struct):
    key: str
    field: str = ""
    value: Any = None
    if_selected: bool = False


class _Write(msgspec.Struct):
    edits: list[_Edit]
    once: Once | None = None
    turn: Turn | None = None
    step: bytes = b""
    update: Any = None


def _allowed(request: Request, action: str) -> tuple[str, ...]:
    """Return the prefixes under which a token may ``read`` or ``write``, in all spellings."""
    grant = request.grant
    if not (prefixes := grant.board_write if action == "write" else grant.board_read):
        flag = f"--board-{action} PREFIX"
        flag += "" if action == "write" or grant.restricted else " or --all-runs"
        raise forbidden(f"{action} the blackboard", f"use a token that was created with {flag}")
    return tuple(each for prefix in prefixes for each in spellings(prefix))


def _outside(action: str, what: str, allowed: tuple[str, ...]) -> Refused:
    advice = f"it may {action} under {', '.join(allowed)}, as --board-{action} has granted"
    return forbidden(f"{action} {what[:80]!r}", advice)


async def _read(request: Request, **changes: Any) -> msgspec.Raw:
    answer = await request.ask_raw(request.verb, request.arguments | changes)
    await blobs.hand_over(request.caller, answer)
    return answer


def _within(request: Request, is_full: bool = True) -> tuple[str, ...]:
    """Return the readable prefixes. A request that lies outside all of them is refused."""
    allowed = _allowed(request, "read")
    prefix = request.argument("prefix", str, "").lstrip("/")
    if not narrowed(prefix if is_full else full_prefix(prefix), allowed):
        raise _outside("read", prefix, allowed)
    return allowed


def _require_readable(request: Request, key: str) -> None:
    if not (request.grant.all_runs or key.startswith(allowed := _allowed(request, "read"))):
        raise _outside("read", key, allowed)


def _limit(request: Request) -> int:
    return min(request.argument("limit", int, PAGE), PAGE)


async def status(request: Request) -> msgspec.Raw:
    """Answer whether this peer's blackboard is up to date, if the token may read any of it."""
    if not request.grant.all_runs:
        _allowed(request, "read")
    return await request.ask_raw(request.verb, {})


async def get(request: Request) -> Any:
    """Return an entry or its author, if the key is under a prefix that the token may read."""
    if not request.grant.all_runs:
        _allowed(request, "read")
        _require_readable(request, full_key(request.argument("key", str)))
    return await _read(request)


async def scan(request: Request) -> Any:
    """List entries under the token's readable prefixes.

    A scan for a delete is refused at once if the token could not finish that delete.
    """
    if request.argument("to_delete", bool, False):
        prefix = request.argument("prefix", str, "").lstrip("/")
        if not prefix.startswith(allowed := _allowed(request, "write")):
            raise _outside("write", prefix or "every prefix", allowed)
        _require_readable(request, prefix)
    if request.grant.all_runs:
        return await _read(request)
    within = _within(request)
    if not request.argument("paged", bool, False):
        raise forbidden("list entries without pages", "pass `paged`")
    return await _read(request, within=within, limit=_limit(request))


async def search(request: Request) -> Any:
    """Run a search that is limited to the prefixes which the token may read."""
    if request.grant.all_runs:
        return await _read(request)
    return await _read(request, within=_within(request, is_full=False))


async def changes(request: Request) -> Any:
    """Wait for changes under the token's readable prefixes.

    Every write wakes all waiting requests, so their number is limited.
    """
    if request.grant.all_runs:
        return await _read(request)
    within, watches, principal = _within(request), request.access.watches, request.grant.principal
    if watches[principal] >= WATCHES_LIMIT or watches.total() >= ALL_WATCHES_LIMIT:
        raise busy("too many requests are watching the blackboard")
    watches[principal] += 1
    try:
        return await _read(request, within=within, limit=_limit(request))
    finally:
        watches[principal] -= 1
        if not watches[principal]:
            del watches[principal]


async def update(request: Request) -> Any:
    """Pass on the begin or the cancel of an update, if the token may read and write its key."""
    require_writer(request.grant)
    allowed, key = _allowed(request, "write"), full_key(request.argument("key", str))
    if not key.startswith(allowed):
        raise _outside("write", key, allowed)
    _require_readable(request, key)
    return await _read(request)


async def write(request: Request, own_turn: Turn | None = None) -> Any:
    """Pass on a write if the token may make all its edits, and otherwise make none."""
    return await request.pass_on(**await admit_write(request, own_turn))


async def admit_write(request: Request, own_turn: Turn | None = None) -> dict[str, Any]:
    """Check that the token may make a write's edits, and return the arguments to override.

    A handler keeps `own_turn`, which orders it among the tasks of its reaction at all hosts.
    """
    allowed = _allowed(request, "write")
    if len(request.argument("edits", list)) > EDITS_LIMIT:
        raise Refused("TooLarge", f"one request must make 1 to {EDITS_LIMIT} changes")
    asked = checked(request.arguments, _Write)
    keys = list(dict.fromkeys(full_key(edit.key) for edit in asked.edits))
    for key in keys:
        if not key.startswith(allowed):
            raise _outside("write", key, allowed)
    for edit in asked.edits:
        # The answer tells whether the entry passes a filter, or has a certain version.
        if edit.if_selected or asked.update is not None:
            _require_readable(request, full_key(edit.key))
    # A reference to a blob can also be put together as a map, one field at a time.
    values = encode_value([{edit.field: edit.value} for edit in asked.edits])
    await blobs.require_readable(request.caller, blobs.references_in([values]))
    once = asked.once
    if once is not None:
        wall_ms = request.access.tokens.host.clock().own_wall_ns // MILLISECOND_NS
        own = partial(scoped, request.grant.principal, limit=ID_LIMIT)
        once = Once(own(once.id), min(once.begun_ms, wall_ms), once.attempt, own(once.settled))
    if (turn := asked.turn) is not None and turn != own_turn:
        # A token must not overtake anybody else's writes.
        source = source_of("token", request.grant.principal, turn.source.hex())
        turn = msgspec.structs.replace(turn, source=source)
    step = asked.step and source_of("token", request.grant.principal, asked.step.hex())
    request.caller.use.charge(1)
    request.about = {"keys": keys[:LOGGED_KEYS], "edits": len(asked.edits)}
    return {"once": once, "turn": turn, "step": step}
