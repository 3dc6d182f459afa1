"""Starts peers: one process that has imported everything forks one child per peer.

Importing costs a third of a second and 30 MB; forked peers pay it once between
them. The children detach (their own session, logs instead of a terminal), and
this process ends as soon as each holds its folder or has ended itself, so that
no process coordinates anything, and whoever started them sees who runs.

So nothing with threads or sockets may be made while these modules are imported. With
``-P`` the current folder can shadow none of them.

    python -P -m mesh.runtime.process.prefork

imports, reads ``{"folder": …, "names": […]}``, prints ``{"name": pid, …}`` and exits.
Whoever starts it may thus prepare the folder while it imports.

Only Linux forks, because the system libraries elsewhere do not support it. There each peer is a new
interpreter, which runs this module with the arguments FOLDER and NAME.
"""

import gc
import json
import os
import random
import signal
import sys
import time
import traceback
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import NoReturn

if __name__ == "__main__":
    gc.disable()  # Imports leave almost no garbage. `calm_collector` enables it again.

import msgspec
from cryptography.hazmat.backends.openssl import backend

from mesh.core.image import freeze
from mesh.core.peer import PeerCore
from mesh.core.recorded_core import RecordedEntropy, RecordedKeyring, Tape
from mesh.core.schemas import compile_schema
from mesh.core.settings import CoreSettings
from mesh.local.ipc.codec import for_local, for_peer
from mesh.local.ipc.discovery import running_pid
from mesh.local.workers.dev_channel import dev_setup
from mesh.runtime import builtin_agent
from mesh.runtime.installed import installed_version
from mesh.runtime.process.launcher import FEW_PEERS, PROBE, poll_s
from mesh.runtime.process.peer import run_peer
from mesh.runtime.process.start_barrier import StartBarrier
from mesh.runtime.workers.forked_worker import preload_workers
from mesh.storage.folder import MeshFolder
from protocols.credentials import NO_CURVE, Credential, encode_chain, issue
from protocols.identity import SIGNATURE_BYTES, Ed25519Keyring
from protocols.machine import Now
from protocols.partitions.storage.store import Row

MAY_FORK = sys.platform == "linux"
BEGUN_S = 10.0
"""How long the next peer may take to hold its folder."""
POLL_S = 0.01
COLLECT_AFTER = 20_000
"""Objects made and not freed before the collector looks for cycles among them. A peer makes few
cycles and many short-lived objects; at Python's 700 a third of its time on tasks was this."""
LOG_LIMIT = 16 * 1024 * 1024
"""Bytes in a peer's log above which it is set aside at the next start."""


class StartPeers(msgspec.Struct):
    """The order that the prefork process reads: which peers to start, and extra variables."""

    folder: str
    names: list[str]
    variables: dict[str, str] = {}


class _EmptyStore:
    """The partition store of the core that `warm_up` builds."""

    def get(self, space: int, key: bytes) -> bytes | None:
        return None

    def get_many(self, space: int, keys: Sequence[bytes]) -> list[bytes | None]:
        return [None] * len(keys)

    def scan(
        self, space: int, start: bytes, end: bytes, max_rows: int, max_bytes: int
    ) -> list[Row]:
        return []

    def inspecting(self) -> AbstractContextManager[None]:
        return nullcontext()

    def spaces(self) -> list[int]:
        return []


def calm_collector() -> None:
    """Freeze the existing objects against garbage collection, and collect new ones less often.

    Forked peers share the pages that nobody touches, and a collection would touch them all.
    """
    gc.freeze()
    gc.set_threshold(COLLECT_AFTER)
    gc.enable()


def warm_up() -> None:
    """Trigger lazy initialisation before forking, so that each peer need not repeat it."""
    backend.openssl_version_text()
    installed_version()
    for_peer()
    for_local()
    for skill in builtin_agent.agent.skills.values():
        skill.declaration()
    tape = Tape()
    keyring = Ed25519Keyring(bytes(32), bytes(32))
    mesh = me = keyring.peer
    mine = issue(keyring, Credential(mesh, me, NO_CURVE, (), (), 0, 0, 1))
    keyring.verify("", me, b"", bytes(SIGNATURE_BYTES))
    core = PeerCore(
        CoreSettings(),
        RecordedKeyring(keyring, tape),
        encode_chain(mine, mine),
        mesh,
        1,
        random.Random(1),
        RecordedEntropy(os.urandom, tape),
        compile_schema,
        _EmptyStore(),
    )
    core.restore((), Now(0, 0))
    freeze(core, len)


def _detach(log: Path) -> None:
    os.setsid()
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    null = os.open(os.devnull, os.O_RDONLY)
    if log.exists() and log.stat().st_size > LOG_LIMIT:
        log.replace(log.with_suffix(".1.log"))
    out = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    os.dup2(null, 0)
    os.dup2(out, 1)
    os.dup2(out, 2)


def start(
    folder: Path, names: list[str], in_child: Callable[[], None] = lambda: None
) -> dict[str, int]:
    """Starts one peer per name, and returns their pids. A forked one calls `in_child` first."""
    pids: dict[str, int] = {}
    if dev_setup() or any(set(entry.agents) - {PROBE} for entry in MeshFolder(folder).peers()):
        preload_workers()
    calm_collector()
    sys.stdout.flush()
    barrier = StartBarrier(len(names)) if MAY_FORK and len(names) > FEW_PEERS else None
    for name in names:
        if not MAY_FORK:
            command = [sys.executable, "-P", "-m", f"{__package__}.prefork", str(folder), name]
            pids[name] = os.posix_spawn(sys.executable, command, os.environ)
        elif pid := os.fork():
            pids[name] = pid
        else:
            in_child()
            _become_peer(folder, name, barrier)
    if barrier is not None:
        barrier.close()
    return pids


def _become_peer(folder: Path, name: str, barrier: StartBarrier | None = None) -> NoReturn:
    status = 1
    try:
        _detach(folder / "peers" / name / "peer.log")
        status = run_peer(folder, name, barrier=barrier)
    except BaseException:  # noqa: BLE001  # what ends here never reaches the interpreter
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)


def wait_begun(folder: Path, pids: dict[str, int]) -> None:
    """Wait until each child holds its peer's folder or has ended, while any gets so far."""
    ends = time.monotonic() + BEGUN_S
    left = dict(pids)
    while left and time.monotonic() < ends:
        for name, pid in list(left.items()):
            ended, _ = os.waitpid(pid, os.WNOHANG)
            if ended or running_pid(folder / "peers" / name) == pid:
                del left[name]
                ends = time.monotonic() + BEGUN_S
        time.sleep(poll_s(len(left)) if len(left) > FEW_PEERS else POLL_S)


def main() -> None:
    """Read from stdin which peers to start, start them, and print their pids.

    With the arguments FOLDER and NAME, become that peer instead.
    """
    if sys.argv[1:]:
        calm_collector()
        _become_peer(Path(sys.argv[1]), sys.argv[2])
    warm_up()
    line = sys.stdin.readline()
    if not line:
        return  # nobody is to be started after all
    order = msgspec.json.decode(line, type=StartPeers)
    folder = Path(order.folder)
    os.environ.update(order.variables)
    pids = start(folder, order.names)
    wait_begun(folder, pids)
    print(json.dumps(pids), flush=True)


if __name__ == "__main__":
    main()
    os._exit(0)  # Its caller waits, and unloading the modules would take a tenth of a second.
