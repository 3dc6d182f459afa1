"""A project's own `protocols` or `simulations` works beside ours, or the conflict is named."""

import os
import re
import subprocess
import sys

import pytest

from mesh.packages.shared_names import USERS
from tests.support.paths import ROOT
from tests.support.processes.rig import local_mesh

OURS = "from mesh.testing import LocalMesh"
THEIRS = "from protocols import VALUE; from simulations.tides import VALUE; import simulations"
RUN = "with LocalMesh(peers=1, agents=[]): print(simulations.VALUE)"
FILES = ("protocols.py", "simulations/__init__.py", "simulations/tides.py")
AGENT = """
from mesh import Agent
from protocols import VALUE
from simulations import tides
import mesh.storage.files, mesh.core.schemas  # As the integrations do.

agent = Agent("own")
agent.skill(name="in_a_worker")(lambda: VALUE + tides.VALUE)
agent.skill(name="in_the_peer", inline=True)(lambda: VALUE + tides.VALUE)
"""


def write(folder, files, text="VALUE = 1"):
    for name in files:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def last_line(folder, *lines):
    command = [sys.executable, "-c", "\n".join(lines)]
    ended = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    return (ended.stderr or ended.stdout).splitlines()[-1]


@pytest.mark.parametrize("imports", [(THEIRS, OURS), (OURS, THEIRS)], ids=["theirs", "ours"])
def test_either_can_be_imported_first(tmp_path, imports):
    write(tmp_path, FILES)
    assert last_line(tmp_path, *imports, RUN) == "1"


def test_the_project_may_join_the_import_path_later_as_under_pytest(tmp_path):
    write(tmp_path / "later", FILES)
    assert last_line(tmp_path, OURS, "import sys; sys.path.insert(0, 'later')", THEIRS, RUN) == "1"


@pytest.mark.parametrize(
    "use",
    [
        "from protocols import *; print(read() + 1)",
        "import protocols; protocols.VALUE += 1; print(protocols.read())",
        "import protocols; protocols.VALUE = 2; print(protocols.read())",
    ],
)
def test_a_module_that_is_found_later_can_be_patched_and_imported_whole(tmp_path, use):
    write(tmp_path / "later", ["protocols.py"], "VALUE = 1\ndef read(): return VALUE")
    assert last_line(tmp_path, OURS, "import sys; sys.path.insert(0, 'later')", use) == "2"


def test_a_script_of_that_name_runs_once(tmp_path):
    write(tmp_path, ["simulations.py"], f"print(__name__)\n{OURS}")
    assert subprocess.check_output([sys.executable, tmp_path / "simulations.py"]) == b"__main__\n"


@pytest.mark.parametrize("name", ["protocols", "simulations"])
def test_a_folder_that_is_no_package_is_not_hidden(tmp_path, name):
    write(tmp_path, [f"{name}/tides.py"])
    assert last_line(tmp_path, f"from {name}.tides import VALUE; print(VALUE)") == "1"


@pytest.mark.parametrize(
    ("files", "both"),
    [(["protocols/__init__.py", "protocols/wire.py"], "wire"), (["simulations.py"], "run")],
)
def test_a_name_that_both_have_is_reported_only_where_ours_is_needed(tmp_path, files, both):
    write(tmp_path, files, "run = 1")
    assert last_line(tmp_path, "from mesh import Agent, Client; print(1)") == "1"
    error = last_line(tmp_path, OURS)
    assert re.match(f"ImportError: your .*{files[0]}.* both have '{both}'. Rename", error)


@pytest.mark.processes
@pytest.mark.parametrize("is_on_the_path", [False, True])
def test_agents_import_theirs_on_a_real_peer(tmp_path, monkeypatch, is_on_the_path):
    project = tmp_path / "project"
    write(project, FILES)
    write(project, ["own.py"], AGENT)
    if is_on_the_path:
        monkeypatch.setenv("PYTHONPATH", str(project), prepend=os.pathsep)
    with local_mesh(tmp_path, 1, [str(project / "own.py")]) as mesh, mesh.client() as client:
        assert [client.call("in_a_worker"), client.call("in_the_peer")] == [2, 2]


def test_every_package_that_imports_ours_is_listed():
    for file in (ROOT / "mesh").rglob("*.py"):
        module = ".".join(file.relative_to(ROOT).parts)
        listed = {name for user in USERS if module.startswith(f"{user}.") for name in USERS[user]}
        used = re.findall(r"^ *from (protocols|simulations)\b", file.read_text("utf-8"), re.M)
        assert listed >= set(used), module
