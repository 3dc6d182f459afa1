"""Which replicas a peer retires when it starts after a recovery that it has missed."""

from pathlib import Path

import pytest

from mesh.storage.authority import load_peer
from mesh.storage.folder import MeshFolder
from mesh.storage.founding import found_partitions
from mesh.storage.store.copied_folder import recover_copied_folder
from mesh.storage.store.missed_recovery import Recovery, note_recovery, retire_superseded
from protocols.errors import ConfigurationError
from protocols.partitions.routes import FIRST_GENERATION, Generation
from tests.unit.mesh.storage.founded_folders import copy_of, folder_of, stored


@pytest.fixture
def folder(tmp_path: Path) -> MeshFolder:
    folder = folder_of(tmp_path, "abc")
    found_partitions(folder)
    return folder


def recover_at_c(folder: MeshFolder) -> dict[str, str]:
    recovery = Recovery(stored(folder, "c")[0], {0: FIRST_GENERATION, 1: Generation(9, 9)})
    return note_recovery(folder, recovery, {load_peer(folder, "c").keys.peer})


def running_after_start(folder: MeshFolder, name: str) -> list[int]:
    peer, place = load_peer(folder, name), folder.peer_folder(name)
    retire_superseded(place, peer.root, peer.keys.peer)
    assert not place.missed_recovery.exists()
    return sorted(each.partition for each in stored(folder, name)[1])


def test_only_earlier_generations_retire_even_at_a_removed_peer(folder: MeshFolder) -> None:
    folder.remove_peer("b")
    recover_at_c(folder)
    assert [name for name in "abc" if folder.peer_folder(name).missed_recovery.exists()] == [*"ab"]
    assert running_after_start(folder, "a") == [0, 2, 3]


def test_replicas_of_another_founding_stay(folder: MeshFolder) -> None:
    recovery = Recovery(stored(folder, "c")[0], dict.fromkeys(range(4), Generation(9, 9)))
    note_recovery(folder, recovery, ())
    copy = copy_of(folder)
    assert recover_copied_folder(copy)
    assert sorted(e for name in "abc" for e in running_after_start(copy, name)) == [0, 1, 2, 3]


def test_a_broken_folder_does_not_keep_the_others_from_being_told(folder: MeshFolder) -> None:
    folder.peer_folder("a").missed_recovery.mkdir()
    assert list(recover_at_c(folder)) == ["a"]
    assert running_after_start(folder, "b") == [0, 2, 3]


def test_a_running_peer_with_an_unreadable_key_is_not_reported(folder: MeshFolder) -> None:
    recovery, present = Recovery(stored(folder, "c")[0], {}), {load_peer(folder, "c").keys.peer}
    for name in "bc":
        folder.peer_folder(name).key.write_bytes(b"damaged")
    assert list(note_recovery(folder, recovery, present)) == ["b"]


@pytest.mark.parametrize("damage", ["garbled", "missing", "a folder"])
def test_absent_peers_are_told_although_mesh_json_is_unreadable(
    folder: MeshFolder, damage: str
) -> None:
    recovery, present = Recovery(stored(folder, "c")[0], {}), {load_peer(folder, "c").keys.peer}
    notes = {name: folder.peer_folder(name).missed_recovery for name in "abc"}
    mesh_json = folder.path / "mesh.json"
    mesh_json.unlink()
    if damage == "garbled":
        mesh_json.write_bytes(b"{")
    elif damage == "a folder":
        mesh_json.mkdir()
    assert note_recovery(folder, recovery, present) == {}
    assert [name for name, note in notes.items() if note.exists()] == ["a", "b"]


def test_a_peer_does_not_start_with_a_damaged_file(folder: MeshFolder) -> None:
    folder.peer_folder("a").missed_recovery.write_bytes(b"{")
    with pytest.raises(ConfigurationError, match="mesh recover"):
        running_after_start(folder, "a")
