"""Encodes embedding vectors, and finds the function that turns a text into one.

Text is searched by the vector that an embedder makes of it: a Python callable from
text to numbers, given with the call or named once by ``MESH_EMBEDDER``.
"""

import importlib
import importlib.util
import os
import sys
from array import array
from collections.abc import Callable, Iterable
from functools import lru_cache
from inspect import isawaitable
from pathlib import Path
from typing import Any

from mesh.local.errors import Refused

EMBEDDER = "MESH_EMBEDDER"
"""The environment variable that names the embedder, as ``package.module:function`` or
``path/to/file.py:function``."""

Vector = Iterable[float] | bytes
"""An embedding: numbers, or float32 little-endian."""
Embedder = Callable[[str], Any]
"""A function that returns a text's `Vector`, or an awaitable of it."""


def packed(vector: Vector) -> bytes:
    """Encode an embedding as it is sent: float32, little-endian.

    Raises:
        TypeError: The value is not a vector.
    """
    if isinstance(vector, bytes):
        return vector
    try:
        numbers = array("f", vector)
    except TypeError as error:
        text = f"a vector must be a list of numbers, or float32 values as bytes: {error}"
        raise TypeError(text) from None
    if sys.byteorder == "big":
        numbers.byteswap()
    return numbers.tobytes()


def unpacked(vector: bytes) -> list[float]:
    """Decode an embedding from its float32 bytes."""
    numbers = array("f", vector)
    if sys.byteorder == "big":
        numbers.byteswap()
    return numbers.tolist()


@lru_cache(maxsize=8)
def load_embedder(target: str) -> Embedder:
    """Import the embedder that ``package.module:function`` or ``file.py:function`` names.

    Raises:
        Refused: NoEmbedder: the function cannot be imported.
    """
    place, _, name = target.rpartition(":")
    try:
        if place.endswith(".py"):
            spec = importlib.util.spec_from_file_location(Path(place).stem, place)
            assert spec is not None
            assert spec.loader is not None
            module = importlib.util.module_from_spec(spec)
            spec.loader.exec_module(module)
        else:
            module = importlib.import_module(place)
        made: Embedder = getattr(module, name)
    except (ImportError, AttributeError, ValueError, OSError) as error:
        text = f"{EMBEDDER}={target!r} names no callable ({error}); write package.module:function"
        raise Refused("NoEmbedder", text) from None
    return made


def embedder_of(given: Embedder | None) -> Embedder:
    """Return the given embedder, or else the one that ``MESH_EMBEDDER`` names.

    Raises:
        Refused: NoEmbedder: no embedder was given or configured.
    """
    if given is not None:
        return given
    target = os.environ.get(EMBEDDER, "")
    if not target:
        text = (
            f"searching by text needs an embedding function, and none is set: set {EMBEDDER} to "
            "package.module:function, pass embed=, or pass a vector instead of text; "
            "to find the words themselves, use text= or --text"
        )
        raise Refused("NoEmbedder", text)
    return load_embedder(target)


def vector_of(wanted: Vector | str, embed: Embedder | None) -> Vector:
    """Return the vector to search for: the given vector, or the embedding of a text.

    Raises:
        Refused: NoEmbedder: as for `embedder_of`.
    """
    vector: Vector = embedder_of(embed)(wanted) if isinstance(wanted, str) else wanted
    return vector


async def async_vector_of(wanted: Vector | str, embed: Embedder | None) -> Vector:
    """As `vector_of`; the embedder may be a coroutine function."""
    vector = vector_of(wanted, embed)
    if isawaitable(vector):
        vector = await vector
    return vector
