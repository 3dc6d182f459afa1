"""Founding the partitions in a new folder, and recovering a folder that was copied."""

import contextlib
import shutil
from pathlib import Path

import pytest

from mesh.storage.authority import enrol, renew
from mesh.storage.founding import FoundingSettings, found_partitions
from mesh.storage.store.copied_folder import recover_copied_folder
from mesh.storage.store.writer import StoreWriter
from protocols.credentials import ROLE_NO_REPLICAS
from protocols.errors import ConfigurationError
from tests.unit.mesh.storage.founded_folders import copy_of, folder_of, stored


@contextlib.contextmanager
def interrupted_at_the_second_store():
    apply, calls = StoreWriter.apply, []

    def apply_once(*arguments, **options):
        calls.append(arguments)
        if len(calls) == 2:
            raise KeyboardInterrupt
        apply(*arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(StoreWriter, "apply", apply_once)
        with pytest.raises(KeyboardInterrupt):
            yield


def test_all_founders_get_the_same_founding(tmp_path: Path) -> None:
    folder = folder_of(tmp_path, "abcde", partitions=2, replicas=5)
    found_partitions(folder)
    (founding,) = {stored(folder, name)[0] for name in "abcde"}
    assert (founding.partitions, founding.replication) == (2, 5)
    assert [len(stored(folder, name)[1]) for name in "abcde"] == [2] * 5


def test_a_peer_that_may_not_hold_replicas_is_no_founder(tmp_path: Path) -> None:
    folder = folder_of(tmp_path, "")
    enrol(folder, "a", [ROLE_NO_REPLICAS])
    enrol(folder, "b")
    found_partitions(folder)
    assert [len(stored(folder, name)[1]) for name in "ab"] == [0, 4]


def test_a_copied_folder_is_not_recovered_at_a_peer_that_lost_the_right(tmp_path: Path) -> None:
    folder = folder_of(tmp_path, "ab")
    found_partitions(folder)
    renew(folder, "a", [ROLE_NO_REPLICAS])
    copy = copy_of(folder)
    assert recover_copied_folder(copy)
    assert [len(stored(copy, name)[1]) for name in "ab"] == [0, 4]


def test_founding_replicas_are_spread_over_zones(tmp_path: Path) -> None:
    folder = folder_of(tmp_path, "abcde", partitions=16)
    for name, zone in zip("abcde", "xxxyz", strict=True):
        folder.update_peer(name, labels=[f"zone={zone}"])
    found_partitions(folder)
    assert [len(stored(folder, name)[1]) for name in "de"] == [16, 16]


def test_neither_a_later_peer_nor_a_wiped_one_is_a_founder(tmp_path: Path) -> None:
    folder = folder_of(tmp_path, "a")
    found_partitions(folder)
    enrol(folder, "b")
    folder.peer_folder("a").store.unlink()
    found_partitions(folder)
    assert stored(folder, "a") == stored(folder, "b") == (None, [])


def test_an_interrupted_founding_is_repeated_with_the_peers_that_there_are_then(
    tmp_path: Path,
) -> None:
    folder = folder_of(tmp_path, "ab")
    with interrupted_at_the_second_store():
        found_partitions(folder)
    enrol(folder, "c")
    found_partitions(folder)
    assert len({stored(folder, name)[0] for name in "abc"}) == 1
    for name in "abc":
        assert [len(each.applied.configuration.voters) for each in stored(folder, name)[1]] == [
            3
        ] * 4


@pytest.mark.parametrize(("partitions", "replicas"), [(0, 3), (257, 3), (16, 4)])
def test_numbers_out_of_range_are_refused(partitions: int, replicas: int) -> None:
    with pytest.raises(ConfigurationError):
        FoundingSettings(partitions, replicas)


def test_a_copied_folder_is_recovered_once_and_its_original_never(tmp_path: Path) -> None:
    folder = folder_of(tmp_path, "abc")
    found_partitions(folder)
    copy = copy_of(folder)
    assert not recover_copied_folder(folder)
    assert recover_copied_folder(copy)
    assert not recover_copied_folder(copy)
    assert stored(copy, "a")[0] != stored(folder, "a")[0]


def test_an_interrupted_recovery_is_repeated(tmp_path: Path) -> None:
    folder = folder_of(tmp_path, "abc")
    found_partitions(folder)
    copy = copy_of(folder)
    with interrupted_at_the_second_store():
        recover_copied_folder(copy)
    assert recover_copied_folder(copy)
    assert len({stored(copy, name)[0] for name in "abc"}) == 1
    running = [each.partition for name in "abc" for each in stored(copy, name)[1]]
    assert sorted(running) == [0, 1, 2, 3]


def test_one_copied_peer_among_others_is_not_recovered(tmp_path: Path) -> None:
    folder = folder_of(tmp_path, "abc")
    found_partitions(folder)
    (folder.peer_folder("a").path / "journal.stamp").unlink()
    assert not recover_copied_folder(folder)


def test_a_copy_that_lacks_a_peer_is_not_recovered(tmp_path: Path) -> None:
    folder = folder_of(tmp_path, "abc")
    found_partitions(folder)
    copy = copy_of(folder)
    shutil.rmtree(copy.peer_folder("c").path)
    assert not recover_copied_folder(copy)
