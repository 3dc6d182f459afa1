"""Which folders count as a copy of an embedded mesh."""

import json
import shutil

import pytest

from mesh.local.copies import LAST_PATH, note_path, refuse_copy
from mesh.local.errors import NoPeer


def used(folder, mesh="one"):
    folder.mkdir()
    (folder / "mesh.json").write_text(json.dumps({"mesh": mesh, "peers": []}))
    note_path(folder)
    return folder


def test_a_copy_is_refused_until_it_is_confirmed(tmp_path):
    copy = shutil.copytree(original := used(tmp_path / "a"), tmp_path / "b")
    refuse_copy(original)
    with pytest.raises(NoPeer, match=f"copy of {original}"):
        refuse_copy(copy)
    (copy / LAST_PATH).unlink()
    refuse_copy(copy)


def test_a_folder_that_was_moved_is_no_copy_even_if_another_mesh_has_taken_its_place(tmp_path):
    refuse_copy(moved := used(tmp_path / "a").rename(tmp_path / "b"))
    used(tmp_path / "a", mesh="two")
    refuse_copy(moved)


def test_a_folder_that_was_restored_or_has_a_second_path_is_no_copy(tmp_path):
    backup = shutil.copytree(folder := used(tmp_path / "a"), tmp_path / "backup")
    shutil.rmtree(folder)
    refuse_copy(shutil.copytree(backup, folder))
    folder.symlink_to(mounted := folder.rename(tmp_path / "mounted"))
    refuse_copy(mounted)
