"""The message of an item's commit, and the record that those messages are.

Git is the record of what has landed. `message` lets no agent write a line that `trailers` reads.
"""

import functools
import re
import unicodedata
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

import msgspec

from mesh.crew.records import BASE, Item
from mesh.crew.repository import Repository
from mesh.crew.trailers import TRAILERS, Mark, marks_in

_LIKE_A_TRAILER = re.compile(r"\s*(\w+(-\w+)+\s*:|---(\s|$)|This reverts commit)")
"""A line that git or a forge could take for a trailer, for the end of the message or a revert."""
_REVERTS = re.compile(
    r"^This reverts commit ([0-9a-f]{40,64})(?:, reversing\s+changes made to ([0-9a-f]{40,64}))?",
    re.MULTILINE,
)
_ADDED_TRAILER = re.compile(r"(?!mesh-)[a-z][\w-]{0,60}: \S.{0,200}", re.IGNORECASE)
TRAILERS_LIMIT = 8


class Draft(msgspec.Struct, frozen=True):
    """What the message of an item's commit needs beside an agent's words."""

    backlog: str
    id: str
    title: str
    text_digest: str
    trailers: list[str]


def message(
    backlog: str,
    item: Item | Draft,
    agent: str,
    summary: str,
    subject: str = "",
    trailers: Sequence[str] = (),
    orders: Sequence[str] = (),
) -> str:
    """Return the message with which an item lands. Further `trailers` follow the crew's own."""
    written = [" ".join(subject.split()) or item.title, "", *summary.strip().splitlines()]
    lines = [_printable(line).rstrip() for line in written]
    quoted = "\n".join(f"> {line}" if _LIKE_A_TRAILER.match(line) else line for line in lines)
    added = [it for it in dict.fromkeys(map(_printable, trailers)) if _ADDED_TRAILER.fullmatch(it)]
    own = [f"Mesh-Agent: {_printable(agent) or 'none'}"]
    if item.id != BASE:  # A merge's second parent is its record.
        own = [f"Mesh-Item: {backlog}/{item.id}", *own, f"Mesh-Text: {item.text_digest}"]
        own += [f"Mesh-Order: {_printable(' '.join(orders))}"] * bool(orders)
    return "\n".join([quoted.rstrip(), "", *own, *added, ""])


def added_trailers(before: str, after: str) -> list[str]:
    """Return the trailers that a hook has added to a message."""
    had, last = before.splitlines(), after.strip().rpartition("\n\n")[2].splitlines()
    return [it for it in last if it not in had and _ADDED_TRAILER.fullmatch(it)][:TRAILERS_LIMIT]


def summary_in(text: str) -> str:
    """Return the agent's summary in a landed commit's message."""
    return TRAILERS.split(text.partition("\n")[2])[0].strip()


def _printable(line: str) -> str:
    hidden = ("Cc", "Cs", "Zl", "Zp")
    return "".join(" " if unicodedata.category(it) in hidden and it != "\t" else it for it in line)


class _Landing(NamedTuple):
    mark: Mark
    commit: str


class Landings:
    """The items of one backlog that have landed, as of some commits.

    Attributes:
        reverted: For each item whose latest commit was reverted, that commit and its revert.
    """

    def __init__(self, repository: Repository, backlog: str) -> None:
        self._repository, self._backlog = repository, backlog
        self._tips: frozenset[str] = frozenset()
        self._landings: list[_Landing] = []
        self._reverts: dict[str, list[str]] = {}
        """The commits that each revert undoes, the oldest revert first."""
        self._commits: dict[str, dict[str, str]] = {}
        self._orders: dict[str, set[str]] = {}
        self._digests: dict[str, dict[str, None]] = {}
        self._descends = functools.cache(lambda new, old: repository.contains([new], [old]))
        self.reverted: dict[str, tuple[str, str]] = {}

    @property
    def ids(self) -> list[str]:
        """The ids of the items, in the order in which they have landed."""
        return list(self._commits)

    def of(self, item: str) -> dict[str, str]:
        """Return the commits of an id by the digests of their texts, the newest first."""
        return dict(reversed(self._commits.get(item, {}).items()))

    def digests_of(self, item: str) -> list[str]:
        """Return the digests with which an id has landed, even if reverted, the newest first."""
        return [*reversed(self._digests.get(item, ()))]

    def orders_of(self, item: str) -> set[str]:
        """Return the ids of the instructions that have landed, even if they were reverted since."""
        return self._orders.get(item, set())

    def renamed(self, item: Item, present: Collection[str]) -> tuple[str, str] | None:
        """Return the id and commit under which an item's text has landed, if that id is gone."""
        wanted = item.text_digest
        for other, commits in self._commits.items() if item.text.strip() else ():
            if wanted in commits and other not in present and other != item.id:
                return None if item.is_numbered else (other, commits[wanted])
        return None

    def read(self, tips: Iterable[str]) -> None:
        """Bring the record up to these commits. Only what is new is read, if nothing has gone."""
        new, old = frozenset(tips), self._tips
        if new == old:
            return
        if old and not self._repository.contains(new, old):
            old = frozenset()
        landings, reverts = ([*self._landings], {**self._reverts}) if old else ([], {})
        wanted = f"Mesh-Item: {self._backlog}/", "This reverts commit "
        for commit, text in self._repository.messages(new, old, wanted):
            landings += [
                _Landing(it, commit) for it in marks_in(text) if it.backlog == self._backlog
            ]
            for undone, mainline in _REVERTS.findall(text) if landings else ():
                merged = self._repository.between(mainline, undone) if mainline else []
                reverts[commit] = [*reverts.get(commit, ()), undone, *merged]
        self._landings, self._reverts = landings, reverts
        self._sum_up()
        self._tips = new

    def _sum_up(self) -> None:
        undone: dict[str, str] = {}
        for revert, targets in reversed(self._reverts.items()):
            if revert not in undone:  # A revert that is reverted undoes nothing.
                undone |= dict.fromkeys(targets, revert)
        # A squash has copied a commit, and a revert of either undoes both. The squash may also
        # quote a revert, which says nothing new.
        squashes, reverts = {it.commit for it in self._landings}, dict[Mark, list[str]]()
        for mark, commit in self._landings:
            if commit in undone and undone[commit] not in squashes:
                reverts.setdefault(mark, []).append(undone[commit])
        commits: dict[str, dict[str, str]] = {}
        reverted: dict[str, tuple[str, str]] = {}
        orders, kept = dict[str, set[str]](), set[Mark]()
        digests: dict[str, dict[str, None]] = {}
        for mark, commit in self._landings:
            digests.setdefault(mark.item, {})[mark.text_digest] = None
            orders.setdefault(mark.item, set()).update(mark.orders)
            later = (it for it in reverts.get(mark, ()) if not self._descends(commit, it))
            if revert := undone.get(commit) or next(later, ""):
                reverted[mark.item] = commit, revert
            elif mark not in kept:
                kept.add(mark)
                commits.setdefault(mark.item, {})[mark.text_digest] = commit
                reverted.pop(mark.item, None)
        self._commits, self._orders, self.reverted = commits, orders, reverted
        self._digests = digests
