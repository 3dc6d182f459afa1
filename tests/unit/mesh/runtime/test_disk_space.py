"""The use and the limit of a partition store, from its pages and its file system."""

import contextlib
import os
import random

import pytest

from mesh.runtime.disk_space import measure
from mesh.storage.store.reader import StoreReader
from mesh.storage.store.writer import StoreWriter
from protocols.partitions.replica.disk_space import level_of
from protocols.partitions.storage.store import Change, ChangeRows, Write

MIB, GIB = 2**20, 2**30


def disk(size, free):
    return os.statvfs_result((4096, 4096, size // 4096, 0, free // 4096, 0, 0, 0, 0, 255))


@pytest.mark.parametrize(
    ("used", "file", "quota", "size", "free", "limit", "is_quota", "level"),
    [
        pytest.param(MIB, MIB, 0, 500 * GIB, GIB, 513 * MIB, False, "ok", id="a crowded laptop"),
        pytest.param(MIB, MIB, 0, 500 * GIB, 400 * MIB, 0, False, "full", id="no reserve left"),
        pytest.param(MIB, MIB, 0, 100 * MIB, 50 * MIB, 41 * MIB, False, "ok", id="a small disk"),
        pytest.param(GIB, GIB, GIB, 500 * GIB, 9 * GIB, GIB, True, "full", id="the quota"),
        pytest.param(
            4 * GIB,
            4 * GIB,
            99 * GIB,
            9 * GIB,
            GIB,
            4608 * MIB,
            False,
            "short",
            id="a quota beyond the disk",
        ),
        pytest.param(GIB, 4 * GIB, 0, 9 * GIB, 512 * MIB, 4 * GIB, False, "ok", id="free pages"),
        pytest.param(GIB, 4 * GIB, 0, 9 * GIB, 64 * MIB, 3648 * MIB, False, "ok", id="a log fits"),
        pytest.param(MIB, 4 * GIB, GIB, 9 * GIB, MIB, 0, False, "full", id="no log fits"),
        pytest.param(GIB, GIB, 0, 9 * GIB, MIB, 0, False, "full", id="deleting would not help"),
        pytest.param(MIB, 28 * MIB, 0, 100 * MIB, 0, 0, False, "full", id="only free pages"),
        pytest.param(MIB, MIB, 0, 0, 0, 2**62, False, "ok", id="a disk without a size"),
    ],
)
def test_the_limit_is_the_quota_or_the_room_beside_the_reserve(
    used, file, quota, size, free, limit, is_quota, level
):
    measured = measure(used, file, quota, disk(size, free))
    assert (measured.limit_bytes, measured.is_quota) == (limit, is_quota)
    assert level_of(measured.used_bytes, measured.limit_bytes, "ok") == level


def test_deleted_rows_stop_counting_although_the_file_keeps_its_size(tmp_path):
    path = tmp_path / "partitions.db"

    def change(value):
        changes = tuple(Change(b"%d" % number, value) for number in range(4))
        writer.apply(Write((ChangeRows(1, changes),), sync=False))

    with (
        contextlib.closing(StoreWriter(path, b"m" * 32, b"p" * 32)) as writer,
        contextlib.closing(StoreReader(path)) as reader,
    ):
        assert max(reader.sizes()) < MIB
        change(random.Random(1).randbytes(MIB))
        assert min(reader.sizes()) > 4 * MIB
        change(None)
        used, file = reader.sizes()
    assert used < MIB < 4 * MIB < file
