"""The life of a checkout: its record, its preparation, and collecting its work.

Checkouts live outside the repository, so its files, index and branches never change. Nothing here
needs a handler, and a checkout may outlive the process that has made it. `clones` makes and reads
their git folders.

Each checkout has a record beside it, which names its base commit. Whoever uses the checkout holds a
lock on that record, which the kernel releases however a process ends. `Checkouts.sweep` removes
those that nobody holds. So checkouts that are used without a running process need a `purpose` of
their own, which is not swept.

Work that has not been delivered is never deleted. Before its checkout is removed, it is committed
under `UNSAVED`. If a commit cannot hold it, the checkout stays. `leftovers` says which ignored
files and inner repositories count as work. Nothing in a checkout for tests does.
"""

import abc
import contextlib
import errno
import fcntl
import json
import os
import re
import shutil
import stat
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from hashlib import blake2b
from io import FileIO
from pathlib import Path
from time import sleep
from typing import Any, ClassVar, Generic, NamedTuple, TypeVar

from mesh.external_programs import streams
from mesh.external_programs.changes import Change, change_between, listed
from mesh.external_programs.clone_folders import read_log
from mesh.external_programs.deleting import delete
from mesh.external_programs.git import Check, GitFailed, NoPatch, fields, line, shown, unchecked
from mesh.external_programs.guard import now
from mesh.external_programs.leftovers.ignored_files import Ignored, ignored_entries, judge
from mesh.external_programs.leftovers.inner_repositories import (
    Submodule,
    remote_has,
    repository_at,
    submodules_in,
)
from mesh.external_programs.preparation import (
    Preparation,
    SetupFailed,
    copied_paths,
    copy_into,
    run_setup,
)
from mesh.external_programs.repositories import ID, Repository
from mesh.external_programs.sandbox.launcher import Launch, Needs, Room, Sandbox, disarm, room_of
from mesh.external_programs.snapshots import (
    ABSENT,
    OWN_SETTINGS,
    REPOSITORY,
    Entry,
    Snapshot,
    View,
    new_files,
    take_snapshot,
)
from mesh.external_programs.streams import LOOK_S
from mesh.local.syncing import sync_file

UNSAVED = "refs/mesh/unsaved/"
PINNED = "refs/mesh/bases/"
"""The refs that keep `git gc` from deleting the objects that the clones borrow."""
RECORD, KEPT = ".json", ".kept"
"""The endings of a checkout's record, and of the record of one that is left to a person."""
REPOSITORY_FILE = "repository"
"""The file beside the purposes' folders, which names the git folder of their repository."""
FOR_TESTS = "tests"
"""How the purpose of checkouts begins whose files are nobody's work."""
FULL_BYTES = 64 * 1024
"""A disk with less space than this is full."""
_AUTHOR = {
    f"GIT_{role}_{part}": value
    for role in ("AUTHOR", "COMMITTER")
    for part, value in (("NAME", "stigmesh"), ("EMAIL", "stigmesh@localhost"))
}

CheckoutT = TypeVar("CheckoutT", bound="Checkout")


def state_folder() -> Path:
    """Return the folder that has this user's checkouts, by kind, repository and purpose."""
    state = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state")
    return state.resolve() / "stigmesh"


def plain_title(title: str) -> str:
    """Return a title as the names of checkouts and of their refs begin with it."""
    return re.sub(r"[^A-Za-z0-9_-]", "-", title)[:100]


