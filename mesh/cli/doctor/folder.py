"""What `mesh doctor` looks at in a mesh folder: files, keys, credentials, what is left over."""

import os
import socket
import stat
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from mesh.cli.doctor.finding import MIB, Finding
from mesh.cli.terminal.hosting_limits import limit_words
from mesh.definitions.quantities import size_text
from mesh.local.ipc.discovery import RECORDING_MB

DAY_S = 86_400
LIFE_LITTLE_S = 30 * DAY_S
JOURNAL_MUCH = 2048 * MIB
RECORDING_SLACK = 1.25
CONNECT_S = 1.0


def look(folder: Any) -> Iterator[Finding]:
    """Looks at the files of a `MeshFolder`."""
    yield from _modes(folder)
    for entry in folder.peers():
        yield _credential(folder, entry.name)
    yield from _sizes(folder)
    yield from _set_aside(folder)
    yield from _left_over(folder)


def _modes(folder: Any) -> Iterator[Finding]:
    """Are secrets this user's alone?"""
    wrong = 0
    secrets: list[Path] = [folder.root_key, folder.issuer_key]
    peers = [folder.peer_folder(entry.name) for entry in folder.peers()]
    secrets += [peer.key for peer in peers]
    if folder.path.stat().st_uid != os.geteuid():
        # The volume of a container is its host's, and what is in it the peer's own.
        wrong += 1
        yield Finding(
            "keys", str(folder.path), "warning", f"belongs to user {folder.path.stat().st_uid}",
            "its owner can replace what is in it",
            "no action is needed if that user owns this container's volume on the host; otherwise "
            "chown it",
        )  # fmt: skip
    else:
        secrets.append(folder.path)
    for path in [*(peer.path for peer in peers), *secrets]:
        finding = _mode(path)
        if finding is not None:
            wrong += 1
            yield finding
    for peer in peers:
        if not peer.key.exists():
            wrong += 1
            yield Finding(
                "keys", str(peer.key), "problem", "missing", "the key is the peer's identity",
                "restore the peer's folder from a copy, or enrol a new peer",
            )  # fmt: skip
    if not wrong:
        yield Finding(
            "keys", str(folder.path), "ok", "only this user can access the folders and keys"
        )


def _mode(path: Path) -> Finding | None:
    try:
        status = path.stat()
    except FileNotFoundError:
        return None
    mode = stat.S_IMODE(status.st_mode)
    if status.st_uid != os.geteuid():
        return Finding(
            "keys", str(path), "problem", f"belongs to user {status.st_uid}",
            "its owner can read or replace it", "run this as its owner, or chown it",
        )  # fmt: skip
    if mode & 0o077:
        wanted = "700" if path.is_dir() else "600"
        return Finding(
            "keys", str(path), "problem", f"mode {mode:04o}",
            "others on this machine can read secrets or results", f"chmod {wanted} {path}",
        )  # fmt: skip
    return None


def _credential(folder: Any, name: str) -> Finding:
    from mesh.storage.authority import NotAdmitted, load_peer, renewal_due
    from protocols.errors import ConfigurationError
    from protocols.identity import Ed25519Keyring
    from protocols.succession import verify_founded

    try:
        material = load_peer(folder, name)
    except NotAdmitted as error:
        why = "other peers reject a peer that has no valid credential"
        return Finding("credential", name, "problem", error.why, why, error.remedy)
    except ConfigurationError as error:
        return Finding(
            "credential", name, "problem", str(error),
            "other peers reject a peer that has no valid credential",
            "let an issuer sign a new one",
        )  # fmt: skip
    keyring = Ed25519Keyring(material.keys.seed, material.root)
    credential = verify_founded(material.credential, material.root, time.time_ns(), keyring)
    left_s = credential.not_after_s - time.time()
    found = f"{left_s / DAY_S:.0f} days left"
    if limit := folder.peer_folder(name).hosting_limit():
        found += f"; {limit_words(limit)}"
    if left_s >= LIFE_LITTLE_S:
        return Finding("credential", name, "ok", found)
    if renewal_due(material) and folder.issuer_key.exists():
        remedy = "start the peer again: it renews its credential from the issuer's key here"
    else:
        remedy = "renew it at an issuer of the mesh"
    return Finding(
        "credential",
        name,
        "warning",
        found,
        "other peers reject a peer whose credential has expired",
        remedy,
    )


