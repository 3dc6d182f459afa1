"""Collects the tasks of all shards and journals.

A shard is read from the most up-to-date log among its holders. With a majority of the voters
present, that log has every committed entry (Raft's election restriction).

A log that a peer set aside competes like any other. If it loses, it may still have tasks that the
winner lacks, because the old release could elect a leader without them. These are brought back.
They run if the winner cannot have had them, and are paused if it may have finished and forgotten
them.
"""

from collections.abc import Sequence

import msgspec

from mesh.migration.copies import Copies, Copy, restore, split_journal
from mesh.migration.old_journals import PeerState
from mesh.migration.old_records import KnownRecord, Reader, custody_decoder, task_decoder
from mesh.migration.pausing import pause
from mesh.migration.shard_logs import ShardLog, replay
from protocols.machine import Now

SET_ASIDE = "SetAside"
WHY_SET_ASIDE = (
    "the migration found it only in records that a peer had set aside, and it may have run since"
)


class Source(msgspec.Struct, frozen=True):
    """The tasks of one shard, or the unreplicated tasks of one peer.

    Attributes:
        owner: The peer that accepted them.
        founded: When the shard was founded, or 0 for unreplicated tasks.
    """

    owner: bytes
    founded: int
    copies: Copies


class _Group(msgspec.Struct, frozen=True):
    """The replicas of one founding of a shard, and the peers that they come from."""

    peers: set[bytes] = set()
    live: list[ShardLog] = []
    set_aside: list[ShardLog] = []

    @property
    def best(self) -> ShardLog:
        return max([*self.live, *self.set_aside], key=lambda log: log.progress)


class Shards:
    """The shards that some peers hold, except those of revoked peers.

    Attributes:
        paused: The tasks from set-aside records that `sources` has made dead letters.
    """

    def __init__(self, peers: Sequence[PeerState], revoked: set[bytes], reader: Reader) -> None:
        self._peers = peers
        self._revoked = revoked
        self._reader = reader
        self._groups: dict[tuple[bytes, int], _Group] = {}
        self._heard_of: set[bytes] = set()
        self.paused: list[str] = []
        for peer in self._peers:
            self._add(peer)

    def _add(self, peer: PeerState) -> None:
        reader = self._reader
        records = list(reader.decode(custody_decoder, peer.custody))
        self._heard_of.update(each.shard for each in records if isinstance(each, KnownRecord))
        live = replay(records, reader)
        for log in self._counting(live):
            self._group_of(log, peer).live.append(log)
        for encoded in peer.set_aside:
            # The records may continue logs whose start stayed in the journal.
            logs = replay(reader.decode(custody_decoder, encoded), Reader(), start=live)
            for log in self._counting(logs):
                self._group_of(log, peer).set_aside.append(log)

    def _counting(self, logs: Sequence[ShardLog]) -> list[ShardLog]:
        return [log for log in logs if log.shard not in self._revoked]

    def _group_of(self, log: ShardLog, holder: PeerState) -> _Group:
        group = self._groups.setdefault((log.shard, log.founded), _Group())
        group.peers.add(holder.id)
        return group

    def holders(self) -> set[bytes]:
        """Return the peers that own a shard, or vote in one."""
        voters = [group.best.voters(self._reader) for group in self._groups.values()]
        return self._heard_of.union((shard for shard, _ in self._groups), *voters)

    def without_majority(self) -> list[bytes]:
        """Return the shards of which committed entries may be missing."""
        held = {shard for shard, _ in self._groups}
        present = {peer.id for peer in self._peers}
        lacking = self._heard_of - held - present - self._revoked
        for (shard, _), group in self._groups.items():
            voters = set(group.best.voters(self._reader)) - self._revoked
            if len(voters) > 1 and len(voters & group.peers) <= len(voters) // 2:
                lacking.add(shard)
        return sorted(lacking)

    def sources(self, now: Now) -> list[Source]:
        """Return the tasks of each shard, and the unreplicated tasks of each peer."""
        sources: list[Source] = []
        newest: dict[bytes, Copies] = {}
        for (shard, founded), group in sorted(self._groups.items()):
            newest[shard] = self._read(shard, group, now)
            sources.append(Source(shard, founded, newest[shard]))
        for peer in self._peers:
            records = list(self._reader.decode(task_decoder, peer.tasks))
            unreplicated, doubtful = split_journal(records)
            copies = restore(unreplicated, peer.id, self._reader, now)
            in_doubt = restore(doubtful, peer.id, self._reader, now)
            shard_copies = newest.get(peer.id, {})
            # After a power cut the journal may not say that a task was proposed to the shard.
            for task in [task for task in copies if _is_same(copies[task], shard_copies.get(task))]:
                in_doubt[task] = copies.pop(task)
            # If the shard has a task that was in doubt, the two are one task, not duplicates.
            _complete(newest.get(peer.id, copies), in_doubt)
            sources.append(Source(peer.id, 0, copies))
        return sources

    def _read(self, shard: bytes, group: _Group, now: Now) -> Copies:
        best = group.best
        copies = restore(best.task_records(self._reader), shard, self._reader, now)
        for log in sorted(group.set_aside, key=lambda log: log.progress, reverse=True):
            if best.contains(log):
                continue
            added = _complete(
                copies, restore(log.task_records(self._reader), shard, self._reader, now)
            )
            has_all_since = best.base <= log.base or log.term_at(best.base) == best.base_term
            if not has_all_since:
                self.paused += pause(copies, added, SET_ASIDE, WHY_SET_ASIDE, now.wall_ns)
        return copies


def _complete(copies: Copies, earlier: Copies) -> list[str]:
    """Add what another account of the same tasks knows better. Return the tasks that are new."""
    added = [task for task in earlier if task not in copies]
    for task, copy in earlier.items():
        if task not in copies or _is_better(copy, copies[task]):
            copies[task] = copy
    return added


def _is_same(one: Copy, other: Copy | None) -> bool:
    return other is not None and one.task.accepted_wall_ns == other.task.accepted_wall_ns


def _is_better(other: Copy, known: Copy) -> bool:
    """Return whether `other` has an end that `known` lacks, or is wanted where that is not."""
    theirs, ours = other.task, known.task
    if theirs.end is None:
        is_newer = theirs.accepted_wall_ns > ours.accepted_wall_ns
        return ours.end is not None and ours.end.is_unasked and is_newer
    since = max(ours.accepted_wall_ns, ours.redriven_wall_ns)
    return ours.end is None and not theirs.end.is_unasked and theirs.settled_wall_ns >= since