class Checkouts(abc.ABC, Generic[CheckoutT]):
    """The checkouts that this user has made of one repository, for one purpose.

    Attributes:
        folder: Where they are, below ``$XDG_STATE_HOME/stigmesh``.
        sandbox: How their commands are confined, if at all.

    Raises:
        ValueError: Git is missing, or `inside` is not in a repository.
    """

    KIND: ClassVar[str]

    def __init__(self, inside: Path, purpose: str, sandbox: Sandbox | None = None) -> None:
        self.sandbox = sandbox
        self.repository = Repository(inside, f"a {self.KIND}")
        shared = self.repository.shared
        digest = blake2b(bytes(shared), digest_size=6).hexdigest()
        title = (shared.parent if shared.name == ".git" else shared).name
        self.folder = state_folder() / f"{self.KIND}s" / f"{title}-{digest}" / purpose

    @abc.abstractmethod
    def add(self, title: str, base: str = "HEAD", check: Check = unchecked) -> CheckoutT:
        """Make and hold a checkout at a commit, which is fetched if the repository lacks it.

        Its name is `title` with a random ending.

        Raises:
            UnknownBase: There is no such commit.
            GitFailed: The remote cannot be reached, or the checkout cannot be made.
        """

    def open(
        self, title: str, base: str, asked: bytes, preparation: Preparation, check: Check
    ) -> CheckoutT:
        """Make and prepare a checkout for an attempt, whose `title` is its task, a dash and more.

        It gets the changes that were last saved for that task, and their base. `asked`
        describes the task, because an idempotency key that has expired gives its id to another.
        """
        work = blake2b(asked, digest_size=8).hexdigest()
        saved = self._saved(f"{title.rpartition('-')[0]}-", work)
        checkout = self.add(title, saved[1] if saved else base, check)
        try:
            checkout.note(work=work)
            checkout.prepare(*preparation, check)
            if saved:
                checkout.restore(saved[0], check)
        except GitFailed:
            checkout.remove()
            raise
        except BaseException:
            checkout.release()  # The setup's processes may still be ending.
            raise
        return checkout

    def hold(self, name: str) -> CheckoutT | None:
        """Hold an existing checkout. Return None if it is gone, or somebody else holds it."""
        with self.turn(), contextlib.ExitStack() as on_failure:
            try:
                record = on_failure.enter_context(FileIO(self.folder / f"{name}{RECORD}", "r+"))
                fcntl.flock(record, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except (FileNotFoundError, BlockingIOError):
                return None
            disarm(self.folder / name)
            on_failure.pop_all()
        return self._held(name, record)

    def names(self) -> list[str]:
        """Return the names of the checkouts, apart from those that are left to a person."""
        return sorted(record.stem for record in self.folder.glob(f"*{RECORD}"))

    def sweep(self) -> list[str]:
        """Discard the checkouts that nobody holds, and return where their changes are."""
        for kept in self.folder.glob(f"*{KEPT}"):
            if not kept.with_suffix("").exists():  # Its person has deleted it.
                with contextlib.suppress(FileNotFoundError):
                    kept.rename(kept.with_suffix(RECORD))
        notes = [checkout.discard() for checkout in map(self.hold, self.names()) if checkout]
        return [note for note in notes if note]

    def settle(self, title: str, patience_s: float, check: Check = unchecked) -> list[str]:
        """Discard the checkouts whose titles begin so, waiting a while for those that are held."""
        give_up_at, notes = now() + patience_s, []
        while names := [name for name in self.names() if name.startswith(plain_title(title))]:
            held = [checkout for checkout in map(self.hold, names) if checkout]
            notes += [note for checkout in held if (note := checkout.discard())]
            if now() > give_up_at:
                break
            if len(held) < len(names):
                check()
                sleep(LOOK_S)
        return notes

    @contextlib.contextmanager
    def turn(self, check: Check = unchecked) -> Iterator[None]:
        """Wait for others, who must meet no half-made record."""
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        with FileIO(self.folder.parent / "turn.lock", "a") as turn:
            while True:
                with contextlib.suppress(BlockingIOError):
                    fcntl.flock(turn, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                check()
                sleep(0.01)
            yield

    def _new(self, title: str) -> CheckoutT:
        """Hold the record of a checkout that is yet to be made. This needs the turn."""
        name = f"{plain_title(title)}-{os.urandom(3).hex()}"
        record = FileIO(self.folder / f"{name}{RECORD}", "x+")
        fcntl.flock(record, fcntl.LOCK_EX)
        if not (named := self.folder.parent / REPOSITORY_FILE).exists():
            named.write_bytes(bytes(self.repository.shared))
        return self._held(name, record)

    @abc.abstractmethod
    def _saved(self, title: str, work: str) -> tuple[str, str] | None:
        """Return the ref and the base of the saved changes that a checkout continues from."""

    @abc.abstractmethod
    def _held(self, name: str, record: FileIO) -> CheckoutT: ...


class _Work(NamedTuple):
    """A checkout's files, without those of its preparation.

    Attributes:
        base: The commit that they are a change of.
        head: The commit that is checked out.
        tree: The files that a patch can hold.
        left_out: The others.
        warnings: What a reader of the change should know.
    """

    base: str
    head: str
    tree: str
    left_out: dict[str, Entry]
    warnings: list[str]


class Checkout(abc.ABC):
    """A checkout that this process holds, until it calls `remove`, `discard` or `release`.

    Attributes:
        name: Its name, which `Checkouts.hold` takes.
        path: Its top folder.
        notes: What its record says. That has the key ``base`` once it is ready for use.
        room: Its sandbox, if it has one.
    """

    def __init__(self, checkouts: Checkouts[Any], name: str, record: FileIO) -> None:
        self._checkouts, self._repository, self._record = checkouts, checkouts.repository, record
        self.name, self.path = name, checkouts.folder / name
        sandbox = checkouts.sandbox
        self.room = sandbox and Room(sandbox, self._repository, self.path, state_folder())
        self._is_for_tests = checkouts.folder.name.startswith(FOR_TESTS)
        self._published: dict[tuple[Submodule, str], bool | None] = {}
        self.notes: dict[str, Any] = {}
        with contextlib.suppress(ValueError):
            self.notes = json.loads(record.read())

    @property
    def base(self) -> str:
        """The id of the commit at which it began, or "" if it was never ready for use."""
        return str(self.notes.get("base", ""))

    @property
    def cwd(self) -> Path:
        """The folder in it that corresponds to the one in which the repository was found."""
        folder = self.path / self._repository.subfolder
        return folder if folder.is_dir() else self.path

    def fileno(self) -> int:
        """Return the descriptor of its lock. A process that gets a copy holds the checkout too."""
        return self._record.fileno()

    def launcher(self, needs: Needs) -> Launch:
        """Return the way to start a command in it, which is confined if it has a sandbox."""
        return streams.run if self.room is None else partial(self.room.run, needs)

    def note(self, **notes: Any) -> None:
        """Add to its record. Once that has a base, its files may be somebody's work."""
        self.notes |= notes
        # The text only grows, and no crash finds the record empty.
        os.pwrite(self.fileno(), json.dumps(self.notes).encode(), 0)
        if not self._is_for_tests:
            sync_file(self.fileno())

    def prepare(
        self, copy: Sequence[str], setup: str, env: Mapping[str, str], check: Check = unchecked
    ) -> None:
        """Copy files from the user's checkout, and run a shell line with further variables.

        What they create is no part of the change.

        Raises:
            SetupFailed: One of them has failed. The error has the end of the line's output.
        """
        if not (copy or setup):
            return
        with self._unready():
            try:
                copied = copied_paths(self._repository, copy)
            except ValueError as error:
                raise SetupFailed(str(error)) from None
            for path in copied:
                copy_into(self.path, self._repository.top, path, check)
            if setup:
                told = {"MESH_BASE": self.base, **env}
                run_setup(setup, self.cwd, told, self.fileno(), check, self.launcher(Needs(told)))
            if not self._is_for_tests:
                view = self._view(check)
                tree, inner, _ = take_snapshot(view, self._index, self.base)
                made = {path: new for path, (_, new) in view.differences(self.base, tree).items()}
                self.notes |= {"copied": copied, "prepared": made, "inner": inner}
                self.notes["stamps"] = self._stamps(copied)
                with view.with_tracked(self._index, self.base) as own:
                    self.notes["ignored"] = ignored_entries(own.run)

    def change(self, check: Check = unchecked) -> Change:
        """Return all changes since the base, whether they are committed, staged or neither.

        Work that a patch cannot hold is saved in the repository, and the change says so.

        Raises:
            NoPatch: They are too large, or partly in a repository inside the checkout, or they move
                a submodule to a commit that its remote lacks.
            GitFailed: They cannot be read.
        """
        view = self._view(check)
        work = self._work(view)
        change = change_between(view, self._repository.shared, work.base, work.tree)
        if work.base != self.base:
            self._keep(view, work.base)
        warnings = [*work.warnings, *change.warnings]
        return change._replace(missing=self._save_the_rest(view, work), warnings=warnings)

    def restore(self, saved: str, check: Check) -> None:
        """Bring back the changes of an earlier checkout with the same base, as staged ones."""
        with self._unready():
            view = self._view(check).with_env(GIT_INDEX_FILE=str(self._index))
            if paths := "".join(f"{path}\0" for path in view.differences(self.base, saved)):
                words = ("restore", "--staged", "--worktree", "--ignore-skip-worktree-bits")
                view.with_env(GIT_LITERAL_PATHSPECS="1").run(
                    *words, f"--source={saved}", "--pathspec-from-file=-", "--pathspec-file-nul",
                    stdin=os.fsencode(paths),
                )  # fmt: skip
            self.notes["continues"] = saved
            # What it had pulled becomes a merge in progress, which the command may also abort.
            pulled = self._borders(view, [saved], [self.base])
            self._begin_merge([*self._unreached(view, {it: it for it in pulled}, [])])
            message = line(view.run("cat-file", "commit", saved))
            if dropped := re.search(r"^dropped: (.*)", message, re.MULTILINE):
                self.notes["dropped"] = json.loads(dropped[1])

    def files(self, check: Check) -> tuple[str, str]:
        """Store the files that `change` would deliver, and return their base and their tree."""
        work = self._work(self._view(check))
        return work.base, work.tree

    def builds_on(self, known: Sequence[str], check: Check) -> list[str]:
        """Return the newest commits of others in its history. Those of `known` count as such.

        A merge that the command has begun counts, whether or not it has been committed.
        """
        view = self._view(check)
        return self._borders(view, [self._head(view), *self._merging()], known)

    def edited(self, check: Check) -> list[str]:
        """Return the tracked files that differ from the base. This stores none of them."""
        with self._view(check).with_index(self._index if self._index.is_file() else None) as view:
            words = ("diff", "--name-only", "-z", "--no-renames", "--no-ext-diff", "--no-textconv")
            return fields(view.run(*words, "--ignore-submodules=all", self.base, "--"))

    def untracked(self, check: Check) -> list[str]:
        """Return the new files that its change would have. This stores none of them."""
        view = self._view(check)
        with view.with_tracked(self._index, self.base) as own:
            return [*new_files(own)[0], *self._ignored(view).work]

    def put_back(self, commit: str, paths: Sequence[str], check: Check) -> None:
        """Make some files as a commit has them, and delete those that it lacks."""
        view = self._view(check)
        for path in (self.path / each for each in paths):
            if path.parent.resolve().is_relative_to(self.path) and not path.is_dir():
                path.unlink(missing_ok=True)
        had = fields(view.run("ls-tree", "-r", "-z", "--name-only", commit))
        if wanted := "".join(f"{path}\0" for path in sorted({*paths}.intersection(had))):
            # A command that was killed may have left the index itself locked.
            with view.with_tracked(self._index, self.base) as own:
                own.with_env(GIT_LITERAL_PATHSPECS="1").run(
                    "restore", "--worktree", f"--source={commit}", "--pathspec-from-file=-",
                    "--pathspec-file-nul", stdin=os.fsencode(wanted),
                )  # fmt: skip

    def stage(self, tree: str, index: Path, check: Check) -> None:
        """Write an index that has a tree, and that knows which files on the disk match it."""
        view = self._view(check).with_env(GIT_INDEX_FILE=str(index))
        view.run("read-tree", tree)
        view.run("update-index", "-q", "--ignore-submodules", "--refresh")

    def forget_continued(self) -> None:
        """Delete the saved changes that it has begun with, because it has newer ones."""
        if saved := self.notes.get("continues"):
            with contextlib.suppress(GitFailed):
                self._view(unchecked).run("update-ref", "-d", saved)

    def base_takes(self, patch: bytes, *options: str) -> bool:
        """Return whether a patch applies to its base."""
        try:
            with self._view(unchecked).with_index() as view:
                view.run("read-tree", self.base)
                view.run(
                    "apply", "--cached", "--check", "--whitespace=nowarn", *options, stdin=patch
                )
        except GitFailed:
            return False
        return True

    def is_touched(self, check: Check) -> bool:
        """Return whether anybody has changed its files since it was prepared."""
        view, start = self._view(check), self.notes.get("continues", self.base)
        try:
            return self._work(view).tree != line(view.run("rev-parse", f"{start}^{{tree}}"))
        except GitFailed:
            return True

    def discard(self) -> str:
        """Save its changes in the repository, and remove it. Return where they are, if anywhere."""
        try:
            has_work = self.base and self.path.is_dir() and not self._is_for_tests
            note = self._save() if has_work else ""
        except (GitFailed, OSError) as error:
            if self.lacks_space(error):
                self.release()  # A later sweep saves it.
                return f"{self.path} is kept until there is space to save it"
            with self._record, self._checkouts.turn():
                record = Path(self._record.name)
                record.rename(record.with_suffix(KEPT))
            kind = self._checkouts.KIND
            return f"the {kind} {self.path} is kept until you delete it, because {error}"
        self.remove()
        return note

    def lacks_space(self, error: Exception) -> bool:
        """Return whether a full disk explains an error in reading or saving its files."""
        if isinstance(error, NoPatch):
            return False
        places = [it for it in (self.path, self._repository.shared) if it.is_dir()]
        return any(os.strerror(each) in str(error) for each in (errno.ENOSPC, errno.EDQUOT)) or any(
            shutil.disk_usage(each).free < FULL_BYTES for each in places
        )

    def remove(self) -> None:
        """Delete it with all its changes, because they have been delivered."""
        with self._record:
            self._record.truncate(0)  # After a crash, half of its files must not count as work.
            if self.room is not None:
                self.room.close()
            delete(self.path)
            delete(room_of(self.path))
            with self._checkouts.turn():
                self._unregister()
                Path(self._record.name).unlink(missing_ok=True)

    def release(self) -> None:
        """Stop holding it, and leave its files as they are."""
        self._record.close()

    @property
    @abc.abstractmethod
    def _index(self) -> Path: ...

    @abc.abstractmethod
    def _places(self) -> dict[str, str]:
        """Return the variables that tell git which settings, refs and objects to use."""

    @abc.abstractmethod
    def _head(self, view: View) -> str: ...

    @abc.abstractmethod
    def _merging(self) -> list[str]:
        """Return the commits whose merge has been begun, and not committed."""

    @abc.abstractmethod
    def _begin_merge(self, commits: Sequence[str]) -> None:
        """Make its files count as the merge of some commits, if there are any."""

    @abc.abstractmethod
    def _upstream(self, view: View) -> list[str]:
        """Return the commits that others have published, with all their ancestors."""

    @abc.abstractmethod
    def _side_work(self, view: View, head: str) -> dict[str, str]:
        """Return the commits, by what they are, that would vanish with the checkout."""

    @abc.abstractmethod
    def _keep(self, view: View, commit: str) -> None:
        """Make sure that the user's repository has all objects of a commit."""

    @abc.abstractmethod
    def _unregister(self) -> None:
        """Remove what the user's repository knows of the checkout."""

    @contextlib.contextmanager
    def _unready(self) -> Iterator[None]:
        """Let its files count as nobody's work, unless the block succeeds."""
        self._record.truncate(0)
        try:
            yield
        except BaseException:
            self.notes = {}
            raise
        self.note()

    def _view(self, check: Check) -> View:
        # The user's settings describe the file system of the user's checkout, or just a taste.
        record = Path(self._record.name)
        is_executable = bool(os.fstat(self.fileno()).st_mode & stat.S_IXUSR)
        probed = {
            "core.fileMode": str(not is_executable),
            "core.ignoreCase": str(record.with_suffix(RECORD.upper()).exists()),
        }
        return View(
            self.path, self._places(), OWN_SETTINGS | probed | self.notes.get("settings", {}), check
        )

    def _work(self, view: View) -> _Work:
        head = self._head(view)
        base, warnings = self._base_after_pulls(view, head)
        ignored = self._ignored(view)
        snapshot = take_snapshot(view, self._index, self.base, ignored.work)
        tree = view.edited(snapshot.tree, self._moved(view, snapshot))
        changed = view.differences(base, tree)
        prepared = {path: Entry(*entry) for path, entry in self.notes.get("prepared", {}).items()}
        copied = tuple(f"{path}/" for path in self.notes.get("copied", ()))
        undone, left_out, mixed, clones = {}, self._strays(snapshot), [], []
        for path, (old, new) in changed.items():
            if new == prepared.get(path):
                undone[path] = old
            elif f"{path}/".startswith(copied) and (old.mode == ABSENT or path in prepared):
                undone[path], left_out[path] = old, new  # It may well hold secrets.
            elif new.mode == REPOSITORY and (module := self._submodules(view, tree).get(path)):
                self._check_published(view, path, module, new.id)
            elif new.mode == REPOSITORY:
                inner = repository_at(self.path / path)
                if old.mode != ABSENT or not (inner and inner.is_a_copy()):
                    raise _nested(path)
                undone[path] = old
                clones.append(path)
            elif path in prepared:
                mixed.append(path)
        stamps = self.notes.get("stamps", {})
        present = self._stamps(stamps)
        edited = [it for it in stamps if present.get(it) != stamps[it] and it not in changed]
        named = {
            "leaves out its edit of {}, which was copied and which git ignores": edited,
            "includes what the setup has written to {}": mixed,
            "includes {}, which git ignores, because that looks like source": ignored.work,
            "leaves out {}, which git ignores and the change does not use": ignored.doubtful,
            "leaves out {}, which is only a clone of another repository": clones,
            "leaves out {}, which belongs to another user and cannot be read": snapshot.unread,
        }
        warnings += [
            f"the change {it.format(listed(paths))}" for it, paths in named.items() if paths
        ]
        left_out = {path: entry for path, entry in left_out.items() if entry.mode != ABSENT}
        return _Work(base, head, view.edited(tree, undone), left_out, warnings)

    def _stamps(self, paths: Iterable[str]) -> dict[str, list[int]]:
        """Return the size and the time of those of some paths that are ordinary files."""
        found = {it: (self.path / it).lstat() for it in paths if os.path.isfile(self.path / it)}
        return {path: [it.st_size, it.st_mtime_ns] for path, it in found.items()}

    def _ignored(self, view: View) -> Ignored:
        """Judge the files that git ignores, apart from those of the preparation."""
        prepared = {it.rstrip("/") for it in self.notes.get("ignored", ())}
        with view.with_tracked(self._index, self.base) as own:
            new = new_files(own)[0]
            entries = [
                it
                for it in ignored_entries(own.run)
                if prepared.isdisjoint(map(str, (Path(it), *Path(it).parents)))
            ]
            return (
                judge(self.path, own.run, self.base, entries, new) if entries else Ignored([], [])
            )

    def _moved(self, view: View, snapshot: Snapshot) -> dict[str, Entry]:
        """Return the submodules in which another commit was checked out, but not staged."""
        earlier = {path: head for path, (head, *_) in self.notes.get("inner", {}).items()}
        return {
            path: Entry(REPOSITORY, head)
            for path, (head, *_) in snapshot.inner.items()
            if head not in ("", earlier.get(path))
            and head not in self._commits_at(view, snapshot, path)
        }

    def _submodules(self, view: View, tree: str) -> dict[str, Submodule]:
        try:
            text = view.run("cat-file", "blob", f"{tree}:.gitmodules")
        except GitFailed:
            return {}
        return submodules_in(self._repository, text)

    def _check_published(self, view: View, path: str, module: Submodule, commit: str) -> None:
        """Raise `NoPatch` unless another clone could fetch a submodule's commit."""
        if (module, commit) not in self._published:
            answer = remote_has(self._repository, module, commit, view.check)
            self._published[module, commit] = answer
        if (answer := self._published[module, commit]) is None:
            inner = repository_at(self.path / path)
            if inner and inner.has_fetched(commit):
                return
        if not answer:
            raise NoPatch(
                f"the submodule {shown(path)} is at the commit {commit[:12]}, which its remote "
                f"{'is not known to have' if answer is None else 'does not have'}, so nobody else "
                "could check it out: push that commit there first"
            )

    def _strays(self, snapshot: Snapshot) -> dict[str, Entry]:
        """Return the new files in the folders of submodules.

        Raises:
            NoPatch: A submodule has other changes.
        """
        strays: dict[str, Entry] = {}
        for path, (_, files, is_edited) in snapshot.inner.items():
            _, earlier, _ = self.notes.get("inner", {}).get(path, ("", {}, False))
            new = {name: it for name, it in files.items() if it != Entry(*earlier.get(name, "  "))}
            if new and is_edited:
                raise _nested(path)
            strays |= {f"{path}/{name}": entry for name, entry in new.items()}
        return strays

    def _commits_at(self, view: View, snapshot: Snapshot, path: str) -> list[str]:
        rows = [
            line(view.run("--literal-pathspecs", "ls-tree", tree, "--", path)).split()
            for tree in (self.base, snapshot.tree)
        ]
        return [row[2] for row in rows if row]

    def _base_after_pulls(self, view: View, head: str) -> tuple[str, list[str]]:
        if head == self.base:
            return head, []

        def commits(*others: str) -> list[str]:
            asked = "".join(f"{each}\n" for each in (head, *[f"^{it}" for it in others]))
            words = ("rev-list", "--ignore-missing", "--boundary", "--stdin")
            return line(view.run(*words, stdin=asked.encode())).split()

        every, own = commits(self.base), commits(self.base, *self._upstream(view))
        pulled = sum(it[0] != "-" for it in every) - sum(it[0] != "-" for it in own)
        if not pulled:
            return self.base, []
        what = f"{pulled:,} {'commit' if pulled == 1 else 'commits'} of a remote"
        borders = [it[1:] for it in own if it[0] == "-"] or [head]
        newest = line(view.run("merge-base", "--independent", self.base, *borders)).split()
        if len(newest) == 1:
            text = f"the command has pulled {what}, so the change's base is {newest[0][:12]}"
            return newest[0], [f"{text} instead of {self.base[:12]}"]
        return self.base, [f"the change includes {what}, which the command has pulled or merged"]

    def _borders(self, view: View, heads: Sequence[str], known: Sequence[str]) -> list[str]:
        """Return where the history of some commits meets that of a remote or of the repository."""
        others = [f"^{it}" for it in (*known, *self._upstream(view))]
        unshared = (f"--exclude={it}" for it in (f"{UNSAVED}*", f"{PINNED}*", "refs/stash"))
        words = ("rev-list", "--ignore-missing", "--boundary", "--stdin", "--not", *unshared)
        asked = "".join(f"{each}\n" for each in (*heads, *others)).encode()
        rows = line(view.run(*words, "--glob=refs/*", stdin=asked)).split()
        shared = [it for it in heads if it not in rows and ID.fullmatch(it)]
        borders = [*shared, *(it[1:] for it in rows if it[0] == "-")]
        with contextlib.suppress(GitFailed):  # The command may have named a commit that is gone.
            return line(view.run("merge-base", "--independent", *borders)).split()
        return []

    def _left_behind(self, folder: Path) -> dict[str, str]:
        """Return the commits without a branch that HEAD has left, given git's own folder."""
        moves = (
            re.match(r"checkout: moving from ([0-9a-f]{40,}) ", why)
            for _, why in read_log(folder, "HEAD")
        )
        return {
            f"the command's commit {it[1][:12]}": it[1] for it in moves if it and it[1] != self.base
        }

    def _unreached(self, view: View, tips: Mapping[str, str], known: list[str]) -> dict[str, str]:
        """Return the tips that are no ancestors of known commits, or of the tips after them."""
        found: dict[str, str] = {}
        for what, id in reversed([*tips.items()]):
            if id not in (others := [*known, self.base, *found.values()]):
                asked = "".join([f"{id}\n", *[f"^{it}\n" for it in others]]).encode()
                if view.run("rev-list", "-1", "--ignore-missing", "--stdin", stdin=asked):
                    found[what] = id
        return found

    def _save(self) -> str:
        view = self._view(unchecked)
        work = self._work(view)
        notes = self._save_the_rest(view, work)
        trees = view.run("rev-parse", f"{work.base}^{{tree}}")
        if work.head != work.base or work.tree != line(trees):
            message = f"Unsaved changes of {self.name}\n\nbase-commit: {work.base}"
            message += f"\nwork: {self.notes['work']}" if "work" in self.notes else ""
            if dropped := self.notes.get("dropped"):
                message += f"\ndropped: {json.dumps(dropped)}"
            merging = self._unreached(view, {it: it for it in self._merging()}, [work.head])
            commit = self._commit(view, work.tree, message, work.head, *merging)
            ref = self._save_as(view, "", commit)
            self.forget_continued()
            notes.insert(
                0, f"the unsaved changes are in the repository: `git diff {work.base[:12]} {ref}`"
            )
        return "; ".join(notes)

    def _save_the_rest(self, view: View, work: _Work) -> list[str]:
        """Save the work that is not in the checkout's tree, and return where it is."""
        notes = []
        if work.left_out:
            message = f"Files that the change of {self.name} leaves out"
            commit = self._commit(view, view.edited(None, work.left_out), message)
            notes.append(
                f"the change lacks {listed([*work.left_out])}, because a patch holds no files that "
                "are in a submodule's folder, or copied. They are in the host's "
                f"repository: `git show {self._save_as(view, '.left-out', commit)}`"
            )
        for number, (what, commit) in enumerate(self._side_work(view, work.head).items(), 1):
            ref = self._save_as(view, f".aside-{number}", commit)
            notes.append(f"the change lacks {shown(what)}, which is {ref} in the host's repository")
        return notes

    def _commit(self, view: View, tree: str, message: str, *parents: str) -> str:
        words = ("commit-tree", "--no-gpg-sign", *[f"-p{it}" for it in parents], "-m", message)
        return line(view.with_env(**_AUTHOR).run(*words, tree))

    def _save_as(self, view: View, ending: str, commit: str) -> str:
        self._keep(view, commit)
        view.run("update-ref", ref := f"{UNSAVED}{self.name}{ending}", commit)
        return ref


def _nested(path: str) -> NoPatch:
    return NoPatch(
        f"{shown(path)} is a repository of its own, whose changes neither a patch nor a commit "
        "can hold"
    )
