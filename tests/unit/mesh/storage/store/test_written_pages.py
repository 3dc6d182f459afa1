"""How many pages a write changes."""

import contextlib

from tests.support.storage.opened_store import OpenedStore, put

PAGE_BYTES = 4096


def test_short_rows_share_pages_although_they_were_made_among_long_ones(tmp_path):
    rows = {b"%d/%d" % (key, size): bytes(size) for key in range(50) for size in (1, 2000)}
    log = tmp_path / "partitions.db-wal"
    with contextlib.closing(OpenedStore(tmp_path / "partitions.db")) as store:
        store.apply(put(1, rows))
        before = log.stat().st_size
        store.apply(put(1, {key: b"1" for key in rows if len(rows[key]) == 1}))
        assert 0 < (log.stat().st_size - before) // PAGE_BYTES <= 3
