"""Gives each piece of work its own git worktree, and turns its changes into a patch.

Worktrees live outside the repository, so its checkout, index and branches never change. Nothing
here needs a handler, and a worktree may outlive the process that has made it.

Each worktree has a record beside it, which names its base commit. Whoever uses the worktree holds a
lock on that record, which the kernel releases however a process ends. `Worktrees.sweep` removes
those that nobody holds. So worktrees that are used without a running process need a `purpose` of
their own, which is not swept.

Changes that have not been delivered are never deleted. Before their worktree is removed, they are
committed under `UNSAVED`. If a commit cannot hold them, the worktree stays. Files that git ignores
do not count as changes.
"""

import contextlib
import fcntl
import json
import os
import re
import shutil
import stat
from collections.abc import Callable, Iterator, Mapping
from hashlib import blake2b
from io import FileIO
from pathlib import Path
from time import sleep
from typing import NamedTuple

from mesh.commands import streams
from mesh.commands.guarded import Order, located
from mesh.definitions.quantities import size_text
from mesh.local.blob_requests import BLOB_LIMIT
from mesh.local.errors import MeshError
from mesh.local.syncing import sync_file

UNSAVED = "refs/mesh/unsaved/"
REMOTE = "origin"
RECORD, KEPT = ".json", ".kept"
"""The endings of a worktree's record, and of the record of one that is left to a person."""
QUOTED_LIMIT = 1000
_BASE = re.compile(r"\w[\w./@^~-]{0,255}")
"""What cannot be taken for an option or a refspec."""
_LOCATING = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR", "GIT_PREFIX")
_AUTHOR = {
    f"GIT_{role}_{part}": value
    for role in ("AUTHOR", "COMMITTER")
    for part, value in (("NAME", "stigmesh"), ("EMAIL", "stigmesh@localhost"))
}
_NESTED_REPOSITORY = b"160000"

Check = Callable[[], None]
"""Is called regularly while git runs, and stops it by raising an error."""


class GitFailed(MeshError):
    """Git could not do something."""


class UnknownBase(GitFailed):
    """A base commit is neither in the repository nor in its remote."""


class NoPatch(GitFailed):
    """A patch cannot hold the changes of a worktree."""


class Patch(NamedTuple):
    """The changes of a worktree.

    Attributes:
        base: The id of the commit that they apply to.
        files: The paths that were added, changed or deleted.
        text: What `git apply` takes. Its first line names the base. It is empty without changes.
    """

    base: str
    files: list[str]
    text: bytes


def _unchecked() -> None:
    pass


def without_repository(env: Mapping[str, str]) -> dict[str, str]:
    """Return an environment without the variables that would point git at another checkout."""
    return {name: value for name, value in env.items() if name not in _LOCATING}


def state_folder() -> Path:
    """Return the folder that has this user's worktrees, by repository and purpose."""
    state = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state")
    return state.resolve() / "stigmesh/worktrees"


def _git(folder: Path, *words: str, check: Check = _unchecked, **variables: str) -> bytes:
    printed, complaint = bytearray(), streams.Tail()

    def collect(piece: bytes) -> None:
        printed.extend(piece)
        if len(printed) > BLOB_LIMIT - 1024:  # A patch also needs room for its first line.
            raise NoPatch(f"the changes are over a patch's limit of {size_text(BLOB_LIMIT)}")

    env = without_repository(os.environ) | {"GIT_TERMINAL_PROMPT": "0"} | variables
    # The guard would kill the daemons that these settings start.
    settings = ("-c", "core.fsmonitor=false", "-c", "gc.auto=0", "-c", "maintenance.auto=false")
    order = Order(["git", *settings, *words], env, folder)
    ending = streams.run(order, b"", collect, complaint.take, lambda guard: check())
    if ending.status:
        why = ending.error or complaint.text[-QUOTED_LIMIT:]
        raise GitFailed(f"git {words[0]} failed in {folder}: {why}")
    return bytes(printed)


def _line(printed: bytes) -> str:
    return os.fsdecode(printed).removesuffix("\n")


