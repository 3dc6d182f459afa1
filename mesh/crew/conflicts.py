"""Describes the conflicts that git cannot mark inside a file. It does no I/O.

In a binary file, a link or a submodule, git keeps one side. It also keeps a file that one side has
deleted. Such a merge looks finished, so each of those conflicts gets a note in a folder of its own,
beside the version that git has left out. The folder counts as a conflict marker. It is part of the
files, so it reaches the next attempt on any machine, and only an agent's decision removes it.
"""

from collections.abc import Iterable
from typing import NamedTuple

from mesh.external_programs.git import shown
from mesh.external_programs.snapshots import LINK, REPOSITORY, Entry

FOLDER = ".mesh-conflicts"
_KINDS = {"100755": "an executable file", LINK: "a symbolic link", REPOSITORY: "a submodule"}


class Sides(NamedTuple):
    """What the branch and the other side have at a path, and what both have begun with."""

    path: str
    earlier: Entry | None
    ours: Entry | None
    theirs: Entry | None

    @property
    def is_about_lines(self) -> bool:
        """Whether markers, if the file has any, show all of the conflict."""
        if self.ours is None or self.theirs is None:
            return False
        return self.earlier is not None or self.ours.mode == self.theirs.mode

    @property
    def left_out(self) -> Entry | None:
        """The file or link for which git's merge has no place."""
        return self.theirs if self.ours and self.theirs and self.theirs.mode != REPOSITORY else None


def sides_in(rows: Iterable[str]) -> list[Sides]:
    """Read the conflicts that ``git merge-tree`` has listed."""
    stages: dict[str, dict[str, Entry]] = {}
    for facts, _, path in (row.partition("\t") for row in rows):
        mode, id, stage = facts.split()
        stages.setdefault(path, {})[stage] = Entry(mode, id)
    return [Sides(path, it.get("1"), it.get("2"), it.get("3")) for path, it in stages.items()]


def note(sides: Sides, report: str, copy: str) -> str:
    """Return what an agent is told of one conflict. `copy` is the path of what was left out."""
    path = shown(sides.path)
    lines = [
        f"{path} has a conflict that markers cannot show.",
        *(line for line in report.split("\n") if path.partition("~")[0] in line),
        f"The branch has {_described(sides.ours)}.",
        f"The other side has {_described(sides.theirs)}.",
    ]
    if copy:
        lines.append(f"The branch's version is in place, and the other is in {shown(copy)}.")
    elif sides.left_out is not None:
        lines.append("The branch's version is in place, and `git cat-file blob` prints the other.")
    return "\n".join([*lines, f"Put in place what should stay, and then delete {FOLDER}.", ""])


def _described(entry: Entry | None) -> str:
    if entry is None:
        return "no file at this path"
    return f"{_KINDS.get(entry.mode, 'a file')} there, whose id is {entry.id}"
