"""Trailing fields that are written in any mesh version, because the last release skips them.

That release may also drop such a field when it writes the value again, so its default must mean
what that release does. Empty the table when you add a release.
"""

IGNORED = {}
"""Each field, named as in `INTRODUCED`, with a value in which it is set."""
MOVED = {}
"""The names in the last release of those of their classes that have moved since."""
