"""The entries of a `MeshStore` on the blackboard, through which a search finds its candidates.

They are derived from the items in the actor's memory. An item has an entry for each embedding, and
at least one. It holds numbers and digests of the item's fields, but no text. An *opaque* entry
holds nothing and is a candidate of every search: its item is sensitive, or does not fit.

A key names one version of its item, so a late or repeated write overwrites nothing newer. It ends
with a hash. The actor keeps the sum of those hashes for each prefix, and a search uses a peer's
copy only if that has the same `Checksum`.

LangGraph's store promises that a read sees every committed write, takes items of 1 MiB, and masks
sensitive ones. The blackboard does none of these, so the items themselves stay in their actor.

One statement returns a search's candidates and the checksum of the peer's copy. If that differs,
the search takes the actor's key, waits, and then repairs the entries. One check covers a lagging
peer, a cancelled write, lost entries and the items of earlier releases, so the store needs no
migration. A write to the store costs a blackboard write more, and a search adds up the keys below
its prefix.
"""

import hashlib
import math
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from struct import unpack
from typing import Any, NamedTuple

from msgspec.msgpack import encode

from mesh.definitions.where import CONDITIONS_LIMIT
from mesh.integrations.langgraph.store_items import Search, Stored, name_of, path_of
from mesh.local.api.async_board import AsyncBoard
from mesh.local.requests.board_requests import Edits

FIELDS_LIMIT = 128
"""The most digests and numbers in an entry."""
DEPTH_LIMIT = 3
"""Fields that are nested deeper are compared only after the item has been read."""
DIMENSIONS_LIMIT = 4096
CANDIDATES_LIMIT = 10_000
EDITS_LIMIT = 128
"""So many of the largest entries fit into one write."""
KEYS_LIMIT = 10_000
"""The most keys that one step lists."""
SECONDS = 20
END = "~"
"""This sorts after every character of a name."""
COMPARISONS = {"$eq": "=", "$ne": "is not", "$gt": ">", "$gte": ">=", "$lt": "<", "$lte": "<="}

# A key ends with ".ORDER.HASH", each of 12 digits.
_BELOW = f"from _all_entries where key >= :prefix and key < :prefix || '{END}'"
_CHECKSUM = f"select 'checksum', count(*), sum(cast(substr(key, -12) as integer)) {_BELOW}"
_OPAQUE = "select 'opaque', key, null from opaque"
_NEAREST = "select 'ranked', key, score from nearest"
_NEWEST = """select * from (
    select 'ranked', key, cast(substr(key, -25, 12) as integer) as rank {} order by rank desc
    limit :count)"""
_BETWEEN = """select e.key from json_each(:ranges) r cross join _all_entries e
    where e.key > max(:after, json_extract(r.value, '$[0]'))
    and e.key < json_extract(r.value, '$[1]') order by e.key"""


class OutOfStep(Exception):
    """This peer's copy of the entries is not known to match the actor's memory."""


class Checksum(NamedTuple):
    """The number of some entries, and the sum of their hashes."""

    entries: int = 0
    total: int = 0

    def plus(self, keys: Sequence[str], sign: int = 1) -> "Checksum":
        """Returns the checksum with these keys added, or removed if `sign` is -1."""
        hashes = sum(int(key[-12:]) for key in keys)
        return Checksum(self.entries + sign * len(keys), self.total + sign * hashes)


class Candidates(NamedTuple):
    """The names of items that may match. `ranked` has the best first; `has_more` if it was cut."""

    ranked: list[str]
    opaque: list[str]
    has_more: bool


