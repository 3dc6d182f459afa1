"""What the blackboard tells clients, people and other machines."""

import msgspec


class BoardWritten(msgspec.Struct, frozen=True, tag="board.written"):
    """The changes of one request are journaled here, and by another peer where one is alive."""

    request: int
    writer: bytes
    generation: int
    first: int
    """The sequence of the first op."""
    count: int
    replicated: bool
    """Whether another peer has said that it stored them; without one alive, False."""
    overtaken_by: int = 0
    """The highest number of the request's source in the cells that were skipped (`turns`)."""


class EntriesChanged(msgspec.Struct, frozen=True, tag="board.changed"):
    """What these keys read as may have changed in this step."""

    keys: tuple[str, ...]
    """At most `EVENT_KEYS_LIMIT`; where there are more, `is_partial`, and readers scan."""
    first_position: int
    count: int
    is_partial: bool = False


class WriterForked(msgspec.Struct, frozen=True, tag="board.writer-forked"):
    """A writer signed two different things under one number; it adds nothing any more."""

    writer: bytes
    generation: int
    sequence: int


class GenerationBegun(msgspec.Struct, frozen=True, tag="board.generation-begun"):
    """This peer's disk was an old copy, as its neighbours showed; it writes under a new number."""

    generation: int
    after: int
    """The highest sequence of the generation before that a neighbour knew."""


class PeerReset(msgspec.Struct, frozen=True, tag="board.peer-reset"):
    """This peer had been away for too long: it took over what others hold."""

    agreed_by: tuple[bytes, ...]
    reapplied: int
    """Its own changes that nobody had, and that were written again."""


class BoardSynced(msgspec.Struct, frozen=True, tag="board.synced"):
    """This peer has all that a neighbour had when they first met in this boot."""

    peer: bytes
    entries: int


class CatchUpBegun(msgspec.Struct, frozen=True, tag="board.catching-up"):
    """This copy may be behind, so its readers wait until `CaughtUp` or `CopyStale`."""

    reason: str


class CaughtUp(msgspec.Struct, frozen=True, tag="board.caught-up"):
    """This copy has reached the target that these peers' answers had set."""

    fetched: int
    peers: tuple[bytes, ...]


NO_ROOM = "its disk has had no room for other members' writes"
DISK_BEHIND = "its disk has not kept up with other members' writes"
WRITER_OVER_QUOTA = "another member has written more than twice this peer's quota"
"""The reasons for which a copy refuses writes, and is stale until it has fetched them."""


class CopyStale(msgspec.Struct, frozen=True, tag="board.stale"):
    """This peer serves a copy that may be behind."""

    reason: str
