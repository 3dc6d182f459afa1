"""Reads a repository inside a checkout, and finds out whether others can get a submodule's commit.

A command may have written that repository's settings. So git runs with them only to read refs and
commits, which starts no program. Only a remote that the user's own checkout names is contacted.
"""

import contextlib
import re
import tempfile
from pathlib import Path
from typing import NamedTuple

from mesh.external_programs.clone_folders import read_log
from mesh.external_programs.git import Check, GitFailed, fields, git, line
from mesh.external_programs.guard import now
from mesh.external_programs.repositories import REMOTE, Repository

ASKING_S = 120.0
"""How long a submodule's remote may take to answer."""
_MOVES = re.compile(r"|(clone|checkout|reset|branch|initial pull)\b.*|.*: fast-forward.*", re.I)
"""The reasons in a reflog for which HEAD has gone to a commit that existed before."""


class InnerRepository(NamedTuple):
    """A repository that has a commit checked out, with git's folder for it."""

    folder: Path
    index_file: Path
    objects: Path
    head: str

    def own_commits(self, *, is_aside: bool = False) -> list[list[str]]:
        """Return the commits that were made in it and not pushed, each with its parents.

        Those that are `is_aside` are not in the history of its HEAD either.
        """
        made = {id for id, why in read_log(self.folder, "HEAD") if not _MOVES.fullmatch(why)}
        if not (made := made | {id for id, _ in read_log(self.folder, "refs/stash")}):
            return []
        words = ("rev-list", "--reverse", "--parents", "--ignore-missing", "--stdin", "--not")
        rows = self._read(
            *words, "--remotes", *[self.head] * is_aside, stdin="\n".join(sorted(made))
        )
        return [it for it in map(str.split, rows.splitlines()) if it[0] in made]

    def is_a_copy(self) -> bool:
        """Return whether it was checked out from elsewhere, and has no commit of its own."""
        return bool(read_log(self.folder, "HEAD")) and not self.own_commits()

    def has_fetched(self, commit: str) -> bool:
        """Return whether its remote's branches had a commit when it last heard of them."""
        with contextlib.suppress(GitFailed):
            return not self._read("rev-list", "-1", commit, "--not", f"--remotes={REMOTE}")
        return False

    def _read(self, *words: str, stdin: str = "") -> str:
        return _read(self.folder, self.folder, *words, stdin=stdin)


def repository_at(top: Path) -> InnerRepository | None:
    """Return the repository in a folder, or None if it has no commit or there is none."""
    words = ("rev-parse", "--absolute-git-dir", "--git-path", "index", "--git-path", "objects")
    try:
        folder, index, objects, head = _read(top, top / ".git", *words, "HEAD").split("\n")
    except GitFailed:
        return None
    return InnerRepository(Path(folder), top / index, top / objects, head)


def _read(cwd: Path, folder: Path, *words: str, stdin: str = "") -> str:
    env = {"GIT_DIR": str(folder), "GIT_ALLOW_PROTOCOL": "none"}
    return line(git(cwd, *words, env=env, stdin=stdin.encode()))


class Submodule(NamedTuple):
    """What ``.gitmodules`` says of a submodule."""

    name: str
    url: str


def submodules_in(repository: Repository, text: bytes) -> dict[str, Submodule]:
    """Return the submodules in the text of a ``.gitmodules``, by their paths."""
    try:
        rows = fields(git(repository.inside, "config", "--file=-", "--list", "-z", stdin=text))
    except GitFailed:
        return {}
    said = {name: value for name, _, value in (row.partition("\n") for row in rows)}
    names = [it[1] for name in said if (it := re.fullmatch(r"submodule\.(.+)\.path", name))]
    return {
        said[f"submodule.{it}.path"]: Submodule(it, said.get(f"submodule.{it}.url", ""))
        for it in names
    }


def remote_has(repository: Repository, module: Submodule, commit: str, check: Check) -> bool | None:
    """Return whether a submodule's remote has a commit, or None if it cannot be asked."""
    if not (url := _users_url(repository, module)):
        return None
    give_up_at = now() + ASKING_S

    def check_time() -> None:
        check()
        if now() > give_up_at:
            raise TimeoutError

    with tempfile.TemporaryDirectory(prefix="mesh-submodule-") as folder:
        kind, env = "sha1" if len(commit) == 40 else "sha256", {"GIT_DIR": folder}
        git(Path(folder), "init", "--quiet", "--bare", "--template=", f"--object-format={kind}")
        words = ("fetch", "--quiet", "--no-tags", "--no-recurse-submodules", "--filter=tree:0")
        # Some servers give out only what is asked for by the name of a ref.
        refs = [f"refs/{it}/*:refs/{it}/*" for it in ("heads", "tags")]
        try:
            try:
                git(
                    repository.top,
                    *words,
                    "--depth=1",
                    "--",
                    url,
                    commit,
                    env=env,
                    check=check_time,
                )
            except GitFailed:
                git(repository.top, *words, "--", url, *refs, env=env, check=check_time)
                return commit.encode() in git(repository.top, "rev-list", "--all", env=env)
        except (GitFailed, TimeoutError):
            return None
    return True


def _users_url(repository: Repository, module: Submodule) -> str:
    """Return where the user's git would fetch a submodule, or "" if the user has no such one."""
    text = b""
    with contextlib.suppress(GitFailed):
        text = git(repository.inside, "cat-file", "blob", "HEAD:.gitmodules")
    if module not in submodules_in(repository, text).values():
        return ""
    settings = {name: value for _, name, value in repository.settings()}
    url = settings.get(f"submodule.{module.name}.url", module.url)
    if not url.startswith(("./", "../")):
        return url
    around = settings.get(f"remote.{REMOTE}.url", str(repository.top)).rstrip("/") + "/"
    while url.startswith(("./", "../")):
        step, _, url = url.partition("/")
        around = re.sub(r"[^/:]+/$", "", around) if step == ".." else around
    return around + url
