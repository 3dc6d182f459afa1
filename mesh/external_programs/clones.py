"""Checkouts that are private clones: they have their own refs and stash, and borrow the objects.

The clone's ``.git`` is for the command. Our own calls run with the user's repository as git's
folder, and take from the clone only its files, its index, its objects and the ids in its refs. So
they obey the user's settings, filters and excludes, and none that the command has written.
"""

import contextlib
import mmap
import re
import shlex
import tempfile
from collections.abc import Mapping, Sequence
from io import FileIO
from pathlib import Path
from typing import cast

from mesh.external_programs import lfs
from mesh.external_programs.checkouts import PINNED, UNSAVED, Checkout, Checkouts, plain_title
from mesh.external_programs.clone_folders import (
    Settings,
    read_fetched,
    read_log,
    read_merging,
    read_refs,
    without_credentials,
    write_folder,
)
from mesh.external_programs.git import Check, GitFailed, fields, git, line, quoted, shown, unchecked
from mesh.external_programs.snapshots import OWN_SETTINGS, View


class UnusableFilter(GitFailed):
    """One of the repository's filters gives other results in a clone."""


class Clone(Checkout):
    """A private clone that this process holds."""

    def fill(self, commit: str, fetched: Mapping[str, str], check: Check) -> None:
        """Make its files and its git folder, and record that it is ready."""
        repository, settings = self._repository, self._repository.settings()
        self._in_repository("update-ref", PINNED + self.name, commit)
        inherited = settings if self.room is None else without_credentials(settings)
        refs = write_folder(self._folder, repository, inherited, commit, fetched)
        # Objects that a partial clone lacks are fetched into the user's store, for later clones.
        places = {"GIT_DIR": str(repository.own), "GIT_INDEX_FILE": str(self._index)}
        filters = _filters_at(repository.top, settings)
        view = View(self.path, places, OWN_SETTINGS | filters, check)
        view.run("read-tree", "--reset", "-u", "--no-recurse-submodules", commit)
        if not self._is_for_tests:
            self._try_filters(view, settings)
        branches = {id for name, id in refs.items() if name.startswith("refs/heads/")}
        inside = str(repository.inside)
        self.note(base=commit, inside=inside, branches=sorted(branches), settings=filters)

    @property
    def _folder(self) -> Path:
        return self.path / ".git"

    @property
    def _index(self) -> Path:
        return self._folder / "index"

    def _places(self) -> dict[str, str]:
        places = {"GIT_DIR": str(self._repository.own)}
        if (self._folder / "objects").is_dir():
            places["GIT_OBJECT_DIRECTORY"] = str(self._folder / "objects")
            places["GIT_ALTERNATE_OBJECT_DIRECTORIES"] = quoted(self._repository.shared / "objects")
        return places

    def _head(self, view: View) -> str:
        return read_refs(self._folder).get("HEAD", self.base)

    def _merging(self) -> list[str]:
        return read_merging(self._folder)

    def _begin_merge(self, commits: Sequence[str]) -> None:
        if commits:
            # `setup` has run there, and may have left a link.
            (file := self._folder / "MERGE_HEAD").unlink(missing_ok=True)
            file.write_text("".join(f"{it}\n" for it in commits))

    def _upstream(self, view: View) -> list[str]:
        refs = read_refs(self._folder)
        remote = [name for name in refs if name.startswith("refs/remotes/")]
        pushed = {
            name
            for name in remote
            if any(why == "update by push" for _, why in read_log(self._folder, name))
        }
        fetched = [] if pushed else read_fetched(self._folder)
        return [refs[name] for name in remote if name not in pushed] + fetched

    def _side_work(self, view: View, head: str) -> dict[str, str]:
        refs, known = read_refs(self._folder), {head, *self.notes.get("branches", ())}
        published = [id for name, id in refs.items() if name.startswith("refs/remotes/")]
        tips = self._left_behind(self._folder) | {
            f"the command's branch {name.removeprefix('refs/heads/')}": id
            for name, id in refs.items()
            if name.startswith("refs/heads/")
        }
        found = self._unreached(view, tips, [*known, *published])
        stashed = read_log(self._folder, "refs/stash") if "refs/stash" in refs else []
        for number, (id, _) in enumerate(reversed(stashed)):
            found[f"the command's stash@{{{number}}}"] = id
        return found

    def _keep(self, view: View, commit: str) -> None:
        shared = self._repository.shared
        asked = f"{commit}\n^{self.base}\n".encode()
        with tempfile.TemporaryFile(dir=self.path.parent) as pack:
            words = ("pack-objects", "--quiet", "--revs", "--missing=allow-any", "--stdout")
            view.run(*words, stdin=asked, take=pack.write)
            pack.flush()
            data = cast("bytes", mmap.mmap(pack.fileno(), 0, access=mmap.ACCESS_READ))
        # In a partial clone, pulled commits may lack files, which only a promisor's pack may do.
        if any(shared.glob("objects/pack/*.promisor")):
            self._in_repository("index-pack", "--stdin", "--promisor", stdin=data)
        else:
            self._in_repository("unpack-objects", "-q", stdin=data)
        if contents := [it for it in self._folder.glob("lfs/objects/*/*/*") if it.is_file()]:
            store = lfs.Store(shared)
            for file in (file for file in contents if lfs.OID.fullmatch(file.name)):
                store.add(file.name, file)

    def _unregister(self) -> None:
        with contextlib.suppress(GitFailed):  # The repository may be gone.
            self._in_repository("update-ref", "-d", PINNED + self.name)

    def _in_repository(self, *words: str, stdin: bytes = b"") -> None:
        shared = self._repository.shared
        git(shared, *words, stdin=stdin, env={"GIT_DIR": str(shared)}, settings=OWN_SETTINGS)

    def _try_filters(self, view: View, settings: Settings) -> None:
        """Check that the command's git stores a file of each filter as the user's would."""
        names = {
            it[1] for _, name, _ in settings if (it := re.fullmatch(r"filter\.(.+)\.\w+", name))
        }
        for name in sorted(it for it in names - {"lfs"} if re.fullmatch(r"[\w-]+", it)):
            paths = fields(view.run("ls-files", "-z", f":(attr:filter={name})"))
            for path in [it for it in paths if (self.path / it).is_file()][:1]:
                words = ("hash-object", "--", path)
                expected = view.run(*words)
                with contextlib.suppress(GitFailed):
                    # A filter that adds a random salt never gives the same result twice.
                    if git(self.path, *words) == expected or view.run(*words) != expected:
                        continue
                raise UnusableFilter(
                    f"the filter {name} does not work for {shown(path)} in a clone, perhaps "
                    "because it reads a file under .git: have it read that from an absolute path"
                )


