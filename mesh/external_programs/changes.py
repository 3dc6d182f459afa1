"""A checkout's change as it travels: a patch, the contents of its LFS files, and warnings."""

import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from mesh.definitions.quantities import size_text
from mesh.external_programs import lfs
from mesh.external_programs.git import (
    GitFailed,
    NoPatch,
    TooLarge,
    UnknownBase,
    git,
    line,
    shown,
    unchecked,
)
from mesh.external_programs.repositories import ID
from mesh.external_programs.snapshots import (
    ABSENT,
    LINK,
    OWN_SETTINGS,
    REPOSITORY,
    Difference,
    View,
)
from mesh.local.blob_requests import BLOB_LIMIT, BlobRef, BlobUse
from mesh.local.errors import Refused

MARK = "[stigmesh has removed a secret here]"
"""The placeholder that a file has instead of a secret."""
NAMED_LIMIT = 5
"""How many paths a warning names."""
LEAST_ROOM_BYTES = 1024 * 1024
"""A blob store that has less room than this, or than a twentieth of a small quota, is full."""
_APPLYING = {
    **OWN_SETTINGS, "core.sparseCheckout": "false", "core.protectHFS": "true",
    "core.protectNTFS": "true", "core.ignoreCase": "false", "apply.ignoreWhitespace": "no",
}  # fmt: skip


class Change(NamedTuple):
    """What somebody has done in a checkout.

    Attributes:
        base: The id of the commit that it applies to.
        files: The paths that were added, changed or deleted.
        patch: What `git apply` takes. Its first line names the base. It is empty without changes.
        contents: The LFS files in the patch, each with the place of its content on this host.
        missing: What the patch lacks, and where that is.
        warnings: What else its reader should know.
    """

    base: str
    files: list[str]
    patch: bytes
    contents: dict[lfs.Pointer, Path]
    missing: list[str]
    warnings: list[str]


def change_between(view: View, shared: Path, base: str, tree: str) -> Change:
    """Return the change from a commit to a tree of a checkout, whose repository has `shared`.

    Raises:
        TooLarge: It is too large.
    """
    changed = view.differences(base, tree)
    if not changed:
        return Change(base, [], b"", {}, [], [])
    patch = bytearray(f"base-commit: {base}\n\n".encode())

    def collect(piece: bytes) -> None:
        patch.extend(piece)
        if len(patch) > BLOB_LIMIT:
            raise TooLarge(f"the changes are over a patch's limit of {size_text(BLOB_LIMIT)}")

    words = ("diff-tree", "-r", "--no-renames", "--ignore-submodules=none", "--submodule=short")
    # This variable would override the number of lines of context.
    diffing = view.with_env(GIT_DIFF_OPTS="")
    diffing.run(*words, "--patch", "--binary", "--full-index", base, tree, take=collect)
    contents = {}
    if pointers := lfs.pointers_among(_blobs_in(changed), view.run):
        store = lfs.Store(shared)
        contents = {pointer: store.path(pointer.oid) for pointer in pointers}
    warnings = []
    links = [path for path, (_, new) in changed.items() if new.mode == LINK]
    if leaving := [path for path in links if _leads_out(view.path, path)]:
        warnings.append(
            f"the change has a link that points out of the checkout: {listed(leaving)}. Bring in "
            "what a command needs with --copy or --setup"
        )
    return Change(base, [*map(shown, changed)], bytes(patch), contents, [], warnings)


def listed(paths: Sequence[str]) -> str:
    """Return the first few of some paths, for a message."""
    more = f" and {len(paths) - NAMED_LIMIT:,} more" if len(paths) > NAMED_LIMIT else ""
    return ", ".join(map(shown, paths[:NAMED_LIMIT])) + more


def _blobs_in(changed: Mapping[str, Difference]) -> dict[str, str]:
    others = (ABSENT, LINK, REPOSITORY)
    return {path: new.id for path, (_, new) in changed.items() if new.mode not in others}


def _leads_out(top: Path, path: str) -> bool:
    link = top / path
    return link.is_symlink() and (
        link.readlink().is_absolute() or not Path(os.path.realpath(link)).is_relative_to(top)
    )


