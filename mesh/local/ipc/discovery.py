"""Finds a mesh on this machine: its folder, and its peers' sockets.

Clients, workers, the command line and the peers themselves use this module. They read the file
`mesh.json`, which describes a mesh folder. The sockets are in a folder of the user's own with a
short path, because the path of a Unix socket has a low length limit.
"""

import contextlib
import errno
import fcntl
import os
import re
import shlex
import time
from collections.abc import Callable, Mapping
from functools import cache, lru_cache, partial
from pathlib import Path
from typing import Any

import msgspec

from mesh.definitions.limits import UNDECODABLE
from mesh.local.errors import AFTER_REVOCATION, NoPeer

MESH_FOLDER = ".mesh"
MESH_FILE = "mesh.json"
LOCK_FILE = "lock"
REVOKED_FILE = "revoked"
DISK_FAILED_FILE = "disk-failed"
"""The file in a peer's folder that has the disk error which ended its last run."""
DAMAGED_FILE = "damaged"
RESTARTING_FILE = "restarting"
"""Two notes in a peer's folder that say why it has stopped: its data is damaged, or a supervisor is
restarting it."""
RESTART_S = 30.0
"""How long clients wait for a supervisor to start a peer again that it has stopped."""
STARTING_S = 300.0
"""How long after a supervisor's stop clients wait, if the peer's new process runs but is still
reading its data."""
FOLDER_LINK = "folder"
"""In a mesh's runtime folder: a symbolic link to its mesh folder."""
ELECTOR = "MESH_ELECTOR"
"""The environment variable that names the peer for which a command acts as a voter. The command's
clients prefer that peer."""
FORMAT = 1
SOCKET_PATH_LIMIT = 103
"""The most bytes in a Unix socket's path: 107 on Linux, 103 on macOS."""
PLACE_CHARACTERS = 12
MESH_FILE_LIMIT = 16 * 1024 * 1024
NAMES_KEPT = 1024
RECORDING_MB = 128
"""The default limit on a peer's flight recording, in MiB."""
BLOB_QUOTA = 4 * 1024**3
"""The default limit on a peer's blobs, in bytes."""
BY_OPTION = "option"
"""The origin of a setting that was given on the command line."""


class NoMesh(NoPeer):
    """No valid mesh folder was found. The message says where it was sought, and what to try."""


