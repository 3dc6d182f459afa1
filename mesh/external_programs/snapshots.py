"""Stores the files of a checkout as a tree, whatever its index and git's settings would hide.

A snapshot works on a copy of the index, which says which files are tracked, and which of them a
sparse checkout has left out. The contents of all other files come from the disk. No file is read
with the settings of a repository inside the checkout, which could name programs.
"""

import contextlib
import hashlib
import os
import shutil
import stat
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from mesh.external_programs.git import Check, fields, git, line, quoted
from mesh.external_programs.leftovers.inner_repositories import InnerRepository, repository_at

REPOSITORY, LINK, ABSENT = "160000", "120000", "000000"
"""The modes of a submodule, of a symbolic link, and of a path that a tree lacks."""
OWN_SETTINGS = {
    "core.hooksPath": os.devnull, "core.ignoreStat": "false", "core.splitIndex": "false",
    "index.sparse": "false", "submodule.recurse": "false", "core.safecrlf": "false",
    "core.trustctime": "true", "core.checkStat": "default", "core.untrackedCache": "false",
}  # fmt: skip
"""What every call for a checkout overrides, because it could hide a change or run a program."""
ASIDE = "unpushed-commits.patch"
"""The name under which the stashes and abandoned commits of an inner repository are saved."""


class Entry(NamedTuple):
    """What a tree has at a path."""

    mode: str
    id: str


class Difference(NamedTuple):
    """The entries of two trees at one path."""

    old: Entry
    new: Entry


class Inner(NamedTuple):
    """What is in the folder of a submodule, or of another repository inside a checkout.

    Attributes:
        head: The commit that is checked out there, or "" if it has files but no repository.
        files: The mode and the object of each file that differs from that commit.
        is_edited: Whether one of those is tracked there.
    """

    head: str
    files: dict[str, Entry]
    is_edited: bool


class Snapshot(NamedTuple):
    """The files of a checkout.

    Attributes:
        inner: What is in the folders of its submodules that are not empty.
        unread: The new files that belong to another user, and cannot be read.
    """

    tree: str
    inner: dict[str, Inner]
    unread: list[str]


class View(NamedTuple):
    """How git is run for a checkout: in which folder, with which repository, and until when."""

    path: Path
    env: Mapping[str, str]
    settings: Mapping[str, str]
    check: Check

    def run(self, *words: str, **more: Any) -> bytes:
        """Run git, with the further arguments of `git`."""
        env = {"GIT_WORK_TREE": str(self.path), **self.env}
        return git(self.path, *words, check=self.check, env=env, settings=self.settings, **more)

    def with_env(self, **variables: str) -> "View":
        """Return a view with further variables."""
        return self._replace(env={**self.env, **variables})

    @contextlib.contextmanager
    def with_index(self, source: Path | None = None) -> Iterator["View"]:
        """Yield a view with an index of its own, which is empty or a copy."""
        with tempfile.TemporaryDirectory(prefix="mesh-index-") as folder:
            if source is not None:
                shutil.copy2(source, Path(folder, "index"))
            yield self.with_env(GIT_INDEX_FILE=str(Path(folder, "index")))

    @contextlib.contextmanager
    def with_tracked(self, index: Path, base: str) -> Iterator["View"]:
        """Yield a view with a copy of an index, or with a commit's files if that is gone."""
        with self.with_index(index if (has_index := index.is_file()) else None) as view:
            if not has_index:
                view.run("read-tree", base)
            yield view

    def differences(self, old: str, new: str) -> dict[str, Difference]:
        """Return where two trees differ."""
        words = ("diff-tree", "-r", "-z", "--no-renames", "--ignore-submodules=none", old, new)
        return _differences(self.run(*words))

    def edited(self, tree: str | None, entries: Mapping[str, Entry]) -> str:
        """Store a tree that has other entries at some paths, and return its id."""
        if tree is not None and not entries:
            return tree
        with self.with_index() as view:
            view.run("read-tree", tree or "--empty")
            view.set(entries)
            return line(view.run("write-tree", "--missing-ok"))

    def set(self, entries: Mapping[str, Entry]) -> None:
        """Replace entries of the index, which forgets their flags and what it knew of the disk."""
        if entries:
            rows = "".join(f"{mode} {id}\t{path}\0" for path, (mode, id) in entries.items())
            self.run("update-index", "-z", "--index-info", stdin=os.fsencode(rows))


def take_snapshot(view: View, index: Path, base: str, ignored: Sequence[str] = ()) -> Snapshot:
    """Store the files of a checkout, which has `index` and has begun at the commit `base`.

    Of the new files that git ignores, only those in `ignored` are stored.
    """
    view = view._replace(settings={**view.settings, "core.sparseCheckout": "false"})
    with view.with_tracked(index, base) as own:
        words = ("diff-index", "--cached", "-z", "--no-renames", "--ignore-submodules=none", base)
        staged = _differences(own.run(*words))
        submodules = _distrust(own, staged)
        unread = new_files(own)[1]
        own.run("add", "--all", "--", *[f":(exclude,literal){it}" for it in unread])
        if ignored:
            paths = os.fsencode("".join(f"{path}\0" for path in ignored))
            own.run("update-index", "--add", "--replace", "-z", "--stdin", stdin=paths)
        tree = line(own.run("write-tree", "--missing-ok"))
    changed = view.differences(base, tree)
    submodules |= {path: new for path, (_, new) in changed.items() if new.mode == REPOSITORY}
    # A file that was committed without its filter or its line endings only seems to have changed.
    untouched = {
        path: old
        for path, (old, new) in changed.items()
        if path not in staged and old.mode == new.mode and _is_blob(view.path / path, old.id)
    }
    inner = {path: found for path in submodules if (found := _look_into(view, path))}
    return Snapshot(view.edited(tree, untouched), inner, unread)


