"""A folder with the backups of several meshes is never taken for one mesh's."""

import json
from unittest.mock import MagicMock

import pytest

from mesh.backup import taking
from mesh.backup.encryption import Recipients
from tests.support.cli.verbs import Said
from tests.support.storage.backup_files import SECTIONS, new_key, written


@pytest.fixture
def mesh(monkeypatch, capsys, tmp_path):
    monkeypatch.setattr("mesh.client.Client", MagicMock())
    monkeypatch.setattr("mesh.local.ipc.discovery.find_folder", lambda folder: tmp_path)
    return Said(monkeypatch, capsys, tmp_path)


@pytest.fixture
def both(tmp_path, monkeypatch):
    """Production's last backup is five hours old, and staging's is new."""
    sections = SECTIONS | {"partition/0": []}
    production = written(tmp_path / "b", sections=sections)
    staging = written(tmp_path / "b", 5, mesh=b"x" * 32, sections=sections)
    monkeypatch.setattr("time.time_ns", lambda: staging.started_wall_ns)
    monkeypatch.setattr("time.time", lambda: staging.started_wall_ns / 1e9)
    return production, staging


def row_in(out):
    return json.loads(out.splitlines()[-1])


@pytest.mark.parametrize("command", [("restore", "b", "--dry-run"), ("backup", "b", "--verify")])
def test_one_of_several_meshes_has_to_be_chosen(mesh, both, command):
    production, staging = both
    status, out = mesh(*command, "--json")
    assert (status, "2 meshes, so choose one with --from-mesh" in out) == (1, True), out
    assert [production.backup in out, staging.backup in out] == [True, True]
    for choice in (
        ("--from-mesh", "6d6d6d6d"),
        ("--from-mesh", production.mesh),
        ("--backup", production.backup),
    ):
        status, out = mesh(*command, *choice, "--json")
        assert (status, row_in(out)["backup"], "warning" in out) == (0, production.backup, False)
        assert row_in(out)["other_meshes"] == ["78787878"]
    status, out = mesh(*command, "--from-mesh", "shop")
    assert (status, "6d6d6d6d, 78787878" in out) == (1, True)
    assert mesh(*command, "--from-mesh", "6d6d6d6d", "--backup", staging.backup)[0] == 1


@pytest.mark.parametrize(
    "command",
    [
        ("restore", "b", "--dry-run"),
        ("backup", "b", "--verify"),
        ("backup", "b", "--verify", "--max-age", "9h"),
        ("backup", "b", "--list"),
    ],
)
def test_a_whole_id_refuses_a_backup_that_only_ends_like_the_meshs(mesh, both, tmp_path, command):
    sections = SECTIONS | {"partition/0": []}
    planted = written(tmp_path / "b", 1, mesh=b"mmmm" + b"y" * 28, sections=sections)
    status, out = mesh(*command, "--from-mesh", both[0].mesh)
    assert (status, planted.backup in out, planted.mesh in out) == (1, True, True), out
    assert mesh(*command, "--from-mesh", "6d6d6d6d")[0] == 0


@pytest.mark.parametrize("command", [("restore", "b", "--dry-run"), ("backup", "b", "--verify")])
def test_a_key_for_a_backup_in_the_clear_gets_a_warning(mesh, both, tmp_path, command):
    sections, key = SECTIONS | {"partition/0": []}, tmp_path / "key"
    recipients = Recipients.read([new_key(key)])
    command = (*command, "--from-mesh", both[0].mesh)
    status, out = mesh(*command, "--identity", str(key), "--json")
    assert (status, "is not encrypted" in out) == (0, True), out
    written(tmp_path / "b", 1, sections=sections, recipients=recipients)
    status, out = mesh(*command, "--identity", str(key))
    assert (status, "is not encrypted" in out) == (0, False)


@pytest.mark.parametrize("mode", ["--list", "--verify"])
def test_another_meshs_backup_does_not_pass_an_age_check(mesh, both, mode):
    check = "backup", "b", mode, "--max-age", "3h"
    status, out = mesh(*check)
    assert (status, "choose one with --from-mesh" in out) == (1, True)
    status, out = mesh(*check, "--from-mesh", both[0].mesh)
    assert (status, "too old" in out, both[1].backup in out) == (1, True, False)


def test_a_backup_warns_of_another_mesh_and_of_a_change_of_encryption(mesh, tmp_path, monkeypatch):
    def said_by_backup(hour, *words, **options):
        manifest = written(tmp_path / "b", hour, **options)
        monkeypatch.setattr(taking, "take_backup", lambda *_: manifest)
        return mesh("backup", "b", *words)[1]

    recipients = Recipients.read([new_key(tmp_path / "key")])
    assert "warning" not in said_by_backup(0) + said_by_backup(1) + mesh("backup", "b", "--list")[1]
    assert "is in the clear" in said_by_backup(2, recipients=recipients)
    assert "warning" not in said_by_backup(3, recipients=recipients)
    assert "this backup is not encrypted, although" in said_by_backup(4, "--keep", "1")
    assert "b has backups of 2 meshes" in said_by_backup(5, mesh=b"x" * 32)
    assert "b has backups of 2 meshes" in mesh("backup", "b", "--list")[1]


@pytest.mark.parametrize(
    ("flags", "is_paused"), [((), True), (("--paused",), True), (("--no-paused",), False)]
)
def test_a_restored_mesh_is_paused_unless_told_otherwise(mesh, both, flags, is_paused):
    status, out = mesh("restore", "b", "--backup", both[0].backup, "--dry-run", "--json", *flags)
    assert (status, row_in(out)["paused"]) == (0, is_paused)
