"""The posted chains of a run, and what their clients and handlers see.

A chain begins with a document, which is split into parts. Each part leads to a note, directly or
over a topic, and each note is reviewed. Every third document posts its parts as an inner chain, and
waits for it. All keys have the form ``PREFIX DOCUMENT[/PART]``.
"""

import msgspec

from simulations.schedule import Share

DOCS, JOINS, PARTS, NOTES = (f"chains/{name}/" for name in ("docs", "joins", "parts", "notes"))
FINDINGS = "findings"


class ChainLoad(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How many chains are posted. Two clients wait for each, at any peers."""

    posts: int = 0
    cancelled: Share = 0.25
    """The chance that a third client cancels a chain."""


class Hop(msgspec.Struct, frozen=True):
    """An attempt of a handler begins, or has reviewed a note and is about to spend a token."""

    key: str
    task: str
    has_ended: bool = False


class PostTried(msgspec.Struct, frozen=True):
    """A client posts a document of so many parts, perhaps not for the first time."""

    document: int
    parts: int


class CancelTried(msgspec.Struct, frozen=True):
    """A client cancels the chain of a document."""

    document: int


class Reported(msgspec.Struct, frozen=True):
    """A wait or a cancel has returned. `notes` are those that the waiter could read then."""

    document: int
    state: str
    tokens: float
    written: tuple[str, ...]
    failures: tuple[str, ...]
    notes: tuple[str, ...]
    is_inner: bool = False


def document_in(key: str) -> int:
    """Return the document that a key belongs to."""
    return int(key.split("/")[2])


def keys_of(prefix: str, document: int, parts: int) -> list[str]:
    """Return the keys of a document's parts or notes."""
    return [f"{prefix}{document}/{part}" for part in range(parts)]
