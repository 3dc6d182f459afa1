"""Gives the taker of a queue's task a worktree, and hands in its patch as a command does.

No process holds such a worktree between the take and the report, so it is never swept. Its name
follows from the ticket, so a report finds it from any folder.
"""

import contextlib
import re
from collections.abc import Callable
from hashlib import blake2b
from pathlib import Path
from typing import Any, TypeVar

from mesh.commands.changes import delivered
from mesh.commands.checkouts import RECORD, state_folder
from mesh.commands.git import GitFailed, UnknownBase
from mesh.commands.worktrees import Worktree, Worktrees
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
        worktree = hold_worktree(work.ticket) or self._worktrees.add(_title(work.ticket), base)
        worktree.release()
        return {"worktree": str(worktree.cwd), "base": worktree.base}


def hold_worktree(ticket: str) -> Worktree | None:
    """Hold the worktree of a ticket, in whichever repository it is. Return None if it has none.

    Raises:
        GitFailed: It has one that cannot be used now, whose changes a report would leave behind.
    """
    for record in state_folder().glob(f"worktrees/*/{PURPOSE}/{_title(ticket)}-*{RECORD}"):
        path = record.with_suffix("")
        if not path.is_dir():
            continue  # It was never made, or its taker has deleted it.
        try:
            held = Worktrees(path, PURPOSE).hold(path.name)
        except ValueError as error:
            raise GitFailed(f"{error}; or delete {path} to report without its changes") from None
        if held is None:
            raise GitFailed(f"another process is using the worktree {path}: try again")
        return held
    return None


def hand_in(
    worktree: Worktree, result: Any, put: Callable[[bytes], Any], finish: Callable[[Any], T]
) -> T:
    """Store a worktree's patch with `put`, and call `finish`. It is removed only if that works."""
    with contextlib.ExitStack() as on_failure:
        on_failure.callback(worktree.release)
        told = finish(delivered(worktree.change(), result, put, is_brief=True)[0])
        on_failure.pop_all()
    worktree.remove()
    return told


def _title(ticket: str) -> str:
    """Return a ticket's task and a hash of the rest, because others can read folders' names."""
    task = re.sub(r"[^a-z0-9]", "", ticket.partition(".")[0])[:64]
    return f"{task}-{blake2b(ticket.encode(errors='replace'), digest_size=4).hexdigest()}"
