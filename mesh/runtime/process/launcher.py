"""Starting and stopping the peers of a mesh folder on this machine.

The launcher coordinates nothing: it makes keys where they are missing, and starts
processes. When it is gone the peers go on.

Many commands only find or stop peers here, so the code that creates them is imported on first use.
"""

import contextlib
import fcntl
import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from mesh.local.errors import counted
from mesh.local.ipc.discovery import BY_OPTION, PeerEntry, set_by
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
from mesh.local.workers.agent_files import BadAgentFile, targets_of
from mesh.runtime.process.copied_project import use_own_files
from mesh.storage.files import make_private_folder, refusing_unwritable
from mesh.storage.folder import MeshFolder
from protocols.errors import ConfigurationError

if TYPE_CHECKING:
    from mesh.storage.founding import FoundingSettings

PROBE = "probe"
"""The agent that peers run when none is named."""
LOOPBACK = "127.0.0.1"
POLL_S = 0.02
STOP_S = 15.0
"""How long a peer may take to drain and leave before it is killed."""
ANSWER_S = 1.0
PEERS_LIMIT = 256
FEW_PEERS = 9
"""A start of more is checked against the machine's size, and its peers join together."""
POLL_EACH_S = 0.002
"""Many peers are polled more rarely, so that the polling leaves the processor to them."""
LAST_STOP_S = 10.0
"""While many peers end one after the other, none is killed before this long after the last."""
LOCK = "launcher.lock"
SETTINGS = (
    "agents", "recording_mb", "worker_memory", "blob_quota", "python", "labels", "secrets",
    "notify", "retention_ms", "disk_quota", "board_quota", "chain_tasks", "env_file",
    "retention_text", "origins",
)  # fmt: skip
"""What peers of one folder usually have in common."""


def prepare(
    path: Path,
    count: int | None,
    agents: Sequence[str],
    name: str = "",
    recording_mb: int | None = None,
    founding: "FoundingSettings | None" = None,
    default_agents: Sequence[str] = (PROBE,),
    electors: int | None = None,
) -> MeshFolder:
    """Makes a mesh folder, or opens it, and enrols peers until there are `count`.

    Args:
        path: the mesh folder itself.
        count: how many peers there shall be; None takes those there are, or three.
        agents: agent files, each perhaps ``FILE@peer-1,peer-2``; empty leaves what each
            peer runs. New ones run what all others do, or `default_agents`.
        name: the mesh's name, for people.
        recording_mb: MiB for each peer's flight recording from its next start on, 0 for
            none; None leaves what is set.
        founding: the partitions of a new mesh, which are founded when its peers first start.
        default_agents: see `agents`.
        electors: how many peers of a new mesh, or of a development mesh that grows, vote at most;
            None for seven.

    Raises:
        ConfigurationError: with what to try.
    """
    from mesh.storage.founding import DEFAULT_FOUNDING

    was_absent = not path.exists()
    with _one_at_a_time(path):
        # Somebody else may have made it while this one waited.
        is_new = was_absent and not MeshFolder(path).exists()
        try:
            folder = _prepare(
                path, count, agents, name, founding or DEFAULT_FOUNDING, default_agents, electors
            )
        except ConfigurationError:
            if is_new:
                discard(path)
            raise
        if recording_mb is not None:
            for entry in folder.peers():
                folder.update_peer(entry.name, **set_by(BY_OPTION, recording_mb=recording_mb))
        folder.is_new = is_new
        return folder


def discard(path: Path) -> None:
    """Delete a mesh folder whose first peers did not come up, so the next start is afresh.

    Otherwise a command that searches parent folders for a mesh would take the remains for one.
    """
    with contextlib.suppress(OSError, ConfigurationError):
        if MeshFolder(path).exists():
            shutil.rmtree(MeshFolder.open(path).runtime_dir(), ignore_errors=True)
    shutil.rmtree(path, ignore_errors=True)


