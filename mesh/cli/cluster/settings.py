"""Validates and saves the peer and worker settings of `mesh up` and `mesh serve`."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from mesh.cli.cluster.config import warn
from mesh.cli.terminal.output import USAGE, dir_words, fail, say

if TYPE_CHECKING:
    from mesh.runtime.process.serve_file import ServeFile, Serving
    from mesh.storage.folder import MeshFolder
    from mesh.storage.founding import FoundingSettings


def peer_settings(
    memory: str | None,
    blobs: str | None,
    python: Path | None,
    secrets: Path | None,
    notify: str | None,
    retention: str | None,
    quota: str | None,
    board_quota: str | None,
) -> dict[str, Any]:
    """Return the changes to every peer's entry. An argument of None changes nothing."""
    return {
        "worker_memory": _amount(memory),
        "blob_quota": _blob_quota(blobs),
        "python": _interpreter(python),
        "secrets": secrets and checked_secrets(secrets),
        "notify": notify and checked_target(notify),
        **limits(retention, quota, board_quota),
    }


def limits(
    retention: str | float | None, quota: str | int | None, board_quota: str | int | None
) -> dict[str, Any]:
    """Return the changes to an entry for what the file, `mesh up` and `mesh serve` all can set."""
    from mesh.local.parsing.durations import retention_ms_of

    return {
        "disk_quota": checked_quota(quota),
        "board_quota": checked_quota(board_quota, "--board-quota"),
        "retention_ms": None if retention is None else retention_ms_of(retention),
        "retention_text": retention,
    }


def save_for_start(
    folder: "MeshFolder", peer: str, file: "ServeFile", serving: "Serving", options: dict[str, Any]
) -> None:
    """Save what the file and the options of `mesh serve` set, and end what the file has lost."""
    from mesh.local.ipc.discovery import BY_OPTION, set_by
    from mesh.local.parsing.sizes import bytes_of, worker_limit
    from mesh.runtime.process.launcher import place_agents
    from mesh.runtime.process.settings import describe, ended, findings, reset

    from_file = set_by(
        serving.config,
        agents=None if file.agents is None else place_agents(file.agents, [peer])[peer],
        recording_mb=file.recording,
        worker_memory=None if file.memory is None else worker_limit(file.memory),
        blob_quota=None if file.blobs is None else bytes_of(file.blobs),
        python=file.python,
        labels=file.labels,
        secrets=file.secrets and checked_secrets(Path(file.secrets)),
        notify=file.notify and checked_target(file.notify),
        chain_tasks=file.max_chain_tasks,
        **limits(file.retention, file.quota, file.board_quota),
    )
    given = set_by(BY_OPTION, **options)
    origins = from_file["origins"] | given["origins"]
    entry = folder.update_peer(peer, **from_file | given | {"origins": origins})
    if keys := ended(entry, serving):
        entry = folder.change_peer(peer, lambda old: reset(old, keys))
        say(f"mesh: {serving.config} no longer sets {', '.join(keys)}, so the default applies")
    named = f" --peer {peer}" * (len(folder.peers()) > 1)
    for finding in findings(peer, describe(entry, serving), named + dir_words(folder.path)):
        warn(finding)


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
    """Return the absolute path of a usable file of secrets, or end the command."""
    from mesh.agent.vault import BadSecrets, read_sources

    try:
        read_sources(path)
    except BadSecrets as error:
        fail(f"--secrets: {error}", USAGE)
    return str(path.absolute())


def checked_target(notify: str) -> str:
    """Return the target of notifications in a form that works from any folder, or exit."""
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
    from mesh.local.ipc.discovery import BY_OPTION, set_by
    from mesh.local.options import labels
    from protocols.errors import ConfigurationError

    if any(value is not None for value in workers.values()):
        folder.update_peers(**set_by(BY_OPTION, **workers))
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
        folder.update_peer(name, **set_by(BY_OPTION, labels=own))
