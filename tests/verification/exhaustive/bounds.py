"""The description of one search: where it starts, what may happen, and what it must reach.

Replica ids are single letters, so "abc" names three replicas.
"""

import enum

from msgspec import Struct

from protocols.raft.configuration import Configuration
from protocols.raft.settings import RaftSettings
from tests.verification.exhaustive.facts import Situation


class Act(enum.Enum):
    """What can happen at a host, other than the arrival of a message."""

    TIME_OUT = "times out"
    SYNC = "syncs its oldest write"
    CRASH = "crashes and restarts"
    PROPOSE = "is given a proposal"
    CHANGE = "is asked to change the members"
    REPORT_SNAPSHOT = "is told that its snapshots were delivered"
    DELETE = "is deleted after its removal, and its peer starts an empty replica"
    # The rest happen only in searches that list them under `extras`.
    HEARTBEAT = "sends heartbeats"
    APPLY = "applies what is committed"
    COMPACT = "compacts its log"
    FAIL_SNAPSHOT = "is told that its snapshots failed"
    UNREACHABLE = "is told that its followers are unreachable"
    RELEASE_SPARES = "finds that the delay of its spares is over"
    TRANSFER = "starts or cancels a transfer to the next term's first candidate"


class Term(Struct, frozen=True):
    """Who may campaign for a term, and how many proposals and changes its leader may start."""

    candidates: str
    proposals: int = 0
    changes: int = 0


class Move(Struct, frozen=True):
    """One act of an opening, after which the replicas `among` exchange messages until quiet.

    With `votes_only` they exchange only votes, so a new leader keeps its first entry to itself.
    """

    replica: str
    act: Act
    among: str
    votes_only: bool = False


class Bounds(Struct, frozen=True, kw_only=True):
    """One search. Crashes, timeouts, losses and duplicates are unlimited in all of them.

    Attributes:
        configurations: the founding configuration, and those that changes lead to, in order.
            A member that is neither a founder nor in `rejoins` starts as an empty replica.
        terms: the terms from 2 on. Nobody campaigns for a later one.
        opening: a fixed run before the search. Its messages can all be delivered again.
        rejoins: for each replica that may be deleted, the id of its peer's next replica.
        extras: the optional acts that may happen.
        writes: how many unsynced writes a replica may have.
        reaches: situations that some run must reach.
    """

    name: str
    configurations: tuple[Configuration, ...]
    terms: tuple[Term, ...]
    opening: tuple[Move, ...] = ()
    rejoins: tuple[tuple[str, str], ...] = ()
    extras: tuple[Act, ...] = ()
    writes: int = 1
    settings: RaftSettings = RaftSettings(announce_commits=False)
    reaches: tuple[Situation, ...] = ()

    def term(self, number):
        return self.terms[number - 2] if 2 <= number < len(self.terms) + 2 else Term("")


def members(voters, learners=""):
    return Configuration.of(*([each.encode() for each in part] for part in (voters, learners)))