@contextlib.contextmanager
def _one_at_a_time(path: Path) -> Iterator[None]:
    """Locks a folder while it is prepared, so that others wait and then find it ready."""
    make_private_folder(path)
    with refusing_unwritable(path / LOCK):
        descriptor = os.open(path / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _prepare(
    path: Path,
    count: int | None,
    agents: Sequence[str],
    name: str,
    founding: "FoundingSettings",
    default_agents: Sequence[str],
    electors: int | None,
) -> MeshFolder:
    from mesh.runtime.process.capacity import refuse_too_many
    from mesh.runtime.process.development_folder import note_enlargement
    from mesh.storage.authority import create_mesh, enrol
    from mesh.storage.electorate import DEFAULT_ELECTORS, found_electorate

    exists = MeshFolder(path).exists()
    name = name or path.parent.name
    folder = MeshFolder.open(path) if exists else create_mesh(path, name, founding)
    use_own_files(folder)
    present = folder.peers()
    wanted = count if count is not None else len(present) or 3
    if not 1 <= wanted <= PEERS_LIMIT:
        raise ConfigurationError(
            f"the number of peers must be between 1 and {PEERS_LIMIT}, not {wanted}"
        )
    if wanted < len(present) and count is not None:
        others = " ".join(entry.name for entry in present[wanted:])
        raise ConfigurationError(
            f"{folder.path} has {len(present)} peers already: run `mesh remove {others}` to "
            "remove the extra peers permanently, or use another --dir for a smaller mesh"
        )
    names = {entry.name for entry in present}
    unused = (peer for peer in (f"peer-{n}" for n in itertools.count(1)) if peer not in names)
    # A removed peer comes back under its name and with its keys, unless those were revoked.
    usable = (peer for peer in unused if not folder.peer_folder(peer).revoked.exists())
    fresh = list(itertools.islice(usable, wanted - len(present)))
    placed = place_agents(agents, [*(entry.name for entry in present), *fresh])
    shared, runs = _shared(present), running(folder)
    hosted = {entry.name: entry.agents for entry in present}
    hosted |= dict.fromkeys(fresh, shared.get("agents", default_agents))
    starting = [each for peer, each in (placed if agents else hosted).items() if peer not in runs]
    if len(starting) > FEW_PEERS:
        refuse_too_many([len({*each} - {PROBE}) for each in starting], len(runs))
    for entry in present:
        if agents:
            folder.update_peer(entry.name, **set_by(BY_OPTION, agents=placed[entry.name]))
    note_enlargement(folder, grows=bool(present and fresh), electors=electors)
    for peer in fresh:
        enrol(folder, peer, agents=placed[peer] if agents else default_agents)
        if shared:
            folder.update_peer(peer, **shared)
        if agents and (shared or not placed[peer]):  # Its origin is noted in any case.
            folder.update_peer(peer, **set_by(BY_OPTION, agents=placed[peer]))
    found_electorate(folder, electors or DEFAULT_ELECTORS)
    return folder


def _shared(peers: Sequence[PeerEntry]) -> dict[str, Any]:
    """Returns the settings that all these peers share, which a further peer gets too."""
    found = {name: [getattr(peer, name) for peer in peers] for name in SETTINGS}
    return {name: each[0] for name, each in found.items() if each and each == each[:1] * len(each)}


def place_agents(agents: Sequence[str], names: Sequence[str]) -> dict[str, list[str]]:
    """Assigns agent files to peers: ``FILE`` to all, and ``FILE@NAME,NAME`` to those named.

    A folder or a module stands for its files; see `mesh.local.workers.agent_files.targets_of`.

    Raises:
        ConfigurationError: no such file, or no such peer.
    """
    placed: dict[str, list[str]] = {name: [] for name in names}
    for text in agents:
        file, at, where = text.rpartition("@")
        if not at or os.sep in where or where.endswith(".py"):
            file, where = text, ""
        elif not where:
            raise ConfigurationError(
                f"--agents {text}: @ must be followed by peer names; the peers are "
                f"{', '.join(names)}"
            )
        try:
            targets = targets_of(file)
        except BadAgentFile as error:
            raise ConfigurationError(str(error)) from None
        for name in where.split(",") if where else names:
            if name not in placed:
                raise ConfigurationError(
                    f"--agents {text}: no peer is named {name!r}; there are {', '.join(names)}"
                )
            placed[name] += targets
    return placed


def poll_s(peers: int) -> float:
    """Return the pause between two looks at so many peers."""
    return max(POLL_S, POLL_EACH_S * peers)


def running(folder: MeshFolder) -> dict[str, int]:
    """Returns the pids of the folder's running and paused peers, by name."""
    pids = {entry.name: folder.peer_folder(entry.name).running_pid() for entry in folder.peers()}
    return {name: pid for name, pid in pids.items() if pid}


def start(folder: MeshFolder, names: Sequence[str]) -> dict[str, int]:
    """Starts these peers as processes of their own, and gives their pids.

    Raises:
        ConfigurationError: they could not even be forked.
    """
    return Prefork().start(folder, names)


class Prefork:
    """A helper process that imports the peers' code in advance, and forks them on request."""

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", "mesh.runtime.process.prefork"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def start(
        self, folder: MeshFolder, names: Sequence[str], variables: dict[str, str] | None = None
    ) -> dict[str, int]:
        """Fork these peers with extra environment `variables`, and return their pids. Call once.

        Raises:
            ConfigurationError: they could not even be forked.
        """
        try:
            prepare_start(folder, names)
        except BaseException:
            self.close()
            raise
        order = {"folder": str(folder.path), "names": list(names), "variables": variables or {}}
        told, wrong = self._process.communicate(json.dumps(order) + "\n")
        if self._process.returncode != 0:
            raise ConfigurationError(f"cannot start peers: {wrong.strip()[-2000:]}")
        pids: dict[str, int] = json.loads(told)
        return pids

    def close(self) -> None:
        """Kill the helper process without starting any peer."""
        self._process.kill()
        self._process.communicate()


