"""What the readers of all formats produce, and what they know of the crew that they read for."""

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from mesh.crew.records import Item

TEXT_BYTES, CONTEXT_BYTES = 32 * 1024, 12 * 1024
"""An item has to fit into one entry of the blackboard."""
TITLE_BYTES, PREDECESSORS_LIMIT = 1000, 100
FIELD = re.compile(r"\s*(?:[-*+]\s+)?[*_]*(id|after)[*_]*\s*[:：][*_]*(.*)", re.IGNORECASE)  # noqa: RUF001


@dataclass
class Draft:
    """An item as it is written, before its predecessors are looked up.

    Attributes:
        prose: The numbers of those of its lines that are outside code blocks.
        number: What people call it in its tracker, if that is not its id.
        number_prefixes: What else than ``#`` stands before the numbers of its tracker's issues.
        after: Its predecessors, as they are written.
        blockers: Further ones that are known to be open, even if the file leaves them out.
        held: Why it cannot be worked on although it is not done, or "".
        is_issue: Whether it is from a tracker. That list may leave out what is done, and has many
            authors, so one issue's mistake must not stop the others.
        is_set_aside: Whether it is held because its authors want no work on it now.
        is_reopened: Whether its issue has ever been reopened, if its tracker says so.
        updated: When its issue has last changed, or 0 if its tracker does not say.
    """

    place: str
    title: str
    lines: list[str]
    prose: Collection[int] = ()
    id: str = ""
    number: str = ""
    number_prefixes: Collection[str] = ()
    after: list[str] = field(default_factory=list)
    blockers: list[str] = field(default_factory=list)
    context: str = ""
    held: str = ""
    is_closed: bool = False
    is_numbered: bool = False
    is_issue: bool = False
    is_set_aside: bool = False
    is_reopened: bool | None = None
    updated: float = 0.0


class Signs(NamedTuple):
    """What a file says of an id's past. `ticked` counts its twins, the done items with that id."""

    ticked: int = 0
    is_reopened: bool | None = None
    updated: float = 0.0


class Skipped(NamedTuple):
    """Something in a file that is neither an item, nor part of one, nor done."""

    place: str
    title: str
    why: str


@dataclass
class Found:
    """What a reader has found, and the name of its reading.

    Attributes:
        unlisted: The crew's issues that may be missing only because this is a first page.
    """

    reading: str
    drafts: list[Draft] = field(default_factory=list)
    skipped: list[Skipped] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    unlisted: set[str] = field(default_factory=set)


@dataclass(frozen=True)
class Known:
    """What a crew has had so far. Its items keep their ids and texts, so none is paid for twice.

    Attributes:
        listed: The ids that its backlog had last.
        items: All that its mesh has stored, once that is open.
        landed: The digests of the texts that have landed under each id.
    """

    listed: Collection[str] = ()
    items: Mapping[str, Item] = field(default_factory=dict)
    landed: Mapping[str, Collection[str]] = field(default_factory=dict)

    def has(self, id: str) -> bool:
        """Return whether the crew has ever had an id."""
        return id in self.listed or id in self.items or id in self.landed

    def has_text(self, id: str, text: str) -> bool:
        """Return whether an id is stored or has landed with a text."""
        wanted, stored = Item(id, "", text).text_digest, self.items.get(id)
        is_stored = stored is not None and stored.text_digest == wanted
        return is_stored or wanted in self.landed.get(id, ())
