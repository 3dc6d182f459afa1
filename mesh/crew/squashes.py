"""Tells which commits a squash has copied, by trailers, files or titles. It does no I/O."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from mesh.crew.trailers import marks_in


class Write(NamedTuple):
    """A commit's change of one file, as the ids of its contents. Zeros stand for no file."""

    path: str
    before: str
    after: str


class Commit(NamedTuple):
    """A commit, with the time at which it was made, in seconds."""

    id: str
    time: int
    message: str
    writes: Sequence[Write]
    is_merge: bool


def last_titled(own: Sequence[Commit], new: Sequence[Commit]) -> str:
    """Return the last of the items' commits that another branch has squashed by title, or "".

    That finds a pull request that was amended, and squashed without its trailers. The squash has
    the subject of the item's first commit and one of its files, and is not older. It also has the
    item's further commits, if it is newer than those.

    Args:
        own: The commits that the other branch lacks, the oldest first.
        new: The other's commits that this branch lacks.
    """
    last, squashed_at = "", dict[str, int]()
    for commit in own:
        marks = marks_in(commit.message)
        if commit.is_merge and not marks:
            continue
        if len(marks) != 1:
            break
        if (item := marks[0].item) not in squashed_at:
            paths = {it.path for it in commit.writes}
            times = [
                other.time
                for other in new
                if _subject(other.message) == _subject(commit.message)
                and other.time >= commit.time
                and not marks_in(other.message)
                and any(it.path in paths for it in other.writes)
            ]
            if not times:
                break
            squashed_at[item] = min(times)
        elif commit.time >= squashed_at[item]:
            break
        last = commit.id
    return last


def last_repeated(
    own: Mapping[str, Sequence[Write]], new: Iterable[Write], old: Iterable[Write]
) -> str:
    """Return the last commit whose files another branch has written too since they met, or "".

    That finds a squash without trailers. Every file that this branch has changed up to that commit
    must have had the same content on the other branch.

    Args:
        own: The writes of each commit that the other lacks, the oldest commit first.
        new: The writes of the other's commits that this branch lacks.
        old: Those of the commits that both have. What they have copied is merged already.
    """
    merged, recent = ({(it.path, it.after) for it in writes} for writes in (old, new))
    first: dict[str, str] = {}
    lacking, fresh, last = set[str](), set[str](), ""
    for commit, writes in own.items():
        for path, before, after in writes:
            lacking.discard(path)
            fresh.discard(path)
            if (path, after) in recent:
                fresh.add(path)
            elif (path, after) not in merged and after != first.get(path, before):
                lacking.add(path)
            first.setdefault(path, before)
        if not lacking and not fresh.isdisjoint(it.path for it in writes):
            last = commit
    return last


def last_copied(own: Sequence[tuple[str, str]], new: Sequence[str], old: Iterable[str]) -> str:
    """Return the commit up to which another branch has copied this one since they met, or "".

    A person's commit has no trailers, so it counts as copied only if a message has its subject.
    Otherwise it would seem that the other branch has deleted its change.

    Args:
        own: The id and the message of each commit that the other lacks, the oldest first. Merges
            are left out, unless they are an item's commit.
        new: The messages of the other's commits that this branch lacks.
        old: Those of the commits that both have. What they have copied is merged already.
    """
    old = [*old]
    earlier = {mark for text in old for mark in marks_in(text)}
    marks = earlier.union(*map(marks_in, new))
    lines = {_bare(line) for text in (*new, *old) for line in text.splitlines()}
    last = ""
    for commit, text in own:
        if not (found := marks_in(text)):
            if _subject(text) not in lines:
                break
        elif not marks.issuperset(found):
            break
        elif not earlier.issuperset(found):
            last = commit
    return last


def _subject(message: str) -> str:
    return _bare(message.partition("\n")[0])


def _bare(line: str) -> str:
    """Return a subject without the bullet or the pull request's number that a forge adds."""
    return re.sub(r"\(#\d+\)$", "", line.strip().removeprefix("* ")).strip()
