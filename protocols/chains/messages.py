"""What clients, waiters and leaders ask and tell each other about posted chains."""

from typing import Annotated, Final, Literal, NamedTuple

import msgspec

from protocols.tasks.bounds import NOTHING, Amounts
from protocols.tasks.chain_messages import (
    WRITTEN_LIMIT,
    ChainFailure,
    ChainGap,
    ChainHead,
    ChainMark,
    ChainStirred,
    Digest,
    PartitionNumber,
    Partitions,
    Target,
    TargetName,
    WrittenParts,
)
from protocols.wire import CountField, Message, NameField, PeerIdField, TextField

QUERIES_LIMIT = 64
HOLDS_LIMIT = 64
"""How many keys, turns and permits a waiter names. If the chain needs a further one, the wait lasts
to its timeout, and its report says what is pending."""
FAILED_LIMIT, PENDING_LIMIT = 64, 32
"""How many of each one partition lists for a report."""
POSTED_LIMIT = 4096
NOTICES_LIMIT = 1024
"""How many missed entries and failed children one partition lists, and how many incomplete runs."""
ELECTORS_KEPT = 64
"""How many electors a chain remembers, which is enough for two whole rolls."""
RUNNING: Final = "running"
DONE: Final = "done"
FAILED: Final = "failed"
CANCELLED: Final = "cancelled"
UNKNOWN: Final = "unknown"

Writes = Annotated[bytes, msgspec.Meta(max_length=512 * 1024)]
"""A version vector of all the known writes of a chain (`board_view.joined`)."""
Copy = Literal["", "looking", "fetching", "lacking"]
Electors = Annotated[tuple[PeerIdField, ...], msgspec.Meta(max_length=ELECTORS_KEPT)]


def chain_id(key: bytes, drawn: bytes) -> bytes:
    """Return a new chain id that has the same home partition as the post's `key`."""
    return key[:4] + drawn[:12]


def home_of(chain: bytes, count: int) -> int:
    """Return a posted chain's home partition, which stores the record of its post."""
    return int.from_bytes(chain[:4]) % count


class ChainPending(msgspec.Struct, frozen=True, array_like=True):
    """An unfinished item, such as a task or an event, that keeps a chain from ending.

    Attributes:
        name: The skill, the reaction or the subscription.
        source: The key or the topic.
        why: What it waits for in turn, or "" if it is running.
    """

    kind: Literal["task", "entry", "event", "post", "partition", "writes"]
    name: NameField
    source: TextField
    why: TextField
    task: NameField = ""


class ChainLists(msgspec.Struct, frozen=True, array_like=True):
    """The writes, failures and pending items that one partition lists for a chain's report.

    With `is_cut`, the partition has more items than it lists.
    """

    written: Annotated[tuple[Target, ...], msgspec.Meta(max_length=WRITTEN_LIMIT)] = ()
    failed: Annotated[tuple[ChainFailure, ...], msgspec.Meta(max_length=FAILED_LIMIT)] = ()
    pending: Annotated[tuple[ChainPending, ...], msgspec.Meta(max_length=PENDING_LIMIT)] = ()
    is_cut: bool = False
    notices: Annotated[tuple[ChainFailure, ...], msgspec.Meta(max_length=NOTICES_LIMIT)] = ()
    incomplete: Annotated[tuple[ChainGap, ...], msgspec.Meta(max_length=NOTICES_LIMIT)] = ()
    parts: WrittenParts = ()


class ChainQuery(msgspec.Struct, frozen=True, array_like=True):
    """Asks the partitions for the state of one posted chain, on behalf of whoever waits for it.

    Attributes:
        vector: In a wave that confirms the chain's end, the blackboard writes that the leaders must
            have examined for reactions.
        holds: Digests of the keys, turns and permits that the waiting task holds.
        mark: The chain's cancellation, which every partition stores unless it has done so.
    """

    chain: Digest
    vector: Writes | None = None
    holds: Annotated[tuple[Digest, ...], msgspec.Meta(max_length=HOLDS_LIMIT)] = ()
    wants_lists: bool = False
    mark: ChainMark | None = None


