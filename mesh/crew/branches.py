"""The branch on which items land, and its base, in the user's repository or at a remote.

Invariants:
    crew-compare-and-swap: a branch moves only from the tip on which a commit was tested, and only
        to that commit, which is the tip's descendant.
"""

import contextlib
import os
import threading
import time
from collections.abc import Collection, Sequence

from mesh.crew.commits import Landings
from mesh.crew.errors import CrewError, Unreachable
from mesh.crew.records import BASE, Item, clipped, digest
from mesh.crew.repository import Repository
from mesh.crew.settings import Settings
from mesh.external_programs.changes import listed
from mesh.external_programs.git import Check, GitFailed, git

HEADS = "refs/heads/"
REMOTE_S = 300.0
"""How long one fetch or push may take."""
BASE_S = 60.0
"""The same for a fetch of the base, without which a run goes on."""
_STATES = ("rebase-merge/head-name", "rebase-apply/head-name", "BISECT_START")
"""The files in which git notes the branch to which a worktree will return."""
_TRUNKS = ("main", "master")


class Unlandable(CrewError):
    """Nothing can land: the branch is gone, or its remote has refused a push that it could take."""


def open_branch(repository: Repository, settings: Settings) -> "Branch":
    """Return the branch that the settings name. It need not exist yet."""
    if remote := _remote_in(repository, settings.branch):
        return RemoteBranch(repository, settings, remote)
    return Branch(repository, settings, settings.branch, HEADS)


def open_base(repository: Repository, crews_remote: str, name: str) -> "Base | None":
    """Return the base with a name, or None for "". It is a remote's if the crew's branch is."""
    if not name:
        return None
    remote = _remote_in(repository, name)
    branch = name.removeprefix(f"{remote}/") if remote else name
    remote = remote or crews_remote
    return Base(repository, remote, branch, branch if remote == crews_remote else name)


def usual_base(repository: Repository, branch: "Branch") -> str:
    """Return the name of the base for a new branch: HEAD's branch or its upstream, or else ""."""
    head = _head(repository)
    return head and _base_for(repository, branch, head)


def adopted_base(repository: Repository, branch: "Branch") -> str:
    """Return the name of the base for a branch that somebody else has created, or else "".

    That base has all of the branch's commits. A feature branch has all those of `main` too, so
    HEAD's branch counts only for a branch that is named as a crew's. Any other follows the
    repository's default branch.
    """
    default = _default_branch(repository, branch.remote or "origin")
    if branch.name in (default, *_TRUNKS):
        return ""
    heads = [_head(repository) if branch.name.split("/")[0] == "crew" else ""]
    for head in dict.fromkeys(filter(None, [*heads, default and HEADS + default])):
        base = open_base(repository, branch.remote, _base_for(repository, branch, head))
        # The local branch may have commits that are yet to be pushed.
        tips = [*filter(None, [base.tip, repository.resolve(head)])] if base else []
        if base is not None and repository.contains(tips, [branch.tip]):
            return base.rule
    return ""


def _head(repository: Repository) -> str:
    """Return the ref of the branch that is checked out, or ""."""
    try:
        return repository.git("symbolic-ref", "-q", "HEAD")
    except GitFailed:
        return ""


def _default_branch(repository: Repository, remote: str) -> str:
    """Return the branch that a remote has named as its default, or one with a usual name, or ""."""
    refs = f"refs/remotes/{remote}/"
    with contextlib.suppress(GitFailed):
        return repository.git("symbolic-ref", "-q", f"{refs}HEAD").removeprefix(refs)
    names = filter(None, (*_TRUNKS, repository.setting("init.defaultBranch")))
    return next((it for it in names if any(map(repository.resolve, (HEADS + it, refs + it)))), "")


def _base_for(repository: Repository, branch: "Branch", head: str) -> str:
    """Return the name of the base that a local branch's ref stands for, or "" if there is none."""
    told = "--format=%(upstream:remotename)%00%(upstream:remoteref)"
    remote, _, upstream = repository.git("for-each-ref", told, head).partition("\0")
    is_tracking = remote in repository.git("remote").split() and upstream.startswith(HEADS)
    name = f"{remote}/{upstream.removeprefix(HEADS)}" if is_tracking else head.removeprefix(HEADS)
    base = open_base(repository, branch.remote, name)
    if base is None or (base.remote, base.branch) == (branch.remote, branch.name):
        return ""
    try:
        base.refresh()
    except Unreachable:
        return base.rule
    return base.rule if base.tip else ""