def new_files(view: View) -> tuple[list[str], list[str]]:
    """Return the new files that git does not ignore: those that can be read, and the others.

    A repository without commits or without files counts as an ordinary folder. Git looks into it
    once the index has a path there, so the view needs an index of its own.
    """
    while True:
        found = fields(view.run("ls-files", "-z", "--others", "--exclude-standard"))
        folders = {it: view.path / it for it in found if it.endswith("/")}
        plain = [it for it, top in folders.items() if _is_empty(top) or not repository_at(top)]
        if not plain:
            break
        empty = Entry("100644", line(view.run("hash-object", "-w", "--stdin")))
        view.set({f"{it}{os.urandom(8).hex()}": empty for it in plain})
    unread = [it for it in found if not _make_readable(view.path / it)]
    return [it for it in found if it not in unread], unread


def _make_readable(path: Path) -> bool:
    try:
        if not (path.is_symlink() or os.access(path, os.R_OK)):
            path.chmod(path.stat().st_mode | stat.S_IRUSR)
    except OSError:
        return False
    return True


def _is_empty(folder: Path) -> bool:
    return all(it.name == ".git" for it in folder.iterdir())


def _differences(printed: bytes) -> dict[str, Difference]:
    rows, found = fields(printed), {}
    for row, path in zip(rows[::2], rows[1::2], strict=True):
        old_mode, new_mode, old, new, _ = row[1:].split()
        found[path] = Difference(Entry(old_mode, old), Entry(new_mode, new))
    return found


def _distrust(view: View, staged: Mapping[str, Difference]) -> dict[str, Entry]:
    """Make git read the files that the index would hide, and skip submodules. Return those."""
    distrusted, submodules = {}, {}
    for row in fields(view.run("ls-files", "-z", "--stage", "-v")):
        about, _, path = row.partition("\t")
        if about.startswith("H 1") and about[2:8] != REPOSITORY and path not in staged:
            continue
        tag, mode, id, _ = about.split()
        if mode == REPOSITORY and (view.path / path).is_dir():
            submodules[path] = Entry(mode, id)
        elif tag not in "Ss" or os.path.lexists(view.path / path):
            distrusted[path] = Entry(mode, id)
    view.set(distrusted | submodules)
    if submodules:
        paths = os.fsencode("".join(f"{path}\0" for path in submodules))
        view.run("update-index", "--assume-unchanged", "-z", "--stdin", stdin=paths)
    return submodules


def _is_blob(path: Path, id: str) -> bool:
    if path.is_symlink() or not path.is_file():
        return False
    digest = hashlib.new("sha1" if len(id) == 40 else "sha256", b"blob %d\0" % path.stat().st_size)
    with path.open("rb") as file:
        return hashlib.file_digest(file, lambda: digest).hexdigest() == id


def _look_into(outer: View, path: str) -> Inner | None:
    view = outer._replace(path=outer.path / path)
    if view.path.is_symlink() or not view.path.is_dir() or _is_empty(view.path):
        return None
    head, index, files = "", view.path / ".git/index", {}
    if repository := repository_at(view.path):
        head, index = repository.head, repository.index_file
        known = outer.env.get("GIT_ALTERNATE_OBJECT_DIRECTORIES", "")
        places = os.pathsep.join(filter(None, [known, quoted(repository.objects)]))
        view = view.with_env(GIT_ALTERNATE_OBJECT_DIRECTORIES=places)
        files = _set_aside(view, repository)
    start = head or view.edited(None, {})
    snapshot = take_snapshot(view, index, start)
    changed = view.differences(start, snapshot.tree)
    files |= {name: new for name, (_, new) in changed.items()}
    is_edited = any(old.mode != ABSENT or new.mode == REPOSITORY for old, new in changed.values())
    for name, deeper in snapshot.inner.items():
        files |= {f"{name}/{each}": entry for each, entry in deeper.files.items()}
        is_edited = is_edited or deeper.is_edited
        is_moved = deeper.head not in ("", line(view.run("rev-parse", f"{snapshot.tree}:{name}")))
        # One that is merely behind its parent, which has been moved, holds no work.
        if is_moved and (moved := repository_at(view.path / name)) and not moved.is_a_copy():
            files[name], is_edited = Entry(REPOSITORY, deeper.head), True
    return Inner(head, files, is_edited)


def _set_aside(view: View, repository: InnerRepository) -> dict[str, Entry]:
    """Store the commits that would vanish with an inner repository, as a file with their diffs."""
    rows = repository.own_commits(is_aside=True)
    # The third parent of a stash has its untracked files.
    asked = "".join(f"{' '.join(it)}\n" for row in rows for it in (row[:2], row[3:4]) if it)
    words = ("diff-tree", "--stdin", "--root", "-r", "--patch", "--binary")
    if not (patch := asked and view.run(*words, stdin=asked.encode())):
        return {}
    return {ASIDE: Entry("100644", line(view.run("hash-object", "-w", "--stdin", stdin=patch)))}
