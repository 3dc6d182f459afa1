"""An installed package works without the checkout: from a wheel, and from a git URL."""

import ast
import re
import subprocess
import sys

import pytest

from tests.support.pages import run, run_in_order
from tests.support.paths import ROOT
from tests.support.releases.release import install, pins_of
from tests.support.tree import PACKAGES, modules, parsed
from tests.system.docs.readme import README, check_the_readme

TUTORIALS = [ROOT / "docs" / "start" / name for name in ("first-agent.md", "first-swarm.md")]
NOT_IN_A_WHEEL = re.compile(
    r"(?<![\w/])(docs|tests)/\w|README|CONTRIBUTING|CHANGELOG|Makefile|requirements[\w-]*\.lock"
    r"|`make \w"
)


def from_a_wheel(folder, python):
    install(folder, python, ROOT, (), ())


def from_a_git_url(folder, python):
    """Installs the checkout's last commit, so uncommitted changes are not in it."""
    if not (ROOT / ".git").exists():
        pytest.skip("this is not a git checkout, so there is no URL to install from")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", python.parents[1]], check=True)
    pip = [sys.executable, "-m", "pip", "--python", python, "install", "--quiet"]
    subprocess.run([*pip, f"git+{ROOT.as_uri()}"], cwd=folder, check=True)


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.downloads
@pytest.mark.parametrize("installation", [from_a_wheel, from_a_git_url])
def test_the_example_of_the_readme_runs_outside_the_checkout(tmp_path, installation):
    environment = tmp_path / "environment"
    installation(tmp_path, environment / "bin" / "python")
    assert (environment / "bin" / "mesh").exists()
    check_the_readme(run(README, installed=environment))


@pytest.fixture(scope="module")
def readers_environment(tmp_path_factory):
    """The wheel, with only those extras that the tutorials tell their reader to install."""
    folder = tmp_path_factory.mktemp("reader")
    text = "".join(page.read_text() for page in TUTORIALS)
    extras = re.findall(r"pip install .*STIGMESH\[([\w,-]+)\]", text)
    environment = folder / "environment"
    install(folder, environment / "bin" / "python", ROOT, pins_of(ROOT), extras, ["pytest"])
    return environment


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.downloads
@pytest.mark.parametrize("before", [[README], []], ids=["after-the-readme", "alone"])
def test_a_reader_follows_the_tutorials_in_one_folder(readers_environment, readers_model, before):
    """The README leaves a mesh of four peers. Without it, `mesh dev` makes a mesh of one."""
    *readme, agent, swarm = run_in_order([*before, *TUTORIALS], installed=readers_environment)
    for printed in readme:
        check_the_readme(printed)

    for text in ("Hello, Ada!", "KeyError", "refunded 30 for teapot", "1 passed"):
        assert text in agent
    assert agent.count("refunded 4 for tea\n") == 2, "on the command line, and from Python"

    assert re.search(r"chain \w+ is done: 4 tasks, 6 written", swarm)
    assert re.search(r"^spent +8 calls", swarm, re.M), "four reactions and four voters"
    assert "\nadd an index\npage a person\n" in swarm
    assert "a quorum is 3 of 4, and f=1 may be faulty" in swarm
    voters = re.findall(r"^  (peer-\d): False$", swarm, re.M)
    assert sorted(voters) == ["peer-1", "peer-2", "peer-3", "peer-4"]
    assert "3 passed" in swarm
    assert "\nrenew the certificate\n" in swarm
    assert len(readers_model.requests) == 1, "the analyst leaves the earlier incidents alone"


def texts_for_users(name, source):
    """A module's strings. Docstrings count only in `mesh.cli`, where they become `--help`."""
    nodes = list(ast.walk(parsed(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        is_text = isinstance(node, ast.Constant) and isinstance(node.value, str)
        is_message = is_text and " " in node.value  # A crew also has names of its user's files.
        if is_message and (node not in docstrings or name.startswith("mesh/cli/")):
            yield node


def test_no_message_points_to_a_file_that_a_wheel_does_not_contain():
    found = [
        f"{name}:{text.lineno}"
        for name, source in modules(*PACKAGES)
        if NOT_IN_A_WHEEL.search(source)
        for text in texts_for_users(name, source)
        if NOT_IN_A_WHEEL.search(text.value)
    ]
    assert found == []