class Worktrees:
    """The worktrees that this user has made of one repository, for one purpose.

    Attributes:
        folder: Where they are, below ``$XDG_STATE_HOME/stigmesh/worktrees``.

    Raises:
        ValueError: Git is missing, or `inside` is not in a repository.
    """

    def __init__(self, inside: Path, purpose: str) -> None:
        located(["git"], inside, os.environ)
        try:
            found = _git(inside, "rev-parse", "--git-common-dir", "--show-prefix")
        except GitFailed as error:
            raise ValueError(
                f"a worktree needs a git repository, and {inside} is not in one ({error}): run "
                "`git init` there, or name another folder"
            ) from None
        shared, _, self._subfolder = _line(found).partition("\n")
        self._inside, self._shared = inside, (inside / shared).resolve()
        digest = blake2b(bytes(self._shared), digest_size=6).hexdigest()
        title = (self._shared.parent if self._shared.name == ".git" else self._shared).name
        self.folder = state_folder() / f"{title}-{digest}" / purpose

    def add(self, title: str, base: str = "HEAD", check: Check = _unchecked) -> "Worktree":
        """Make and hold a worktree at a commit, which is fetched if the repository lacks it.

        Its name is `title` with a random ending.

        Raises:
            UnknownBase: There is no such commit.
            GitFailed: The remote cannot be reached, or the worktree cannot be made.
        """
        name = f"{re.sub(r'[^A-Za-z0-9_-]', '-', title)[:100]}-{os.urandom(3).hex()}"
        commit = self._commit(base, name, check)
        with contextlib.ExitStack() as on_failure:
            with self._turn(check):
                record = FileIO(self.folder / f"{name}{RECORD}", "x+")
                fcntl.flock(record, fcntl.LOCK_EX)
                worktree = Worktree(self, name, record)
                on_failure.callback(worktree.release)
                words = ("add", "--quiet", "--detach", "--no-checkout", str(worktree.path), commit)
                _git(self._inside, "worktree", *words, check=check)
            _git(worktree.path, "reset", "--quiet", "--hard", check=check)
            worktree.begin(commit)
            on_failure.pop_all()
        return worktree

    def hold(self, name: str) -> "Worktree | None":
        """Hold an existing worktree. Return None if it is gone, or somebody else holds it."""
        with self._turn(), contextlib.ExitStack() as on_failure:
            try:
                record = on_failure.enter_context(FileIO(self.folder / f"{name}{RECORD}", "r+"))
                fcntl.flock(record, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except (FileNotFoundError, BlockingIOError):
                return None
            on_failure.pop_all()
        return Worktree(self, name, record)

    def names(self) -> list[str]:
        """Return the names of the worktrees, apart from those that are left to a person."""
        return sorted(record.stem for record in self.folder.glob(f"*{RECORD}"))

    def sweep(self) -> list[str]:
        """Discard the worktrees that nobody holds, and return where their changes are."""
        notes = [worktree.discard() for worktree in map(self.hold, self.names()) if worktree]
        return [note for note in notes if note]

    def _commit(self, base: str, name: str, check: Check) -> str:
        if not _BASE.fullmatch(base):
            raise UnknownBase(f"{base[:80]!r} is not the name of a commit, a branch or a tag")
        if commit := self._resolved(base):
            return commit
        unknown = f"the repository at {self._inside} has no commit {base}"
        if REMOTE not in _line(_git(self._inside, "remote")).split():
            raise UnknownBase(f"{unknown}, and no remote {REMOTE} to fetch it from")
        fetch = ("fetch", "--quiet", "--no-tags", "--no-write-fetch-head", REMOTE)
        fetched = f"refs/mesh/fetched/{name}"
        try:
            _git(self._inside, *fetch, f"{base}:{fetched}", check=check)
        except GitFailed:  # A remote does not know an abbreviated id, or a name like origin/main.
            _git(self._inside, *fetch, check=check)
            commit = self._resolved(base)
        else:
            commit = self._resolved(fetched)
            _git(self._inside, "update-ref", "-d", fetched)
        if not commit:
            raise UnknownBase(f"{unknown}, and nor has its remote {REMOTE}: push it there")
        return commit

    def _resolved(self, name: str) -> str:
        try:
            return _line(_git(self._inside, "rev-parse", "--verify", "-q", f"{name}^{{commit}}"))
        except GitFailed:
            return ""

    @contextlib.contextmanager
    def _turn(self, check: Check = _unchecked) -> Iterator[None]:
        """Wait for others, because git fails if it meets a half-made or half-removed worktree."""
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        with FileIO(self.folder.parent / "turn.lock", "a") as turn:
            while True:
                with contextlib.suppress(BlockingIOError):
                    fcntl.flock(turn, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                check()
                sleep(0.01)
            yield


class Worktree:
    """A worktree that this process holds, until it calls `remove`, `discard` or `release`.

    Attributes:
        name: Its name, which `Worktrees.hold` takes.
        path: Its top folder.
        base: The id of the commit at which it began, or "" if it was never ready for use.
    """

    def __init__(self, worktrees: Worktrees, name: str, record: FileIO) -> None:
        self._worktrees, self._record = worktrees, record
        self.name, self.path = name, worktrees.folder / name
        self._own = worktrees._shared / "worktrees" / name  # noqa: SLF001
        """Git's own folder for it. The file that names this folder may have been deleted."""
        self.base = ""
        with contextlib.suppress(ValueError):
            self.base = json.loads(record.read())["base"]

    @property
    def cwd(self) -> Path:
        """The folder in it that corresponds to the one in which the repository was found."""
        folder = self.path / self._worktrees._subfolder  # noqa: SLF001
        return folder if folder.is_dir() else self.path

    def fileno(self) -> int:
        """Return the descriptor of its lock. A process that gets a copy holds the worktree too."""
        return self._record.fileno()

    def begin(self, base: str) -> None:
        """Record that it is ready. From now on, its files may be somebody's work."""
        self.base = base
        self._record.write(json.dumps({"base": base}).encode())
        sync_file(self._record.fileno())

    def patch(self, check: Check = _unchecked) -> Patch:
        """Return all changes since the base, whether they are committed, staged or neither.

        Raises:
            NoPatch: They are too large, or partly in a repository inside the worktree.
            GitFailed: They cannot be read.
        """
        tree = self._snapshot(check)
        diff = ("diff-tree", "-r", "--no-renames", self.base, tree)
        names = self._git(*diff, "--name-only", "-z", check=check).split(b"\0")[:-1]
        files = [name.decode(errors="replace") for name in names]
        if not files:
            return Patch(self.base, [], b"")
        text = self._git(*diff, "--patch", "--binary", "--full-index", check=check)
        return Patch(self.base, files, f"base-commit: {self.base}\n\n".encode() + text)

    def discard(self) -> str:
        """Save its changes in the repository, and remove it. Return where they are, if anywhere."""
        try:
            note = self._save() if self.base and self.path.is_dir() else ""
        except (GitFailed, OSError) as error:
            with self._record, self._worktrees._turn():  # noqa: SLF001
                record = Path(self._record.name)
                record.rename(record.with_suffix(KEPT))
            return f"the worktree {self.path} is kept until you delete it, because {error}"
        self.remove()
        return note

    def remove(self) -> None:
        """Delete it with all its changes, because they have been delivered."""
        with self._record:
            self._record.truncate(0)  # After a crash, half of its files must not count as work.
            _delete(self.path)
            with self._worktrees._turn():  # noqa: SLF001
                _delete(self._own)
                Path(self._record.name).unlink(missing_ok=True)

    def release(self) -> None:
        """Stop holding it, and leave its files as they are."""
        self._record.close()

    def _save(self) -> str:
        tree, ref = self._snapshot(_unchecked), UNSAVED + self.name
        head = _line(self._git("rev-parse", "HEAD"))
        if head == self.base and tree == _line(self._git("rev-parse", f"{head}^{{tree}}")):
            return ""
        message = f"Unsaved changes of {self.name}\n\nbase-commit: {self.base}"
        words = ("commit-tree", "--no-gpg-sign", "-p", head, "-m", message, tree)
        self._git("update-ref", ref, _line(self._git(*words, check=_unchecked, **_AUTHOR)))
        return f"the unsaved changes are in the repository: `git diff {self.base[:12]} {ref}`"

    def _snapshot(self, check: Check) -> str:
        """Store its files as a tree. This uses a copy of the index, which may still be locked."""
        index = self._own / f"index-{os.urandom(4).hex()}"
        with contextlib.suppress(FileNotFoundError):
            shutil.copy2(self._own / "index", index)
        self._git("add", "--all", check=check, GIT_INDEX_FILE=str(index))
        tree = _line(self._git("write-tree", check=check, GIT_INDEX_FILE=str(index)))
        # A submodule counts as changed if it has another commit, or changes of its own.
        words = ("diff-index", "-z", "--ignore-submodules=none", self.base)
        rows = self._git(*words, check=check, GIT_INDEX_FILE=str(index)).split(b"\0")
        for modes, path in zip(rows[::2], rows[1::2], strict=False):
            if modes.split()[1] == _NESTED_REPOSITORY:
                raise NoPatch(
                    f"{path.decode(errors='replace')} is a repository of its own, whose changes "
                    "neither a patch nor a commit can hold"
                )
        return tree

    def _git(self, *words: str, check: Check = _unchecked, **variables: str) -> bytes:
        places = {"GIT_DIR": str(self._own), "GIT_WORK_TREE": str(self.path)}
        return _git(self.path, *words, check=check, **places, **variables)


def _delete(top: Path) -> None:
    """Delete a folder, including the read-only ones that some build tools leave in it."""
    shutil.rmtree(top, ignore_errors=True)
    for folder, inner, _ in os.walk(top):
        for path in (folder, *[os.path.join(folder, name) for name in inner]):
            if not os.path.islink(path):
                with contextlib.suppress(OSError):
                    os.chmod(path, stat.S_IRWXU)
    shutil.rmtree(top, ignore_errors=True)
