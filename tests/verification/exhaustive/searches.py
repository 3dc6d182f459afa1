"""The searches. CI runs the quick ones, and `python -m tests.verification.exhaustive` runs all.

Founders are interchangeable, so an opening always makes `a` the first leader, and a search
often lets one follower campaign where another would give the mirror image.
"""

from protocols.raft.settings import RaftSettings
from tests.verification.exhaustive.bounds import Act, Bounds, Move, Term, members
from tests.verification.exhaustive.facts import Situation

THREE = (members("abc"),)
ANNOUNCING = RaftSettings()
ONE_ENTRY_AT_A_TIME = RaftSettings(announce_commits=False, max_append_bytes=1)
WITH_SPARES = RaftSettings(announce_commits=False, spare_delay_ns=1)


def elect(replica, among, *, votes_only=False):
    return (Move(replica, Act.TIME_OUT, among, votes_only),)


# Terms 2 and 3 leave different entries at index 2 of `a` and `c`, as in the paper's figure 8.
DIVERGE = elect("a", "abc", votes_only=True) + elect("c", "bc", votes_only=True)

ONE_ELECTION = Bounds(
    name="one-election",
    configurations=THREE,
    terms=(Term("abc"),),
    reaches=(Situation.LOST_WRITE, Situation.GAVE_UP),
)
FAILOVER = Bounds(
    name="failover",
    configurations=THREE,
    terms=(Term("a", proposals=1), Term("b", proposals=1)),
    opening=elect("a", "abc"),
    reaches=(Situation.PROPOSAL_COMMITTED, Situation.DEPOSED, Situation.OVERWRITTEN),
)
FIGURE_8 = Bounds(
    name="figure-8",
    configurations=THREE,
    terms=(Term("a"), Term("c"), Term("a"), Term("c")),
    # The first timeout deposes `a`, the second teaches it term 3, and the third elects it.
    opening=(*DIVERGE, Move("c", Act.CRASH, "c"), *elect("a", "abc", votes_only=True) * 3),
    settings=ONE_ENTRY_AT_A_TIME,
    reaches=(Situation.INHERITED_COMMIT, Situation.OVERWRITTEN),
)
SHRINK = Bounds(
    name="shrink",
    configurations=(members("abc"), members("a")),
    terms=(Term("a", changes=1), Term("c")),
    opening=elect("a", "abc"),
    rejoins=(("b", "d"),),
    reaches=(
        Situation.JOINT_ELECTION,
        Situation.CHANGE_UNDONE,
        Situation.LEADER_REMOVED,
        Situation.DELETED,
    ),
)
STRANDED_LEARNER = Bounds(
    name="stranded-learner",
    configurations=(members("abc", learners="d"), members("abd")),
    terms=(Term("a", changes=1), Term("b"), Term("ad")),
    # Only `a` holds the promotion of `d`, and then `b` is elected without it.
    opening=(
        *elect("a", "abcd"),
        Move("a", Act.CHANGE, "a"),
        Move("a", Act.CRASH, "a"),
        *elect("b", "abcd", votes_only=True),
    ),
    reaches=(Situation.OUTSIDER_ELECTED, Situation.JOINT_ELECTION, Situation.LEADER_REMOVED),
)
SPARES = Bounds(
    name="spares",
    configurations=THREE,
    # The commit of the first proposal makes a spare, and the second one is withheld from it.
    terms=(Term("a", proposals=2), Term("b", proposals=1)),
    opening=elect("a", "abc"),
    extras=(Act.RELEASE_SPARES,),
    settings=WITH_SPARES,
    reaches=(Situation.SPARE_BYPASSED, Situation.SPARE_RELEASED, *FAILOVER.reaches),
)

QUICK = (
    ONE_ELECTION,
    FAILOVER,
    FIGURE_8,
    SHRINK,
    Bounds(
        name="leader-leaves",
        configurations=(members("ab"), members("b")),
        terms=(Term("a", changes=1), Term("ab")),
        opening=elect("a", "ab"),
        reaches=(Situation.LEADER_REMOVED, Situation.OUTSIDER_ELECTED, Situation.TRANSFERRED),
    ),
    Bounds(
        name="rejoin",
        configurations=(members("ab"), members("a"), members("ac")),
        terms=(Term("a", changes=2), Term("bc")),
        opening=elect("a", "ab"),
        rejoins=(("b", "c"),),
        reaches=(Situation.DELETED, Situation.CHANGE_COMMITTED, Situation.NEWCOMER_ELECTED),
    ),
    Bounds(
        name="snapshot",
        configurations=THREE,
        terms=(Term("a"), Term("b")),
        opening=elect("a", "ab"),
        extras=(Act.APPLY, Act.COMPACT, Act.FAIL_SNAPSHOT),
        reaches=(Situation.SNAPSHOT_INSTALLED, Situation.DEPOSED),
    ),
    Bounds(
        name="spares-shrink",
        configurations=(members("abc"), members("ac")),
        terms=(Term("a", proposals=2, changes=1),),
        opening=elect("a", "abc"),
        extras=(Act.RELEASE_SPARES,),
        settings=WITH_SPARES,
        reaches=(Situation.SPARE_BYPASSED, Situation.SPARE_RELEASED, Situation.CHANGE_COMMITTED),
    ),
)

