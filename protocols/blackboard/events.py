"""The events that the blackboard emits for clients, operators and other state machines."""

import msgspec


class BoardWritten(msgspec.Struct, frozen=True, tag="board.written"):
    """A write has completed: its ops are journalled here, and at another peer if `replicated`."""

    request: int
    writer: bytes
    generation: int
    first: int
    """The sequence number of the write's first op."""
    count: int
    replicated: bool
    """Whether another peer has confirmed that it stored the ops. False if no other is alive."""
    overtaken_by: int = 0
    """If cells were skipped as late, the highest turn of the write's source there (`turns`)."""


class EntriesChanged(msgspec.Struct, frozen=True, tag="board.changed"):
    """The values of these keys may have changed in this step."""

    keys: tuple[str, ...]
    """At most `EVENT_KEYS_LIMIT` keys. If more changed, `is_partial` is set, and readers scan."""
    first_position: int
    count: int
    is_partial: bool = False


class WriterForked(msgspec.Struct, frozen=True, tag="board.writer-forked"):
    """A writer has signed two conflicting segments, so its own further writes are refused."""

    writer: bytes
    generation: int
    sequence: int


class GenerationBegun(msgspec.Struct, frozen=True, tag="board.generation-begun"):
    """This peer's disk may be an old copy, so it numbers its writes in a new generation."""

    generation: int
    after: int
    """The highest sequence number of the previous generation that a member reported, or 0."""


class PeerReset(msgspec.Struct, frozen=True, tag="board.peer-reset"):
    """This peer has adopted the live ops that f + 1 members agree on, as after a long absence."""

    agreed_by: tuple[bytes, ...]
    reapplied: int
    """How many of this peer's own ops those members lacked. They were kept."""


class BoardSynced(msgspec.Struct, frozen=True, tag="board.synced"):
    """This peer now has all the ops that a member had when the two first met in this boot."""

    peer: bytes
    entries: int


class CatchUpBegun(msgspec.Struct, frozen=True, tag="board.catching-up"):
    """This copy may be behind, so its readers wait until `CaughtUp` or `CopyStale`."""

    reason: str


class CaughtUp(msgspec.Struct, frozen=True, tag="board.caught-up"):
    """This copy has fetched all the ops that it lacked, according to these peers' answers."""

    fetched: int
    peers: tuple[bytes, ...]


NO_ROOM = "its disk has had no room for other members' writes"
DISK_BEHIND = "its disk has not kept up with other members' writes"
WRITER_OVER_QUOTA = "another member has written more than twice this peer's quota"
TOO_MANY_CHAINS = "another member has begun more generations of writes than a peer can keep"
"""The reasons for which a copy refuses writes, and is stale until it has fetched them."""


class CopyStale(msgspec.Struct, frozen=True, tag="board.stale"):
    """This peer serves reads from a copy that may lack writes, for the given reason."""

    reason: str
