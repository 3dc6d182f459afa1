"""Requests about all the blackboard's entries under a prefix. This does no I/O.

A delete lists a portion of keys, and then deletes those that still pass its filter. So it is made
of ordinary reads and writes, with their rights, their causes and their steps in a workflow.
"""

from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, NamedTuple

from msgspec.structs import replace

from mesh.definitions.where import InvalidWhere, missing_dollar, parse, plain
from mesh.local.requests.board_requests import PAGE, BoardAsked, entry_of, page_asked
from mesh.local.requests.update_requests import UpdateAsked

EXPLAINED = 100
"""How many entries are read to find out why a filter has selected nothing."""
NOTHING_NAMED = (
    'say which entries to delete, with a prefix such as "users/7/" or with a filter: without '
    "either, that would be the whole blackboard"
)


class MissingSlash(UserWarning):
    """A prefix such as ``docs`` has matched nothing, although the space ``docs/`` has entries."""


class MissedText(UserWarning):
    """A filter has selected nothing, because it expects a number or a list where text is stored."""


class Probe(BoardAsked, frozen=True):
    """A request that is only made to compute advice. A run without `Rule.PROBES` leaves it out."""


class Portion(NamedTuple):
    """One page of a listing, and the key after which to continue, or None after the last page."""

    found: list[Any]
    after: str | None


def portion_asked(
    prefix: str, after: str, limit: int, where: Mapping[str, Any] | None, embeddings: bool = False
) -> BoardAsked:
    """Returns the request for those of the next `limit` entries that pass a filter.

    Raises:
        ValueError: `where` is not a valid filter.
    """
    asked = page_asked(prefix, after, limit, embeddings)

    def read(answer: Any) -> Portion:
        if where is not None:
            return Portion(list(map(entry_of, answer["entries"])), _next_in(answer))
        entries, is_more = asked.read(answer)
        return Portion(entries, entries[-1].key if is_more else None)

    return replace(asked, arguments=asked.arguments | _filter(where), read=read)


def doomed_asked(prefix: str, after: str, where: Mapping[str, Any] | None) -> BoardAsked:
    """Returns the request for the next keys to delete, without values for a workflow to record.

    Its answer is a `Portion`, and the keys of which only some items pass the filter.

    Raises:
        ValueError: `where` is not a valid filter, or neither it nor `prefix` leaves anything out.
    """
    if not (prefix.lstrip("/") or parse(where)):
        raise ValueError(NOTHING_NAMED)
    asked = page_asked(prefix, after, PAGE)
    return replace(
        asked,
        arguments=asked.arguments | _filter(where) | {"keys_only": True, "to_delete": True},
        read=lambda answer: (
            Portion([it["key"] for it in answer["entries"]], _next_in(answer)),
            answer.get("mixed", []),
        ),
    )


def require_whole_name(prefix: str) -> None:
    """Checks the prefix of a delete, because ``users/7`` would also take ``users/70/name``.

    Raises:
        ValueError: It ends within a name.
    """
    if prefix and not prefix.endswith("/"):
        raise ValueError(
            f"the prefix {prefix!r} also matches longer names, such as {prefix + '0'!r}: write "
            f"{prefix + '/'!r}, or set the option `partial` to delete those too"
        )


def deletion_asked(keys: list[str], where: Mapping[str, Any] | None) -> BoardAsked:
    """Returns the request that deletes the keys that still pass a filter, and counts them."""
    edits = [{"key": key, "action": "delete", "if_selected": True} for key in keys]
    arguments = {"edits": edits, "durability": "disk"} | _filter(where)
    return BoardAsked("board.write", arguments, lambda answer: len(keys) - answer["kept"])


def portion_name(asked: BoardAsked) -> str:
    """Returns a name that is unique among the requests of a `delete_many` or `update`, or ""."""
    if isinstance(asked, UpdateAsked):
        return asked.portion
    arguments = asked.arguments
    if asked.verb == "board.scan" and arguments.get("to_delete") and arguments.get("after"):
        place = [arguments["after"]]
    elif asked.verb == "board.write":
        place = [each["key"] for each in arguments["edits"] if each.get("if_selected")]
    else:
        return ""
    return blake2b(ascii((asked.verb, place)).encode(), digest_size=8).hexdigest() if place else ""


def probe_asked(prefix: str) -> Probe:
    """Returns the request for whether any key begins with a prefix."""
    arguments = page_asked(prefix, "", 1).arguments | {"keys_only": True}
    return Probe(
        "board.scan", arguments, lambda it: bool(it if isinstance(it, list) else it["entries"])
    )


def explanation_asked(prefix: str, where: Mapping[str, Any] | None) -> Probe:
    """Returns the request for advice on a filter, without values for a workflow to record."""
    arguments = page_asked(prefix, "", EXPLAINED).arguments
    arguments |= {"where": plain(parse(where)), "keys_only": True, "explain": True}
    return Probe("board.scan", arguments, lambda it: isinstance(it, dict) and it.get("hint"))


def slash_hint(prefix: str) -> str:
    """Returns what to tell somebody whose prefix probably lacks its slash."""
    return (
        f"no key begins with default/{prefix}, which is what the prefix {prefix!r} means without "
        f"a slash: write {prefix + '/'!r} for the entries of that space"
    )


def _filter(where: Mapping[str, Any] | None) -> dict[str, Any]:
    if parse(where) and (advice := missing_dollar(where)):
        raise InvalidWhere(advice)
    return {} if where is None else {"where": plain(parse(where))}


def _next_in(answer: Any) -> str | None:
    return str(answer["after"]) if answer["more"] else None
