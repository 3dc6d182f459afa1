"""The simulated store keeps the rules of a store, and uses the freedom that they leave."""

import random

import pytest

from protocols.partitions.storage.checksum import checksum_of
from protocols.partitions.storage.store import (
    LAST_KEY,
    Change,
    ChangeRows,
    ChecksumComputed,
    ComputeChecksum,
    DeleteRows,
    DropSpace,
    Row,
    Write,
)
from simulations.world.store import SimulatedStore, StoreImage

SEEDS = range(60)


def put(*keys, value=b"v", space=1, sync=False):
    return Write((ChangeRows(space, tuple(Change(key, value) for key in keys)),), sync)


def keys_of(store, space=1):
    return b"".join(row.key for row in store.scan(space, b"", LAST_KEY, 100, 1000))


def stores():
    return [SimulatedStore(random.Random(seed)) for seed in SEEDS]


def test_a_scan_is_ordered_and_ends_at_its_limits():
    store = SimulatedStore()
    store.apply(put(b"d", b"a", b"c", b"b"))
    assert store.scan(1, b"b", b"d", 9, 99) == [Row(b"b", b"v"), Row(b"c", b"v")]
    assert len(store.scan(1, b"", LAST_KEY, 3, 99)) == 3
    assert len(store.scan(1, b"", LAST_KEY, 9, 3)) == 2
    store.apply(Write((DeleteRows(1, b"b", b"d"),), sync=False))
    assert keys_of(store) == b"ad"
    store.apply(put(b"a", b"d", value=None))
    assert store.spaces() == []


def test_a_write_under_way_is_seen_whole_or_not_at_all():
    seen = set()
    for store in stores():
        store.begin(put(b"a", b"b"))
        seen.add(keys_of(store))
        store.finish()
        assert keys_of(store) == b"ab"
    assert seen == {b"", b"ab"}


def test_a_crash_keeps_reported_writes_and_perhaps_the_one_under_way():
    seen = set()
    for store in stores():
        store.apply(put(b"a"))
        store.begin(put(b"b", b"c", sync=True))
        store.crash()
        seen.add(keys_of(store))
    assert seen == {b"a", b"abc"}


def test_a_power_cut_loses_any_suffix_of_the_unsynced_writes():
    seen = set()
    for store in stores():
        durable = []
        store.on_durable = durable.append
        writes = [put(key, sync=key == b"b") for key in (b"a", b"b", b"c", b"d")]
        for write in writes:
            store.apply(write)
        assert durable == writes[:2]
        store.lose_power()
        assert durable == writes[: len(keys_of(store))]
        seen.add(keys_of(store))
    assert seen == {b"ab", b"abc", b"abcd"}


def test_what_an_opened_store_shows_survives_a_power_cut():
    for store in stores():
        store.apply(put(b"a"))
        store.open()
        assert store.lose_power() == 0
        assert keys_of(store) == b"a"


def test_a_dropped_space_lingers_and_must_be_dropped_again_after_a_crash():
    store, drop = SimulatedStore(), Write((DropSpace(1),), sync=True)
    store.apply(put(*(bytes([number]) for number in range(20))))
    store.apply(drop)
    store.collect()
    store.crash()
    assert store.spaces() == [1]
    assert not store.is_collecting
    with pytest.raises(AssertionError, match="dropped-spaces-are-unused"):
        store.get(1, b"a")
    store.apply(drop)
    while store.is_collecting:
        store.collect()
    assert store.spaces() == []


def test_a_checksum_is_that_of_the_space_at_the_end_of_its_write():
    write = Write((ComputeChecksum(1, 7), *put(b"b", b"a").operations), sync=False)
    digest = checksum_of([Row(b"a", b"v"), Row(b"b", b"v")])
    assert SimulatedStore().apply(write) == [ChecksumComputed(7, digest)]


def test_a_second_write_is_refused_while_one_is_under_way():
    store = SimulatedStore()
    store.begin(put(b"a"))
    with pytest.raises(AssertionError, match="one-write-at-a-time"):
        store.begin(put(b"b"))


def test_a_copy_can_be_restored_again_and_again():
    store = SimulatedStore()
    store.apply(put(b"a"))
    image = store.copy()
    for _ in range(2):
        store.apply(put(b"b"))
        store.restore(image)
        assert keys_of(store) == b"a"
    store.restore(StoreImage())
    assert store.spaces() == []
