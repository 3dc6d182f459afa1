"""How many pages a write changes."""

import contextlib
import os

from mesh.storage import database
from mesh.storage.database import PAGE_BYTES
from tests.support.storage.opened_store import OpenedStore, put


def test_short_rows_share_pages_although_they_were_made_among_long_ones(tmp_path):
    rows = {b"%d/%d" % (key, size): bytes(size) for key in range(50) for size in (1, 1000)}
    log = tmp_path / "partitions.db-wal"
    with contextlib.closing(OpenedStore(tmp_path / "partitions.db")) as store:
        store.apply(put(1, rows))
        before = log.stat().st_size
        store.apply(put(1, {key: b"1" for key in rows if len(rows[key]) == 1}))
        assert 0 < (log.stat().st_size - before) // PAGE_BYTES <= 3


def test_a_store_with_the_larger_pages_of_earlier_releases_is_still_checkpointed(
    tmp_path, monkeypatch
):
    path = tmp_path / "partitions.db"
    with monkeypatch.context() as earlier:
        earlier.setattr(database, "PAGE_BYTES", 4096)
        OpenedStore(path).close()
    with contextlib.closing(OpenedStore(path)) as store:
        for number in range(70):
            store.apply(put(1, {b"%d" % number: os.urandom(100_000)}))
        assert path.with_name("partitions.db-wal").stat().st_size < 4_400_000
    assert int.from_bytes(path.read_bytes()[16:18]) == 4096
