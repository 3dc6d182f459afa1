"""Validates and saves the peer and worker settings of `mesh up` and `mesh serve`."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from mesh.cli.terminal.output import USAGE, fail

if TYPE_CHECKING:
    from mesh.storage.founding import FoundingSettings


def peer_settings(
    memory: str | None,
    blobs: str | None,
    python: Path | None,
    secrets: Path | None,
    notify: str | None,
    retention_s: float | None,
    quota: str | None,
    board_quota: str | None,
) -> dict[str, Any]:
    """The changes to every peer's entry; None leaves what is set."""
    return {
        "worker_memory": _amount(memory),
        "blob_quota": _blob_quota(blobs),
        "disk_quota": checked_quota(quota),
        "board_quota": checked_quota(board_quota, "--board-quota"),
        "python": _interpreter(python),
        "secrets": secrets and checked_secrets(secrets),
        "notify": notify and checked_target(notify),
        "retention_ms": None if retention_s is None else round(retention_s * 1000),
    }


def founding_settings(partitions: int | None, replicas: int | None) -> "FoundingSettings":
    """Return the settings for a new mesh's partitions, or end the command if they are invalid."""
    from mesh.storage.founding import FoundingSettings
    from protocols.errors import ConfigurationError

    given = {"partitions": partitions, "replicas": replicas}
    try:
        return FoundingSettings(**{name: n for name, n in given.items() if n is not None})
    except ConfigurationError as error:
        fail(str(error), USAGE)


def _amount(memory: str | None) -> int | None:
    from mesh.local.parsing.sizes import worker_limit

    if memory is None:
        return None
    try:
        return worker_limit(memory)
    except ValueError as error:
        fail(f"--memory: {error}", USAGE)


def _blob_quota(blobs: str | None) -> int | None:
    from mesh.local.parsing.sizes import bytes_of

    try:
        return None if blobs is None else bytes_of(blobs)
    except ValueError as error:
        fail(f"--blobs: {error}", USAGE)


def checked_quota(quota: str | int | None, option: str = "--quota") -> int | None:
    """Return the bytes of a disk quota, or end the command if it is invalid."""
    from mesh.local.parsing.sizes import disk_quota

    try:
        return None if quota is None else disk_quota(quota)
    except ValueError as error:
        fail(f"{option}: {error}", USAGE)


def _interpreter(python: Path | None) -> str | None:
    if python is None or str(python) in ("", "."):
        return None if python is None else ""
    if not os.access(python, os.X_OK) or python.is_dir():
        fail(f"--python: there is no interpreter {python}", USAGE)
    # Not what links lead to: the interpreter of a virtual environment is a link out of it.
    return os.path.abspath(python)


def checked_secrets(path: Path) -> str:
    """The absolute path of a file of secrets that can be used; else the verb ends here."""
    from mesh.agent.vault import BadSecrets, read_sources

    try:
        read_sources(path)
    except BadSecrets as error:
        fail(f"--secrets: {error}", USAGE)
    return str(path.absolute())


def checked_target(notify: str) -> str:
    """Whom to tell of questions, found from any folder; else the verb ends here."""
    from mesh.runtime.question_notifier import placed
    from protocols.errors import ConfigurationError

    try:
        return placed(notify, Path())
    except ConfigurationError as error:
        fail(f"--notify: {error}", USAGE)


def settle(folder: Any, workers: dict[str, Any], given: Sequence[str]) -> None:
    """Enters the settings of workers, and labels: ``LABEL,LABEL``, or ``LABEL@NAME,NAME``.

    Raises:
        ConfigurationError: no such label, or no such peer.
    """
    from mesh.local.options import labels
    from protocols.errors import ConfigurationError

    folder.update_peers(**workers)
    names = [entry.name for entry in folder.peers()]
    placed: dict[str, list[str]] = {}
    for text in given:
        words, _, where = text.partition("@")
        try:
            found = labels([word for word in words.split(",") if word])
        except ValueError as error:
            raise ConfigurationError(f"--labels {text}: {error}") from None
        for name in where.split(",") if where else names:
            if name not in names:
                raise ConfigurationError(
                    f"--labels {text}: no peer is named {name!r}; there are {', '.join(names)}"
                )
            placed.setdefault(name, []).extend(found)
    for name, own in placed.items():
        folder.update_peer(name, labels=own)
