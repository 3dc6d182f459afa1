"""Agents in files."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from mesh.agent.process.loading import load_agents
from mesh.local.workers.agent_files import BadAgentFile, resolved_target, targets_of


def test_a_file_saved_twice_in_a_second_is_read_as_it_is_now(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    monkeypatch.setattr(sys, "path", list(sys.path))
    path = tmp_path / "agent_saved_twice.py"
    for name in ("one", "two"):
        path.write_text(f"from mesh import Agent\nagent = Agent('{name}')\n")
        os.utime(path, (1_000_000_000, 1_000_000_000))
        monkeypatch.delitem(sys.modules, path.stem, raising=False)
        assert [agent.name for agent in load_agents(str(path))] == [name]
    assert list(tmp_path.glob("__pycache__")) == []
    monkeypatch.delitem(sys.modules, path.stem)


def test_a_file_of_another_kind_is_refused(tmp_path: Path) -> None:
    (tmp_path / "agent.txt").write_text("")
    with pytest.raises(BadAgentFile, match="not a Python file"):
        load_agents(str(tmp_path / "agent.txt"))


AGENT = """
{imports}
from mesh import Agent

agent = Agent("{name}")


@agent.skill
def price() -> int:
    return P
"""


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A folder with packages, and an interpreter that forgets what it imported there."""
    monkeypatch.setattr(sys, "path", list(sys.path))
    before = set(sys.modules)
    for package in ("shop", "shop/deep", "plain"):
        (tmp_path / package).mkdir()
        (tmp_path / package / "prices.py").write_text("P = 5\n")
    for package in ("shop", "shop/deep"):
        (tmp_path / package / "__init__.py").write_text("")
    monkeypatch.chdir(tmp_path)
    yield tmp_path
    for name in set(sys.modules) - before:
        del sys.modules[name]


def write_agent(project: Path, file: str, imports: str) -> None:
    (project / file).write_text(AGENT.format(imports=imports, name=Path(file).stem))


def price(target: str, **how: bool) -> int:
    (agent,) = load_agents(target, **how)
    found: int = agent.skills["price", "1"].function()
    return found


@pytest.mark.parametrize("own_process", [True, False])
@pytest.mark.parametrize("said", ["shop.agent", "shop/agent.py", "shop.agent:agent", "shop"])
@pytest.mark.parametrize("imports", ["from .prices import P", "from shop.prices import P"])
def test_an_agent_of_a_package_imports_as_in_any_tool(
    project: Path, said: str, imports: str, own_process: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_agent(project, "shop/agent.py", imports)
    (target,) = targets_of(said)
    monkeypatch.chdir("/")  # it may be started from anywhere
    assert price(resolved_target(target), own_process=own_process) == 5


@pytest.mark.parametrize(
    ("file", "said", "imports"),
    [
        ("shop/deep/agent.py", "shop/deep/agent.py", "from ..prices import P"),
        ("shop/deep/agent.py", "shop.deep.agent", "from . import prices; P = prices.P"),
        ("shop/deep/__init__.py", "shop.deep", "from .prices import P"),
        ("plain/agent.py", "plain.agent", "from .prices import P"),
        ("plain/agent.py", "plain.agent", "from shop.prices import P"),
        ("plain/agent.py", "plain/agent.py", "from .prices import P"),
        ("plain/agent.py", "plain/agent.py", "from prices import P"),
        ("shop/agent.py", "shop/agent.py", "from prices import P"),
    ],
)
def test_a_module_finds_what_stands_beside_it(
    project: Path, file: str, said: str, imports: str
) -> None:
    write_agent(project, file, imports)
    (target,) = targets_of(str(project / said))
    assert price(target) == 5


def test_a_module_that_its_package_imported_already_is_loaded_once(project: Path) -> None:
    write_agent(project, "shop/agent.py", "from .prices import P")
    (project / "shop/__init__.py").write_text("from shop.agent import agent\n")
    (target,) = targets_of("shop.agent")
    (agent,) = load_agents(target)
    assert agent is sys.modules["shop"].agent


def test_a_folder_stands_for_the_files_that_define_agents(project: Path) -> None:
    for file in ("plain/b.py", "plain/a.py", "plain/test_a.py"):
        write_agent(project, file, "from prices import P")
    assert targets_of("plain") == [str(project / "plain/a.py"), str(project / "plain/b.py")]


@pytest.mark.parametrize(
    ("said", "why"),
    [
        ("shop", "no file in .*shop defines an agent at its top level"),
        ("shop.nothing", "no agent file shop.nothing, and no module of that name"),
        ("nothing.py", "there is no agent file nothing.py"),
        ("no/such/folder.agent", "there is no agent file"),
    ],
)
def test_what_is_no_agent_is_refused_by_name(project: Path, said: str, why: str) -> None:
    with pytest.raises(BadAgentFile, match=why):
        targets_of(said)


def test_two_packages_of_one_name_in_one_process_are_told_apart(
    project: Path, tmp_path: Path
) -> None:
    other = tmp_path / "other" / "shop"
    other.mkdir(parents=True)
    (other / "__init__.py").write_text("")
    write_agent(project, "shop/agent.py", "from .prices import P")
    write_agent(other, "agent.py", "from . import agent; P = 1")
    assert price(str(project / "shop/agent.py"), own_process=False) == 5
    with pytest.raises(BadAgentFile, match="package shop is already used by a package in another"):
        load_agents(str(other / "agent.py"), own_process=False)
