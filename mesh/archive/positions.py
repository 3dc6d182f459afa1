"""How far an archive reaches in the feeds of ends, and the pages that take it further."""

from typing import Any, NamedTuple

import msgspec

from mesh.archive.errors import ArchiveError
from protocols.tasks.rows.feeds import FIRST, given_between


class Position(msgspec.Struct, frozen=True):
    """How far the files of one feed reach.

    Attributes:
        file: The number of the last file, or 0 if there is none.
        reached: By partition, the last number that has been dealt with.
        missed: How many runs were deleted from the mesh before they could be archived.
    """

    file: int = 0
    reached: dict[int, int] = {}
    missed: int = 0


class Page(NamedTuple):
    """The runs of a feed up to the number `reached`.

    Attributes:
        last: Where the feed ends at present.
        missed: How many further runs of this stretch the mesh has deleted.
    """

    runs: list[dict[str, Any]]
    reached: int
    last: int
    missed: int


def page_of(partition: int, feed: int, after: int, told: dict[str, Any]) -> Page:
    """Return the page in an answer to ``history.ends``.

    Raises:
        ArchiveError: The feed ends before `after`.
    """
    if told["last"] < after:
        raise ArchiveError(
            f"the archive has more runs of partition {partition} than the mesh knows of, so "
            "the mesh was put back to an older state without a recovery: start a new archive"
        )
    runs = [run | {"partition": partition} for run in told["runs"]]
    numbers = [after, *[run["number"] for run in runs], told["reached"]]
    missed = sum(map(given_between, numbers, numbers[1:])) - len(runs)
    # A later end is also deleted when its run is redriven again, which loses no run.
    return Page(runs, told["reached"], told["last"], missed if feed == FIRST else 0)