DEEP = (
    STRANDED_LEARNER,
    SPARES,
    Bounds(
        name="two-elections",
        configurations=THREE,
        terms=(Term("abc"), Term("abc")),
        reaches=(Situation.GAVE_UP, Situation.OVERWRITTEN, Situation.INHERITED_COMMIT),
    ),
    Bounds(
        name="failover-deep",
        configurations=THREE,
        terms=(Term("a", proposals=1), Term("abc", proposals=1)),
        opening=elect("a", "abc"),
        writes=2,
        reaches=(Situation.TWO_WRITES, Situation.OVERWRITTEN, Situation.PROPOSAL_COMMITTED),
    ),
    Bounds(
        name="figure-8-deep",
        configurations=THREE,
        terms=FIGURE_8.terms,
        opening=DIVERGE,
        settings=ONE_ENTRY_AT_A_TIME,
        reaches=FIGURE_8.reaches,
    ),
    Bounds(
        name="grow",
        configurations=(members("a"), members("abc")),
        terms=(Term("a", changes=1), Term("b")),
        opening=elect("a", "a"),
        reaches=(Situation.JOINT_ELECTION, Situation.NEWCOMER_ELECTED, Situation.CHANGE_COMMITTED),
    ),
    Bounds(
        name="replace-leader",
        configurations=(members("abc"), members("bcd")),
        terms=(Term("a", changes=1), Term("b")),
        opening=elect("a", "abc"),
        reaches=(
            Situation.JOINT_ELECTION,
            Situation.CHANGE_UNDONE,
            Situation.LEADER_REMOVED,
            Situation.NEWCOMER_VOTED,
        ),
    ),
    Bounds(
        name="promote-learner",
        configurations=(members("ab"), members("ab", learners="c"), members("ac")),
        terms=(Term("a", changes=2), Term("abc")),
        opening=elect("a", "ab"),
        reaches=(Situation.JOINT_ELECTION, Situation.NEWCOMER_ELECTED, Situation.CHANGE_COMMITTED),
    ),
    Bounds(
        name="rejoin-deep",
        configurations=(members("abc"), members("a"), members("acd")),
        terms=(Term("a", changes=2), Term("cd")),
        opening=(*elect("a", "abc"), Move("a", Act.CHANGE, "ab")),
        rejoins=(("b", "d"),),
        reaches=(Situation.DELETED, Situation.CHANGE_COMMITTED, Situation.NEWCOMER_ELECTED),
    ),
    Bounds(
        name="snapshot-deep",
        configurations=THREE,
        terms=(Term("a", proposals=1), Term("b")),
        opening=elect("a", "ab"),
        extras=(Act.APPLY, Act.COMPACT, Act.FAIL_SNAPSHOT),
        writes=2,
        reaches=(Situation.SNAPSHOT_INSTALLED, Situation.OVERWRITTEN, Situation.TWO_WRITES),
    ),
    Bounds(
        name="transfer",
        configurations=(members("ab"),),
        terms=(Term("a", proposals=1), Term("b")),
        opening=elect("a", "ab"),
        extras=(Act.HEARTBEAT, Act.APPLY, Act.UNREACHABLE, Act.TRANSFER),
        writes=2,
        settings=ANNOUNCING,
        reaches=(Situation.TRANSFERRED, Situation.TWO_WRITES, Situation.PROPOSAL_COMMITTED),
    ),
    Bounds(
        name="heartbeats",
        configurations=THREE,
        terms=(Term("a", proposals=1), Term("b")),
        opening=elect("a", "abc"),
        extras=(Act.HEARTBEAT,),
        settings=ANNOUNCING,
        reaches=(Situation.PROPOSAL_COMMITTED, Situation.OVERWRITTEN),
    ),
)