def _filters_at(top: Path, settings: Settings) -> dict[str, str]:
    """Return the filters so that they run in the user's checkout, where their scripts are safe."""
    start = f"cd {shlex.quote(str(top))} || exit; unset GIT_WORK_TREE GIT_INDEX_FILE; "
    return {
        name: (start if found[1] == "process" else start.replace("%", "%%")) + value
        for _, name, value in settings
        if value and (found := re.fullmatch(r"filter\.(?!lfs\.).+\.(clean|smudge|process)", name))
    }


class Clones(Checkouts[Clone]):
    """The private clones that this user has made of one repository, for one purpose."""

    KIND = "clone"

    def add(self, title: str, base: str = "HEAD", check: Check = unchecked) -> Clone:
        """Make and hold a clone. A `base` such as ``origin/main`` is fetched first.

        Raises:
            UnusableFilter: A filter would store files wrongly there.
        """
        repository, fetched = self.repository, {}
        if branch := repository.remote_branch(base):
            commit = repository.latest(*branch, check)
            fetched[f"refs/remotes/{'/'.join(branch)}"] = commit
        else:
            commit = repository.commit(base, check)
        with self.turn(check):
            clone = self._new(title)
        try:
            clone.fill(commit, fetched, check)
        except GitFailed:
            clone.remove()
            raise
        except BaseException:
            clone.release()
            raise
        return clone

    def _saved(self, title: str, work: str) -> tuple[str, str] | None:
        pattern, form = f"{UNSAVED}{plain_title(title)}*", "--format=%(refname)%00%(body)%00"
        rows = git(self.repository.inside, "for-each-ref", "--sort=-committerdate", form, pattern)
        for row in line(rows).split("\0\n"):
            ref, _, body = row.partition("\0")
            if found := re.match(rf"base-commit: (\w+)\nwork: {re.escape(work)}\b", body):
                return ref, found[1]
        return None

    def _held(self, name: str, record: FileIO) -> Clone:
        return Clone(self, name, record)
