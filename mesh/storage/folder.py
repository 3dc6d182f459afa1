"""The layout of a mesh folder, ``.mesh`` by default.

::

    mesh.json            what is here, for clients too (mesh.local.ipc.discovery); written last
    .gitignore           lists these files
    root.pub             the mesh's id: the root's public key
    electorate           who votes in decisions, signed by the root
    root.key             the operator's; may be kept elsewhere
    roots                how the present root became one, where the first has a successor
    issuer.key           signs the peers' credentials, with issuer.credential by the root
    founding             until the partitions are founded: their number, and that of replicas
    recovering           while the partitions of a copied folder are being recovered
    restoring/           the files of a restore, while they are written
    restoring.moving/    the files of a restore, while they are moved into this folder
    migrating            while a folder of an earlier release is migrated
    dev.lock             held by `mesh dev`; it marks a development mesh
    enlarging            until the new peers of a development mesh are electors
    from-backup          marks a restored mesh whose votes had to wait for electors
    before-partitions/   the journals as that release left them
    lock                 held while mesh.json changes
    peers/<name>/        peer.key credential journal.db lock pid peer.log events.jsonl recording/
                         blobs/ revoked partitions.db board.db known-peers missed-recovery

Sockets live in a short folder per user and mesh, outside: their paths are limited. Where
nothing else can be written they are in ``run/``.
"""

import contextlib
import errno
import fcntl
import os
import re
import stat
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from mesh.local.ipc.discovery import (
    BY_OPTION,
    FOLDER_LINK,
    LOCK_FILE,
    MESH_FILE,
    REVOKED_FILE,
    SOCKET_PATH_LIMIT,
    MeshFile,
    NoMesh,
    PeerEntry,
    SeedEntry,
    read_mesh,
    running_pid,
    runtime_place,
    runtime_roots,
)
from mesh.local.wording.peer_names import peer_names
from mesh.storage.files import (
    PRIVATE_FILE,
    PRIVATE_FOLDER,
    make_private_folder,
    refusing_unwritable,
    write_atomically,
)
from mesh.storage.lock import PID_FILE
from protocols.credentials import ROLE_NO_REPLICAS, decode_chain
from protocols.errors import ConfigurationError, Malformed
from protocols.hosting import HostingLimit, limit_of

ACTIVITY_FILE = "activity.jsonl"
PEERS = "peers"
SEEDS_LIMIT = 8
NAME_LIMIT = 48
NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,47}")
RUNTIME = "run"
"""The folder of the sockets, where no other place can be written."""
IGNORE_FILE = ".gitignore"
IGNORE_HEADING = b"# The private keys and the data of a mesh."
IGNORED = (
    "root.key*", ".root.key.*", "issuer.key*", ".issuer.key.*", "issuer.credential*",
    "root.pub", "roots", "electorate", "mesh.json",
    "dev-token", "founding", "recovering", "migrating", "last-backup", "metrics-*.log", "lock",
    "dev.lock", "launcher.lock", "owners.lock", "owners-turn.lock", "supervisor.lock", "peers/",
    "before-partitions/", "restoring/", "restoring.moving/", "cards/", "decisions/*.cert",
    "run/folder", "enlarging", "from-backup", "last-path",
)  # fmt: skip
"""They are listed by name, because with ``--dir .`` the folder also holds the user's files."""


