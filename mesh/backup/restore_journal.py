"""The journal records with which the first peer of a restored mesh starts."""

from collections.abc import Iterable, Iterator
from itertools import islice

import msgspec
from msgspec.structs import replace

from mesh.backup.format import Manifest
from mesh.backup.reader import Backup
from mesh.core.routing import BLOBS, TASKS
from mesh.storage.authorities import Authority
from mesh.storage.blobs import BlobStore
from mesh.storage.electorate import DEFAULT_ELECTORS
from protocols.blobs.records import HeldBlob, ShelvedBlob
from protocols.blobs.uploads import PUT, holder_of
from protocols.gossip.records import StatementKept
from protocols.identity import peer_of_text
from protocols.tasks.records import SnapshotsRecorded, TasksFrozen, TaskSnapshot
from protocols.tasks.rows.snapshots import records_of_snapshots
from protocols.trust import STATEMENTS_LIMIT
from protocols.voting.blocks import EXCLUSIVE_PREFIX, STATE_EVERY, TOKENS_PER_MS
from protocols.voting.electorate import EXPECTED_KEY, ExpectedElectors, expected_in
from protocols.voting.ledger import State
from protocols.voting.records import LogStateRecord
from protocols.wire import Signed, encode

REVOCATIONS_LIMIT = STATEMENTS_LIMIT // 4
"""How many old peers are revoked. The rest of the room is left for the new mesh's own use."""


def records_of(backup: Backup, machine: str) -> Iterator[msgspec.Struct]:
    """Yield the records that all old peers had for a state machine."""
    for peer in backup.manifest.peers:
        yield from backup.records(machine, peer)


class LocalStores:
    """The unreplicated tasks of all old peers, and what those knew about skills.

    As in a running mesh, any member may bring tasks of its own, but cannot change those of others.
    Specs say what is masked and who subscribes to a topic, so they come only from trusted peers,
    which have checked them against their hosts' credentials.
    """

    def __init__(self, backup: Backup) -> None:
        self.tasks: dict[str, TaskSnapshot] = {}
        self._others: dict[bytes, msgspec.Struct] = {}
        untrusted = backup.manifest.untrusted
        for peer in sorted(backup.manifest.peers, key=untrusted.__contains__):
            own: dict[str, TaskSnapshot] = {}
            for record in backup.records(TASKS, peer):
                if isinstance(record, SnapshotsRecorded):
                    own |= {task.accepted.task: task for task in record.tasks}
                elif peer not in untrusted and not isinstance(record, TasksFrozen):
                    self._others[encode(record)] = record
            self.tasks |= {
                name: replace(task, accepted_by=task.accepted_by or peer_of_text(peer))
                for name, task in own.items()
                if name not in self.tasks and not self._has_run_of(task, own)
            }

    def _has_run_of(self, task: TaskSnapshot, store: dict[str, TaskSnapshot]) -> bool:
        """Return whether another peer had this run too, because its client had failed over."""
        for _ in range(min(task.envelope.depth, len(store))):
            task = store.get(task.envelope.parent, task)
        return task.accepted.task in self.tasks

    def records(self) -> Iterator[msgspec.Struct]:
        """Yield the tasks as frozen. The peer then imports those that their partitions lack."""
        yield from self._others.values()
        yield from records_of_snapshots(self.tasks.values())
        yield TasksFrozen(tuple(self.tasks))


def read_ledger(backup: Backup) -> State:
    """Return the strong keys and the leases, without what concerned the old electors.

    The leases of tasks are marked as expired. Otherwise a suspended workflow would go on with its
    old fencing token, which the old mesh may have used and superseded after the backup.
    """
    try:
        old = msgspec.msgpack.decode(backup.ledger(), type=State)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise backup.damaged(f"its strong keys do not decode ({error})") from None
    leases = tuple(
        (name, replace(lease, ends_ms=0) if name.startswith(EXCLUSIVE_PREFIX) else lease)
        for name, lease in old.leases
    )
    return State(old.entries, leases, ())


def former_electors(manifest: Manifest, ledger: State) -> int:
    """Return how many electors the old mesh had, or still expected after a restore of its own.

    Backups before release 0.4.0 do not say. Any peer with replicas may have been one.
    """
    possible = len(manifest.peers) - len(manifest.untrusted) + len(manifest.absent)
    had = manifest.electors or min(possible, DEFAULT_ELECTORS)
    expected = expected_in(next((it for key, it, _ in ledger.entries if key == EXPECTED_KEY), None))
    return max(had, expected.electors if expected else 1)


def log_start(
    ledger: State, now_ms: int, electors: int, head: bytes, votes_wait: bool = True
) -> LogStateRecord:
    """Return the start of a log with this ledger, whose fencing tokens are those after `now_ms`.

    It starts just before a height whose block carries the whole state, so later electors get the
    state in the same way as any elector that is far behind. Votes wait for so many `electors`,
    or else only warn of fewer.
    """
    entries = [entry for entry in ledger.entries if entry[0] != EXPECTED_KEY]
    if electors > 1:
        expected = ExpectedElectors(electors) if votes_wait else ExpectedElectors(electors, 0)
        entries.append((EXPECTED_KEY, encode(expected), now_ms * TOKENS_PER_MS))
    ledger = replace(ledger, entries=tuple(sorted(entries)))
    return LogStateRecord(STATE_EVERY - 1, head, now_ms, encode(ledger))


def revocations(root: Authority, peers: Iterable[bytes]) -> Iterator[StatementKept]:
    """Revoke old peers. They cannot connect anyway, but tasks would wait for their return."""
    for peer in islice(peers, REVOCATIONS_LIMIT):
        signed = root.revocation(peer, 0, "it belonged to the mesh before the restore")
        yield StatementKept(msgspec.msgpack.decode(signed, type=Signed))


def store_blobs(backup: Backup, store: BlobStore) -> Iterator[msgspec.Struct]:
    """Write the blobs' files, and yield the records that describe them.

    A fetched copy is normally deleted after minutes. If a peer was absent, it may be all that is
    left of a blob that was put there, so it stays until somebody removes it.
    """
    found = (each for each in records_of(backup, BLOBS) if isinstance(each, HeldBlob))
    holds = dict.fromkeys(HeldBlob(each.blob, holder_of(each.holder)) for each in found)
    held = {each.blob for each in holds}
    for row in backup.blobs():
        blob, index = store.put([row.value])
        yield ShelvedBlob(blob, index.size, index.hashes)
        if backup.manifest.absent and blob not in held:
            yield HeldBlob(blob, PUT)
    yield from holds
