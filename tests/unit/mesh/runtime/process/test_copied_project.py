"""A project that is copied with its mesh folder runs its own files."""

import shutil

import pytest

from mesh.runtime.process.copied_project import use_own_files
from mesh.storage.folder import MeshFolder


@pytest.mark.parametrize("inside", [".mesh", "var/mesh", "."])
@pytest.mark.parametrize("transfer", [shutil.copytree, shutil.move])
def test_only_the_projects_own_files_are_replaced(tmp_path, capsys, inside, transfer):
    def targets(project):
        return [
            f"{project}/app.py:shop",
            f"{project}//app.py",
            f"{tmp_path}/shared.py",
            f"{first}/gone.py",
        ]

    first, second = tmp_path / "first", tmp_path / "second"
    (first / inside).mkdir(parents=True)
    (first / "app.py").touch()
    original = MeshFolder.create(first / inside, "id", "shop", 0)
    for name in ("peer-1", "peer-2"):
        original.add_peer(name, name, b"", agents=targets(first))
    use_own_files(original)
    assert not capsys.readouterr().err
    sockets = original.runtime_dir()
    transfer(first, second)
    use_own_files(copy := MeshFolder(second / inside))
    assert [each.agents for each in copy.peers()] == [targets(second)] * 2
    assert f"still uses {first}/gone.py" in capsys.readouterr().err

    copy.update_peers(agents=targets(first))  # Whoever names the original's files gets them.
    use_own_files(copy)
    assert copy.peer("peer-1").agents == targets(first)
    for each in (sockets, copy.runtime_dir()):
        shutil.rmtree(each)
