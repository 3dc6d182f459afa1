"""Finds the files that define agents, without importing them or the API for agents.

A *target* says where: ``FILE`` or ``FILE:NAME``. A file of a package may be written as
``ROOT//FILE``: to the system that is the same path, and it says from where the package is
imported, as ``python -m package.module`` has it.
"""

import ast
import os
import sys
from collections.abc import Iterator
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path

ROOT = "//"
"""The separator between the folder that a package is imported from and the path of its file."""
PACKAGE = "__init__.py"
_TESTS = ("test_*.py", "*_test.py", "conftest.py")


class BadAgentFile(Exception):
    """A file does not define the wanted agent, or cannot be imported."""


def split_target(target: str) -> tuple[Path, str]:
    """Split ``FILE`` or ``FILE:NAME`` into a path and a name, which is "" if none is given."""
    path, colon, name = target.rpartition(":")
    if not colon or not name.isidentifier():
        return Path(target), ""
    return Path(path), name


def resolved_target(target: str) -> str:
    """Return a target with an absolute path, in which symbolic links are resolved."""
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
    """Return the absolute targets for a user's argument: a file, a folder, or a module.

    Args:
        said: ``agent.py``, ``agents/`` or ``shop.agent``, of which the last two may follow a
            folder. A file or module may end in ``:NAME`` to select one agent.

    Raises:
        BadAgentFile: No agent file was found. The message says what to write.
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
    """Return a module's target, as ``ROOT//FILE``, without importing anything."""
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


# Where a target is imported from.


def import_folder(target: str) -> Path:
    """Return the folder that comes first on the import path for a target."""
    file = split_target(target)[0].resolve()
    return root_of(target, file) or file.parent


def names_beside(target: str) -> set[str]:
    """Return the top-level names that can be imported from a target's `import_folder`."""
    folder = import_folder(target)
    try:
        return {name.partition(".")[0] for name in os.listdir(folder)}
    except OSError:
        return set()  # importing it says what is wrong


def root_of(target: str, file: Path) -> Path | None:
    """Return the folder that a file's package is imported from, or None for a script."""
    said = _said_root(target)
    if said is not None:
        return said
    nodes = ast.walk(_parsed(file))
    level = max((node.level for node in nodes if isinstance(node, ast.ImportFrom)), default=0)
    if not level:
        return None
    above = file.parents[min(level, len(file.parents) - 1)]
    return min(package_roots(file), key=lambda root: len(root.parts), default=above)


def package_roots(file: Path) -> Iterator[Path]:
    """Yield the parent folder of each package that contains a file, from the inside out."""
    for folder in file.parents:
        if not (folder / PACKAGE).is_file():
            return
        yield folder.parent
