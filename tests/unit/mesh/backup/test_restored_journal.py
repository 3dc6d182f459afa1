"""What becomes of a backup's leases and blobs in the restored mesh."""

import msgspec
import pytest

from mesh.backup import restore_journal
from mesh.backup.reader import open_backup
from mesh.storage.blobs import BlobStore
from protocols.blobs.records import HeldBlob
from protocols.partitions.storage.store import Row
from protocols.voting.ledger import Acquire, Ledger, Renew, State
from protocols.wire import encode
from tests.support.storage.backup_files import BLOB, SECTIONS, written


def applied(ledger, time_ms, *actions):
    return ledger.apply([(b"peer", time_ms, actions)], range(time_ms, time_ms + 9), time_ms, 1, 1)[
        0
    ]


def test_a_suspended_workflow_gets_a_new_fencing_token_and_a_client_keeps_its_lease(tmp_path):
    ledger = Ledger()
    workflow, client = Acquire("tasks/shop", "a#run", 60_000), Acquire("printer", "b", 60_000)
    old = applied(ledger, 1000, workflow, client)[0].version
    written(tmp_path, sections={**SECTIONS, "ledger": [Row(b"", ledger.state())]})
    ledger.restore(encode(restore_journal.read_ledger(open_backup(str(tmp_path)))))
    renewal, new, other = applied(ledger, 2000, Renew(workflow.name, old, 1), workflow, client)
    assert (renewal.reason, other.reason) == ("ended", "held")
    assert new.version > old
    assert ledger.tenant_since(workflow.name, new.version) == old, "it was not overtaken"


@pytest.mark.parametrize("absent", [[], ["bert"]])
def test_a_fetched_copy_of_a_blob_is_kept_if_its_owner_may_have_been_absent(tmp_path, absent):
    written(tmp_path, absent=absent)
    records = restore_journal.store_blobs(open_backup(str(tmp_path)), BlobStore(tmp_path / "blobs"))
    assert (HeldBlob(BLOB.blob, "put") in list(records)) == bool(absent)


@pytest.mark.parametrize(
    ("changes", "still_expected", "electors"),
    [
        ({"electors": 5}, 1, 5),
        ({"electors": 1, "absent": ["laptop"]}, 1, 1),
        ({"electors": 1}, 3, 3),
        ({}, 1, 1),
        ({"peers": dict.fromkeys("abc"), "untrusted": ["c"], "absent": ["d"]}, 1, 3),
        ({"peers": dict.fromkeys(range(40))}, 1, 7),
    ],
)
def test_the_former_electors_are_estimated_only_for_older_backups(
    tmp_path, changes, still_expected, electors
):
    manifest = msgspec.structs.replace(written(tmp_path), **changes)
    start = restore_journal.log_start(State((), (), ()), 1, still_expected, bytes(32))
    ledger = msgspec.msgpack.decode(start.state, type=State)
    assert restore_journal.former_electors(manifest, ledger) == electors