def _remote_in(repository: Repository, name: str) -> str:
    """Return the remote with which a branch's name begins, or ""."""
    try:
        repository.git("check-ref-format", HEADS + name)
    except GitFailed:
        raise CrewError(f"git does not allow {name!r} as the name of a branch") from None
    remotes = sorted(repository.git("remote").split(), key=len, reverse=True)
    return next((it for it in remotes if name.startswith(f"{it}/")), "")


class Branch:
    """A branch of the user's repository, and with `separate` the items' branches beside it.

    Attributes:
        remote: The name of the remote that has it, or "", and `url` its address.
        landings: What had landed when `refresh` was last called.
        base: The branch that it follows, once that is known.
    """

    remote = url = ""

    def __init__(self, repository: Repository, settings: Settings, name: str, refs: str) -> None:
        self._repository, self._settings = repository, settings
        self._name, self._refs = name, refs
        self._tips: dict[str, str] = {}
        self._turn = threading.RLock()
        self.landings = Landings(repository, settings.backlog)
        self.base: Base | None = None

    def of(self, item: str) -> str:
        """Return the name of the branch on which an item lands, without its remote."""
        return f"{self._name}-{item}" if self._settings.separate and item != BASE else self._name

    @property
    def tip(self) -> str:
        """The commit of the branch itself, or "" if there is no such branch."""
        return self._tips.get(self._name, "")

    @property
    def name(self) -> str:
        """The name of the branch itself, without its remote."""
        return self._name

    @property
    def ref(self) -> str:
        """The ref that has the branch's tip in this repository."""
        return self._refs + self._name

    @property
    def origin(self) -> str:
        """What all hosts of a remote's branch know it by, or "" for a local or a new branch."""
        return self._repository.root(self.tip) if self.remote and self.tip else ""

    def refresh(self, *, is_urgent: bool = True) -> None:
        """Read the tips, and what has landed. Unless that is urgent, a remote is not asked.

        Raises:
            Unreachable: The remote does not answer.
        """
        with self._turn:
            patterns = [self._refs + name for name in self._patterns()]
            rows = self._repository.git(
                "for-each-ref", "--format=%(refname) %(objectname)", *patterns
            )
            found = dict(row.removeprefix(self._refs).split(" ") for row in rows.split("\n") if row)
            # A pattern also matches the branches below it.
            tips = {name: it for name, it in found.items() if "/" not in name[len(self._name) :]}
            # The branch of a pull request is often deleted once the base has its commits.
            base = self.base if self._settings.separate else None
            if base is not None and self._tips.keys() - tips.keys():
                with contextlib.suppress(Unreachable):
                    base.refresh()
            self._tips = tips
            self.landings.read([*tips.values(), *([base.tip] if base and base.tip else [])])

    def create(self, start: str = "HEAD") -> bool:
        """Start the branch at a commit if it is new, and return whether it was.

        Raises:
            CrewError: That is not possible.
        """
        self.refresh()
        if self.tip:
            return False
        if not (head := self._repository.resolve(start)):
            raise CrewError("the repository has no commit to start from: make a first one")
        try:
            return self._swap(self._name, "", head)
        except GitFailed as error:
            raise CrewError(
                f"cannot create the branch {self._settings.branch} ({error}): name another as "
                "`branch` in crew.toml"
            ) from None

    def bases(self, item: Item) -> list[str]:
        """Return the commits whose merge an item starts from and lands on.

        That is the tip of the item's branch, once that has a commit of its own.

        Raises:
            Unlandable: The branch has been deleted.
            CrewError: They conflict.
        """
        if not self.tip:
            raise Unlandable(f"the branch {self._settings.branch} has been deleted")
        if self.of(item.id) == self._name:
            return [self.tip]
        repository, own = self._repository, self.tip_of(item.id)
        earlier = [self._tips[name] for id in item.after if (name := self.of(id)) in self._tips]
        if own and not repository.contains([self.tip, *self._base_tips, *earlier], [own]):
            return [own]
        tips = [*filter(None, [self.tip, *map(self._predecessor, item.after), own])]
        needed = repository.git("merge-base", "--independent", *tips).split()
        bases = [commit for commit in dict.fromkeys(tips) if commit in needed]
        if conflicts := repository.join(bases)[1].conflicts:
            raise CrewError(f"its predecessors conflict in {listed(conflicts)}")
        return bases

    def has(self, commits: Sequence[str]) -> bool:
        """Return whether some commits are on this branch, on those of its items or on its base.

        Raises:
            Unreachable: Only the base's remote could tell, and that does not answer.
        """
        lacking = [it for it in commits if not self._repository.contains(self._tips.values(), [it])]
        return not lacking or (self.base is not None and self.base.has(lacking))

    def tip_of(self, item: str) -> str:
        """Return the commit of the branch on which an item lands, or "" if that is yet to begin."""
        return self._tips.get(self.of(item), "")

    def move(self, item: str, bases: Sequence[str], commit: str) -> bool:
        """Land a commit that was made on `bases`. Return False if somebody else was first.

        Raises:
            Unreachable: The remote does not answer, so the commit may have landed or not.
            Unlandable: The remote refuses it.
        """
        name = self.of(item)
        with self._turn:
            if name == self._name:
                return self._swap(name, bases[0], commit)
            old = self._tips.get(name, "")  # It may be new, or have nothing of its own yet.
            is_behind = not old or self._repository.contains(bases, [old])
            return is_behind and self._swap(name, old, commit)

    def checked_out(self, item: str) -> str:
        """Return why an item's branch must not move now, or ""."""
        name = self.of(item)
        for worktree in self._repository.git("worktree", "list", "--porcelain", "-z").split("\0\0"):
            facts = worktree.split("\0")
            is_gone = any(fact.startswith("prunable") for fact in facts)
            if f"branch {HEADS}{name}" in facts and not is_gone:
                place = facts[0].removeprefix("worktree ")
                return f"{name} is checked out in {place}: run `git switch --detach` there"
        shared = self._repository.shared
        for file in (
            it / state for it in (shared, *shared.glob("worktrees/*")) for state in _STATES
        ):
            if file.is_file() and os.fsdecode(file.read_bytes()).strip() in (name, HEADS + name):
                return f"{name} is being rebased or bisected: finish that"
        return ""

    def check_access(self) -> None:
        """Raise `CrewError` unless this host may move the branch."""

    @property
    def _base_tips(self) -> list[str]:
        return [self.base.tip] if self.base is not None and self.base.tip else []

    def _predecessor(self, id: str) -> str:
        """Return the commit that has an item's work, or "" if a dependent needs none."""
        repository, tip = self._repository, self.tip
        own = self.tip_of(id)
        commit = own or next(iter(self.landings.of(id).values()), "")
        if not commit or repository.copied(tip, commit) == commit:
            return ""
        # A squash may change both the message and the files. Its branch is usually deleted then.
        is_gone = not own and not repository.contains(self._base_tips, [commit])
        return "" if is_gone and repository.has_reworked(tip, commit) else commit

    def _patterns(self) -> Collection[str]:
        return [self._name, f"{self._name}-*"][: 1 + self._settings.separate]

    def _swap(self, name: str, old: str, new: str) -> bool:
        try:
            self._repository.git("update-ref", "-m", "mesh crew", HEADS + name, new, old)
        except GitFailed:
            self.refresh()
            if self._tips.get(name, "") == old:
                raise
            return False
        self.refresh()
        return True


