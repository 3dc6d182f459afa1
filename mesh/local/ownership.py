"""Shared ownership of a local mesh, which runs until its last owner has left or died.

The first owner starts a *supervisor* (`mesh.runtime.process.owned_peers`), which forks the peers.
Three file locks in the mesh folder do the rest. The kernel releases them however a process ends.

=================  ==============================================================================
`OWNERS_LOCK`      Shared by the owners. The supervisor waits to get it alone, and keeps it while
                   it stops the peers, so nobody can join a mesh that is stopping.
`TURN_LOCK`        Held while one owner joins or leaves, and while the peers start.
`SUPERVISOR_LOCK`  Held by the supervisor, so that the last owner can wait for its end.
=================  ==============================================================================

Peers that were started in another way have no supervisor. They are used, and left running.
"""

import contextlib
import fcntl
import os
import subprocess
import sys
import threading
import time
import weakref
from collections.abc import Iterator
from io import FileIO
from pathlib import Path
from typing import Self

from mesh.local.errors import NoPeer
from mesh.local.ipc.discovery import (
    disk_fault,
    is_restarting,
    is_running,
    note_restart,
    read_mesh,
    running_pid,
)
from mesh.local.ipc.one_shot_request import ping

OWNERS_LOCK = "owners.lock"
TURN_LOCK = "owners-turn.lock"
SUPERVISOR_LOCK = "supervisor.lock"
SUPERVISOR = "mesh.runtime.process.owned_peers"
READY = "ready"
"""The last line that a supervisor prints if its peers serve."""
ANSWER_S = 30.0
"""How long a peer that somebody else has started may take to answer."""
POLL_S = 0.05
ROOM_BYTES = 1024 * 1024
"""A disk with less free space counts as full, and crashed peers are not started again on it."""

_locks: "weakref.WeakSet[FileIO]" = weakref.WeakSet()


