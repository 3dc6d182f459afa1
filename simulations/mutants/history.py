"""Guards of the archive, of erasure and of early expiry."""

from typing import Any
from unittest.mock import patch

import msgspec

from mesh.archive.passes import Passes
from protocols.partitions.replica.running_replica import RunningReplica
from protocols.tasks.handlers import ended_runs
from protocols.tasks.operations.erase import Erasure
from protocols.tasks.paging import expiry
from protocols.tasks.rows.feeds import LATER, Feeds
from protocols.tasks.rows.tombstones import Tombstones
from protocols.tasks.search import segment_builder
from simulations.mutants.patches import Mutant, Patch, nothing


def _overtaken(as_written: bool) -> Patch:
    """An archiver that loses the race for a file does not take over the winner's position."""
    write = vars(Passes)["_write"]

    def careless(self: Passes, feed: int, rows: Any, end: Any, done: Any) -> Any:
        positions = vars(self)["_positions"]
        start = positions[feed]
        is_mine = yield from write(self, feed, rows, end, done)
        if not is_mine:
            reached = (end if as_written else start).reached
            positions[feed] = msgspec.structs.replace(positions[feed], reached=reached)
        return is_mine

    return patch.object(Passes, "_write", careless)


def _newest_end_comes_first() -> Patch:
    as_it_ended = vars(ended_runs)["_as_it_ended"]
    return patch.object(
        ended_runs, "_as_it_ended", lambda led, task, feed: as_it_ended(led, task, LATER)
    )


def _erases_only_the_top() -> Patch:
    return patch.object(Erasure, "_unshared", lambda self, top, children, above: {top.id: top})


HISTORY_MUTANTS = (
    Mutant(
        "an overtaken archiver writes its rows again",
        lambda: _overtaken(as_written=False),
        ("archive",),
    ),
    Mutant(
        "an overtaken archiver takes its rows for written",
        lambda: _overtaken(as_written=True),
        ("archive",),
    ),
    Mutant(
        "a new leader numbers ends from the start",
        lambda: patch.object(Feeds, "load", lambda self: []),
        ("archive",),
    ),
    Mutant("a redrive changes the first end", _newest_end_comes_first, ("archive",)),
    Mutant(
        "an erasure removes nothing",
        lambda: patch.object(Erasure, "_remove", nothing),
        ("archive",),
    ),
    Mutant("an erasure leaves the descendants", _erases_only_the_top, ("archive",)),
    Mutant(
        "an erasure leaves no tombstone",
        lambda: patch.object(Tombstones, "add", nothing),
        ("archive",),
    ),
    Mutant(
        "a segment has no bits",
        lambda: patch.object(segment_builder, "bits_of", lambda chunk: set()),
        ("archive",),
    ),
    Mutant(
        "a quiet log keeps its entries",
        lambda: patch.object(RunningReplica, "expire_log", nothing),
        ("archive",),
    ),
    Mutant(
        "a lack of space deletes callers' keys",
        lambda: patch.object(expiry, "drawn_hint", lambda key: "aaa"),
        ("disk-space",),
    ),
)
