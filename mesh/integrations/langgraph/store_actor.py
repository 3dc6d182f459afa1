"""The actor that holds the items of a `MeshStore`: one handler writes, and one query reads.

An item's name begins with a digest of each label of its namespace, so the items below a prefix are
found by their names. Each namespace that has items also has a value that counts them.
"""

import math
from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from struct import pack, unpack
from typing import Any

from langgraph.store.base import MatchCondition
from msgspec import Struct
from msgspec.msgpack import decode, encode

from mesh.agent import Context, Refused
from mesh.integrations.langgraph.digests import name_digest
from mesh.integrations.langgraph.patches import matches_filter, matches_namespace
from mesh.integrations.langgraph.threads.actor_memory import OwnMemory
from mesh.local.values.sensitive import InternalPayload

WRITES_LIMIT = 500
"""The most items that one atomic write changes."""
SEARCHED_LIMIT = 5000
"""The most items below the prefix of a search, which reads them all."""
NAMED_LABELS, LABEL_DIGITS = 12, 12

Namespace = tuple[str, ...]


class Stored(Struct):
    """An item. To delete one, it is written without a value.

    Attributes:
        vectors: The embeddings of its indexed fields; see `packed_vector`.
        order: The number of the write that last changed it.
        score: Its similarity to the query, in the result of a search.
    """

    namespace: Namespace
    key: str
    value: dict[str, Any] | None
    vectors: list[bytes] = []
    created_at: float = 0
    updated_at: float = 0
    order: int = 0
    score: float | None = None


class Get(Struct, tag="get"):
    """Reads one item."""

    namespace: Namespace
    key: str


class Search(Struct, tag="search"):
    """Finds items: the most similar first, and otherwise the most recently written."""

    prefix: Namespace
    filter: dict[str, Any]
    vector: bytes | None
    offset: int
    limit: int


class Namespaces(Struct, tag="namespaces"):
    """Lists the namespaces that have items."""

    conditions: list[tuple[Any, Namespace]]
    depth: int | None
    offset: int
    limit: int


def packed_vector(vector: Sequence[float]) -> bytes:
    """Scales an embedding to the length 1, and packs it as 32-bit floats."""
    length = math.hypot(*vector) or 1
    return pack(f"<{len(vector)}f", *(each / length for each in vector))


async def write(ctx: Context, store: str, encoded_request: InternalPayload) -> None:
    """Writes to LangGraph's store, and is not meant to be called directly."""
    items, is_sensitive = decode(b64decode(encoded_request), type=tuple[list[Stored], bool])
    memory, now = OwnMemory(ctx), await ctx.now()
    names = [(_item_name(each.namespace, each.key), _count_name(each.namespace)) for each in items]
    wanted = list(dict.fromkeys(["writes", *(name for pair in names for name in pair)]))
    values = dict(zip(wanted, await memory.values(wanted), strict=True))
    order = decode(values["writes"] or encode(0), type=int)
    for item, (name, counted) in zip(items, names, strict=True):
        old, order = values[name], order + 1
        item.created_at = decode(old, type=Stored).created_at if old else now
        item.updated_at, item.order = now, order
        values[name] = None if item.value is None else encode(item)
        _, count = decode(values[counted] or encode(((), 0)), type=tuple[Namespace, int])
        count += bool(values[name]) - bool(old)
        values[counted] = encode((item.namespace, count)) if count else None
    await memory.write({**values, "writes": encode(order)}, is_sensitive=is_sensitive)


async def read(ctx: Context, store: str, encoded_request: InternalPayload) -> InternalPayload:
    """Reads from LangGraph's store, and is not meant to be called directly."""
    memory = OwnMemory(ctx)
    found: list[Any] = []
    for each in decode(b64decode(encoded_request), type=list[Get | Search | Namespaces]):
        if isinstance(each, Namespaces):
            found.append(await _namespaces(memory, each))
            continue
        if isinstance(each, Get):
            items = list(await _items(memory, [_item_name(each.namespace, each.key)]))
        else:
            items = await _search(memory, each)
        for item in items:
            item.vectors = []
        found.append(items)
    return b64encode(encode(found)).decode()


async def _items(memory: OwnMemory, names: list[str]) -> Iterator[Stored]:
    return (decode(each, type=Stored) for each in await memory.values(names) if each)


async def _search(memory: OwnMemory, search: Search) -> list[Stored]:
    names = await memory.names(f"item/{_path(search.prefix)}")
    if len(names) > SEARCHED_LIMIT:
        raise Refused(
            "TooLarge",
            f"a search covers at most {SEARCHED_LIMIT} items, and {len(names)} are below the "
            f"namespace {search.prefix}: search a longer prefix, such as that of one user",
        )
    items = [
        item
        for item in await _items(memory, names)
        if item.namespace[: len(search.prefix)] == search.prefix and _matches(item, search.filter)
    ]
    if query := search.vector:
        floats = f"<{len(query) // 4}f"
        wanted = unpack(floats, query)
        for item in items:
            vectors = (unpack(floats, each) for each in item.vectors if len(each) == len(query))
            item.score = max((sum(map(float.__mul__, wanted, v)) for v in vectors), default=None)
    items.sort(key=lambda each: (math.inf if each.score is None else -each.score, -each.order))
    return items[search.offset : search.offset + search.limit]


def _matches(item: Stored, filter: dict[str, Any]) -> bool:
    try:
        return all(matches_filter((item.value or {}).get(key), filter[key]) for key in filter)
    except TypeError:  # The item lacks a field that is compared with a number.
        return False
    except ValueError as error:
        raise Refused("InvalidInput", f"the search's filter cannot be applied: {error}") from None


async def _namespaces(memory: OwnMemory, asked: Namespaces) -> list[Namespace]:
    prefix = next((path for kind, path in asked.conditions if kind == "prefix"), ())
    prefix = prefix[: (*prefix, "*").index("*")]
    counts = await memory.values(await memory.names(f"namespace/{_path(prefix)}"))
    found = {
        namespace[: asked.depth]
        for namespace, _ in (decode(each, type=tuple[Namespace, int]) for each in counts if each)
        if all(matches_namespace(MatchCondition(*each), namespace) for each in asked.conditions)
    }
    return sorted(found)[asked.offset : asked.offset + asked.limit]


def _path(namespace: Namespace) -> str:
    return "".join(f"{name_digest(each)[:LABEL_DIGITS]}/" for each in namespace[:NAMED_LABELS])


def _item_name(namespace: Namespace, key: str) -> str:
    return f"item/{_path(namespace)}{name_digest(*namespace, key)}"


def _count_name(namespace: Namespace) -> str:
    return f"namespace/{_path(namespace)}{name_digest(*namespace)}"