def prepare_start(folder: MeshFolder, names: Sequence[str]) -> None:
    """Before peers are forked, reserve their ports, migrate old data, and prepare the stores.

    Raises:
        MeshError: The folder or a store cannot be used.
    """
    from mesh.migration.automatic import migrate_if_needed

    use_own_files(folder)
    _reserve_doors(folder, names)
    migrate_if_needed(folder)
    prepare_stores(folder)


def prepare_stores(folder: MeshFolder) -> None:
    """Before any peer starts, found a new mesh's partitions, or recover a copied folder's.

    Raises:
        MeshError: The folder or a store cannot be used.
    """
    from mesh.storage.founding import found_partitions
    from mesh.storage.store.copied_folder import recover_copied_folder

    found_partitions(folder)
    if recover_copied_folder(folder):
        sys.stderr.write(
            f"mesh: {folder.path} was copied, moved or given to another owner, so its partitions "
            "were recovered from what it holds; anything newer than this copy is lost. If the "
            "copy is damaged, `mesh recover` names the partitions that are still unavailable. "
            "Its unfinished tasks and schedules run here, even if the original runs them too. "
            "Repeat any `mesh revoke` that is newer than the copy. "
            "Access tokens, if there are any, are suspended until you run `mesh token resume`\n"
        )


def _reserve_doors(folder: MeshFolder, names: Sequence[str]) -> None:
    """Gives each new peer a free handshake port, so that all know each other's at once.

    One that is taken by the time its peer binds it costs that peer a new port,
    which gossip spreads.
    """
    from mesh.runtime.process.capacity import raise_descriptor_limit

    raise_descriptor_limit()
    doors = {}
    with contextlib.ExitStack() as held:
        for entry in folder.peers():
            if entry.name in names and not entry.door:
                probe = held.enter_context(socket.socket())
                probe.bind((LOOPBACK, 0))
                doors[entry.name] = f"tcp://{LOOPBACK}:{probe.getsockname()[1]}"
        folder.give_doors(doors)


