"""Guards of the partitions and of the Raft under them."""

from typing import Any
from unittest.mock import patch

import msgspec

from protocols.errors import Refused
from protocols.partitions.commands import Commit, RetireReplicas
from protocols.partitions.evacuation import Evacuations
from protocols.partitions.events import Committed
from protocols.partitions.membership import members
from protocols.partitions.partitions import Partitions
from protocols.partitions.replica import commits, troubles
from protocols.partitions.replica.commits import Commits
from protocols.partitions.replica.leadership import Leadership
from protocols.partitions.replica.replacement import Replacement
from protocols.partitions.replica.snapshots import SnapshotSender
from protocols.partitions.replica.stored_replica import StoredReplica
from protocols.partitions.storage.leader_rows import LeaderRows
from protocols.partitions.storage.store import DeleteRows, DropSpace, Operation, Write
from protocols.partitions.storage.write_queue import WriteQueue
from protocols.raft import replica
from protocols.raft.configuration import Configuration
from protocols.raft.log import Log
from protocols.raft.messages import VoteRequest
from protocols.raft.replica import Replica
from simulations.mutants.patches import Mutant, Patch
from simulations.world.store import SimulatedStore

FAR = 1 << 60


def _wrap(owner: Any, name: str, wrapper: Any) -> Patch:
    """Replace a method by `wrapper`, which gets the original before the method's arguments."""
    original = getattr(owner, name)
    return patch.object(owner, name, lambda *args, **named: wrapper(original, *args, **named))


# Raft.


def _votes_for_any_log(original: Any, self: Any, now: int, sender: bytes, ask: VoteRequest) -> None:
    original(self, now, sender, msgspec.structs.replace(ask, last_index=FAR, last_term=FAR))


def _sends_at_once(self: Any, receiver: bytes, message: object) -> None:
    self._messages.append((receiver, message))


def _counts_own_unsynced(original: Any, self: Any, now: int) -> None:
    log = self._log
    synced, log.synced_index = log.synced_index, log.last_index
    with patch.object(Replica, "_continue_change"):
        original(self, now)
    log.synced_index = synced
    self._continue_change(now)


def _any_replica_suffices(original: Any, configuration: Configuration, values: Any) -> int:
    return int(max([original(configuration, values), *values.values()]))


