"""Finds the agents in files and packages of agent authors.

A *target* says where: ``FILE`` or ``FILE:NAME``. A file of a package may be written as
``ROOT//FILE``: to the system that is the same path, and it says from where the package is
imported, as ``python -m package.module`` has it.
"""

import ast
import importlib
import os
import sys
from collections.abc import Iterator
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import CodeType, ModuleType

from mesh.agent.agent import Agent

ROOT = "//"
"""Stands between the folder that a package is imported from, and its file."""
PACKAGE = "__init__.py"
CARDS_FOLDER = "MESH_CARDS_FOLDER"
"""The variable by which a peer tells agent files where the cards of A2A agents are saved."""
_TESTS = ("test_*.py", "*_test.py", "conftest.py")


class BadAgentFile(Exception):
    """A file holds no such agent, or cannot be imported."""


class _SourceAsItIs(SourceFileLoader):
    """Compiles the source each time: bytecode on disk counts as fresh for a whole second.

    An author who saves twice in it and reloads would get what was there before.
    """

    def get_code(self, fullname: str) -> CodeType:
        """The code of the file as it is now."""
        code: CodeType = self.source_to_code(self.get_data(self.path), self.path)
        return code


def split_target(target: str) -> tuple[Path, str]:
    """``FILE`` or ``FILE:NAME`` as a path and a name, "" where none is given."""
    path, colon, name = target.rpartition(":")
    if not colon or not name.isidentifier():
        return Path(target), ""
    return Path(path), name


def resolved_target(target: str) -> str:
    """The same target, absolute and without links."""
    path, name = split_target(target)
    file = path.resolve()
    root = _said_root(target)
    text = str(file) if root is None else f"{root}{ROOT}{file.relative_to(root)}"
    return f"{text}:{name}" if name else text


def _said_root(target: str) -> Path | None:
    root, slashes, _ = target.partition(ROOT)
    return Path(root or os.sep).resolve() if slashes else None


# What people write.


def targets_of(said: str) -> list[str]:
    """The absolute targets that somebody means: a file, a folder of them, or a module.

    Args:
        said: ``agent.py``, ``agents/`` or ``shop.agent``, the latter two perhaps after a
            folder; a file or module perhaps with ``:NAME``, of one agent in it.

    Raises:
        BadAgentFile: there is none, and what to write.
    """
    path, name = split_target(said)
    ending = f":{name}" if name else ""
    if path.is_file():
        return [f"{path.absolute()}{ending}"]
    if path.is_dir():
        return _in_folder(path.absolute())
    if path.suffix != ".py" and all(part.isidentifier() for part in path.name.split(".")):
        return [f"{_module_file(path.name, path.absolute().parent)}{ending}"]
    raise BadAgentFile(f"there is no agent file {path}")


def _in_folder(folder: Path) -> list[str]:
    files = [file for file in sorted(folder.glob("*.py")) if not any(map(file.match, _TESTS))]
    found = [str(file) for file in files if _defines_agent(file)]
    if not found:
        raise BadAgentFile(
            f"no file in {folder} defines an agent at its top level: name the file, or a module "
            "as in package.module"
        )
    return found


def _defines_agent(file: Path) -> bool:
    return any(
        isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] == "Agent"
        for statement in _parsed(file).body
        if isinstance(statement, ast.Assign | ast.AnnAssign) and statement.value is not None
        for node in ast.walk(statement.value)
    )


def _parsed(file: Path) -> ast.Module:
    try:
        return ast.parse(file.read_bytes())
    except (OSError, SyntaxError, ValueError):
        return ast.Module([], [])  # importing it says what is wrong


def _module_file(module: str, folder: Path) -> str:
    """Where a module is, and from where it is imported; nothing of it is imported for that."""
    places: list[str] | None = [str(folder), *sys.path]
    spec: ModuleSpec | None = None
    names = module.split(".")
    for name in names:
        spec = PathFinder.find_spec(name, places) if places is not None else None
        if spec is None:
            break
        places = None
        if spec.submodule_search_locations is not None:
            places = list(spec.submodule_search_locations)
    if spec is None or spec.origin is None or not spec.origin.endswith(".py"):
        raise BadAgentFile(
            f"there is no agent file {module}, and no module of that name in {folder}"
        )
    file = Path(spec.origin).absolute()
    root = file.parents[len(names) if file.name == PACKAGE else len(names) - 1]
    return f"{root}{ROOT}{file.relative_to(root)}"