def _sizes(folder: Any) -> Iterator[Finding]:
    total = 0
    for entry in folder.peers():
        place = folder.peer_folder(entry.name)
        whole = _bytes_of(place.path)
        total += whole
        journal = sum(_bytes_of(each) for each in place.path.glob("journal.db*"))
        if journal > JOURNAL_MUCH:
            yield Finding(
                "size", entry.name, "warning", f"a journal of {size_text(journal)}",
                "the peer reads the whole journal when it starts",
                "check `mesh tasks` for tasks that never finish",
            )  # fmt: skip
        recording = _bytes_of(place.recording)
        is_strict = entry.recording_mb != RECORDING_MB  # The default grows with the peer's state.
        if is_strict and recording > entry.recording_mb * MIB * RECORDING_SLACK + MIB:
            yield Finding(
                "size", entry.name, "warning", f"a recording of {size_text(recording)}",
                f"the limit is {size_text(entry.recording_mb * MIB)}",
                f"`mesh up --recording {entry.recording_mb}` trims it at the next start",
            )  # fmt: skip
    yield Finding("size", str(folder.path), "ok", f"{size_text(total)} in all peers' folders")


def _bytes_of(path: Path) -> int:
    """All bytes below a path; files that come and go meanwhile count as they can."""
    total = 0
    for each in [path, *path.rglob("*")] if path.is_dir() else [path]:
        try:
            status = each.lstat()
        except OSError:
            continue
        total += status.st_size if stat.S_ISREG(status.st_mode) else 0
    return total


def _set_aside(folder: Any) -> Iterator[Finding]:
    """Did a journal hold what could not be taken back?"""
    from mesh.storage.set_aside import kept_aside

    for entry in folder.peers():
        place = folder.peer_folder(entry.name)
        for path, kept in kept_aside(place.set_aside).items():
            yield Finding(
                "journal", entry.name, "warning", f"a record was set aside: {kept.why}",
                "this peer has lost the record's contents, unless other peers sent them again; as "
                "an elector, it checked with the others before it signed anything",
                f"check whether any data is missing, then remove {path}",
            )  # fmt: skip


def _left_over(folder: Any) -> Iterator[Finding]:
    """What peers left that ended without a word."""
    stale = []
    for entry in folder.peers():
        place = folder.peer_folder(entry.name)
        if place.running_pid() is None and Path(entry.socket).exists():
            stale.append(entry.name)
            yield Finding(
                "stale", entry.name, "warning", f"its socket {entry.socket} is still there",
                "it was killed, or crashed; its log says which",
                f"`mesh up` restarts it and replaces the socket; see {place.log}",
            )  # fmt: skip
    if not stale:
        yield Finding("stale", str(folder.path), "ok", "stopped peers have left no stale files")


def door(name: str, address: str, runs: bool) -> Finding:
    """Can others reach a peer's port, or can the peer have it when it starts?"""
    host, _, port = address.removeprefix("tcp://").rpartition(":")
    if not host or not port.isdigit():
        return Finding("port", name, "ok", "not chosen yet")
    try:
        if runs:
            socket.create_connection((host.strip("[]"), int(port)), CONNECT_S).close()
            return Finding("port", name, "ok", f"{address} takes connections")
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with socket.socket(family) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((host.strip("[]"), int(port)))
    except OSError as error:
        why = os.strerror(error.errno) if error.errno else str(error)
        if runs:
            return Finding(
                "port", name, "problem", f"{address}: {why}", "other peers cannot reach it",
                "check with `mesh peers` whether it is paused, and check the firewall",
            )  # fmt: skip
        return Finding(
            "port", name, "warning", f"{address}: {why}",
            "another process uses its port, so it will start on a different one, which the other "
            "peers must learn through gossip",
            "stop the process that listens on that port before you run `mesh up`",
        )  # fmt: skip
    return Finding("port", name, "ok", f"{address} is free for it")
