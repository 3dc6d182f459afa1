"""Defines and validates the arguments of a search."""

from collections.abc import Sequence
from typing import Annotated, Any

import msgspec

from mesh.definitions.limits import STORES_PREFIX
from mesh.definitions.where import Where
from mesh.local.requests.board_requests import full_prefix
from mesh.local.requests.embedding import packed
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.data.board import checked_filter, narrowed
from protocols.blackboard.values.policies import Embedding
from protocols.blackboard.values.replica import MESH_PREFIX
from protocols.errors import Refused

HITS_LIMIT = 200
"""Their values together fit into one message."""
RANKS_LIMIT = 10_000
"""How far the pages of a search reach, because each ranks all that comes before it."""
TEXT_LIMIT = 4096
"""The most characters in the text of a query."""
PREFIXES_LIMIT = 256


class SearchAsked(msgspec.Struct, frozen=True):
    """The arguments of ``board.search``.

    Attributes:
        vector: Numbers, or float32 little-endian.
        embedding: Another name for `vector`.
        offset: How many of the best results are left out.
        within: The prefixes of full keys that the caller may see, or None for all.
    """

    vector: bytes | list[float] | None = None
    embedding: bytes | list[float] | None = None
    text: Annotated[str, msgspec.Meta(max_length=TEXT_LIMIT)] | None = None
    where: Any = None
    count: Annotated[int, msgspec.Meta(ge=1)] = 10
    offset: Annotated[int, msgspec.Meta(ge=0)] = 0
    prefix: str = ""
    within: Annotated[list[str], msgspec.Meta(max_length=PREFIXES_LIMIT)] | None = None


def hidden_from(prefixes: Sequence[str]) -> str | None:
    """Return the prefix of the mesh's internal entries that a search leaves out, or None.

    They are searched only if all of `prefixes` ask for them.
    """
    for hidden in (MESH_PREFIX, STORES_PREFIX):
        if not all(each.startswith(hidden) for each in prefixes):
            return hidden
    return None


class Query(msgspec.Struct, frozen=True):
    """A valid search. It finds only keys that begin with one of `prefixes`.

    It ranks the best `count`, and returns those after the first `offset`.
    """

    vector: bytes | None
    text: str | None
    where: Where
    count: int
    prefixes: tuple[str, ...]
    offset: int = 0
    stated: Embedding | None = None
    """What the policy of the searched keys says about their embeddings."""


def query_of(arguments: Any, hits_limit: int = HITS_LIMIT) -> Query:
    """Validate the arguments of ``board.search``, and return them as a `Query`.

    Raises:
        Refused: InvalidInput.
    """
    asked = checked(arguments, SearchAsked)
    if asked.count > hits_limit:
        text = f"a search returns at most {hits_limit} results: lower `k` (`count` in the request)"
        raise Refused("InvalidInput", text)
    vector = asked.embedding if asked.vector is None else asked.vector
    if vector is None and asked.text is None and asked.where is None:
        raise Refused("InvalidInput", "a search needs at least one of `vector`, `text` and `where`")
    where = checked_filter(asked.where)
    prefixes = narrowed(full_prefix(asked.prefix.lstrip("/")), asked.within)
    embedding = None if vector is None else packed(vector)
    words = asked.text if asked.where is None else asked.text or None
    end = asked.offset + asked.count
    if asked.offset and embedding and words and end > HITS_LIMIT:
        text = f"a search by a vector and words has pages only for its best {HITS_LIMIT} results"
        raise Refused("InvalidInput", f"{text}: lower `offset`, or search by one of them")
    if end > RANKS_LIMIT:
        text = f"a search has pages only for its best {RANKS_LIMIT} results: lower `offset`"
        raise Refused("InvalidInput", f"{text}, or list all entries that pass a filter with `ls`")
    return Query(embedding, words, where, end, prefixes, asked.offset)