def shortage_of(use: BlobUse) -> str:
    """Return in which way a blob store is too full for a patch, or "" if it has room."""
    # The peer would evict the cached copies.
    cached = [row.size for row in use.blobs if not row.kept]
    if use.blobs_left == 0 and not cached:
        return "the blob store has as many blobs as it may: remove some with `mesh blob rm`"
    if use.quota - use.used + sum(cached) < min(LEAST_ROOM_BYTES, use.quota // 20):
        return (
            f"the blob store is full, with {size_text(use.used)} of {size_text(use.quota)}: make "
            "room with `mesh blob rm`, or with `mesh up --blobs`"
        )
    return ""


def delivered(
    change: Change, result: Any, put: Callable[[Any], BlobRef]
) -> tuple[dict[str, Any], list[str]]:
    """Store a change's blobs with `put`. Return its task's result, and all warnings."""
    patch = put(change.patch) if change.files else None
    missing, contents = list(change.missing), []
    for pointer, file in change.contents.items():
        blob, what = None, f"the LFS content of {shown(pointer.path)}"
        try:
            blob = put(file)
        except FileNotFoundError:
            missing.append(f"{what} is missing, because the command has left only its pointer")
        except Refused as refused:
            missing.append(f"{what} is only on this host, in {file}: {refused.message}")
        contents.append({"path": shown(pointer.path), "oid": pointer.oid, "blob": blob})
    told = {"result": result, "base": change.base, "files": change.files, "patch": patch}
    warnings = [*missing, *change.warnings]
    return told | {"lfs": contents, "warnings": warnings}, warnings


def tree_of_change(
    repository: Path, change: Mapping[str, Any], read_blob: Callable[[BlobRef], bytes]
) -> str:
    """Store the change in a task's result among a repository's objects, and return its tree.

    The repository's index, files and refs stay as they are. The change need not be trusted.

    Raises:
        UnknownBase: The repository lacks its base.
        NoPatch: It does not apply, has a path outside the files, or lacks an LFS content.
    """
    base, contents = change.get("base"), change.get("lfs") or []
    if not isinstance(base, str) or not ID.fullmatch(base):
        raise NoPatch("the change does not name the id of its base")
    try:
        found = git(repository, "rev-parse", "--git-common-dir", f"{base}^{{commit}}^{{tree}}")
    except GitFailed as error:
        raise UnknownBase(f"the repository at {repository} has no commit {base}") from error
    folder, _, tree = line(found).rpartition("\n")
    if change.get("patch") is None:
        return tree
    patch, shared = read_blob(change["patch"]), (repository / folder).resolve()
    # At the top of a work tree, git skips none of the patch's paths. It touches no file there.
    with View(shared, {"GIT_DIR": str(shared)}, _APPLYING, unchecked).with_index() as view:
        view.run("read-tree", base)
        try:
            view.run("apply", "--cached", "--whitespace=nowarn", stdin=patch)
        except GitFailed as error:
            raise NoPatch(f"the patch is refused: {error}") from None
        tree = line(view.run("write-tree", "--missing-ok"))
        changed = view.differences(base, tree)
        if "files" in change and change["files"] != [*map(shown, changed)]:
            raise NoPatch(f"the patch changes other files than it names: {listed([*changed])}")
        pointers = lfs.pointers_among(_blobs_in(changed), view.run)
    if pointers:
        rows = (
            [row for row in contents if isinstance(row, Mapping)] if type(contents) is list else []
        )
        _store_contents(lfs.Store(shared), pointers, rows, read_blob)
    return tree


def _store_contents(
    store: lfs.Store,
    pointers: list[lfs.Pointer],
    rows: list[Mapping[str, Any]],
    read_blob: Callable[[BlobRef], bytes],
) -> None:
    blobs = {str(row.get("oid")): row.get("blob") for row in rows}
    for path, oid, _ in pointers:
        if store.path(oid).exists():
            continue
        if (blob := blobs.get(oid)) is None:
            raise NoPatch(f"the change lacks the LFS content of {shown(path)}")
        if not store.add(oid, read_blob(blob)):
            raise NoPatch(f"the LFS content of {shown(path)} is not the one that its pointer names")