class ChainReading(msgspec.Struct, frozen=True, array_like=True):
    """One partition's answer to a `ChainQuery`: its unfinished work and its totals for that chain.

    Attributes:
        changes: A count that grows whenever work of the chain begins or ends, or a write becomes
            known.
        work: "open" if unfinished work is left that will announce its end, "ending" if that work
            has to be polled again soon, "held" if all of it needs something that the waiting task
            holds or waits for other tasks, and "calls" if it only waits for other tasks.
        copy: The state of the leader's blackboard, in a wave that confirms the chain's end. It is
            "looking" if the leader has yet to examine some changes. If it has done so but misses
            writes, it is "fetching" while it asks a peer for them, and else "lacking".
        is_cut_short: One of the chain's tasks was cancelled with an enclosing chain.
        electors: From the chain's home while that has no work, the peers that may run its voters.
    """

    partition: PartitionNumber
    changes: CountField = 0
    work: Literal["", "open", "ending", "held", "calls"] = ""
    copy: Copy = ""
    vector: Writes = b""
    changed_ms: CountField = 0
    tasks: CountField = 0
    failed: CountField = 0
    spent: Amounts = NOTHING
    head: ChainHead | None = None
    mark: ChainMark | None = None
    is_cut_short: bool = False
    lists: ChainLists | None = None
    electors: Electors = ()


class ChainsWanted(Message, frozen=True, array_like=True, tag="tasks.chains-wanted"):
    """Asks a leader for the state of some chains in its partitions, in one polling wave."""

    request: CountField
    partitions: Partitions
    queries: Annotated[tuple[ChainQuery, ...], msgspec.Meta(max_length=QUERIES_LIMIT)]


class ChainsTold(Message, frozen=True, array_like=True, tag="tasks.chains-told"):
    """The answer to `ChainsWanted`, for the asked partitions that the sender leads.

    It may cover only the first queries. A partition that knows nothing of a chain has no reading.
    """

    request: CountField
    partitions: Partitions
    readings: Annotated[
        tuple[Annotated[tuple[ChainReading, ...], msgspec.Meta(max_length=256)], ...],
        msgspec.Meta(max_length=QUERIES_LIMIT),
    ]


class VotersWanted(Message, frozen=True, array_like=True, tag="tasks.voters-wanted"):
    """Asks an elector whether voters of some chains are at work. They stop if it has a mark."""

    request: CountField
    chains: Annotated[
        tuple[tuple[Digest, ChainMark | None], ...], msgspec.Meta(max_length=QUERIES_LIMIT)
    ]


class VotersTold(Message, frozen=True, array_like=True, tag="tasks.voters-told"):
    """The answer to `VotersWanted`: the chains that have a voter at work, each with its task."""

    request: CountField
    working: Annotated[tuple[tuple[Digest, NameField], ...], msgspec.Meta(max_length=QUERIES_LIMIT)]


KINDS = (ChainsWanted, ChainsTold, ChainStirred, VotersWanted, VotersTold)


NO_SUCH_POST = "NoSuchPost"


class PostChain(msgspec.Struct, frozen=True, array_like=True, tag="chains.post"):
    """Registers a post at its home partition. With `vector`, it reports the entries as written.

    With `is_repeat`, it is refused as `NO_SUCH_POST` unless an earlier try has been registered.
    """

    chain: Digest
    key: Digest
    owner: NameField
    fingerprint: Annotated[bytes, msgspec.Meta(max_length=32)]
    vector: Writes | None = None
    keys: Annotated[tuple[TargetName, ...], msgspec.Meta(max_length=POSTED_LIMIT)] = ()
    is_repeat: bool = False


class Posted(msgspec.Struct, frozen=True, array_like=True):
    """The answer to `PostChain`: the chain id for its key, and whether the entries are written."""

    chain: Digest
    is_written: bool


class AddWrites(msgspec.Struct, frozen=True, array_like=True, tag="chains.writes"):
    """Tells the partition that stores a posted chain of blackboard writes that belong to it.

    This is for writes that no replicated task will report, such as a voter's.
    """

    chain: Digest
    vector: Writes
    keys: Annotated[tuple[TargetName, ...], msgspec.Meta(max_length=POSTED_LIMIT)] = ()


class NoteVote(msgspec.Struct, frozen=True, array_like=True, tag="chains.note-vote"):
    """Tells a chain's home, before one of its votes opens, which peers may run the voters."""

    chain: Digest
    electors: Electors