# In the process that runs them.


def load_agents(target: str, *, own_process: bool = True) -> list[Agent]:
    """Imports a file and returns its module-level agents, or the one that is named.

    Args:
        target: see the module.
        own_process: whether the file's folder, or its package's, comes first on the import
            path; in a process shared with others it comes last.

    Raises:
        BadAgentFile: no such file, or no such agent in it.
        Exception: whatever the file raises when it is imported.
    """
    path, name = split_target(target)
    if not path.is_file():
        raise BadAgentFile(f"there is no agent file {path}")
    if path.suffix != ".py":
        raise BadAgentFile(f"{path} is not a Python file")
    file = path.resolve()
    root = _root_of(target, file)
    if root is None:
        module = _load_script(file, own_process)
    else:
        module = _load_module(file, root, own_process)
    agents = [value for value in vars(module).values() if isinstance(value, Agent)]
    if name:
        chosen = getattr(module, name, None)
        agents = [chosen] if isinstance(chosen, Agent) else [a for a in agents if a.name == name]
    unique = list({id(agent): agent for agent in agents}.values())
    if not unique:
        wanted = f"agent {name!r}" if name else "agent"
        raise BadAgentFile(f'{path} defines no {wanted} at its top level: agent = Agent("...")')
    return unique


def import_folder(target: str) -> Path:
    """Return the folder that comes first on the import path for a target."""
    file = split_target(target)[0].resolve()
    return _root_of(target, file) or file.parent


def names_beside(target: str) -> set[str]:
    """What may be imported from the folder that comes first for a target."""
    folder = import_folder(target)
    try:
        return {name.partition(".")[0] for name in os.listdir(folder)}
    except OSError:
        return set()  # importing it says what is wrong


def _root_of(target: str, file: Path) -> Path | None:
    """The folder that a file's package is imported from; None where it is a script."""
    said = _said_root(target)
    if said is not None:
        return said
    nodes = ast.walk(_parsed(file))
    level = max((node.level for node in nodes if isinstance(node, ast.ImportFrom)), default=0)
    if not level:
        return None
    above = file.parents[min(level, len(file.parents) - 1)]
    return min(_package_roots(file), key=lambda root: len(root.parts), default=above)


def _package_roots(file: Path) -> Iterator[Path]:
    """The folders above each package that a file is in."""
    for folder in file.parents:
        if not (folder / PACKAGE).is_file():
            return
        yield folder.parent


def _find_first(folder: Path, own_process: bool) -> None:
    if str(folder) not in sys.path:
        sys.path.insert(0 if own_process else len(sys.path), str(folder))


def _load_script(file: Path, own_process: bool) -> ModuleType:
    _find_first(file.parent, own_process)
    for root in _package_roots(file):
        _find_first(root, own_process=False)
    return _run(file.stem if file.stem not in sys.modules else f"mesh_agent_file_{file.stem}", file)


def _load_module(file: Path, root: Path, own_process: bool) -> ModuleType:
    _find_first(root, own_process)
    names = list(file.relative_to(root).with_suffix("").parts)
    if file.name == PACKAGE:
        del names[-1]
    for end in range(1, len(names)):
        package = importlib.import_module(".".join(names[:end]))
        here = str(root.joinpath(*names[:end]))
        if here not in map(os.path.realpath, package.__path__):
            raise BadAgentFile(
                f"cannot import {file}: the name of its package {package.__name__} is already "
                "used by a package in another folder"
            )
    module = ".".join(names)
    # A package may have imported it already.
    return sys.modules.get(module) or _run(module, file)


def _run(name: str, file: Path) -> ModuleType:
    loader = _SourceAsItIs(name, str(file))
    places = [str(file.parent)] if file.name == PACKAGE else None
    spec = spec_from_file_location(name, loader=loader, submodule_search_locations=places)
    assert spec is not None, "a loader was given"
    module = sys.modules[name] = module_from_spec(spec)
    try:
        loader.exec_module(module)
    except BaseException:
        del sys.modules[name]  # half of it is no module
        raise
    return module
