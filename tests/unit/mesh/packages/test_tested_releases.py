import os
import subprocess
import sys
from pathlib import Path

import pytest

from mesh.packages.tested_releases import FRAMEWORKS, untested_in


def pretend(folder, name, version):
    """Puts the metadata of another release in front of the installed one."""
    metadata = folder / f"{name.replace('-', '_')}-{version}.dist-info" / "METADATA"
    metadata.parent.mkdir()
    metadata.write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")


@pytest.mark.parametrize("extra", FRAMEWORKS)
@pytest.mark.parametrize("version", ["0.0.1", "99.0.0rc1"])
def test_a_framework_outside_its_bounds_is_untested(tmp_path, monkeypatch, extra, version):
    assert untested_in(extra) == []
    pretend(tmp_path, FRAMEWORKS[extra], version)
    monkeypatch.syspath_prepend(tmp_path)
    assert [each[:2] for each in untested_in(extra)] == [(FRAMEWORKS[extra], version)]


def test_the_import_warns_once_and_the_doctor_names_it(tmp_path):
    pretend(tmp_path, "langgraph", "99.0")

    def run(*arguments):
        env = os.environ | {"PYTHONPATH": str(tmp_path), "MESH_DIR": str(tmp_path / "mesh")}
        command = [sys.executable, *arguments]
        return subprocess.run(command, env=env, capture_output=True, text=True, check=False)

    twice = "import mesh.integrations.langgraph; from mesh.integrations import langgraph"
    imported = run("-W", "error::UserWarning", "-c", twice)
    assert (imported.returncode, imported.stderr.count("differently with 99.0")) == (0, 1)
    assert (
        "pip install 'stigmesh[langgraph]'"
        in run(Path(sys.executable).with_name("mesh"), "doctor", "--json").stdout
    )
