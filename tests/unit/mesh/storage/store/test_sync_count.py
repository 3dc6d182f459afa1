"""A store notices that it has lost synced writes, and takes nothing else for such a loss."""

import contextlib
from pathlib import Path

import pytest

from mesh.storage.store.writer import StoreWriter
from protocols.partitions.storage.store import Change, ChangeRows, Write
from tests.support.storage.opened_store import MESH, PEER


def opened(path):
    return contextlib.closing(StoreWriter(path, MESH, PEER))


def killed(folder, sync=True):
    """Return a store as a killed peer leaves it after a few writes."""
    path = folder / "partitions.db"
    with opened(path) as writer:
        for key in (b"a", b"b", b"c"):
            writer.apply(Write((ChangeRows(1, (Change(key, b"value"),)),), sync))
        files = {file: file.read_bytes() for file in folder.glob("partitions.db*")}
    for file, data in files.items():
        file.write_bytes(data)
    return path


def flip(file, at):
    data = bytearray(file.read_bytes())
    data[at] ^= 1
    file.write_bytes(data)


DAMAGES = pytest.mark.parametrize(
    "damage",
    [
        lambda file: flip(file, 5),
        lambda file: flip(file, file.stat().st_size // 2),
        lambda file: flip(file, -1),
        lambda file: file.write_bytes(file.read_bytes()[:-1]),
        Path.unlink,
    ],
)


@DAMAGES
def test_a_damaged_log_makes_the_store_a_copy_until_its_replicas_are_retired(tmp_path, damage):
    path = killed(tmp_path)
    damage(Path(f"{path}-wal"))
    for completes_retirement in (False, True):
        with opened(path) as writer:
            assert writer.is_copy
            writer.apply(Write((), True), completes_retirement)
    with opened(path) as writer:
        assert not writer.is_copy


@DAMAGES
@pytest.mark.parametrize(("suffix", "sync"), [("wal", False), ("syncs", True)])
def test_what_was_never_synced_may_be_lost(tmp_path, damage, suffix, sync):
    path = killed(tmp_path, sync)
    damage(Path(f"{path}-{suffix}"))
    with opened(path) as writer:
        assert not writer.is_copy


def test_a_new_store_beside_the_count_of_a_deleted_one_has_lost_nothing(tmp_path):
    path = killed(tmp_path)
    path.unlink()
    Path(f"{path}-wal").unlink()
    for _ in range(2):
        with opened(path) as writer:
            assert not writer.is_copy