class PeerFolder:
    """The paths of one peer's files."""

    def __init__(self, path: Path) -> None:
        """Takes the peer's folder; it need not exist."""
        self.path = path
        self.key = path / "peer.key"
        self.credential = path / "credential"
        self.journal = path / "journal.db"
        self.store = path / "partitions.db"
        self.board = path / "board.db"
        """The peer's replicas of partitions."""
        self.missed_recovery = path / "missed-recovery"
        """The generations that `mesh recover` started while the peer was away."""
        self.set_aside = path / "set-aside"
        """What the journal held and nobody could take back."""
        self.lock = path / LOCK_FILE
        self.pid = path / PID_FILE
        self.log = path / "peer.log"
        self.events = path / "events.jsonl"
        self.activity = path / ACTIVITY_FILE
        self.recording = path / "recording"
        self.blobs = path / "blobs"
        self.search = path / "search"
        """The search index of the blackboard, which is rebuilt if it is lost."""
        self.revoked = path / REVOKED_FILE
        """Written by a peer that was revoked, with why: it is not started again."""

    def may_hold_replicas(self) -> bool:
        """Return False if the peer's credential forbids that. An unreadable one forbids nothing."""
        try:
            return ROLE_NO_REPLICAS not in decode_chain(self.credential.read_bytes())[2].roles
        except (OSError, Malformed):
            return True  # The peer says what is wrong with it when it starts.

    def hosting_limit(self) -> HostingLimit:
        """Return the hosting limit of the peer's credential. An unreadable one has none."""
        try:
            return limit_of(self.credential.read_bytes())
        except OSError:
            return ()

    def running_pid(self) -> int | None:
        """Return the peer's pid, paused or not, or 0 if its process has not said yet."""
        return running_pid(self.path)


