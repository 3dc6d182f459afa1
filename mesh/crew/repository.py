"""Merges, compares and commits in the user's repository, with git's plumbing.

Nothing here touches a file, an index, a stash or a ref. It only adds objects, and pins none of
them, because a `Snapshot` can rebuild whatever `git gc` removes.
"""

import contextlib
import functools
import json
import os
import re
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from mesh import BlobRef
from mesh.crew.conflicts import FOLDER, Sides, note, sides_in
from mesh.crew.errors import CrewError
from mesh.crew.records import Snapshot
from mesh.crew.squashes import Commit, Write, last_copied, last_repeated, last_titled
from mesh.crew.trailers import marks_in
from mesh.external_programs.changes import tree_of_change
from mesh.external_programs.git import GitFailed, fields, git, line, shown, unchecked
from mesh.external_programs.snapshots import OWN_SETTINGS, Entry, View

OLDEST_GIT = (2, 38)
"""The first release that merges without a checkout."""
REMEMBERED_LIMIT = 1024
ID = re.compile(r"[0-9a-f]{40}([0-9a-f]{24})?")
_MARKER = r"^(<{7,}|>{7,}) [0-9a-f]{40}"
"""Our conflict markers, whose labels are the ids of commits."""
_ANY_MARKER = r"^(<{7,}|>{7,}) "
_SET_ASIDE = re.compile(r".*~[0-9a-f]{40,64}(_\d+)?")
"""The name that our merges give a file whose path a folder or a link has taken."""
COPIED_BYTES = 1_000_000
"""A larger version in a conflict is not copied if a commit has it, because a patch has a limit."""
_CHANGELOG = re.compile(
    r"(.*/)?(change_?log|changes|history|news|releases|release[-_]?notes)"
    r"(\.(md|markdown|rst|txt|adoc))?",
    re.IGNORECASE,
)
_MERGING = {"merge.conflictStyle": "merge"}
"""A change may build on a merge with markers, so those have to be the same on every host."""
_DIFF = ("diff-tree", "-r", "--no-ext-diff", "--no-textconv", "--ignore-submodules=none")

ReadBlob = Callable[[BlobRef], bytes]
_Writes = dict[str, list[Write]]


class Merge(NamedTuple):
    """The result of a merge. With conflicts, the tree has markers, and `report` describes them.

    Not every conflict has markers. `Repository.annotated` adds what stands for them.
    """

    tree: str
    conflicts: Sequence[str] = ()
    report: str = ""
    sides: Sequence[Sides] = ()


