"""The data with which peers describe a cut, their consistent snapshot, to `mesh backup`."""

import msgspec

from mesh.storage.known_peers_file import Boots

LEDGER = "ledger"
TAIL = "tail/{}"
"""The section with a partition's last changes. Each value is encoded, and nil deletes a row."""
NO_ANSWER = "NoAnswer"
"""The refusal for a request or a reply that was lost."""
LENGTH_BYTES = 8
"""In a spool, each compressed list of rows comes after its length."""


class Captured(msgspec.Struct, frozen=True):
    """A summary of the state that one peer has captured for a backup.

    Attributes:
        generations: The partitions that it leads, each with its generation.
        ledger: The epoch and the height of its copy of the electors' log.
        board: A hash that is equal for peers that have the same blackboard.
        known: The peers that it has met and that may have data, however long ago that was.
    """

    generations: list[tuple[int, int]]
    ledger: tuple[int, int]
    board: bytes
    mesh_version: int
    known: Boots = {}


class Source(msgspec.Struct, frozen=True):
    """A peer that takes part in a backup. Electors and peers that may hold replicas are trusted."""

    peer: bytes
    name: str
    is_trusted: bool
    captured: Captured
    may_hold_replicas: bool = True


class Cut(msgspec.Struct, frozen=True):
    """Describes one backup's snapshot of the whole mesh, and which peer holds each part of it.

    Each partition is at exactly one of the sources.

    Attributes:
        absent: The names of the peers that are away, by their ids as text.
        departed: The ids of the peers that were revoked or drained.
        without_replicas: The ids of those `absent` that the mesh does not depend on.
        electors: How many electors there are.
    """

    cut: int
    mesh: bytes
    replicas: int
    sources: list[Source]
    absent: dict[str, str]
    departed: list[str]
    without_replicas: list[str] = []
    electors: int = 0


class Tail(msgspec.Struct, frozen=True):
    """Says which followers can stand in for a partition's leader whose rows cannot be read.

    A backup completes such a follower's copy with the leader's last log entries. That works for any
    of `replicas` whose applied index is between `first` and `last`.
    """

    first: int
    last: int
    replicas: tuple[bytes, ...]


class SpoolStatus(msgspec.Struct, frozen=True, omit_defaults=True):
    """How much of a peer's backup snapshot has been copied to its temporary folder (*spool*).

    Once all is there, `sections` says where each section starts and ends. A section is named after
    a state machine, `LEDGER` or the number of a partition. One that is damaged is left out.
    `copies` has the id and the applied index of each follower that was copied.
    """

    size: int
    sections: dict[str, tuple[int, int]] | None
    tails: dict[int, Tail] = {}
    copies: dict[int, tuple[bytes, int]] = {}