class RemoteBranch(Branch):
    """A remote's branch. It is fetched to refs of our own, and pushed with a lease."""

    def __init__(self, repository: Repository, settings: Settings, remote: str) -> None:
        name = settings.branch.removeprefix(f"{remote}/")
        refs = f"refs/mesh/crew/{digest(settings.backlog, settings.branch)[:12]}/"
        super().__init__(repository, settings, name, refs)
        self.remote, self.url = remote, repository.git("remote", "get-url", remote)
        if self.url.startswith("."):
            self.url = os.path.normpath(repository.top / self.url)

    def refresh(self, *, is_urgent: bool = True) -> None:
        """See `Branch.refresh`."""
        with self._turn:
            if is_urgent:
                _fetch(self._repository, self.remote, self._name, self._refs, REMOTE_S)
            super().refresh()

    def checked_out(self, item: str) -> str:
        """Return "", because a remote itself refuses to move a branch that it has checked out."""
        return ""

    def check_access(self) -> None:
        """See `Branch.check_access`."""
        target = f"{self.tip}:{HEADS}{self._name}"
        try:
            self._call("push", "--dry-run", "--force", "--no-verify", self.remote, target)
        except GitFailed as error:
            raise CrewError(
                f"this host cannot push to {self.remote} ({error}): give it credentials that need "
                "no prompt, or only lend its agents with `mesh crew work`"
            ) from None

    def _swap(self, name: str, old: str, new: str) -> bool:
        lease = f"--force-with-lease={HEADS}{name}:{old}"
        alone = ("--no-follow-tags", "--recurse-submodules=no")
        try:
            self._call("push", "--porcelain", *alone, lease, self.remote, f"{new}:{HEADS}{name}")
        except GitFailed as error:
            self.refresh()
            tip = self._tips.get(name, "")
            if tip != old:  # The answer may have been lost after the remote took the commit.
                return bool(tip) and self._repository.contains([tip], [new])
            if b"[stale info]" in error.stdout:
                return False
            said = clipped(f"{os.fsdecode(error.stdout).strip()}\n{error}", 2000)
            # Git says only this much if the user's own hook has refused.
            if b"rejected]" in error.stdout or "failed to push some refs" in str(error):
                raise Unlandable(f"{self.remote} has rejected the push: {said}") from None
            raise Unreachable(f"the push to {self.remote} has failed: {said}") from None
        self._repository.git("update-ref", self._refs + name, new)
        self.refresh(is_urgent=False)
        return True

    def _call(self, *words: str) -> None:
        _call(self._repository, REMOTE_S, *words)


