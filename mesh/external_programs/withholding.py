"""Takes out of a checkout's files what must not be stored: secrets, and files that are too large.

This comes before the files become a patch, so neither reaches the mesh or the user's repository.
"""

import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from mesh.agent.masking.credential_guessing import credentials_in
from mesh.agent.masking.redaction import VALUE_LEAST, redactor
from mesh.agent.vault import PREFIX
from mesh.external_programs.changes import MARK
from mesh.external_programs.checkouts import Checkout
from mesh.external_programs.git import Check, GitFailed, TooLarge, git
from mesh.local.blob_requests import BLOB_LIMIT

COPIED_BYTES = 1024 * 1024
"""A larger copied file is no file of settings."""
_ASSIGNMENT = re.compile(
    rb"""^[ \t]*(?:export[ \t]+)?([A-Za-z_][\w.-]*)[ \t]*=[ \t]*"""
    rb"""(?:"([^"]*)"|'([^']*)'|(.*?)(?:[ \t]+\#.*)?[ \t\r]*$)""",
    re.MULTILINE,
)


class Secrets:
    """The mesh's secrets on this machine, and those in the files that a checkout was given.

    Args:
        top: The top of the user's checkout.
        checkout: The checkout. What its base already contains is no secret.
    """

    def __init__(self, top: Path, checkout: Checkout) -> None:
        self._checkout = checkout
        copied = {it for file in _files(top, checkout.notes.get("copied", ())) for it in _in(file)}
        named = [os.fsencode(it) for name, it in os.environ.items() if name.startswith(PREFIX)]
        values = copied | {it for it in named if len(it) >= VALUE_LEAST}
        self._values = sorted(values, key=len, reverse=True)
        self._top, self._is_public = top, dict[bytes, bool]()

    def masked(self, data: bytes) -> bytes:
        """Return some bytes with `MARK` in place of each secret."""
        for value in self._values:
            if value in data and not self._is_in_base(value):
                data = data.replace(value, MARK.encode())
        if (cleaned := redactor.without_secrets(data)) != data:
            return re.sub(rb"\[secret [\w.-]+\]", MARK.encode(), cleaned)
        return data

    def mask_files(self, check: Check) -> None:
        """Mask the secrets in all files that are new or changed, apart from the copies."""
        copied = tuple(f"{path}/" for path in self._checkout.notes.get("copied", ()))
        for path, size in _sizes(self._checkout, check).items() if self._has_any else ():
            if size <= BLOB_LIMIT and not f"{path}/".startswith(copied):
                file = self._checkout.path / path
                if (masked := self.masked(data := file.read_bytes())) != data:
                    file.chmod(file.stat().st_mode | 0o200)
                    file.write_bytes(masked)

    @property
    def _has_any(self) -> bool:
        return bool(self._values) or redactor.has_secrets

    def _is_in_base(self, value: bytes) -> bool:
        if value not in self._is_public:
            try:
                # Every user of the host can read a command line, so the value goes to stdin.
                git(self._top, "grep", "-qF", "-f", "-", self._checkout.base, stdin=value)
                self._is_public[value] = True
            except GitFailed:
                self._is_public[value] = False
        return self._is_public[value]


def drop_oversized(checkout: Checkout, check: Check) -> list[str]:
    """Undo the largest files until a patch can hold the others, and return their paths.

    Those include what was undone earlier, also in the saved work that the checkout continues.
    """
    sizes, dropped = _sizes(checkout, check), [*checkout.notes.get("dropped", ())]
    while sum(sizes.values()) > BLOB_LIMIT // 4:  # A patch is less than four times their size.
        try:
            checkout.change(check)
            break
        except TooLarge:
            dropped.append(path := max(sizes, key=sizes.__getitem__))
            checkout.note(dropped=dropped)
            checkout.put_back(checkout.base, [path], check)
            del sizes[path]
    return [*dict.fromkeys(dropped)]


def _sizes(checkout: Checkout, check: Check) -> dict[str, int]:
    """Return the sizes of the ordinary files that are new or changed."""
    files = {it: checkout.path / it for it in (*checkout.edited(check), *checkout.untracked(check))}
    return {
        path: file.stat().st_size
        for path, file in files.items()
        if file.is_file() and file.resolve() == file
    }


def _files(top: Path, copied: Sequence[str]) -> Iterator[Path]:
    """Yield the copied files, and from a copied folder those that are named like ``.env``."""
    for path in (top / each for each in copied):
        inside = [*path.rglob(".env*"), *path.rglob("*.env")] if path.is_dir() else [path]
        yield from (it for it in inside if it.is_file() and it.stat().st_size <= COPIED_BYTES)


def _in(file: Path) -> Iterator[bytes]:
    """Yield the secrets in a file's lines ``NAME=value``."""
    for name, *spellings in _ASSIGNMENT.findall(file.read_bytes()):
        yield from map(os.fsencode, credentials_in(name.decode(), os.fsdecode(b"".join(spellings))))