def send_signal(folder: MeshFolder, name: str, number: signal.Signals) -> int:
    """Sends a signal to a running peer's process and gives its pid.

    Raises:
        ConfigurationError: no such peer, or it does not run.
    """
    entry = folder.peer(name)
    pid = folder.peer_folder(entry.name).running_pid()
    if not pid:
        raise ConfigurationError(f"{name} is not running: start it with `mesh up`")
    os.kill(pid, number)
    return pid


def stop(
    folder: MeshFolder,
    names: Sequence[str],
    timeout_s: float = STOP_S,
    progress: Callable[[str], None] = lambda text: None,
) -> list[str]:
    """Stops these peers: each drains and leaves; one that does not in time is killed.

    Several leave together, when all have drained: they hold each other's replicas, and a task that
    ends after its partition has lost its majority would run again.

    Ctrl-C meanwhile hastens them: they wait for nothing that runs, and are waited for.

    Returns:
        The names of those that had to be killed.
    """
    left = list(names)
    is_hastened = False

    def hasten() -> None:
        nonlocal is_hastened
        is_hastened = True
        _ask_to_stop(folder, left)

    with _at_ctrl_c(hasten):
        _signal_all(folder, names, signal.SIGCONT)
        # A request, unlike SIGTERM, also tells a peer that no restart follows.
        sockets = {entry.name: Path(entry.socket) for entry in folder.peers()}
        told: dict[str, bool | None] = {}
        for name in [name for name in running(folder) if name in names]:
            progress(f"{len(told)} of {len(names)} peers have been told to stop")
            told[name] = _is_idle(sockets[name])
        staying = [name for name, is_idle in told.items() if is_idle is not None]
        _ask_to_stop(folder, [name for name in names if name not in staying])
        ends = time.monotonic() + timeout_s
        busy = [name for name in staying if not told[name]]
        while busy and not is_hastened and time.monotonic() < ends:
            progress(f"waiting for the tasks of {counted(len(busy), 'peer')}")
            time.sleep(poll_s(len(busy)))
            # A peer that misses an answer may only be slow, and a signal would end its work.
            busy = [
                name for name in running(folder) if name in busy and not _is_idle(sockets[name])
            ]
        _ask_to_stop(folder, staying)
        if len(names) > FEW_PEERS:
            ends = max(ends, time.monotonic() + LAST_STOP_S)
        while True:
            before = len(left)
            left = [name for name in left if folder.peer_folder(name).running_pid() is not None]
            if len(left) < before and len(names) > FEW_PEERS:
                ends = max(ends, time.monotonic() + LAST_STOP_S)
            if not left or time.monotonic() >= ends:
                break
            progress(f"{len(names) - len(left)} of {len(names)} peers have stopped")
            time.sleep(poll_s(len(left)))
    _signal_all(folder, left, signal.SIGKILL)
    return left


@contextlib.contextmanager
def _at_ctrl_c(act: Callable[[], None]) -> Iterator[None]:
    """Makes Ctrl-C call `act` instead of interrupting, if it would interrupt this thread."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    before = signal.signal(signal.SIGINT, lambda number, frame: act())
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)


def _is_idle(address: Path) -> bool | None:
    """Has a peer drain and stay; whether it is through. None where it does not say."""
    try:
        return bool(ask(address, "stop", timeout_s=ANSWER_S)["idle"])
    except (NoAnswer, QuestionRefused):
        return None  # it does not run, hangs, or is of an older release


def _ask_to_stop(folder: MeshFolder, names: Sequence[str]) -> None:
    _signal_all(folder, names, signal.SIGTERM)
    _signal_all(folder, names, signal.SIGCONT)


def _signal_all(folder: MeshFolder, names: Sequence[str], number: signal.Signals) -> None:
    for name in names:
        pid = folder.peer_folder(name).running_pid()
        if pid:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