class MeshFolder:
    """One mesh folder. Changes to `mesh.json` are whole, and made one at a time.

    Several processes may use one folder: the launcher, and every peer.

    Attributes:
        is_new: whoever holds this made the folder, so it may remove it again.
    """

    def __init__(self, path: Path) -> None:
        """Takes the folder's path; use `create` or `open`."""
        self.path = path.absolute()
        self.root_key = self.path / "root.key"
        self.root_public = self.path / "root.pub"
        self.electorate = self.path / "electorate"
        self.founding = self.path / "founding"
        self.recovering = self.path / "recovering"
        self.migrating = self.path / "migrating"
        self.dev_lock = self.path / "dev.lock"
        self.enlarging = self.path / "enlarging"
        self.from_backup = self.path / "from-backup"
        self.restoring = self.path / "restoring"
        self.restored = self.path / "restoring.moving"
        self.backup = self.path / "before-partitions"
        self.roots = self.path / "roots"
        self.issuer_key = self.path / "issuer.key"
        self.issuer_credential = self.path / "issuer.credential"
        self.is_new = False

    @classmethod
    def create(cls, path: Path, mesh: str, name: str, created: int) -> "MeshFolder":
        """Makes `mesh.json`, and the folder where it is missing.

        Args:
            path: the mesh folder itself.
            mesh: the mesh's fingerprint, its root's text id.
            name: for people.
            created: seconds since 1970.

        Raises:
            ConfigurationError: a mesh is here already, or the folder is not writable.
        """
        folder = cls(path)
        folder.make()
        make_private_folder(folder.path / PEERS)
        with folder.locked():
            folder.refuse_existing()
            folder._write(MeshFile(mesh=mesh, peers=[], name=name, created=created))
        return folder

    @classmethod
    def open(cls, path: Path) -> "MeshFolder":
        """Opens an existing mesh folder.

        Raises:
            ConfigurationError: there is none, or it cannot be read.
        """
        folder = cls(path)
        folder.read()
        return folder

    def make(self) -> None:
        """Make the folder if it is missing, and keep its files out of git.

        Raises:
            ConfigurationError: It cannot be made.
        """
        make_private_folder(self.path)
        keep_out_of_git(self.path)

    def exists(self) -> bool:
        """Return whether a mesh is in this folder."""
        return (self.path / MESH_FILE).exists()

    def is_half_restored(self) -> bool:
        """Return whether a restore has stopped while it moved its files into this folder."""
        return (self.restored / MESH_FILE).exists() and not self.exists()

    def refuse_existing(self) -> None:
        """Raise `ConfigurationError` if a mesh, or part of a restored one, is in this folder."""
        if self.is_half_restored() or (self.restoring.exists() and not self.exists()):
            raise ConfigurationError(
                f"{self.path} holds an unfinished restore: run `mesh restore` again, or choose "
                "another folder by --dir"
            )
        if self.exists():
            raise ConfigurationError(
                f"{self.path} holds a mesh already: use it, or choose another folder by --dir"
            )

    def read(self) -> MeshFile:
        """Read the present `mesh.json`.

        Raises:
            ConfigurationError: missing or unreadable.
        """
        try:
            return read_mesh(self.path)
        except NoMesh as error:
            raise ConfigurationError(str(error)) from None

    def peers(self) -> list[PeerEntry]:
        """Return the local peers, in natural order of their names."""
        return self.read().peers

    def peer(self, name: str) -> PeerEntry:
        """Return the local peer with this name.

        Raises:
            ConfigurationError: no peer of this name is in the folder.
        """
        peers = self.peers()
        for entry in peers:
            if entry.name == name:
                return entry
        known = peer_names(entry.name for entry in peers) or "none"
        raise ConfigurationError(
            f"{self.path} has no peer {name!r}; it has: {known}. "
            "For a peer on another host, run the command there"
        )

    def peer_folder(self, name: str) -> PeerFolder:
        """Return the paths of a peer's files.

        Raises:
            ConfigurationError: not a name that a peer can have.
        """
        if NAME_PATTERN.fullmatch(name) is None:
            raise ConfigurationError(
                f"{name!r} is not a valid peer name: use up to 48 letters, digits, dots, dashes "
                "and underscores, starting with a letter or digit"
            )
        return PeerFolder(self.path / PEERS / name)

    def add_peer(
        self,
        name: str,
        peer: str,
        curve: bytes,
        door: str = "",
        agents: Sequence[str] = (),
    ) -> PeerEntry:
        """Enters a peer into `mesh.json`; its key and credential are written already.

        Args:
            name: unique in this folder.
            peer: its text id.
            curve: its raw CURVE public key.
            door: where other peers dial it; may be set later by `update_peer`.
            agents: the files of agents that it runs.

        Raises:
            ConfigurationError: the name is taken or not allowed, or the folder is not writable.
        """
        pid_file = self.peer_folder(name).pid.relative_to(self.path)
        entry = PeerEntry(
            name=name,
            id=peer,
            pid_file=str(pid_file),
            socket=str(self.socket_path(name)),
            door=door,
            curve=curve.hex(),
            agents=list(agents),
            origins={"agents": BY_OPTION} if agents else {},
        )
        with self.locked():
            mesh = self.read()
            if any(other.name == name for other in mesh.peers):
                raise ConfigurationError(f"{self.path} has a peer {name!r} already")
            self._write(msgspec.structs.replace(mesh, peers=[*mesh.peers, entry]))
        return entry

    def remove_peer(self, name: str) -> None:
        """Strikes a peer off `mesh.json`. Its own folder stays, and enrolling it takes it back.

        Raises:
            ConfigurationError: no such peer, or the folder is not writable.
        """
        with self.locked():
            mesh = self.read()
            gone = self.peer(name)
            peers = [entry for entry in mesh.peers if entry != gone]
            self._write(msgspec.structs.replace(mesh, peers=peers))

    def keep_seeds(self, seeds: Sequence[SeedEntry]) -> None:
        """Keeps members to meet first, the newest `SEEDS_LIMIT`; what is said of one is replaced.

        Raises:
            ConfigurationError: the folder is not writable.
        """
        with self.locked():
            mesh = self.read()
            known = {seed.id: seed for seed in mesh.seeds}
            for seed in seeds:
                known.pop(seed.id, None)
                known[seed.id] = seed
            newest = list(known.values())[-SEEDS_LIMIT:]
            if newest != mesh.seeds:
                self._write(msgspec.structs.replace(mesh, seeds=newest))

    def drop_seed(self, peer_id: str) -> None:
        """Remove a seed. The last one stays, because it shows that the mesh has other folders.

        Raises:
            ConfigurationError: the folder is not writable.
        """
        with self.locked():
            mesh = self.read()
            others = [seed for seed in mesh.seeds if seed.id != peer_id]
            if others and others != mesh.seeds:
                self._write(msgspec.structs.replace(mesh, seeds=others))

    def update_peer(
        self,
        name: str,
        door: str | None = None,
        socket: Path | None = None,
        agents: Sequence[str] | None = None,
        recording_mb: int | None = None,
        worker_memory: int | None = None,
        blob_quota: int | None = None,
        python: str | None = None,
        labels: Sequence[str] | None = None,
        secrets: str | None = None,
        notify: str | None = None,
        retention_ms: int | None = None,
        disk_quota: int | None = None,
        board_quota: int | None = None,
        chain_tasks: int | None = None,
        env_file: str | None = None,
        retention_text: str = "",
        origins: Mapping[str, str] | None = None,
    ) -> PeerEntry:
        """Changes what is said of a peer; None leaves as it is, and no change writes nothing.

        Whoever sets something new passes its `origins` too, as `set_by` does.

        Raises:
            ConfigurationError: no such peer, or the folder is not writable.
        """

        def updated(old: PeerEntry) -> PeerEntry:
            return msgspec.structs.replace(
                old,
                door=old.door if door is None else door,
                socket=old.socket if socket is None else str(socket),
                agents=old.agents if agents is None else list(agents),
                recording_mb=old.recording_mb if recording_mb is None else recording_mb,
                worker_memory=old.worker_memory if worker_memory is None else worker_memory,
                blob_quota=old.blob_quota if blob_quota is None else blob_quota,
                python=old.python if python is None else python,
                labels=old.labels if labels is None else list(labels),
                secrets=old.secrets if secrets is None else secrets,
                notify=old.notify if notify is None else notify,
                retention_ms=old.retention_ms if retention_ms is None else retention_ms,
                disk_quota=old.disk_quota if disk_quota is None else disk_quota,
                board_quota=old.board_quota if board_quota is None else board_quota,
                chain_tasks=old.chain_tasks if chain_tasks is None else chain_tasks,
                env_file=old.env_file if env_file is None else env_file,
                retention_text=old.retention_text if retention_ms is None else retention_text,
                origins={**old.origins, **(origins or {})},
            )

        return self.change_peer(name, updated)

    def change_peer(self, name: str, change: Callable[[PeerEntry], PeerEntry]) -> PeerEntry:
        """Replace a peer's entry by what `change` makes of it, and return that.

        Raises:
            ConfigurationError: no such peer, or the folder is not writable.
        """
        with self.locked():
            mesh, new = self.read(), change(self.peer(name))
            if new not in read_mesh(self.path, as_stored=True).peers:
                peers = [new if each.name == name else each for each in mesh.peers]
                self._write(msgspec.structs.replace(mesh, peers=peers))
        return new

    def give_doors(self, doors: Mapping[str, str]) -> None:
        """Enter the handshake addresses of peers that have none yet, in one write.

        Raises:
            ConfigurationError: The folder is not writable.
        """
        with self.locked():
            mesh = self.read()
            peers = [
                msgspec.structs.replace(each, door=each.door or doors.get(each.name, ""))
                for each in mesh.peers
            ]
            if peers != mesh.peers:
                self._write(msgspec.structs.replace(mesh, peers=peers))

    def update_peers(self, **changes: Any) -> None:
        """Call `update_peer` for every peer."""
        for entry in self.peers():
            self.update_peer(entry.name, **changes)

    def socket_path(self, name: str, environ: Mapping[str, str] = os.environ) -> Path:
        """Return where a new peer binds its local socket, and create the runtime folder.

        Record it by `update_peer` when it differs from the entry's: the
        environment may have changed since the peer was added.

        Raises:
            ConfigurationError: see `runtime_dir`.
        """
        self.peer_folder(name)
        return self.runtime_dir(environ) / f"{name}.sock"

    def runtime_dir(self, environ: Mapping[str, str] = os.environ) -> Path:
        """Create and check this mesh's folder for sockets, which points to the mesh folder.

        ``$XDG_RUNTIME_DIR/stigmesh`` or ``/tmp/stigmesh-<uid>``, and in it a hash
        of the mesh folder's path. A link there tells clients which mesh it is. Where
        neither can be written, as in a container with a read-only root, it is in the mesh
        folder itself.

        Raises:
            ConfigurationError: somebody else owns it or may write to it, or no place can be
                written and is short enough.
        """
        places = [(root, runtime_place(self.path, root)) for root in runtime_roots(environ)]
        unfit: list[str] = []
        for root, place in [*places, (self.path / RUNTIME, self.path / RUNTIME)]:
            why = _why_unfit(root, place)
            if why:
                unfit.append(f"{place}: {why}")
                continue
            for folder in (root, place):
                _refuse_shared(folder)
            link = place / FOLDER_LINK
            with refusing_unwritable(link), contextlib.suppress(FileExistsError):
                link.symlink_to(os.path.realpath(self.path))
            return place
        raise ConfigurationError(
            f"there is no place for the sockets of local clients ({'; '.join(unfit)}): set "
            "XDG_RUNTIME_DIR to a folder that this user owns and can write, with a short path"
        )

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Holds the folder while `mesh.json` changes. Not reentrant; waits for others."""
        path = self.path / LOCK_FILE
        with refusing_unwritable(path):
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield
        finally:
            os.close(descriptor)

    def _write(self, mesh: MeshFile) -> None:
        data = msgspec.json.format(msgspec.json.encode(mesh), indent=2)
        write_atomically(self.path / MESH_FILE, data + b"\n")


def keep_out_of_git(folder: Path) -> None:
    """Add the mesh's files to the folder's ignore file, once. A disk that refuses stops nothing."""
    private = partial(os.open, mode=PRIVATE_FILE)
    with contextlib.suppress(OSError), open(folder / IGNORE_FILE, "a+b", opener=private) as file:
        file.seek(0)
        if IGNORE_HEADING not in (before := file.read()):
            names = IGNORED if before else (IGNORE_FILE, *IGNORED)
            lines = "".join(f"\n/{name}" for name in names)
            file.write(b"\n" * bool(before) + IGNORE_HEADING + lines.encode() + b"\n")


def _why_unfit(root: Path, place: Path) -> str:
    """Makes a folder for sockets under one that may not exist either; says why it cannot be."""
    if len(os.fsencode(place)) + len("/.sock") + NAME_LIMIT > SOCKET_PATH_LIMIT:
        return "its path is too long for sockets"
    try:
        for folder in (root, place):
            folder.mkdir(mode=PRIVATE_FOLDER, parents=True, exist_ok=True)
    except OSError as error:
        return os.strerror(error.errno or 0)
    if os.statvfs(place).f_flag & os.ST_RDONLY:
        return os.strerror(errno.EROFS)
    return ""


def _refuse_shared(folder: Path) -> None:
    """Refuse a folder that others can reach, because its sockets would not be private."""
    status = os.stat(folder, follow_symlinks=False)
    if not stat.S_ISDIR(status.st_mode):
        raise ConfigurationError(f"{folder} is not a folder: remove it, or set XDG_RUNTIME_DIR")
    if status.st_uid != os.geteuid():
        raise ConfigurationError(
            f"{folder} belongs to user {status.st_uid}, who could intercept sockets there: set "
            "XDG_RUNTIME_DIR to a folder of your own"
        )
    if status.st_mode & 0o077:
        raise ConfigurationError(
            f"{folder} is open to other users (mode {stat.S_IMODE(status.st_mode):04o}): "
            f"`chmod 700 {folder}`"
        )
