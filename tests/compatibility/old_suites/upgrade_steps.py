"""The changelog's mechanical upgrade steps, which are applied to the last release's tests.

Without them, so many tests would fail for one reason that they could hide a broken program. A step
belongs here only if the changelog names it, and a reader can take it without thought. Empty the
tables when you add a release.

This is also a pytest plugin that is copied into the release's tree, so it imports nothing from
today's tests.
"""

import functools
import pkgutil
import re

EDITS = {}
"""By words of its line in the changelog, a pattern in the tests' code and its replacement."""
ARGUMENTS = {}
"""In the same way, a method of some classes and what to pass to it unless a call does."""


def edit(tree):
    """Apply the edits to the tests and examples in a tree."""
    for file in (*tree.glob("tests/**/*.py"), *tree.glob("docs/**/*.py")):
        text = file.read_text("utf-8")
        for pattern, replacement in EDITS.values():
            text = re.sub(pattern, replacement, text)
        file.write_text(text, "utf-8")


def pytest_configure():
    for owners, name, arguments in ARGUMENTS.values():
        for owner in map(pkgutil.resolve_name, owners):
            setattr(owner, name, functools.partialmethod(getattr(owner, name), **arguments))
