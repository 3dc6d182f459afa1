"""Runs git under a guard, so that neither it nor its helpers outlive their caller."""

import os
from collections.abc import Callable, Mapping
from pathlib import Path

from mesh.external_programs import streams
from mesh.external_programs.guarded import Order
from mesh.local.errors import MeshError

QUOTED_LIMIT = 1000
_LOCATING = (
    "GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR", "GIT_PREFIX",
    "GIT_OBJECT_DIRECTORY",
)  # fmt: skip
_WITHOUT_DAEMONS = ("-c", "core.fsmonitor=false", "-c", "gc.auto=0", "-c", "maintenance.auto=false")
"""The guard would kill the daemons that these settings start."""

Check = Callable[[], None]
"""Is called regularly while git runs, and stops it by raising an error."""


class GitFailed(MeshError):
    """Git could not do something.

    Attributes:
        status: Git's exit status, or 0 if git itself has not failed.
        stdout: What it had printed.
    """

    def __init__(self, message: str, status: int = 0, stdout: bytes = b"") -> None:
        super().__init__(message)
        self.status, self.stdout = status, stdout


class UnknownBase(GitFailed):
    """A base commit is neither in the repository nor in its remote."""


class NoPatch(GitFailed):
    """A patch cannot hold the changes of a checkout, or is not one that may be applied."""


class TooLarge(NoPatch):
    """The changes of a checkout are larger than a patch may be."""


def unchecked() -> None:
    """The `Check` that never stops git."""


def without_repository(env: Mapping[str, str]) -> dict[str, str]:
    """Return an environment without the variables that would point git at another checkout."""
    return {name: value for name, value in env.items() if name not in _LOCATING}


def git(
    folder: Path,
    *words: str,
    stdin: bytes = b"",
    check: Check = unchecked,
    env: Mapping[str, str] | None = None,
    settings: Mapping[str, str] | None = None,
    take: streams.Reader | None = None,
) -> bytes:
    """Run git in a folder, and return what it has printed.

    Args:
        folder: Its working directory.
        *words: Its arguments.
        stdin: All of its input.
        check: Stops it by raising an error.
        env: Further variables.
        settings: Settings that override the user's.
        take: Takes each piece of the output, which is then not returned.

    Raises:
        GitFailed: Its exit status is not 0.
    """
    printed, complaint = bytearray(), streams.Tail()
    variables = without_repository(os.environ) | {"GIT_TERMINAL_PROMPT": "0", **(env or {})}
    given = [word for pair in (settings or {}).items() for word in ("-c", "=".join(pair))]
    order = Order(["git", *_WITHOUT_DAEMONS, *given, *words], variables, folder.absolute())
    ending = streams.run(order, stdin, take or printed.extend, complaint.take, lambda _: check())
    if ending.status:
        why = ending.error or complaint.text[-QUOTED_LIMIT:]
        raise GitFailed(f"git {words[0]} failed in {folder}: {why}", ending.status, bytes(printed))
    return bytes(printed)


def line(printed: bytes) -> str:
    """Return git's output as text, without its final line break."""
    return os.fsdecode(printed).removesuffix("\n")


def fields(printed: bytes) -> list[str]:
    """Return the items of what git has printed with ``-z``."""
    return os.fsdecode(printed).split("\0")[:-1]


def shown(path: str) -> str:
    """Return a path as text that can be encoded, whatever its bytes are."""
    return os.fsencode(path).decode(errors="replace")


def quoted(path: Path | str) -> str:
    """Return a text in the quotes that git takes in its settings and in lists of folders."""
    text = os.fspath(path).replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return f'"{text}"'
