"""Clients that live through a fork, as in web servers that load first and fork then.

A child has the memory of its parent, and its open connection, too. It must not say a word
there, nor end it: it closes its copy, and connects anew when it is used.
"""

import os
import weakref
from typing import Protocol


class Heir(Protocol):
    """Something that a child process has a copy of."""

    def forked(self) -> None:
        """This process is the child, and has one thread."""


_heirs: "weakref.WeakSet[Heir]" = weakref.WeakSet()


def follow(heir: Heir) -> None:
    """Has `heir` told of forks, as long as it lives."""
    _heirs.add(heir)


def _tell() -> None:
    for heir in list(_heirs):
        heir.forked()


os.register_at_fork(after_in_child=_tell)