class Ownership:
    """A share in the mesh of a folder. Entering founds, starts or joins that mesh."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder.absolute()
        self._share: FileIO | None = None
        self._is_supervised = False

    def __enter__(self) -> Self:
        """Return once a peer answers.

        Raises:
            NoPeer: The folder cannot be used, or its peers did not start.
        """
        try:
            self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            with self._turn() as turn:
                self._share = open_lock(self.folder / OWNERS_LOCK)
                fcntl.flock(self._share, fcntl.LOCK_SH)
                while is_restarting(self.folder):  # A service manager is about to start it.
                    time.sleep(POLL_S)
                if not self._has_peer():
                    self._start(turn)
                self._is_supervised = is_supervised(self.folder)
        except BaseException as error:
            if self._share is not None:
                self._share.close()
            if isinstance(error, OSError) and not isinstance(error, NoPeer):
                raise NoPeer(
                    f"cannot use {self.folder} for a mesh: {error.strerror}; choose a folder on a "
                    "local disk that this user may write to"
                ) from None
            raise
        return self

    def __exit__(self, *error: object) -> None:
        """Give up the share. The last owner waits until the peers have stopped."""
        if self._share is None or self._share.closed:
            return
        with self._share as share, contextlib.suppress(FileNotFoundError), self._turn():
            fcntl.flock(share, fcntl.LOCK_UN)
            if _can_lock(share, fcntl.LOCK_EX) or not _can_lock(share, fcntl.LOCK_SH):
                with open_lock(self.folder / SUPERVISOR_LOCK) as supervisor:
                    fcntl.flock(supervisor, fcntl.LOCK_EX)

    def socket(self) -> Path:
        """Return the local socket of the first peer that runs.

        Raises:
            NoPeer: No peer runs.
        """
        for peer in read_mesh(self.folder).peers:
            if running_pid((self.folder / peer.pid_file).parent) is not None:
                return Path(peer.socket)
        raise NoPeer(f"no peer runs in {self.folder}: start them with `mesh up`")

    def revive(self) -> bool:
        """Start the peers again if they have crashed. Return whether they run.

        Peers that somebody has stopped, or that no owner had started, are left alone.

        Raises:
            NoPeer: They did not start.
            OSError: The folder cannot be used any more.
        """
        with self._turn() as turn:
            if self._share is None or self._share.closed:
                return False
            if self._has_peer():
                return True
            pids = [self.folder / peer.pid_file for peer in read_mesh(self.folder).peers]
            crashed = [pid.parent for pid in pids if pid.exists() or disk_fault(pid.parent)]
            if not (crashed and self._is_supervised):
                return False
            self.check_room()
            note_restart(crashed[0], is_expected=True)
            try:
                self._start(turn)
            finally:
                note_restart(crashed[0], is_expected=False)
            return True

    def check_room(self) -> None:
        """Raise `NoPeer` if the folder's disk is full."""
        disk = os.statvfs(self.folder)
        if disk.f_blocks and disk.f_bavail * disk.f_frsize < ROOM_BYTES:
            raise NoPeer(
                f"the mesh in {self.folder} cannot run, because its disk is full: free some "
                "space. Everything that it has acknowledged is kept"
            )

    @contextlib.contextmanager
    def _turn(self) -> Iterator[FileIO]:
        with open_lock(self.folder / TURN_LOCK) as turn:
            fcntl.flock(turn, fcntl.LOCK_EX)
            yield turn

    def _has_peer(self) -> bool:
        """Wait until a peer answers or none runs, because one may be starting or ending."""
        ends = time.monotonic() + ANSWER_S
        while is_running(self.folder):
            if any(ping(Path(peer.socket)) for peer in read_mesh(self.folder).peers):
                return True
            if time.monotonic() > ends:
                raise NoPeer(f"the peers in {self.folder} run but do not answer: see `mesh peers`")
            time.sleep(POLL_S)
        return False

    def _start(self, turn: FileIO) -> None:
        # The supervisor shares the turn, so no second one starts if this process is killed now.
        # It gets a copy, because gevent starts programs with `os.fork`, which closes `turn`.
        with FileIO(fcntl.fcntl(turn, fcntl.F_DUPFD_CLOEXEC, 3)) as copy:
            supervisor = subprocess.Popen(
                [sys.executable, "-P", "-m", SUPERVISOR, str(self.folder), str(copy.fileno())],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                pass_fds=[copy.fileno()],
                start_new_session=True,
                env={**os.environ, "PYTHONOPTIMIZE": ""},  # A peer relies on its assertions.
                errors="replace",
            )
        threading.Thread(target=supervisor.wait, name="mesh-supervisor", daemon=True).start()
        assert supervisor.stdout is not None, "it has a pipe"
        said = ""
        with supervisor.stdout as lines:
            for line in lines:
                if line.strip() == READY:
                    print(said, end="", file=sys.stderr)
                    return
                said += line
        self.check_room()  # The peer could not have logged that.
        raise NoPeer(f"cannot start the mesh in {self.folder}: {said.strip() or 'it was killed'}")


def is_supervised(folder: Path) -> bool:
    """Return whether peers that an owner has started are running in a folder."""
    try:
        with FileIO(folder / SUPERVISOR_LOCK, "r+") as supervisor:
            return not _can_lock(supervisor, fcntl.LOCK_EX)
    except OSError:
        return False


def open_lock(path: Path) -> FileIO:
    """Open a lock file. A forked child closes its copy, so that it keeps no mesh alive."""
    with FileIO(os.open(path, os.O_RDWR | os.O_CREAT, 0o600)) as first:
        # In a daemon it may have the number of a standard stream, which a child does not inherit.
        lock = FileIO(fcntl.fcntl(first, fcntl.F_DUPFD_CLOEXEC, 3), "r+")
    _locks.add(lock)
    return lock


def _can_lock(file: FileIO, mode: int) -> bool:
    try:
        fcntl.flock(file, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    fcntl.flock(file, fcntl.LOCK_UN)
    return True


def _close_copies() -> None:
    for lock in list(_locks):
        lock.close()


os.register_at_fork(after_in_child=_close_copies)
