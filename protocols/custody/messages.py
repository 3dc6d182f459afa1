"""What holders of a shard say to each other, and what all members are told of it.

A group is named by its shard and by when it was founded: a peer whose disk was wiped might found
another one for the same shard, and the two must not mix.
"""

from typing import Annotated

import msgspec

from protocols.custody.parameters import BATCH_ENTRIES, PIECE_BYTES, VOTERS_LIMIT
from protocols.wire import CountField, Message, PeerIdField

BLANK, DATA, PIECE, MEMBERS = range(4)
"""Kinds of entries: of a new leader, a custodian's records, a piece of them that another follows,
and the members from here on."""

PieceField = Annotated[bytes, msgspec.Meta(max_length=PIECE_BYTES)]
CustodianField = Annotated[bytes, msgspec.Meta(max_length=32)]
"""A peer, or empty."""
HOLDERS_LIMIT = 2 * VOTERS_LIMIT
"""Voters and learners of one group together. All of them may be learners: a replica that discards
its log to rejoin remembers the former members that way, so that it accepts their messages."""
HoldersField = Annotated[tuple[PeerIdField, ...], msgspec.Meta(max_length=HOLDERS_LIMIT)]


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One entry of a shard's log."""

    term: CountField
    kind: Annotated[int, msgspec.Meta(ge=BLANK, le=MEMBERS)]
    data: PieceField = b""


class Members(msgspec.Struct, frozen=True, array_like=True):
    """Who holds a shard: those with a vote, and those that have yet to catch up."""

    voters: Annotated[tuple[PeerIdField, ...], msgspec.Meta(max_length=VOTERS_LIMIT)] = ()
    learners: HoldersField = ()
    is_open: bool = False
    """Whether there have ever been two with a vote: tasks are copied from then on."""

    def __post_init__(self) -> None:
        """Checks the limit both when members are decoded and when they are made.

        Raises:
            ValueError: there are too many members.
        """
        if len(self.all) > HOLDERS_LIMIT:
            raise ValueError(f"a group has {len(self.all)} members; the limit is {HOLDERS_LIMIT}")

    @property
    def all(self) -> tuple[bytes, ...]:
        """Both."""
        return self.voters + self.learners


class GroupMessage(Message, frozen=True, array_like=True):
    """What one holder says to another."""

    shard: PeerIdField
    founded: CountField
    term: CountField


class Append(GroupMessage, frozen=True, array_like=True, tag="custody.append"):
    """Leader: these entries follow the one at `before`; without any it is a heartbeat."""

    before: CountField
    before_term: CountField
    counted: CountField
    """Up to which index entries count."""
    round: CountField
    """Grows with each heartbeat; the answer repeats it."""
    entries: Annotated[tuple[Entry, ...], msgspec.Meta(max_length=BATCH_ENTRIES)] = ()
    wall_ns: CountField = 0
    """What the shard's clock says, in heartbeats; else 0."""


class Appended(GroupMessage, frozen=True, array_like=True, tag="custody.appended"):
    """A holder's log is as the leader's up to `last`; or, refused, it may be up to there."""

    round: CountField
    last: CountField
    last_term: CountField
    is_refused: bool
    base: CountField
    """The index of its snapshot."""
    life: CountField
    """When its disk began to remember; an answer of an older life is void."""
    is_doubtful: bool = False
    is_leaving: bool = False


class AskVote(GroupMessage, frozen=True, array_like=True, tag="custody.ask-vote"):
    """A candidate asks for a vote in `term`; on trial it only asks whether it would get it."""

    last: CountField
    last_term: CountField
    life: CountField
    is_trial: bool
    is_handed: bool = False
    """The leader itself has asked it to take over."""
    is_for_newcomer: bool = False
    """The recipient is not a voter in the candidate's log: it is new, or is being removed."""


class Vote(GroupMessage, frozen=True, array_like=True, tag="custody.vote"):
    """The answer; `life` is the candidate's, for what was asked in an earlier life is void."""

    life: CountField
    is_trial: bool
    is_given: bool
    is_doubtful: bool = False


class SnapshotPart(GroupMessage, frozen=True, array_like=True, tag="custody.snapshot-part"):
    """Leader: a part of the shard's state after the entry at `index`."""

    index: CountField
    index_term: CountField
    members: Members
    offset: CountField
    size: CountField
    data: PieceField


class PartTaken(GroupMessage, frozen=True, array_like=True, tag="custody.part-taken"):
    """A holder has the snapshot up to `offset`."""

    index: CountField
    offset: CountField


class TimeoutNow(GroupMessage, frozen=True, array_like=True, tag="custody.timeout-now"):
    """Leader: take over."""


class DiskJudged(GroupMessage, frozen=True, array_like=True, tag="custody.disk-judged"):
    """Leader: a holder has all that counts, so that it may vote; or its disk has lost something."""

    life: CountField
    is_sound: bool


class Replaced(GroupMessage, frozen=True, array_like=True, tag="custody.replaced"):
    """Leader: the receiver holds this shard no more."""


class ShardTold(Message, frozen=True, array_like=True, tag="custody.told"):
    """Who keeps a shard. Term 0: its own peer, alone; whoever says so can hold others' shards."""

    shard: PeerIdField
    term: CountField
    custodian: CustodianField
    """Empty where the sender holds the shard, and nobody leads it."""
    copies: CountField
    holders: HoldersField = ()
    is_question: bool = False
    """The sender has heard nothing of custody from the receiver, and would like to."""


class WhoKeeps(Message, frozen=True, array_like=True, tag="custody.who-keeps"):
    """Somebody speaks of this shard of whom the sender does not know that it holds it."""

    shard: PeerIdField


GROUP_KINDS = (
    Append, Appended, AskVote, Vote, SnapshotPart, PartTaken, TimeoutNow, DiskJudged, Replaced,
)  # fmt: skip
KINDS = (*GROUP_KINDS, ShardTold, WhoKeeps)
