"""A healthy new mesh gives its user no warning."""

import pytest

from tests.support.processes.rig import LocalMesh, finish, start_cli

OF_THE_MACHINE = ("clock", "descriptors", "disk")
"""These checks of `mesh doctor` depend on the machine that runs the tests."""


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("size", [(), ("-n", "1"), ("-n", "5")], ids=["default", "one", "five"])
def test_a_healthy_new_mesh_prints_no_warning(tmp_path, size):
    mesh = LocalMesh(tmp_path / ".mesh")
    try:
        for words in (("up", *size, "--detach"), ("peers",), ("call", "echo", "text=hello")):
            ran = finish(start_cli(*words, "--dir", str(mesh.path)), 120)
            assert (ran.status, ran.err) == (0, "")
            assert "warning" not in ran.out.replace(str(tmp_path), "").lower()
        found = mesh.cli("doctor", expect=None).rows
        assert "electorate" in {row["check"] for row in found}
        wrong = [row for row in found if row["level"] != "ok"]
        assert [row for row in wrong if row["check"] not in OF_THE_MACHINE] == []
        assert mesh.cli("logs", "--level", "warning").rows == []
    finally:
        mesh.down()
