"""The message of an item's commit, and the record that those messages are.

Git is the record of what has landed. The trailers are found on any line of a message, so that they
survive a squash merge. That is safe only because `message` lets no agent write such a line.
"""

import re
import unicodedata
from collections.abc import Collection, Iterable

from mesh.crew.records import Item
from mesh.crew.repository import Repository

_TRAILERS = re.compile(
    r"^[ \t]*Mesh-Item: (\S+)/(\S+)\s+(?:Mesh-Agent: .*\s+)?Mesh-Text: ([0-9a-f]+)[ \t\r]*$",
    re.MULTILINE,
)
_LIKE_A_TRAILER = re.compile(r"\s*(\w+(-\w+)+\s*:|---(\s|$))")
"""A line that git or a forge could take for a trailer, or for the end of the message."""


def message(backlog: str, item: Item, agent: str, summary: str) -> str:
    """Return the message with which an item lands."""
    lines = [_printable(line).rstrip() for line in [item.title, "", *summary.strip().splitlines()]]
    quoted = "\n".join(f"> {line}" if _LIKE_A_TRAILER.match(line) else line for line in lines)
    return (
        f"{quoted.rstrip()}\n\nMesh-Item: {backlog}/{item.id}\n"
        f"Mesh-Agent: {_printable(agent) or 'none'}\nMesh-Text: {item.text_digest}\n"
    )


def summary_in(text: str) -> str:
    """Return the agent's summary in a landed commit's message."""
    return _TRAILERS.sub("", text.partition("\n")[2]).strip()


def _printable(line: str) -> str:
    hidden = ("Cc", "Cs", "Zl", "Zp")
    return "".join(" " if unicodedata.category(it) in hidden and it != "\t" else it for it in line)


class Landings:
    """The items of one backlog that have landed, as of some commits."""

    def __init__(self, repository: Repository, backlog: str) -> None:
        self._repository, self._backlog = repository, backlog
        self._tips: frozenset[str] = frozenset()
        self._commits: dict[str, dict[str, str]] = {}

    @property
    def ids(self) -> list[str]:
        """The ids of the items, in the order in which they have landed."""
        return list(self._commits)

    def of(self, item: str) -> dict[str, str]:
        """Return the commits of an id by the digests of their texts, the newest first."""
        return dict(reversed(self._commits.get(item, {}).items()))

    def renamed(self, item: Item, present: Collection[str]) -> tuple[str, str] | None:
        """Return the id and commit under which an item's text has landed, if that id is gone."""
        wanted = item.text_digest
        for other, commits in self._commits.items() if item.text.strip() else ():
            if wanted in commits and other not in present:
                return other, commits[wanted]
        return None

    def read(self, tips: Iterable[str]) -> None:
        """Bring the record up to these commits. Only what is new is read, if nothing has gone."""
        new, old = frozenset(tips), self._tips
        if new == old:
            return
        if old and not self._repository.contains(new, old):
            old = frozenset()
        commits = {id: dict(texts) for id, texts in self._commits.items()} if old else {}
        wanted = f"Mesh-Item: {self._backlog}/"
        for commit, text in self._repository.messages(new, old, wanted):
            for backlog, item, text_digest in _TRAILERS.findall(text):
                if backlog == self._backlog:
                    commits.setdefault(item, {})[text_digest] = commit
        self._tips, self._commits = new, commits
