"""An installed package works without the checkout: from a wheel, and from a git URL."""

import ast
import re
import subprocess
import sys

import pytest

from tests.support.pages import run
from tests.support.paths import ROOT
from tests.support.releases.release import install
from tests.support.tree import PACKAGES, modules, parsed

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
    printed = run(ROOT / "README.md", installed=environment)
    assert "add an index: approved" in printed
    assert "A new teapot is on its way." in printed.rpartition("Send this reply?")[2]
    assert printed.count("Answer this complaint") == 1, "the model is asked once"


def texts_for_users(name, source):
    """A module's strings. Docstrings count only in `mesh.cli`, where they become `--help`."""
    nodes = list(ast.walk(parsed(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        is_text = isinstance(node, ast.Constant) and isinstance(node.value, str)
        if is_text and (node not in docstrings or name.startswith("mesh/cli/")):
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