def _learners_count(original: Any, configuration: Configuration, values: Any) -> int:
    voters = len(configuration.voters)
    ranked = sorted((values.get(each, 0) for each in configuration.members), reverse=True)
    return int(max(original(configuration, values), ranked[voters // 2] if voters else 0))


# Commits.


def _never_syncs(original: Any, self: WriteQueue) -> Write:
    return Write(original(self).operations, sync=False)


def _serves_at_once(original: Any, self: Any, now: int) -> None:
    raft = self._raft
    start, raft.term_start_index = raft.term_start_index, 0
    original(self, now)
    raft.term_start_index = start


def _confirms_reads_alone(original: Any, self: Commits) -> None:
    self.confirmed_round = FAR
    original(self)


def _one_more_copy(partition: int, number: int, copies: int) -> Committed:
    return Committed(partition, number, copies + 1)


def _disowns_the_unreported(original: Any, self: Any) -> None:
    if self.commits is not None and (waiting := self.commits._uncommitted):  # noqa: SLF001
        self.commits.proposed = waiting[0].number - 1
    original(self)


def _shows_the_refused(original: Any, self: Commits, commit: Commit) -> None:
    try:
        original(self, commit)
    except Refused:
        self.rows.add(commit.number, commit.changes)
        raise


def _releases_later_changes() -> Patch:
    release = LeaderRows.release

    def early(self: LeaderRows, number: int, changes: Any) -> None:
        release(self, self.last_commit, changes)

    return patch.object(LeaderRows, "release", early)


# Replicas.


def _skips_entries(self: SnapshotSender, stream: Any, end: int) -> list[object]:
    stream.index = end
    return []


def _without(kind: type[Operation]) -> Patch:
    def skips(original: Any, self: WriteQueue, operation: Operation) -> None:
        if not isinstance(operation, kind):
            original(self, operation)

    return _wrap(WriteQueue, "add", skips)


def _trusts_copies(original: Any, self: Partitions, command: object, now: object) -> None:
    if not isinstance(command, RetireReplicas):
        original(self, command, now)


def _recovers_the_applied(original: Any, self: Any, generation: object) -> Any:
    if self.record.applied.index < self.log.last_index():
        self.log._truncate(self.record.applied.index + 1)  # noqa: SLF001
    return original(self, generation)


def _first_confirmation_counts(original: Any, self: Evacuations, done: Any, now: int) -> None:
    original(self, msgspec.structs.replace(done, partitions=tuple(range(256))), now)


_THREE, _ONE = ("partitions-three",), ("partitions-one",)
_GROWING, _RESTARTS = ("partitions-growing",), ("partitions-restarts",)

PARTITION_MUTANTS = (
    Mutant(
        "Raft votes for a candidate whose log is behind",
        lambda: _wrap(Replica, "_on_vote_request", _votes_for_any_log),
        _THREE,
    ),
    Mutant(
        "Raft votes twice in a term",
        lambda: patch.object(Replica, "vote", None),
        ("partitions-three", "partitions-sixteen"),
    ),
    Mutant(
        "Raft answers before it has synced",
        lambda: patch.object(Replica, "_send_when_synced", _sends_at_once),
        _THREE,
    ),
    Mutant(
        "Raft's leader counts its own unsynced entries",
        lambda: _wrap(Replica, "_advance_commit", _counts_own_unsynced),
        _THREE,
    ),
    Mutant(
        "Raft commits without a majority",
        lambda: _wrap(replica, "quorum_value", _any_replica_suffices),
        _THREE,
    ),
    Mutant(
        "Raft counts learners towards a majority",
        lambda: _wrap(replica, "quorum_value", _learners_count),
        ("partitions-pair",),
    ),
    Mutant(
        "Raft keeps entries of another term",
        lambda: patch.object(Log, "holds", lambda self, index, term: index <= self.last_index),
        _THREE,
    ),
    Mutant(
        "a partition's writes are never synced",
        lambda: _wrap(WriteQueue, "start", _never_syncs),
        _THREE,
    ),
    Mutant(
        "a partition's leader serves before it has applied earlier commits",
        lambda: _wrap(Leadership, "advance", _serves_at_once),
        _THREE,
    ),
    Mutant(
        "a partition's leader confirms reads alone",
        lambda: _wrap(Commits, "report", _confirms_reads_alone),
        _THREE,
    ),
    Mutant(
        "a partition reports one copy too many",
        lambda: patch.object(commits, "Committed", _one_more_copy),
        _THREE,
    ),
    Mutant(
        "a partition's leader disowns commits that it has proposed",
        lambda: _wrap(Leadership, "end", _disowns_the_unreported),
        _THREE,
    ),
    Mutant(
        "a partition's leader reads a refused commit",
        lambda: _wrap(Commits, "add", _shows_the_refused),
        _THREE,
    ),
    Mutant(
        "a partition's leader forgets changes that are not applied",
        _releases_later_changes,
        _THREE,
    ),
    Mutant(
        "a partition's snapshot lacks what changed while it was read",
        lambda: patch.object(SnapshotSender, "_read_entries", _skips_entries),
        _GROWING,
    ),
    Mutant("a partition's old spaces are kept", lambda: _without(DropSpace), _ONE),
    Mutant("a partition's old log entries are kept", lambda: _without(DeleteRows), _THREE),
    Mutant(
        "a partition's orphaned spaces are not looked for",
        lambda: patch.object(SimulatedStore, "spaces", lambda self: []),
        _THREE,
    ),
    Mutant(
        "a partition's replica on a restored disk goes on",
        lambda: _wrap(Partitions, "_on_operator", _trusts_copies),
        ("partitions-recovery", "partitions-three"),
    ),
    Mutant(
        "a partition's removed replica is kept",
        lambda: patch.object(StoredReplica, "is_removed_by", lambda *_: False),
        _ONE,
    ),
    Mutant(
        "a partition's failed replica is not replaced",
        lambda: patch.object(Replacement, "_has_failed", lambda *_: False),
        _ONE,
    ),
    Mutant(
        "a partition's silent replica is replaced at once",
        lambda: patch.object(
            Replacement, "_has_failed", lambda self, *at: not self.is_healthy(*at)
        ),
        _RESTARTS,
    ),
    Mutant(
        "a partition's replicas may share a host",
        lambda: patch.object(members, "host_of", lambda door: door),
        ("partitions-sixteen",),
    ),
    Mutant(
        "a partition is recovered without its unapplied entries",
        lambda: _wrap(StoredReplica, "recover", _recovers_the_applied),
        ("partitions-recovery",),
    ),
    Mutant(
        "a peer with a slow disk is fit to lead",
        lambda: patch.object(troubles, "UNFIT_TO_LEAD", {}),
        ("slow-disks",),
    ),
    Mutant(
        "an evacuation ends with the first partition",
        lambda: _wrap(Evacuations, "confirmed", _first_confirmation_counts),
        _GROWING,
    ),
)
