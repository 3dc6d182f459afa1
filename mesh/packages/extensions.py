"""The extension points of `Agent`: what it offers, but packages that are built on it provide.

`mesh.agent` asks for an extension by its role, and knows none of those packages. The package
`mesh`, which stands above them all, says which module has which role.
"""

import sys
from importlib import import_module
from types import ModuleType

PROVIDERS: dict[str, str] = {}
"""The module for each role."""


def extension(role: str) -> ModuleType:
    """Return the module that has a role. It is imported on first use, as it may need an extra."""
    return import_module(PROVIDERS[role])


def is_loaded(role: str) -> bool:
    """Return whether the program has already imported the module that has a role."""
    return PROVIDERS[role] in sys.modules
