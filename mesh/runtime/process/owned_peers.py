"""The supervisor that starts a folder's peers, and stops them when their last owner has gone.

    python -P -m mesh.runtime.process.owned_peers FOLDER DESCRIPTOR

`mesh.local.ownership` describes the locks. DESCRIPTOR is the turn of the owner that runs this. A
new mesh has one peer without agents. This process ends with its peers, and on Linux they end with
it. Such a mesh has no operator, so an upgrade is finalised here if the folder holds all its peers.

A supervisor process forks the peers, and waits for an exclusive lock on a file that every owner has
locked in shared mode. When it gets the lock, it stops them. There are no heartbeats or counts that
a crash could leave wrong.
"""

import contextlib
import fcntl
import gc
import os
import signal
import sys
import threading
from functools import partial
from pathlib import Path

if __name__ == "__main__":
    gc.disable()  # Imports leave almost no garbage. `calm_collector` enables it again.

from mesh.agent.process.lifetime import die_with, leave
from mesh.local.ipc.discovery import STARTING_S
from mesh.local.ownership import OWNERS_LOCK, READY, SUPERVISOR_LOCK, open_lock
from mesh.local.workers.dev_channel import dev_setup
from mesh.migration.automatic import finalize_if_whole
from mesh.runtime.process import launcher, prefork
from mesh.runtime.process.converging import wait_converged
from mesh.storage.folder import MeshFolder
from protocols.errors import ConfigurationError, MeshError


class Supervisor:
    """Starts a folder's peers, and stops them when the last program that owns them has gone."""

    def __init__(self, path: Path) -> None:
        self._folder = MeshFolder(path)
        self._pids: dict[str, int] = {}
        self._owners = open_lock(path / OWNERS_LOCK)
        self._alive = open_lock(path / SUPERVISOR_LOCK)
        fcntl.flock(self._alive, fcntl.LOCK_SH)

    def start(self) -> None:
        """Start the folder's peers, founding the mesh if it is new, and wait until they serve.

        Raises:
            MeshError: The peers have not come up.
        """
        folder = self._folder
        is_new = not (folder.exists() and folder.peers())
        # The built-in agent would take names such as `echo` from the owner's skills.
        launcher.prepare(folder.path, 1 if is_new else None, (), default_agents=())
        names = [
            it.name for it in folder.peers() if not folder.peer_folder(it.name).revoked.exists()
        ]
        if not names:
            raise ConfigurationError("its peers were revoked: use another folder")
        launcher.prepare_start(folder, names)
        finalize_if_whole(folder)
        self._pids = prefork.start(folder.path, names, partial(die_with, os.getpid()))
        prefork.wait_begun(folder.path, self._pids)
        if dev_setup() is not None:
            return  # Its agents may be broken, or paused while they load. `mesh dev` waits itself.
        found = wait_converged(folder, STARTING_S, expected=names)
        if not found.converged:
            raise ConfigurationError(
                f"it is still waiting for {found.waiting_for}: see `mesh logs`"
            )

    def run(self) -> None:
        """Wait until all peers have ended. They are stopped on SIGTERM, or with the last owner."""
        threading.Thread(target=self._outlive_owners, daemon=True).start()
        signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=self.stop).start())
        with contextlib.suppress(ChildProcessError):
            while True:
                ended, _ = os.wait()
                self._pids = {name: pid for name, pid in self._pids.items() if pid != ended}

    def stop(self) -> None:
        """Drain and stop the peers."""
        with contextlib.suppress(MeshError, OSError):
            running = launcher.running(self._folder).items()
            # `mesh up` may have started further peers for `mesh dev`, which cannot outlive it.
            own = running if dev_setup() else running & self._pids.items()
            launcher.stop(self._folder, sorted(name for name, _ in own))
        # If their folder has been deleted, that has not reached them.
        for pid in self._pids.values():
            with contextlib.suppress(ChildProcessError, ProcessLookupError):
                if os.waitpid(pid, os.WNOHANG) == (0, 0):
                    os.kill(pid, signal.SIGKILL)

    def _outlive_owners(self) -> None:
        fcntl.flock(self._owners, fcntl.LOCK_EX)
        self.stop()


def main() -> None:
    """Start the folder's peers, report on stdout that they are ready, and supervise them."""
    # These are inherited from the owner. Peers stop on SIGTERM, and read their children's status.
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    for number in (signal.SIGCHLD, signal.SIGTERM):
        signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    supervisor, turn = Supervisor(Path(sys.argv[1])), int(sys.argv[2])
    os.set_inheritable(turn, False)
    try:
        supervisor.start()
    except MeshError as error:
        supervisor.stop()
        sys.exit(str(error))
    finally:
        fcntl.flock(turn, fcntl.LOCK_UN)
    with contextlib.suppress(BrokenPipeError):
        print(READY, flush=True)
    supervisor.run()
    leave(0)


if __name__ == "__main__":
    main()
