"""What a replica hands to its host: output, events, and the reasons for refusing a request."""

import enum

import msgspec

from protocols.raft.configuration import ReplicaId
from protocols.raft.messages import RaftMessage
from protocols.raft.storage import Write


class SnapshotNeeded(msgspec.Struct, frozen=True, gc=False):
    """A follower needs entries that the leader of `term` has compacted.

    The host sends it a snapshot, and then calls `report_snapshot` whatever the outcome.
    """

    follower: ReplicaId
    term: int


class ReadConfirmed(msgspec.Struct, frozen=True, gc=False):
    """A quorum has confirmed the leader for the reads up to `read_round`.

    The host may serve those reads once it has applied the entry at `index`.
    """

    read_round: int
    index: int


class InvalidMessage(msgspec.Struct, frozen=True, gc=False):
    """A message was dropped because no correct replica can have sent it."""

    sender: ReplicaId
    reason: str


class EntriesLost(msgspec.Struct, frozen=True, gc=False):
    """A replica lacks entries that it has acknowledged, so the host should retire it.

    A follower reports this about itself, and a leader about a follower. Delayed and
    duplicated messages never cause it.
    """

    replica: ReplicaId
    acknowledged_index: int


Event = SnapshotNeeded | ReadConfirmed | InvalidMessage | EntriesLost


class Output(msgspec.Struct, frozen=True):
    """The messages that the host must send, the write that it must start, and new events.

    The messages may be sent at once, without waiting for the write.
    """

    messages: list[tuple[ReplicaId, RaftMessage]]
    write: Write | None
    events: list[Event]


class Refusal(enum.Enum):
    """Why a request was refused. A refused request has changed nothing."""

    NOT_LEADER = "this replica is not the leader"
    TRANSFERRING = "the leader is handing over to another replica"
    LOG_FULL = "too many proposed entries are waiting to be committed and applied"
    CHANGE_PENDING = "an earlier membership change or the leader's first entry is not committed"
    INVALID_CONFIGURATION = "a configuration needs a voter, valid ids and no voter as a learner"
    NOT_A_VOTER = "leadership can only be transferred to a voter"