class FollowCalls(msgspec.Struct, frozen=True, array_like=True, tag="chains.follow-calls"):
    """Asks a partition for a chain's calls that failed because a task that they shared failed.

    The calls in `cleared` are taken off the chain's failures, as their tasks have since succeeded.
    """

    chain: Digest
    cleared: Annotated[tuple[NameField, ...], msgspec.Meta(max_length=FAILED_LIMIT)] = ()


class FailedCall(NamedTuple):
    """A stand-in task that has failed because `task` did, and the time of that failure."""

    stand_in: NameField
    task: NameField
    failed_wall_ns: CountField


class FailedCalls(msgspec.Struct, frozen=True, array_like=True):
    """The answer to `FollowCalls`: a chain's calls that failed together with a task they shared.

    Only the failures that the chain's report would list are searched.
    """

    calls: Annotated[tuple[FailedCall, ...], msgspec.Meta(max_length=FAILED_LIMIT)] = ()


class ListChainTasks(msgspec.Struct, frozen=True, array_like=True, tag="chains.tasks"):
    """Asks for the next ids of a partition's tasks in a posted chain."""

    chain: Digest
    after: NameField = ""


class ChainTasks(msgspec.Struct, frozen=True, array_like=True):
    """A page of a chain's task ids, in answer to `ListChainTasks`. An empty page is the last.

    An empty one also acknowledges the requests that only change something, such as `ForgetChain`.
    """

    tasks: tuple[str, ...] = ()


class ListOwnedChains(msgspec.Struct, frozen=True, array_like=True, tag="chains.owned"):
    """Asks for a principal's chains among the next page of the chains posted at a partition."""

    owner: NameField
    after: Digest | None = None


class OwnedChains(msgspec.Struct, frozen=True, array_like=True):
    """The answer to `ListOwnedChains`. `after` is for the next request, and None at the end."""

    chains: tuple[Digest, ...] = ()
    after: Digest | None = None


class ForgetChain(msgspec.Struct, frozen=True, array_like=True, tag="chains.forget"):
    """Deletes what a partition has stored for a chain's report."""

    chain: Digest


class ChainView(msgspec.Struct, frozen=True):
    """The report on a chain: its state, its spending, its writes, and its failed or pending work.

    Attributes:
        vector: A peer whose copy of the blackboard includes it shows all that the chain wrote.
        tasks: How many tasks the chain has had.
        is_cut: One of the lists is incomplete.
        is_cancelling: It is cancelled, but that is not complete yet.
    """

    chain: bytes
    state: Literal["running", "done", "failed", "cancelled", "unknown"]
    owner: str = ""
    posted_ms: int = 0
    changed_ms: int = 0
    vector: bytes = b""
    spent: Amounts = NOTHING
    tasks: int = 0
    written: tuple[Target, ...] = ()
    failed: tuple[ChainFailure, ...] = ()
    pending: tuple[ChainPending, ...] = ()
    is_cut: bool = False
    is_cancelling: bool = False
    cancelled_by: str = ""
    notices: tuple[ChainFailure, ...] = ()
    has_ledger: bool = True
    incomplete: tuple[ChainGap, ...] = ()
    parts: WrittenParts = ()


class AwaitChain(msgspec.Struct, frozen=True):
    """Wait for a posted chain to come to rest, at most for `wait_ms`. `ChainReported` answers.

    Attributes:
        owner: If given, a chain of another owner counts as unknown.
        cancel_by: If given, the chain is cancelled in this name first, unless it is at rest.
        may_be_unposted: It is cancelled even if no post has its id. This is not for an `owner`.
    """

    request: int
    chain: bytes
    wait_ms: int = 0
    owner: str | None = None
    cancel_by: str | None = None
    may_be_unposted: bool = False


class VoterBegun(msgspec.Struct, frozen=True):
    """Record that this peer has submitted a voter's task, which belongs to these posted chains."""

    task: str
    chains: tuple[bytes, ...]


class ChainReported(msgspec.Struct, frozen=True, tag="tasks.chain-reported"):
    """The answer to `AwaitChain`: a report of the chain's state, spending, writes and failures."""

    request: int
    report: ChainView
