"""Gives the taker of a queue's task a worktree, and hands in its patch as a command does.

No process holds such a worktree between the take and the report, so its name begins with the
ticket's task and fencing number, and it is never swept.
"""

import contextlib
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from mesh.commands.worktrees import UnknownBase, Worktree, Worktrees
from mesh.local.requests.work import Work

T = TypeVar("T")
PURPOSE, BASE = "takers", "base"


class TakenWorktrees:
    """The worktrees that this user's takers have in one repository.

    Raises:
        ValueError: Git is missing, or `inside` is not in a repository.
    """

    def __init__(self, inside: Path) -> None:
        self._worktrees = Worktrees(inside, PURPOSE)

    def open(self, work: Work) -> dict[str, str]:
        """Make a task's worktree at its input ``base``, or find it again. Say where it is.

        Raises:
            GitFailed: The base is not known, or the worktree cannot be made.
        """
        base = work.input.get(BASE) or "HEAD"
        if not isinstance(base, str):
            raise UnknownBase(f"the input {BASE} must name a commit, and is no text")
        worktree = self.hold(work.ticket) or self._worktrees.add(_title(work.ticket), base)
        worktree.release()
        return {"worktree": str(worktree.cwd), "base": worktree.base}

    def hold(self, ticket: str) -> Worktree | None:
        """Hold the worktree of a ticket, if it has one."""
        names = [it for it in self._worktrees.names() if it.rpartition("-")[0] == _title(ticket)]
        return self._worktrees.hold(names[0]) if names else None


def hand_in(
    worktree: Worktree, result: Any, put: Callable[[bytes], Any], finish: Callable[[Any], T]
) -> T:
    """Store a worktree's patch with `put`, and call `finish`. It is removed only if that works."""
    with contextlib.ExitStack() as on_failure:
        on_failure.callback(worktree.release)
        patch = worktree.patch()
        blob = put(patch.text) if patch.files else None
        told = finish({"result": result, "base": patch.base, "files": patch.files, "patch": blob})
        on_failure.pop_all()
    worktree.remove()
    return told


def _title(ticket: str) -> str:
    """Return a ticket without its secret, because others can read the names of folders."""
    return ticket.rpartition(".")[0].replace(".", "-")
