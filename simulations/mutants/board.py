"""Guards of the blackboard and of blobs, taken out one at a time."""

from unittest.mock import patch

from protocols.blackboard.log import segments
from protocols.blackboard.log.causal_delivery import HeldOps
from protocols.blackboard.records import GenerationKept
from protocols.blackboard.sync.anti_entropy import AntiEntropy
from protocols.blackboard.sync.freshness import Freshness
from protocols.blackboard.sync.garbage_collection import GarbageCollector
from protocols.blackboard.sync.repair import Repair
from protocols.blackboard.sync.roster import Roster
from protocols.blackboard.values.receipts import Receipts
from protocols.blackboard.values.replica import Rights
from protocols.blackboard.write_behind import WriteBehind
from protocols.blackboard.writes import remote_writes
from protocols.blackboard.writes.edits import OpBuilder
from protocols.blackboard.writes.local_writes import LocalWrites
from protocols.blackboard.writes.open_segment import OpenSegment
from protocols.blackboard.writes.remote_writes import RemoteWrites
from protocols.blobs.replication import Replication
from protocols.blobs.uploads import Holds
from protocols.machine import Now
from simulations.mutants.patches import Mutant, Patch, Patches, nothing


class _Anything:
    """Equal to whatever it is compared with."""

    def __eq__(self, other: object) -> bool:
        return True

    def __ne__(self, other: object) -> bool:
        return False

    __hash__ = None  # type: ignore[assignment]  # equal to all, so in no table


def _old_copies_write() -> Patch:
    resume = LocalWrites.resume

    def resume_at_once(
        self: LocalWrites, kept: GenerationKept, others: list[bytes], now: Now
    ) -> None:
        resume(self, kept, others, now)
        self._restart.end()

    return Patches(
        patch.object(LocalWrites, "resume", resume_at_once),
        patch.object(LocalWrites, "begin_generation", nothing),
    )


BOARD_MUTANTS: tuple[Mutant, ...] = (
    Mutant(
        "an op of the blackboard needs no signature",
        lambda: patch.object(remote_writes, "is_signed", lambda *_: True),
        ("byzantine-forger",),
    ),
    Mutant(
        "an op need not be the one that was signed",
        lambda: patch.object(segments, "root_from", lambda *_: _Anything()),
        ("byzantine-forger",),
    ),
    Mutant(
        "a fork is not noticed",
        lambda: patch.object(RemoteWrites, "_record_fork", nothing),
        ("byzantine-forker",),
    ),
    Mutant(
        "live ops are never compared",
        lambda: patch.object(Repair, "_compare_or_reset", nothing),
        ("byzantine-forker",),
    ),
    Mutant(
        "a peer on an old copy of its disk writes on",
        _old_copies_write,
        ("restored-backup", "board"),
    ),
    Mutant(
        "tombstones are collected at once",
        lambda: patch.object(Roster, "quorum", lambda *_: []),
        ("board", "board-away"),
    ),
    Mutant(
        "a returning peer does not wait for what it has missed",
        lambda: patch.object(Freshness, "_count_missing", lambda *_: 0),
        ("board-returns",),
    ),
    Mutant(
        "nobody asks for what it lacks",
        lambda: patch.object(AntiEntropy, "_begin_session", nothing),
        ("board",),
    ),
    Mutant(
        "what is held back stays so",
        lambda: Patches(
            patch.object(HeldOps, "release", lambda *_: []),
            patch.object(HeldOps, "overdue", lambda *_: []),
        ),
        ("board",),
    ),
    Mutant(
        "a role that nobody gave it lets a writer write",
        lambda: patch.object(Rights, "has_any", lambda *_: True),
        ("byzantine-trespasser",),
    ),
    Mutant(
        "a peer that was away for too long is not reset",
        lambda: patch.object(Repair, "check_digest", lambda *_: True),
        ("board-away",),
    ),
    Mutant(
        "tries of a write that missed each other all count",
        lambda: patch.object(Receipts, "surplus", lambda *_: ()),
        ("board-retries",),
    ),
    Mutant(
        "a write shares a segment with one that it depends on",
        lambda: patch.object(OpenSegment, "affects", nothing),
        ("board-bursts",),
    ),
    Mutant(
        "a deleted sum gets no reset",
        lambda: patch.object(OpBuilder, "_reset", nothing),
        ("board-retries",),
    ),
    Mutant(
        "a reset is collected although its series has survived",
        lambda: patch.object(GarbageCollector, "_may_be_needed", nothing),
        ("board-retries",),
    ),
    Mutant(
        "a checkpoint drops records that the blackboard's store lacks",
        lambda: patch.object(WriteBehind, "note", nothing),
        ("board-outages",),
    ),
    Mutant(
        "a blob's lost copy is not made again",
        lambda: patch.object(Replication, "pass_by", nothing),
        ("blob-copies",),
    ),
    Mutant(
        "a removed blob leaves no tombstone",
        lambda: patch.object(Holds, "restore", nothing),
        ("blob-copies",),
    ),
)
