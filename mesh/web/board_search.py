"""Finds one page of blackboard entries. No page reads all values of a large blackboard."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import msgspec

from mesh.definitions.where import parse, plain
from mesh.local.parsing.texts import folded, parse_json
from mesh.web.wording import counted
from protocols.blackboard.keys import is_key

PAGE = 50
RANKED_LIMIT = 200
SCANNED_LIMIT = 10_000
"""How many entries one page examines for an exact text."""
LAST = chr(0x10FFFF)
_FROM = "from entries where key >= max(:prefix, :after) and key != :after and key <= :end"
_BOUND = f"select key {_FROM} order by key limit 2 offset :scanned - 1"
_HOLDS = (
    "(entries.value = :number or exists (select 1 from json_each(:forms) as form "
    "where instr(_folded(entries.key || ' ' || entries.json), form.value)))"
)
"""SQLite writes a value that is a float in a way of its own, so that is compared as a number."""
_EXACT = f"select key {_FROM} and {_HOLDS} order by key"
_SPACING = re.compile(r'(?<=[:,]) (?=["\d\[{-]|true|false|null)')
"""Matches the spaces that the page shows between the parts of a value, and that the stored JSON
lacks."""
_FLOAT = re.compile(r"(?<![\w.])-?\d+(?:\.\d+(?:e[+-]?\d+)?|e[+-]?\d+)(?![\w.])", re.ASCII | re.I)
_DECIMAL = re.compile(r'"(-?\d+(?:\.\d+)?(?:E[+-]\d+)?)"(?!:)', re.ASCII)
"""The page shows a decimal as a text, and the stored JSON has it as a number."""

Ask = Callable[..., Awaitable[Any]]


class Wanted(NamedTuple):
    """A search of the blackboard, as the query of the page's address gives it.

    Attributes:
        where: A filter, as JSON.
        like: The key of an entry whose embedding is the query.
        ranked: Whether `text` is a list of words, and not a piece of a key or a value. Beside
            `where` or `like`, it always is.
    """

    prefix: str = ""
    text: str = ""
    where: str = ""
    like: str = ""
    ranked: bool = False


class Page(NamedTuple):
    """One page of entries, with its caption and the cursor of the next page, if any."""

    entries: list[dict[str, Any]]
    said: str = ""
    following: str | int | None = None


async def find(ask: Ask, wanted: Wanted, cursor: Any) -> Page:
    """Returns the page that begins at a cursor, or the first one for None.

    Raises:
        ValueError: The search cannot be made. The message is for the person.
    """
    if wanted.text and not (wanted.ranked or wanted.where or wanted.like):
        return await _exact(ask, wanted, cursor or "")
    if wanted.text or wanted.where or wanted.like:
        return await _ranked(ask, wanted, cursor or 0)
    found = await ask(
        "board.scan", prefix=wanted.prefix, after=cursor or "", limit=PAGE + 1, paged=True
    )
    if not (entries := found["entries"][:PAGE]):
        return Page([])
    return Page(
        entries, counted(len(entries), "key"), entries[-1]["key"] if found["more"] else None
    )


async def _exact(ask: Ask, wanted: Wanted, after: str) -> Page:
    params: dict[str, Any] = {"prefix": wanted.prefix, "after": after, "end": wanted.prefix + LAST}
    params["forms"] = _stored_forms(wanted.text)
    params["number"] = float(wanted.text) if _FLOAT.fullmatch(wanted.text) else None
    bound = await ask("board.sql", sql=_BOUND, params={**params, "scanned": SCANNED_LIMIT})
    end = bound["rows"][0][0] if len(bound["rows"]) == 2 else None
    params["end"] = end or params["end"]
    found = await ask("board.sql", sql=_EXACT, params=params, limit=PAGE)
    keys = [key for (key,) in found["rows"]]
    said = counted(len(keys), "key")
    if end and not found["cut"]:
        said += f" among {SCANNED_LIMIT:,}, up to {end}. “Next” searches on."
    return Page(await _entries(ask, keys), said, keys[-1] if found["cut"] else end)


def _stored_forms(text: str) -> list[str]:
    """Returns the spellings that a piece of a displayed value may have in the stored JSON."""
    escaped, compact = msgspec.json.encode(text).decode()[1:-1], _SPACING.sub("", text)
    with_floats = _FLOAT.sub(_stored_float, compact)
    forms = (text, escaped, compact, with_floats, _DECIMAL.sub(r"\1", compact))
    return sorted(set(map(folded, forms)))


def _stored_float(found: re.Match[str]) -> str:
    """Respells the exponent of a number. Any other change would find numbers that only begin so."""
    return re.sub(r"(?i)e\+?(-?)0*(?=\d)", r"e\1", found[0])


async def _ranked(ask: Ask, wanted: Wanted, start: int) -> Page:
    end = start + PAGE
    query: dict[str, Any] = {"text": wanted.text or None, "count": min(end + 1, RANKED_LIMIT)}
    if wanted.prefix:
        query["within"] = [wanted.prefix]  # Unlike `prefix`, this may be a part of a space's name.
    if wanted.where:
        try:
            query["where"] = parse_json(wanted.where)
        except ValueError as error:
            example = '{"team": "a", "year": {"$gt": 2020}}'
            raise ValueError(
                f"A filter is JSON, such as {example}.\nIn this one: {error}"
            ) from None
        query["where"] = plain(parse(query["where"]))
    if wanted.like:
        entry = await ask("board.get", key=wanted.like) if is_key(wanted.like) else None
        query["embedding"] = entry and entry.get("embedding")
        if not query["embedding"]:
            raise ValueError(f"{wanted.like} has no embedding to compare with.")
    hits = await ask("board.search", **query)
    scores = {hit["key"]: hit["score"] for hit in hits[start:end]}
    entries = await _entries(ask, list(scores))
    said = counted(len(entries), "key")
    if wanted.text or wanted.like:
        entries = [{**each, "score": scores.get(each["key"], 0)} for each in entries]
        said += ", best first"
    if len(hits) == RANKED_LIMIT:
        said += f". A search shows at most {RANKED_LIMIT}."
    return Page(entries, said if entries else "", end if len(hits) > end else None)


async def _entries(ask: Ask, keys: list[str]) -> list[dict[str, Any]]:
    found = await asyncio.gather(*(ask("board.get", key=key) for key in keys))
    return [entry for entry in found if entry]