class Base:
    """The branch that a crew follows. A remote's is fetched to a ref of our own.

    Attributes:
        rule: Its name for all hosts, which may call the crew's remote differently.
        tip: Its commit when `refresh` was last called, or "" if there is no such branch.
    """

    def __init__(self, repository: Repository, remote: str, branch: str, rule: str) -> None:
        self._repository, self.remote, self.branch, self.rule = repository, remote, branch, rule
        self._refs = f"refs/mesh/crew/base-{digest(remote, branch)[:12]}/" if remote else HEADS
        self._turn = threading.Lock()
        self.tip = repository.resolve(self._refs + branch)

    @property
    def name(self) -> str:
        """Its name in this repository."""
        return f"{self.remote}/{self.branch}" if self.remote else self.branch

    def refresh(self) -> None:
        """Read its tip.

        Raises:
            Unreachable: Its remote does not answer.
        """
        with self._turn:
            if self.remote:
                _fetch(self._repository, self.remote, self.branch, self._refs, BASE_S)
            self.tip = self._repository.resolve(self._refs + self.branch)

    def has(self, commits: Sequence[str]) -> bool:
        """Return whether it has some commits. Its tip is read again before the answer is no.

        Raises:
            Unreachable: Its remote does not answer.
        """
        if self.tip and self._repository.contains([self.tip], commits):
            return True
        self.refresh()
        return bool(self.tip) and self._repository.contains([self.tip], commits)


def _fetch(repository: Repository, remote: str, name: str, refs: str, seconds: float) -> None:
    # Unlike a plain name, a pattern may match nothing, and prunes a deleted branch.
    wanted = f"+{HEADS}{name}*:{refs}{name}*"
    quiet = ("--quiet", "--no-tags", "--no-write-fetch-head", "--no-recurse-submodules")
    try:
        _call(repository, seconds, "fetch", *quiet, "--prune", "--refmap=", remote, wanted)
    except GitFailed as error:
        raise Unreachable(f"the remote {remote} does not answer: {error}") from None


def _call(repository: Repository, seconds: float, *words: str) -> None:
    git(repository.top, *words, check=_within(seconds), env={"LC_ALL": "C"})


def _within(seconds: float) -> Check:
    ends = time.monotonic() + seconds

    def check() -> None:
        if time.monotonic() > ends:
            raise GitFailed(f"it has not finished within {seconds:g} s")

    return check
