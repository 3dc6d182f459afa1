"""Asks git what has become of a backlog since its items landed, also while no run was going."""

import contextlib
import functools
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from mesh.crew.backlog.reading import Backlog, NoItems
from mesh.crew.branches import Branch
from mesh.crew.commits import Landings
from mesh.crew.errors import CrewError, Unreachable
from mesh.crew.repository import Repository
from mesh.external_programs.git import GitFailed, git


class History:
    """The `Past` of one file, as of the latest `look`.

    Args:
        repository: The user's repository.
        branch: The crew's branch.
        backlog: The backlog's name.
        file: Its file.
        read: Reads a version of that file.
    """

    def __init__(
        self,
        repository: Repository,
        branch: Branch,
        backlog: str,
        file: Path,
        read: Callable[[bytes], Backlog],
    ) -> None:
        self._repository, self._branch, self._read = repository, branch, read
        self._in_base = Landings(repository, backlog)
        path, top = file.resolve(), repository.top
        self._path = path.relative_to(top).as_posix() if path.is_relative_to(top) else ""
        self._versions: list[tuple[float, str]] = []
        """The time and the id of each of HEAD's commits that has changed the file."""
        self._head = ""
        self._time_of = functools.cache(self._read_time)
        self._twins_in = functools.cache(self._read_twins)
        self.is_committed, self.edited_at = False, 0.0

    def look(self, version: bytes | str) -> None:
        """Take the file's present version, and the commit that is checked out."""
        repository = self._repository
        head = repository.resolve("HEAD") if self._path else ""
        committed = self._bytes(head) if head else None
        if head != self._head:
            words = "rev-list", "--first-parent", "--no-commit-header", "--format=%at %H", head
            found = repository.git(*words, "--", f":(literal){self._path}") if committed else ""
            self._versions = [(float(at), id) for at, id in map(str.split, found.splitlines())]
            self._head, self.edited_at = head, max(self._versions, default=(0.0,))[0]
        self.is_committed = isinstance(version, bytes) and (
            committed is not None and committed.splitlines() == version.splitlines()
        )

    def fetch(self) -> None:
        """Learn what other hosts have landed, and what the base has taken.

        Raises:
            Unreachable: The branch's remote does not answer.
        """
        if (base := self._branch.base) is not None:
            with contextlib.suppress(Unreachable):
                base.refresh()
        self._branch.refresh()

    def landed(self, id: str) -> Mapping[str, str]:
        """See `Past.landed`."""
        return self._branch.landings.of(id)

    def digests(self, id: str) -> Sequence[str]:
        """See `Past.digests`."""
        return self._branch.landings.digests_of(id)

    def has_lapsed(self, id: str, ticked: int, commit: str, since: float) -> bool:
        """See `Past.has_lapsed`."""
        later = [it for at, it in self._versions if at > since and at >= self._time_of(commit)]
        return any(it is not None and it.get(id, -1) < ticked for it in map(self._twins_in, later))

    def merged_at(self, id: str, digest: str) -> float | None:
        """See `Past.merged_at`."""
        if (base := self._branch.base) is None or not base.tip:
            return None
        self._in_base.read([base.tip])
        commit = self._in_base.of(id).get(digest)
        return None if commit is None else self._time_of(commit)

    def _bytes(self, commit: str) -> bytes | None:
        try:
            return git(self._repository.top, "cat-file", "blob", f"{commit}:{self._path}")
        except GitFailed:
            return None

    def _read_time(self, commit: str) -> float:
        """Return the author's time, which a rebase keeps."""
        return float(
            self._repository.git("rev-list", "-1", "--no-commit-header", "--format=%at", commit)
        )

    def _read_twins(self, commit: str) -> dict[str, int] | None:
        """Return how many twins each open item has in a commit, or None if that cannot be read."""
        if not (data := self._bytes(commit) or b"").strip():
            return {}
        try:
            version = self._read(data)
        except NoItems:
            return {}
        except CrewError:
            return None
        return {item.id: version.signs[item.id].ticked for item in version.items}
