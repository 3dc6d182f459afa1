"""`mesh compact` shrinks the stores of stopped peers, and changes nothing in them."""

import json
import random
import shutil
from contextlib import closing

import pytest

from mesh.runtime.process import launcher
from mesh.storage.board_file import BOARD_STORE
from mesh.storage.lock import FolderLock
from mesh.storage.store.tables import STORE
from tests.support.storage.opened_store import OpenedStore, put, rows_of

ROWS = {b"%d" % number: random.Random(number).randbytes(20_000) for number in range(100)}
KEPT = {key: ROWS[key] for key in (b"7", b"99")}
FILES = {"partitions.db": STORE, "board.db": BOARD_STORE}


@pytest.fixture
def peer(tmp_path):
    """The folder of a peer, most of whose data has been deleted."""
    launcher.prepare(tmp_path / ".mesh", 1, [])
    folder = tmp_path / ".mesh/peers/peer-1"
    for path in folder.glob("partitions.db*"):
        path.unlink()
    for name, kind in FILES.items():
        with closing(OpenedStore(folder / name, kind=kind)) as store:
            store.apply(put(2, ROWS, sync=True))
            store.apply(put(2, dict.fromkeys(ROWS.keys() - KEPT.keys()), sync=True))
    return folder


def test_the_stores_shrink_and_keep_their_rows_and_are_not_taken_for_copies(said, peer):
    status, text = said("compact", "--json")
    row = json.loads(text)
    assert (status, row["peer"]) == (0, "peer-1")
    assert row["before_bytes"] > 4_000_000
    assert row["after_bytes"] == sum((peer / name).stat().st_size for name in FILES) < 200_000
    for name, kind in FILES.items():
        with closing(OpenedStore(peer / name, kind=kind)) as store:
            assert (rows_of(store, 2), store.writer.is_copy) == (KEPT, False)


def refusal(said, peer):
    before = (peer / "partitions.db").read_bytes()
    status, text = said("compact", "peer-1")
    assert status
    assert (peer / "partitions.db").read_bytes() == before
    return text


def test_a_running_peer_is_left_alone(said, peer):
    with FolderLock(peer):
        assert "`mesh down peer-1`" in refusal(said, peer)


def test_a_disk_without_room_for_the_rewrite_is_not_filled(said, peer, monkeypatch):
    usage = shutil.disk_usage(peer)._replace(free=50_000)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage)
    assert "free some space" in refusal(said, peer)


def test_a_damaged_store_is_not_rewritten(said, peer):
    with (peer / "partitions.db").open("r+b") as file:
        file.seek(2 * 4096)
        file.write(bytes(4096))
    assert "is damaged" in refusal(said, peer)
