"""Lets a project have its own `protocols` or `simulations` beside our packages of those names.

Ours cannot be renamed, because stored data names their classes. But they define nothing besides
their submodules, so one module can serve both: the project's, with our folder on its `__path__`.
Only a name that both have is a conflict, and the error says which. Commands and peers start with
ours, so that they run the project's module only if an agent asks for it.

Clients and workers import neither of our packages, unless an integration does.
"""

import os
import sys
from collections.abc import Iterator, Sequence
from functools import partial
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

NAMES = ("protocols", "simulations")
USERS = {
    **dict.fromkeys(
        (
            "mesh.archive", "mesh.backup", "mesh.bootstrap", "mesh.cli", "mesh.core",
            "mesh.integrations.a2a", "mesh.migration", "mesh.runtime", "mesh.storage",
            "mesh.telemetry", "mesh.web",
        ),
        NAMES[:1],
    ),
    "mesh.cli.sim": NAMES,
    "mesh.testing": NAMES,
}  # fmt: skip
"""The packages that import ours."""
_ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))


class BeforeImport:
    """An entry of `sys.meta_path` that finds nothing, but prepares the imports of `USERS`."""

    @staticmethod
    def find_spec(package: str, path: object = None, target: object = None) -> None:
        """Make the submodules of our packages importable, if this package needs them."""
        for name in USERS.get(package, ()):
            if name in sys.modules:
                _add_our_folder(name)
            elif (spec := _projects(name)) is None:
                continue
            elif package.startswith("mesh.cli") or sys.argv[:1] == ["-m"] or _is_script(spec):
                _load(_ours(name))
                admit_projects_modules()
            else:
                _load(spec)


def admit_projects_modules() -> None:
    """Have those of our packages that are already imported give way to the project's on demand."""
    for name in NAMES:
        module = sys.modules.get(name)
        if module is not None and getattr(module, "__file__", "") == _ours(name).origin:
            vars(module)["__getattr__"] = partial(_projects_attribute, module)
            vars(module)["__path__"] = _Folders(name)


class _Folders(Sequence[str]):
    """The `__path__` of one of our packages, which follows changes of the import path."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __iter__(self) -> Iterator[str]:
        yield os.path.join(_ROOT, self._name)
        yield from filter(os.path.isdir, [os.path.join(at, self._name) for at in _projects_path()])

    def __getitem__(self, index: Any) -> Any:
        return list(iter(self))[index]

    def __len__(self) -> int:
        return sum(1 for _ in self)


def _projects_attribute(module: ModuleType, attribute: str) -> Any:
    name = module.__name__
    is_special = attribute.startswith("__") and attribute != "__all__"
    is_ours = is_special or attribute in _modules_in(os.path.join(_ROOT, name))
    if not is_ours and (spec := _projects(name)) is not None:
        _load_into(module, spec)
        return getattr(module, attribute)
    raise AttributeError(f"stigmesh's package {name!r} has no attribute {attribute!r}")


def _ours(name: str) -> ModuleSpec:
    spec = PathFinder.find_spec(name, [_ROOT])
    assert spec is not None, "it is installed together with this package"
    return spec


def _projects_path() -> list[str]:
    """Return the import path without any installation of ours."""
    ours = os.path.join("protocols", "raft", "__init__.py"), os.path.join("mesh", "py.typed")
    folders = [os.path.abspath(str(each)) for each in sys.path]
    return [it for it in folders if not all(os.path.exists(os.path.join(it, at)) for at in ours)]


def _projects(name: str) -> ModuleSpec | None:
    """Find the project's module. Our packages themselves adopt a folder without `__init__.py`."""
    spec = PathFinder.find_spec(name, _projects_path())
    return spec if spec is not None and spec.origin else None


def _is_script(spec: ModuleSpec) -> bool:
    script = getattr(sys.modules.get("__main__"), "__file__", None) or ""
    return os.path.realpath(script) == os.path.realpath(str(spec.origin))


def _load(spec: ModuleSpec) -> None:
    module = sys.modules[spec.name] = ModuleType(spec.name)
    try:
        _load_into(module, spec)
    except BaseException:
        del sys.modules[spec.name]
        raise


def _load_into(module: ModuleType, spec: ModuleSpec) -> None:
    """Run a file in an existing module, because importers may hold it and have set attributes."""
    from importlib.util import module_from_spec

    assert spec.loader is not None, "it has a file"
    names, before, fresh = vars(module), dict(vars(module)), module_from_spec(spec)
    names.clear()
    names.update(vars(fresh))
    try:
        spec.loader.exec_module(module)
        _add_our_folder(spec.name)
    except BaseException:
        names.clear()
        names.update(before)
        raise
    for key, value in before.items():
        if sys.modules.get(f"{spec.name}.{key}", module) is value:
            names.setdefault(key, value)
        elif not key.startswith("__"):
            names[key] = value


def _add_our_folder(name: str) -> None:
    module, folder = sys.modules[name], os.path.join(_ROOT, name)
    path = list(getattr(module, "__path__", ()))
    if os.path.realpath(folder) in map(os.path.realpath, path):
        return
    taken = set(vars(module)).union(*map(_modules_in, path))
    if both := sorted(taken & _modules_in(folder)):
        raise ImportError(
            f"your module {name!r} ({getattr(module, '__file__', None) or path}) conflicts with "
            f"stigmesh's package of that name, because both have {', '.join(map(repr, both))}. "
            "Rename yours, or move it into a package",
            name=name,
        )
    module.__path__ = [*path, folder]


def _modules_in(folder: str) -> set[str]:
    names = {each.removesuffix(".py") for each in os.listdir(folder)}
    return {each for each in names if each.isidentifier() and not each.startswith("__")}