class Repository:
    """The repository that a folder is in.

    Attributes:
        top: The top of the user's checkout.
        shared: Git's folder, which all its worktrees share.
        copied: Returns the commit up to which a commit has copied another's history, or "".

    Raises:
        CrewError: Git is missing or too old, or the folder is in no checkout.
    """

    def __init__(self, inside: Path) -> None:
        try:
            version = line(git(inside, "version"))
        except GitFailed:
            raise CrewError("a crew needs git, which is not on the PATH: install it") from None
        if tuple(map(int, re.findall(r"\d+", version)[:2])) < OLDEST_GIT:
            oldest = ".".join(map(str, OLDEST_GIT))
            raise CrewError(f"a crew needs git {oldest} or newer, and this is {version}")
        try:
            found = line(git(inside, "rev-parse", "--show-toplevel", "--git-common-dir"))
        except GitFailed as error:
            raise CrewError(
                f"{inside} is not in a checkout of a git repository ({error}): go to your "
                "project's folder, or run `git init` and make a first commit"
            ) from None
        top, _, shared = found.rpartition("\n")
        self.top, self.shared = Path(top), (inside / shared).resolve()
        self._trees: dict[str, tuple[str, str]] = {}
        self.copied = functools.lru_cache(REMEMBERED_LIMIT)(self._copied)

    def git(self, *words: str, stdin: str = "", env: dict[str, str] | None = None) -> str:
        """Run git at the top, and return what it has printed."""
        return line(git(self.top, *words, stdin=os.fsencode(stdin), env=env))

    # Reading.

    def resolve(self, name: str, kind: str = "commit") -> str:
        """Return the id of a commit or of its tree, or "" if there is none."""
        try:
            return self.git("rev-parse", "-q", "--verify", "--end-of-options", f"{name}^{{{kind}}}")
        except GitFailed:
            return ""

    def setting(self, name: str, kind: str = "") -> str:
        """Return one of git's settings, or "" if it is not set."""
        try:
            return self.git("config", *[f"--type={kind}"] * bool(kind), "--get", name)
        except GitFailed:
            return ""

    def hooks(self, *names: str) -> dict[str, Path]:
        """Return the files of those of some hooks that the user has."""
        folder = self.top / self.git("rev-parse", "--git-path", "hooks")
        return {name: folder / name for name in names if os.access(folder / name, os.X_OK)}

    def sign_off(self) -> str:
        """Return the trailer by which the user signs a commit off."""
        return f"Signed-off-by: {self.git('var', 'GIT_COMMITTER_IDENT').rpartition('>')[0]}>"

    def between(self, old: str, new: str) -> list[str]:
        """Return the commits that `new` has and `old` lacks."""
        return self.git("rev-list", "--ignore-missing", new, f"^{old}").split()

    def contains(self, tips: Iterable[str], commits: Iterable[str]) -> bool:
        """Return whether each of some commits is one of `tips`, or an ancestor of one."""
        try:
            return not self.git("rev-list", "-1", "--stdin", stdin=_revisions(commits, tips))
        except GitFailed:
            return False

    def newest_shared(self, tip: str, commits: Sequence[str]) -> str:
        """Return the newest commit that a tip shares with any of some others, or ""."""
        try:
            return self.git("merge-base", tip, *commits)
        except GitFailed as error:
            if error.status != 1:
                raise
            return ""

    def root(self, commit: str) -> str:
        """Return the first commit of a history, by its first parents."""
        return self.git("rev-list", "--first-parent", "--max-parents=0", commit)

    def messages(
        self, tips: Iterable[str], known: Iterable[str], texts: Iterable[str] = (), *options: str
    ) -> Iterator[tuple[str, str]]:
        """Yield the id and the message of each new commit with any of `texts`, oldest first."""
        words = (
            "rev-list",
            "--reverse",
            "--topo-order",
            "--encoding=UTF-8",
            "--no-commit-header",
            "-F",
        )
        found = self.git(
            *words,
            *options,
            *(f"--grep={text}" for text in texts),
            "--format=%H%n%B%x00",
            "--stdin",
            stdin=_revisions(tips, known),
        )
        for row in filter(str.strip, found.split("\0")):
            commit, _, message = row.lstrip().partition("\n")
            yield commit, shown(message)

    def message(self, commit: str) -> str:
        """Return a commit's message."""
        return shown(self.git("rev-list", "-1", "--no-commit-header", "--format=%B", commit))

    def changes(self, base: str, tree: str, globs: Sequence[str] | None = None) -> dict[str, str]:
        """Return the letter of git's status for each path that differs, or for those that match.

        A glob without a slash matches in any folder, and one that names a folder matches all in it.
        """
        patterns = [
            f":(top,glob,icase){'' if '/' in glob.rstrip('/') else '**/'}{glob.strip('/')}{inside}"
            for glob in globs or ()
            for inside in ("", "/**")
        ]
        if globs is not None and not patterns:
            return {}
        words = (*_DIFF, "--no-renames", "--name-status", "-z", base, tree, "--", *patterns)
        found = fields(git(self.top, *words))
        return {shown(path): status for status, path in zip(found[::2], found[1::2], strict=True)}

    def added(self, base: str, tree: str) -> dict[str, int]:
        """Return the size of each new file. One that has only been moved is not new."""
        found = fields(git(self.top, *_DIFF, "-M", "--diff-filter=A", "-z", base, tree))
        asked = "".join(f"{row.split()[3]}\n" for row in found[::2])
        sizes = self.git("cat-file", "--batch-check=%(objectsize)", stdin=asked).splitlines()
        named = zip(found[1::2], sizes, strict=True)
        return {shown(path): int(size) for path, size in named if size.isdigit()}

    def text(self, revision: str, path: str) -> str:
        """Return a file of a commit or a tree, or "" if it has none at that path."""
        try:
            return shown(self.git("cat-file", "blob", f"{revision}:{path}"))
        except GitFailed:
            return ""

    def patch(self, base: str, tree: str) -> bytes:
        """Return the whole difference, as `git apply` takes it."""
        words = (*_DIFF, "--no-renames", "--submodule=short", "-p", "--binary", "--full-index")
        return git(self.top, *words, base, tree, env={"GIT_DIFF_OPTS": ""})

    def diff(self, base: str, tree: str) -> str:
        """Return the difference for a reader, without the contents of binary files."""
        return shown(self.git(*_DIFF, "-M", "-p", base, tree))

    def with_markers(self, base: str, tree: str) -> list[str]:
        """Return the paths to which a change adds our conflict markers, or what stands for them."""
        new = [path for path, status in self.changes(base, tree).items() if status == "A"]
        left = [it for it in new if FOLDER in it.split("/") or _SET_ASIDE.fullmatch(it)]
        return [*dict.fromkeys([*self.with_lines(base, tree, _MARKER), *left])]

    def unresolved(self, bases: Sequence[str], tree: str) -> list[str]:
        """Return the paths in which a change has markers that none of its bases has.

        An agent's own merge has markers with other labels, so any count where the bases conflict.
        """
        conflicts = self.join(bases)[1].conflicts

        def since(base: str) -> set[str]:
            others = self.with_lines(base, tree, _ANY_MARKER) if conflicts else []
            return {*self.with_markers(base, tree), *(it for it in others if it in conflicts)}

        return sorted(set.intersection(*map(since, bases)))

    def left_to_git(self, bases: Sequence[str], tree: str) -> list[str]:
        """Return the conflicts of a merge in which a change keeps git's choice, unseen in diffs."""
        merged = self.join(bases)[1]
        changed = self.changes(merged.tree, tree) if merged.conflicts else {}
        paths = [shown(it.path) for it in merged.sides if it.ours or it.theirs]
        return [path for path in paths if path not in changed]

    def with_lines(self, base: str, tree: str, pattern: str) -> list[str]:
        """Return the paths in which a change alters how often a regular expression matches."""
        words = (*_DIFF, "--no-renames", "--name-only", "-z", "--pickaxe-regex", f"-S{pattern}")
        return [*map(shown, fields(git(self.top, *words, base, tree)))]

    # Merging.

    def merge(self, base: str, tree: str, onto: str) -> Merge:
        """Put the change from `base` to `tree` on a commit, which need not descend from `base`."""
        if onto == base:
            return Merge(tree)
        sides = [self.stand_in(each, [base], "Merge") for each in (f"{onto}^{{tree}}", tree)]
        return self._merge(*sides)

    def carry(self, taken: str, bases: Sequence[str], tree: str, onto: str) -> Merge:
        """Move a change from `bases` to a commit. It may have merged the base's commit `taken`.

        What `onto` has of that is no part of the change, so later edits and reverts stay.
        """
        met = self._merge_bases(taken, onto) if taken else []
        met = [it for it in met if not self.contains(bases, [it])]
        return self.merge(self.joined([*met, *bases]), tree, onto)

    def annotated(self, merged: Merge, onto: str, folder: str, *, is_committed: bool) -> str:
        """Return the tree of a merge into `onto`, with a note on each conflict without markers.

        The notes are below `folder`. With `is_committed`, a commit has the other side's files.
        """
        marked = self.with_lines(onto, merged.tree, _MARKER) if merged.sides else []
        entries = {}
        for sides in (it for it in merged.sides if it.ours or it.theirs):
            if sides.is_about_lines and shown(sides.path) in marked:
                continue
            place, copy = os.path.normpath(f"{folder}/{FOLDER}/{sides.path}"), ""
            if (other := sides.left_out) is not None and not (
                is_committed and int(self.git("cat-file", "-s", other.id)) > COPIED_BYTES
            ):
                entries[copy := place] = other
            text = self.git("hash-object", "-w", "--stdin", stdin=note(sides, merged.report, copy))
            entries[f"{place}.conflict"] = Entry("100644", text)
        settings = OWN_SETTINGS | {"core.sparseCheckout": "false"}
        view = View(self.shared, {"GIT_DIR": str(self.shared)}, settings, unchecked)
        return view.edited(merged.tree, entries)

    def joined(self, bases: Sequence[str]) -> str:
        """Return a commit that merges some, with any markers. It is the same on every host."""
        return self.join(bases)[0]

    def join(self, bases: Sequence[str]) -> tuple[str, Merge]:
        """Return that commit, and the first merge that has conflicted, or else the last.

        A commit may have copied one that follows it, as by a squash. What it has copied is then a
        merge base, because a plain merge would bring back whatever it has reverted since.
        """
        commit, told = bases[0], Merge("")
        for other in bases[1:]:
            if point := self.copied(commit, other):
                met = self.joined([*self._merge_bases(commit, other), point])
                merged = self.merge(met, f"{commit}^{{tree}}", other)
            else:
                merged = self._merge(other, commit)
            told = told if told.conflicts else merged
            commit = self.stand_in(merged.tree, [commit, other], "Merge the predecessors")
        return commit, told

    def has_reworked(self, tip: str, commit: str) -> bool:
        """Return whether a branch lacks a commit, but has since changed each of its files."""
        met = self.newest_shared(tip, [commit])
        own = self.changes(met, commit) if met else {}
        return bool(own) and own.keys() <= self.changes(met, tip).keys()

    def _merge_bases(self, *commits: str) -> list[str]:
        return self.git("merge-base", "--all", *commits).split()

    def _copied(self, copier: str, original: str) -> str:
        if point := self._copied_by_trailers(copier, original):
            return point
        if not (own := self._writes([original], [copier], "--first-parent")):
            return ""
        new = self._writes([copier], [original])
        points = self._copied_by_files(copier, original, own, new), self._copied_by_title(own, new)
        return next((commit for commit in reversed(own) if commit in points), "")

    def _copied_by_title(self, own: _Writes, new: _Writes) -> str:
        paths = {it.path for writes in own.values() for it in writes}
        new = {id: writes for id, writes in new.items() if any(it.path in paths for it in writes)}
        return last_titled(self._described(own), self._described(new)) if new else ""

    def _described(self, commits: _Writes) -> list[Commit]:
        words = ("rev-list", "--no-walk=unsorted", "--no-commit-header", "--encoding=UTF-8")
        asked, found = _revisions(commits, ()), []
        rows = self.git(*words, "--format=%H %ct %P%n%B%x00", "--stdin", stdin=asked).split("\0")
        for facts, _, text in (row.lstrip().partition("\n") for row in rows if row.strip()):
            id, time, *parents = facts.split()
            found.append(Commit(id, int(time), shown(text), commits[id], len(parents) > 1))
        return found

    def _copied_by_files(self, copier: str, original: str, own: _Writes, others: _Writes) -> str:
        written = {it.after for writes in own.values() for it in writes}
        new = [it for writes in others.values() for it in writes]
        if written.isdisjoint(it.after for it in new):
            return ""
        before = self.git("rev-parse", f"{next(iter(own))}^@").split()
        old = self._writes(self._merge_bases(copier, original), before)
        return last_repeated(own, new, [it for writes in old.values() for it in writes])

    def _writes(self, tips: Iterable[str], known: Iterable[str], *options: str) -> _Writes:
        """Return what each new commit does to its first parent's files, the oldest commit first."""
        words = ("rev-list", "--reverse", "--topo-order", "--parents", *options, "--stdin")
        commits = self.git(*words, stdin=_revisions(tips, known)).splitlines()
        pairs = "".join(" ".join(each.split()[:2]) + "\n" for each in commits)
        rows = self.git(*_DIFF, "--no-renames", "--stdin", stdin=pairs) if pairs else ""
        found: _Writes = {}
        writes: list[Write] = []
        for row in filter(None, rows.split("\n")):
            if row.startswith(":"):
                facts, _, path = row.partition("\t")
                writes.append(Write(path, *facts.split()[2:4]))
            else:
                writes = found[row] = []
        return found

    def _copied_by_trailers(self, copier: str, original: str) -> str:
        new = [text for _, text in self.messages([copier], [original])]
        if not any(map(marks_in, new)):
            return ""
        merges = self.git("rev-list", "--merges", original, f"^{copier}").split()
        own = [*self.messages([original], [copier])]
        if not (own := [(id, text) for id, text in own if id not in merges or marks_in(text)]):
            return ""
        shared = self._merge_bases(copier, original)
        before = self.git("rev-parse", f"{own[0][0]}^@").split()
        return last_copied(own, new, (text for _, text in self.messages(shared, before)))

    def _merge(self, ours: str, theirs: str) -> Merge:
        """Merge two commits. Where both only add lines to a changelog, all of those are kept."""
        merged = self._merge_with(ours, theirs, _MERGING)
        logs = [path for path in merged.conflicts if _CHANGELOG.fullmatch(path)]
        if not (logs := [path for path in logs if self._is_only_added_to(path, ours, theirs)]):
            return merged
        patterns = ("/" + re.sub(r"[][*?\\]", r"\\\g<0>", path) for path in logs)
        with tempfile.NamedTemporaryFile("w", encoding="utf-8") as file:
            file.writelines(
                f"{json.dumps(it, ensure_ascii=False)} merge=union\n" for it in patterns
            )
            file.flush()
            return self._merge_with(ours, theirs, _MERGING | {"core.attributesFile": file.name})

    def _is_only_added_to(self, path: str, *sides: str) -> bool:
        words = (*_DIFF, "--no-renames", "--numstat", "--merge-base")
        with contextlib.suppress(GitFailed):  # They may have several merge bases.
            rows = [self.git(*words, *it, "--", f":(literal){path}") for it in (sides, sides[::-1])]
            return all(row.split("\t")[1:2] == ["0"] for row in rows)
        return False

    def _merge_with(self, ours: str, theirs: str, settings: dict[str, str]) -> Merge:
        words = ("merge-tree", "--write-tree", "-z", ours, theirs)
        try:
            return Merge(fields(git(self.top, *words, settings=settings))[0])
        except GitFailed as error:
            if error.status != 1 or not error.stdout:
                raise
            tree, *rest = fields(error.stdout)
        rows = rest[: rest.index("")] if "" in rest else rest
        said = [shown(it).strip() for it in rest[len(rows) :] if re.match(r"CONFLICT .*\n", it)]
        # The name of a file that was set aside keeps its id.
        report = re.sub(f"(?<!~){ours}", "the branch", "\n".join(said))
        report, sides = re.sub(f"(?<!~){theirs}", "the change", report), sides_in(rows)
        return Merge(tree, [shown(it.path) for it in sides] or ["a renamed folder"], report, sides)

    # Committing.

    def stand_in(self, tree: str, parents: Sequence[str], message: str) -> str:
        """Return a commit that never lands. It is the same on every host and at any time."""
        seconds = self.git("rev-list", "-1", "--no-commit-header", "--format=%ct", parents[0])
        fixed = {"NAME": "stigmesh", "EMAIL": "stigmesh@localhost", "DATE": f"@{seconds} +0000"}
        env = {f"GIT_{it}_{key}": fixed[key] for it in ("AUTHOR", "COMMITTER") for key in fixed}
        words = ("commit-tree", "--no-gpg-sign", *_parents(parents), "-m", message, tree)
        return line(git(self.top, *words, env=env, settings={"i18n.commitEncoding": "UTF-8"}))

    def commit(self, tree: str, parents: Sequence[str], message: str) -> str:
        """Return a commit with the user's identity, which is signed if the user's commits are."""
        signing = ["-S"] * (self.setting("commit.gpgSign", "bool") == "true")
        words = ("commit-tree", *signing, *_parents(parents), tree)
        utf8 = {"i18n.commitEncoding": "UTF-8"}
        return line(git(self.top, *words, stdin=message.encode(), settings=utf8))

    def tree_of(self, snapshot: Snapshot, read_blob: ReadBlob) -> tuple[str, str]:
        """Rebuild a snapshot, and return its base and its tree."""
        base = self.joined(snapshot.bases)
        known = self._trees.get(snapshot.patch.blob) if snapshot.patch is not None else None
        if known is not None and known[0] == base and self.resolve(known[1], "tree"):
            return known
        change = {"base": base, "patch": snapshot.patch, "lfs": snapshot.contents}
        return base, tree_of_change(self.top, change, read_blob)

    def remember(self, patch: BlobRef, base: str, tree: str) -> None:
        """Note the tree that a patch was made from, which spares `tree_of` the rebuilding."""
        if len(self._trees) >= REMEMBERED_LIMIT:
            self._trees.clear()
        self._trees[patch.blob] = base, tree

    def commit_of(self, snapshot: Snapshot, read_blob: ReadBlob) -> str:
        """Rebuild a snapshot as a commit, which is the same on every host."""
        if snapshot.patch is None:
            return self.joined(snapshot.bases)
        base, tree = self.tree_of(snapshot, read_blob)
        return self.stand_in(tree, [base], "The change for this task so far")

    # Commits for other machines.

    def bundle(self, commits: Sequence[str], known: Iterable[str]) -> bytes:
        """Return a pack of what some commits need beyond those of `known` that are here."""
        asked = "".join(f"{each}\n" for each in known)
        rows = self.git("cat-file", "--batch-check", stdin=asked).split("\n")
        shared = [row.split()[0] for row in rows if row.split()[1:2] == ["commit"]]
        with tempfile.TemporaryDirectory() as folder:
            # A bundle needs refs, which a repository that borrows our objects can have.
            kind = self.git("rev-parse", "--show-object-format")
            git(Path(folder), "init", "--quiet", "--bare", "--template=", f"--object-format={kind}")
            env = {"GIT_ALTERNATE_OBJECT_DIRECTORIES": str(self.shared / "objects")}
            if (self.shared / "shallow").exists():
                Path(folder, "shallow").write_bytes((self.shared / "shallow").read_bytes())
            refs = [f"refs/heads/{number}" for number in range(len(commits))]
            for ref, commit in zip(refs, commits, strict=True):
                git(Path(folder), "update-ref", ref, commit, env=env)
            words = ("bundle", "create", "--quiet", "-", "--stdin")
            return git(Path(folder), *words, stdin=_revisions(refs, shared).encode(), env=env)

    def unbundle(self, bundle: bytes) -> None:
        """Add the objects of a bundle, and none of its refs."""
        with tempfile.NamedTemporaryFile() as file:
            file.write(bundle)
            file.flush()
            git(self.top, "bundle", "unbundle", file.name)


def _parents(commits: Sequence[str]) -> list[str]:
    return [word for commit in commits for word in ("-p", commit)]


def _revisions(wanted: Iterable[str], unwanted: Iterable[str]) -> str:
    return "".join([*(f"{each}\n" for each in wanted), *(f"^{each}\n" for each in unwanted)])
