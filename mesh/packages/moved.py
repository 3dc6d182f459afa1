"""Keeps modules importable under the names that they had in a release.

Programs import them there, and recorded runs name their errors so. Our own code uses today's names.
"""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

MOVED = {
    f"mesh.{module}": f"mesh.{package}.{module}"
    for package, modules in {
        "definitions": (
            "cron", "equal_answers", "extra_costs", "limits", "quantities", "selection",
            "sensitive_spans", "where", "written_parts",
        ),
        "http": ("retry_headers", "serving"),
        "packages": ("patching", "shared_names", "tested_releases"),
    }.items()
    for module in modules
}  # fmt: skip
"""Today's name of each module, by its released one."""


class MovedModules:
    """An entry of `sys.meta_path` that gives the very same module for its released name."""

    @classmethod
    def find_spec(cls, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Offer to load a module that has moved."""
        loader: Any = cls
        return ModuleSpec(name, loader) if name in MOVED else None

    @staticmethod
    def create_module(spec: ModuleSpec) -> None:
        """Let Python make an empty module, which `exec_module` replaces."""

    @staticmethod
    def exec_module(module: ModuleType) -> None:
        """Put the real module in place of the empty one."""
        sys.modules[module.__name__] = import_module(MOVED[module.__name__])