class PeerEntry(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """One local peer in `mesh.json`. More keys may be added; these stay.

    Attributes:
        name: for people, unique in the folder.
        id: the peer's text id.
        door: the address that other peers dial first, ``tcp://host:port``; "" before it is known.
        pid_file: its process id, relative to the mesh folder; stale after kill -9.
        socket: the path of its local socket.
        curve: its CURVE public key, in hexadecimal.
        agents: the files of agents that it runs.
        recording_mb: how many MiB its flight recording may take; 0 records nothing.
        blob_quota: how many bytes its blobs may take.
        disk_quota: how many bytes its partitions may use; 0 for as many as its disk has room for.
        board_quota: how many bytes the entries of its blackboard may take; 0 for the default.
        retention_ms: how long it keeps ended runs whose skill does not say; 0 for the default.
        chain_tasks: the number of tasks at which a chain stops and asks; 0 for the default.
        worker_memory: how many bytes a worker may hold whose agents do not say; 0 for no limit.
        python: the interpreter of agent files that do not say; "" for the peer's own.
        labels: what work may ask for, such as ``gpu``.
        secrets: the TOML file that says where secrets come from; "" for the environment alone.
        notify: the command or URL that is told of each new question; "" for nobody.
        env_file: the file of variables that `mesh up` reads for it; "" for none.
        retention_text: the retention as it was written, where that is known.
        origins: for each of these fields that was set, the file that set it, or `BY_OPTION`.
    """

    name: str
    id: str
    pid_file: str
    socket: str
    door: str = ""
    curve: str = ""
    agents: list[str] = []
    recording_mb: int = RECORDING_MB
    blob_quota: int = BLOB_QUOTA
    disk_quota: int = 0
    board_quota: int = 0
    retention_ms: int = 0
    chain_tasks: int = 0
    worker_memory: int = 0
    python: str = ""
    labels: list[str] = []
    secrets: str = ""
    notify: str = ""
    env_file: str = ""
    retention_text: str = ""
    origins: dict[str, str] = {}


def set_by(origin: str, **settings: Any) -> dict[str, Any]:
    """Return the changes to an entry that are not None, together with their `origins`."""
    given = {field: value for field, value in settings.items() if value is not None}
    return {**given, "origins": {field: origin for field in given if field != "retention_text"}}


class SeedEntry(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A member on another host that the folder's peers meet first.

    Attributes:
        id: its text id.
        door: the address of its door.
        curve: its CURVE public key, in hexadecimal.
        name: what it is called, where that is known.
    """

    id: str
    door: str
    curve: str
    name: str = ""


class MeshFile(msgspec.Struct, frozen=True, kw_only=True):
    """`mesh.json`: what a mesh folder holds. `mesh` is the mesh's fingerprint, a text id."""

    mesh: str
    peers: list[PeerEntry]
    name: str = ""
    created: int = 0
    format: int = FORMAT
    seeds: list[SeedEntry] = []


_decoder = msgspec.json.Decoder(MeshFile)


@lru_cache(maxsize=NAMES_KEPT)
def natural_key(name: str) -> tuple[tuple[int, int, str], ...]:
    """Return a sort key that orders numbers in names by value: peer-2 before peer-10."""
    parts = re.findall(r"[0-9]+|[^0-9]+", name)
    return tuple((0, int(part), part) if "0" <= part[0] <= "9" else (1, 0, part) for part in parts)


def read_mesh(folder: Path, *, as_stored: bool = False) -> MeshFile:
    """Read a mesh folder's description, with its peers in natural order.

    A copied mesh folder names the sockets of its original until its own peers start. Those paths
    are replaced by the copy's own, unless `as_stored` is set.

    Raises:
        NoMesh: there is no mesh in this folder, or `mesh.json` cannot be read.
    """
    path = folder / MESH_FILE
    try:
        with path.open("rb") as file:
            found = _decoder.decode(file.read(MESH_FILE_LIMIT))
    except (FileNotFoundError, NotADirectoryError):
        raise NoMesh(
            f"there is no mesh in {folder} ({MESH_FILE} is missing): start one with "
            f"`mesh up --dir {shlex.quote(str(folder))}`, or name another folder"
        ) from None
    except (OSError, *UNDECODABLE) as error:
        raise NoMesh(
            f"cannot read {path}: {error}; check its permissions, or restore it from a copy"
        ) from None
    if found.format > FORMAT:
        raise NoMesh(
            f"{path} has format {found.format}, and this release knows up to {FORMAT}: "
            "use the newer stigmesh that wrote it"
        )
    peers = sorted(found.peers, key=lambda peer: natural_key(peer.name))
    if not as_stored:
        is_linked = cache(partial(_is_linked, folder))  # The peers mostly share one place.
        peers = [_with_own_socket(folder, peer, is_linked) for peer in peers]
    return msgspec.structs.replace(found, peers=peers)


def _is_linked(folder: Path, place: str) -> bool:
    link = os.path.join(place, FOLDER_LINK)
    return os.path.samefile(link, folder) or os.path.samefile(os.path.dirname(place), folder)


def _with_own_socket(folder: Path, peer: PeerEntry, is_linked: Callable[[str], bool]) -> PeerEntry:
    place, _, name = peer.socket.rpartition(os.sep)
    try:
        is_own = is_linked(place)
    except OSError:
        # The folder may have been renamed while it runs, or have another path in this container.
        home, link = (folder / peer.pid_file).parent, os.path.join(place, FOLDER_LINK)
        is_own = not os.path.islink(link) or running_pid(home) is not None
    if is_own:
        return peer
    own = runtime_place(folder, Path(place).parent)
    return msgspec.structs.replace(peer, socket=str(own / name))


def sockets(folder: Path) -> list[tuple[str, Path]]:
    """Return the local peers' names and sockets in natural order, running or not.

    Raises:
        NoMesh: there is no mesh in this folder.
    """
    return [(peer.name, Path(peer.socket)) for peer in read_mesh(folder).peers]


def member_sockets(folder: Path) -> list[tuple[str, Path]]:
    """Return the same as `sockets`, for a caller that needs a member of the mesh.

    Raises:
        NoPeer: There is no mesh in this folder, or all of its peers were revoked.
    """
    refuse_revoked(folder)
    return sockets(folder)


def refuse_revoked(folder: Path) -> None:
    """Check that a mesh folder has a peer that starting could bring back.

    Raises:
        NoPeer: There is no mesh in this folder, or all of its peers were revoked.
    """
    peers = read_mesh(folder).peers
    if peers and all((folder / peer.pid_file).with_name(REVOKED_FILE).exists() for peer in peers):
        names = ", ".join(peer.name for peer in peers)
        raise NoPeer(f"no peer answers ({names}: revoked)\n{AFTER_REVOCATION}")


def disk_fault(place: Path) -> str:
    """Return the damage or the error of the disk that ended a peer's last run, or ""."""
    return read_note(place / DAMAGED_FILE) or read_note(place / DISK_FAILED_FILE)


def disk_faults(folder: Path) -> list[str]:
    """Return a line for each local peer whose last run ended on a `disk_fault`."""
    try:
        peers = read_mesh(folder).peers
    except NoMesh:
        return []
    faults = {peer.name: disk_fault((folder / peer.pid_file).parent) for peer in peers}
    return [f"{name} has stopped: {fault}" for name, fault in faults.items() if fault]


def is_disk_full(error: str) -> bool:
    """Return whether the error in a note is a lack of space, as SQLite or the system reports it."""
    signs = ("database or disk is full", os.strerror(errno.ENOSPC), os.strerror(errno.EDQUOT))
    return any(sign in error for sign in signs)


def read_note(path: Path) -> str:
    """Return the text of a note in a peer's folder, or "" if there is none."""
    try:
        return path.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""


def running_pid(peer_folder: Path) -> int | None:
    """Return the pid of the process that has locked a peer's folder, or None if none has.

    A paused peer counts too. The result is 0 if the process has not written its pid yet.
    """
    try:
        with (peer_folder / LOCK_FILE).open("rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                text = file.read(32).strip()
                return int(text) if text.isdigit() else 0
    except OSError:
        return None
    return None


def is_running(folder: Path) -> bool:
    """Return whether any local peer of the mesh in `folder` runs."""
    try:
        peers = read_mesh(folder).peers
    except NoMesh:
        return False
    return any(running_pid((folder / peer.pid_file).parent) is not None for peer in peers)


def is_restarting(folder: Path) -> bool:
    """Return whether a supervisor has just stopped a local peer, which is not back yet."""
    try:
        peers = read_mesh(folder).peers
    except NoMesh:
        return False
    for peer in peers:
        place = (folder / peer.pid_file).parent
        try:
            age_s = abs(time.time() - (place / RESTARTING_FILE).stat().st_mtime)
        except OSError:
            continue
        if age_s < RESTART_S or (age_s < STARTING_S and running_pid(place) is not None):
            return True
    return False


def note_restart(peer_folder: Path, is_expected: bool) -> None:
    """Tell clients whether to wait for this peer's restart. Errors of the disk are ignored."""
    with contextlib.suppress(OSError):
        if is_expected:
            (peer_folder / RESTARTING_FILE).touch(0o600)
        else:
            (peer_folder / RESTARTING_FILE).unlink()


def runtime_roots(environ: Mapping[str, str] = os.environ) -> list[Path]:
    """Return the possible roots of runtime folders, best first. They need not exist."""
    user = os.geteuid()
    roots = [Path(f"/tmp/stigmesh-{user}")]  # noqa: S108 - checked for owner and mode before use
    given = environ.get("XDG_RUNTIME_DIR", "")
    try:
        if given and os.path.isabs(given) and os.stat(given).st_uid == user:
            roots.insert(0, Path(given) / "stigmesh")
    except OSError:
        # Left over from another session, as under sudo: as good as not set.
        return roots
    return roots


def runtime_place(folder: Path, root: Path) -> Path:
    """Return a mesh's runtime folder under one root, named by a hash of the mesh's path."""
    import hashlib  # loads a library that a client does without

    digest = hashlib.sha256(os.fsencode(os.path.realpath(folder))).hexdigest()
    return root / digest[:PLACE_CHARACTERS]


def running_meshes(environ: Mapping[str, str] = os.environ) -> list[Path]:
    """Return the folders of this user's running meshes, in order of their paths."""
    return _meshes(environ, is_running)


def _meshes(environ: Mapping[str, str], is_wanted: Callable[[Path], bool]) -> list[Path]:
    found: dict[Path, None] = {}
    for root in runtime_roots(environ):
        try:
            if os.stat(root, follow_symlinks=False).st_uid != os.geteuid():
                continue
            places = sorted(root.iterdir())
        except OSError:
            continue
        for place in places:
            try:
                folder = Path(os.readlink(place / FOLDER_LINK))
            except OSError:
                continue
            if is_wanted(folder):
                found[folder] = None
    return sorted(found)


def find_folder(
    explicit: str | os.PathLike[str] | None = None,
    environ: Mapping[str, str] = os.environ,
    start: Path | None = None,
    guess: bool = True,
) -> Path:
    """Find the folder of the mesh that a command or client is to use.

    That is `explicit` (``--dir``), otherwise ``$MESH_DIR``, the nearest ``.mesh`` of this user
    upwards from `start` (the current folder), or, with `guess`, the user's only running mesh.
    Commands that stop or kill peers do not guess.

    Raises:
        NoMesh: No mesh was found, or there are several. The message lists the running ones.
    """
    for given in (explicit, environ.get("MESH_DIR") or None):
        if given is not None:
            folder = Path(given).absolute()
            read_mesh(folder)
            return folder
    here = (start or Path.cwd()).absolute()
    for parent in (here, *here.parents):
        candidate = parent / MESH_FOLDER
        if _is_mine(candidate / MESH_FILE):
            return candidate
    running = running_meshes(environ)
    if guess and len(likely := running or _meshes(environ, is_restarting)) == 1:
        return likely[0]
    if running:
        listed = "".join(f"\n  --dir {shlex.quote(str(folder))}" for folder in running)
        raise NoMesh(f"choose a mesh with --dir or $MESH_DIR; these meshes are running:{listed}")
    raise NoMesh(
        f"there is no {MESH_FOLDER} in {here} or above it, and no mesh of this user runs: "
        "start one with `mesh up`, or name its folder by --dir or $MESH_DIR"
    )


def _is_mine(path: Path) -> bool:
    """Return whether this user owns a file, so that nobody else's mesh is used by chance."""
    try:
        return path.stat().st_uid == os.geteuid()
    except OSError:
        return False
