"""Tells the user's own source files from those of Python, of libraries and of the mesh."""

import os

INSTALLED = ("site-packages", "dist-packages")
_MESH = os.path.dirname(os.path.dirname(os.path.dirname(__file__)))
_FOREIGN = ("<", os.path.dirname(os.__file__) + os.sep, _MESH + os.sep)


def is_project_file(path: str) -> bool:
    """Return whether a user may be editing this file. That includes editable installations."""
    return not path.startswith(_FOREIGN) and set(path.split(os.sep)).isdisjoint(INSTALLED)
