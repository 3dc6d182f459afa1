"""The checks of a change that only read it, and so may come before it is trusted."""

import contextlib
import re
import tempfile
from collections import Counter
from pathlib import Path

from mesh.crew.records import Checked
from mesh.crew.repository import Repository
from mesh.crew.settings import TEST_RUNNERS, TESTS, Settings
from mesh.external_programs.changes import MARK, listed
from mesh.external_programs.git import GitFailed, shown, unchecked
from mesh.external_programs.leftovers.ignored_files import rules_for
from mesh.external_programs.snapshots import OWN_SETTINGS, View

LARGE_BYTES = 1_000_000
_KEY_START = "-----BEGIN [A-Z0-9 ]*PRIVATE KEY"
_KEY = re.compile(rf"{_KEY_START}(?: BLOCK)?-----.{{0,300}}?([A-Za-z0-9+/]{{40,}})", re.DOTALL)
"""The beginning of a key, also a quoted one. Code that only names the first line has none."""


def inspect(repository: Repository, settings: Settings, base: str, tree: str) -> Checked:
    """Return what a person has to see in a change, and whether the branch's own tests are due."""
    paths = repository.changes(base, tree)
    inside = f"{settings.folder}/" * (settings.folder != ".")
    added = repository.added(base, tree)
    found = {
        "it changes protected files": [*repository.changes(base, tree, settings.protected)],
        f"it changes files outside {settings.folder}": [
            path for path in paths if not path.startswith(inside)
        ],
        "it adds a private key": _new_keys(repository, base, tree),
        "it adds files of over 1 MB": [path for path, size in added.items() if size > LARGE_BYTES],
        "it adds files that git ignores": _ignored(repository, tree, [*added]),
    }
    concerns = [f"{what}: {listed(names)}" for what, names in found.items() if names]
    is_due = _alters_tests(repository, settings, base, tree)
    return Checked(settings.checks_digest, concerns, "due" if is_due else "")


def with_placeholders(repository: Repository, base: str, tree: str) -> list[str]:
    """Return the files to which a change adds the `MARK` of a removed secret.

    A line that the base has may stay, move or go.
    """
    words = ("diff-tree", "-r", "--no-renames", "--name-only", "-z", "--no-textconv")
    asked = repository.git(*words, base, tree)
    rows = repository.git("check-attr", "--stdin", "-z", "filter", stdin=asked).split("\0")
    # Git's own search sees only what a filter has made of a file, such as its LFS pointer.
    filters = zip(rows[::3], rows[2::3], strict=False)
    filtered = [path for path, name in filters if name not in ("unspecified", "unset")]
    paths = [*repository.git(*words, f"-S{MARK}", base, tree).split("\0")[:-1], *filtered]

    def marked(revision: str, path: str) -> Counter[str]:
        text = ""
        with contextlib.suppress(GitFailed):  # Only one of the two may have the file.
            kind = "--filters" if path in filtered else "blob"
            text = repository.git("cat-file", kind, f"{revision}:{path}")
        return Counter(it for it in text.split("\n") if MARK in it)

    if not any((new := {path: marked(tree, path) for path in paths}).values()):
        return []
    old = {path: marked(base, path) for path in new}
    added = sum(new.values(), Counter[str]()) - sum(old.values(), Counter[str]())
    return [shown(path) for path, lines in new.items() if (lines - old[path]) & added]


def _alters_tests(repository: Repository, settings: Settings, base: str, tree: str) -> bool:
    """Return whether a change does more to `test_files` than to add ordinary tests."""
    if not (changed := repository.changes(base, tree, settings.guarded_files)):
        return False
    tests, runners = (repository.changes(base, tree, globs) for globs in (TESTS, TEST_RUNNERS))
    return any(it != "A" or path not in tests or path in runners for path, it in changed.items())


def _ignored(repository: Repository, tree: str, paths: list[str]) -> list[str]:
    """Return the paths that a tree's own ``.gitignore`` files, or the user's excludes, match."""
    if not paths:
        return []
    around = {str(it / ".gitignore") for path in paths for it in Path(path).parents}
    files = sorted(it for it in around if "\n" not in it)
    asked = "".join(f"{tree}:{it}\n" for it in files)
    rows = repository.git("cat-file", "--batch-check=%(objecttype)", stdin=asked)
    with tempfile.TemporaryDirectory(prefix="mesh-ignored-") as folder:
        for name, row in zip(files, rows.split("\n"), strict=True):
            if row == "blob":
                (file := Path(folder, name)).parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(repository.text(tree, name).encode())
        view = View(Path(folder), {"GIT_DIR": str(repository.shared)}, OWN_SETTINGS, unchecked)
        return [*rules_for(view.run, paths)]


def _new_keys(repository: Repository, base: str, tree: str) -> list[str]:
    def keys(revision: str, path: str) -> set[str]:
        return set(_KEY.findall(repository.text(revision, path)))

    paths = repository.with_lines(base, tree, _KEY_START)
    known = {key for path in paths for key in keys(base, path)}
    return [path for path in paths if keys(tree, path) - known]