class StoreIndex:
    """Reads and writes the entries of one store. Each request is a step, and may be `Refused`."""

    def __init__(self, board: AsyncBoard, root: str) -> None:
        self._board = board
        self._root = root

    def keys_of(self, item: Stored) -> list[str]:
        """Returns the keys of an item's entries."""
        start = f"{self._root}{name_of(item.namespace, item.key)}.{item.order:012}"
        return [
            f"{start}.{_hash(start, item.updated_at, at):012}"
            for at in range(len(item.vectors) or 1)
        ]

    async def change(self, old: Iterable[str], items: Iterable[Stored]) -> None:
        """Replaces the entries with the keys `old` by those of `items`. What is in both stays."""
        new = {key: (item, at) for item in items for at, key in enumerate(self.keys_of(item))}
        keys = sorted(new.keys() ^ set(old))
        for start in range(0, len(keys), EDITS_LIMIT):
            edits = Edits()
            for key in keys[start : start + EDITS_LIMIT]:
                if key in new:
                    value, embedding = _entry_of(*new[key])
                    edits.put(key, value, embedding=embedding)
                else:
                    edits.delete(key)
            await self._board.write(edits)

    async def repair(self, ranges: Iterable[tuple[str, str]], items: Iterable[Stored]) -> None:
        """Makes the entries in some ranges of names those of `items`."""
        bounds = [(self._root + low, self._root + high) for low, high in ranges]
        keys: list[str] = []
        while True:
            params = {"ranges": bounds, "after": keys[-1] if keys else ""}
            page = await self._board.sql(_BETWEEN, params, limit=KEYS_LIMIT, seconds=SECONDS)
            keys += [key for (key,) in page.rows]
            if not page.is_cut:
                return await self.change(keys, items)

    async def candidates(self, search: Search, count: int, expected: Checksum) -> Candidates:
        """Returns the items of the `count` best entries: the most similar, or else the newest.

        Raises:
            OutOfStep: The entries below the search's prefix have another checksum.
        """
        prefix = self._root + path_of(search.prefix)
        conditions = list(islice(_conditions(search.filter), CONDITIONS_LIMIT))
        params: dict[str, Any] = {"prefix": prefix, "count": count}
        searches = {"opaque": {"prefix": prefix, "where": {"opaque": 1}, "k": CANDIDATES_LIMIT}}
        where: dict[str, dict[str, float]] = {}
        matching = _BELOW
        for at, (field, operator, operand) in enumerate(conditions):
            where.setdefault(field, {})[operator] = params[f"operand{at}"] = operand
            matching += f" and json_extract(json, '$.{field}') {COMPARISONS[operator]} :operand{at}"
        if search.vector:
            vector = _numbers(search.vector)
            searches["nearest"] = {"prefix": prefix, "where": where, "k": count, "vector": vector}
        parts = _CHECKSUM, _OPAQUE, _NEAREST if search.vector else _NEWEST.format(matching)
        answer = await self._board.sql(
            " union all ".join(parts), params, searches=searches, limit=2 * CANDIDATES_LIMIT + 1,
            seconds=SECONDS,
        )  # fmt: skip
        (_, entries, total), *rows = answer.rows
        if Checksum(entries, total or 0) != expected:
            raise OutOfStep
        ranked = [(rank, key[-25:], key) for kind, key, rank in rows if kind == "ranked"]
        ranked.sort(reverse=True)
        opaque = [key for kind, key, _ in rows if kind == "opaque"]
        if len(opaque) == CANDIDATES_LIMIT:
            return Candidates([], [], has_more=True)
        if (has_more := len(ranked) == count) and count < CANDIDATES_LIMIT:
            # An entry that was cut off may be as similar as the last one, and newer.
            ranked = [each for each in ranked if each[0] > ranked[-1][0]]
        return Candidates(self._names(key for *_, key in ranked), self._names(opaque), has_more)

    def _names(self, keys: Iterable[str]) -> list[str]:
        return list(dict.fromkeys(key[len(self._root) :].partition(".")[0] for key in keys))


def _entry_of(item: Stored, at: int) -> tuple[dict[str, float], list[float] | None]:
    fields = dict(islice(_fields(item.value or {}), FIELDS_LIMIT + 1))
    vector = _numbers(item.vectors[at]) if item.vectors else None
    fits = len(fields) <= FIELDS_LIMIT and (
        vector is None or (len(vector) <= DIMENSIONS_LIMIT and 0 < math.hypot(*vector) < math.inf)
    )
    return (fields, vector) if fits and not item.is_sensitive else ({"opaque": 1}, None)


def _fields(value: dict[str, Any], *above: str) -> Iterator[tuple[str, float]]:
    """Yields a digest of each field for equality, and its number for ranges."""
    for name, each in value.items():
        if isinstance(each, dict) and len(above) < DEPTH_LIMIT:
            yield from _fields(each, *above, name)
        if (digest := _digest(each)) is not None:
            yield f"d{_hash(*above, name)}", digest
        if (number := _number(each)) is not None:
            yield f"n{_hash(*above, name)}", number


def _conditions(filter: dict[str, Any], *above: str) -> Iterator[tuple[str, str, float]]:
    """Yields conditions on `_fields` that hold for every item that passes LangGraph's filter."""
    for name, wanted in filter.items():
        tests = wanted if isinstance(wanted, dict) else {"$eq": wanted}
        if not any(str(each).startswith("$") for each in tests) and len(above) < DEPTH_LIMIT:
            yield from _conditions(tests, *above, name)
        for operator, operand in tests.items():
            if operator in ("$eq", "$ne"):
                if (digest := _digest(operand)) is not None:
                    yield f"d{_hash(*above, name)}", operator, digest
            elif operator in COMPARISONS and (number := _number(operand)) is not None:
                # Large numbers are rounded off, so the item itself decides about the bound.
                inclusive = operator if abs(number) < 2**53 else f"{operator[:3]}e"
                yield f"n{_hash(*above, name)}", inclusive, number


def _digest(value: Any) -> int | None:
    """Hashes a text or a number. As in Python, 1, 1.0 and True are equal, and NaN is not NaN."""
    if isinstance(value, bool) or (isinstance(value, float) and value.is_integer()):
        value = int(value)
    if isinstance(value, str | int) or (isinstance(value, float) and not math.isnan(value)):
        return _hash(ascii(value), digits=15)
    return None


def _number(value: Any) -> float | None:
    try:
        number = float(value)
    except (TypeError, ValueError):
        return None
    return None if math.isnan(number) else max(-(2.0**53), min(number, 2.0**53))


def _hash(*parts: Any, digits: int = 12) -> int:
    digest = hashlib.blake2b(encode(parts), digest_size=8).digest()
    return int.from_bytes(digest) % int(10**digits)


def _numbers(vector: bytes) -> list[float]:
    return list(unpack(f"<{len(vector) // 4}f", vector))
