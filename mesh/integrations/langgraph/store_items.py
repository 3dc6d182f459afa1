"""The items of a `MeshStore`, their names, and the requests that read them.

An item's name begins with a digest of each label of its namespace, so the items below a prefix are
found by their names.
"""

import math
from collections.abc import Sequence
from struct import pack
from typing import Any

from msgspec import UNSET, Struct, UnsetType

from mesh.integrations.langgraph.digests import name_digest

ITEMS = "item/"
"""What comes before an item's name in the actor's memory."""
NAMED_LABELS, LABEL_DIGITS = 12, 12

Namespace = tuple[str, ...]


class Stored(Struct):
    """An item. To delete one, it is written without a value.

    Attributes:
        vectors: The embeddings of its indexed fields; see `packed_vector`.
        order: The number of the write that last changed it.
        score: Its similarity to the query, in the result of a search.
        is_sensitive: Whether to keep it out of the index; unset if it was written without one.
    """

    namespace: Namespace
    key: str
    value: dict[str, Any] | None
    vectors: list[bytes] = []
    created_at: float = 0
    updated_at: float = 0
    order: int = 0
    score: float | None = None
    is_sensitive: bool | UnsetType = UNSET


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


def path_of(namespace: Namespace) -> str:
    """Returns how the names of the items in and below a namespace begin."""
    return "".join(f"{name_digest(each)[:LABEL_DIGITS]}/" for each in namespace[:NAMED_LABELS])


def name_of(namespace: Namespace, key: str) -> str:
    """Returns an item's name."""
    return path_of(namespace) + name_digest(*namespace, key)
