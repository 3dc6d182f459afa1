"""Waiting until the peers of a mesh folder see each other and their partitions are ready."""

import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from mesh.local.ipc.discovery import DAMAGED_FILE, PeerEntry, read_note
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused
from mesh.local.requests.statuses import Statuses, ask_brief_status
from mesh.local.wording.peer_names import peer_names
from mesh.runtime.process.launcher import poll_s, running
from mesh.runtime.process.readiness import are_leaders_final, awaited_of_partitions
from mesh.runtime.process_table import is_paused
from mesh.runtime.replication import Replication, ask_replication
from mesh.storage.folder import MeshFolder
from protocols.errors import ConfigurationError
from protocols.quorum import tolerated

LOG_TAIL_LINES = 6
ANSWER_S = 5.0
"""Peers that start together are slow, and a question that is given up has cost them as much."""
HANDOVERS_S = 3.0
"""How long a mesh that has just started, and is otherwise ready, has to spread its leaders."""

Status = dict[str, Any]


class Convergence(msgspec.Struct, frozen=True):
    """The result of `wait_converged`: each peer's status by name, and what is still awaited."""

    converged: bool
    statuses: dict[str, Status]
    waiting_for: str
    left: tuple[str, ...] = ()
    """Peers that were drained and have said goodbye; their processes still run."""
    damaged: dict[str, str] = {}
    """The error of each peer that stopped because its data is damaged, by name."""


def wait_converged(
    folder: MeshFolder,
    patience_s: float,
    progress: Callable[[str], None] = lambda text: None,
    expected: Sequence[str] = (),
) -> Convergence:
    """Wait until every running peer sees all of them alive, with all their skills.

    It waits for as long as they make progress. After `patience_s` without any, it returns a result
    that is not `converged` and says what is lacking.

    It also waits until the partitions of which they hold a majority have leaders and replicas.

    Paused peers can see nothing, and those that left are seen by nobody: neither are
    waited for. `expected` names peers that were started just now: one of them that does
    not run has ended already. A peer that learns that it was revoked is not waited for either,
    and nor is one that stops on damaged data while others run.

    Raises:
        ConfigurationError: a peer ended, and what it logged last; or all are paused or left.
    """
    runs = running(folder)
    paused = {name for name, pid in runs.items() if is_paused(pid)}
    were_there = [entry for entry in folder.peers() if entry.name in {*runs} - {*expected} - paused]
    left = {name for name, status in _statuses(were_there).items() if status["state"] == "left"}
    away = paused | left
    started = {*runs, *expected} - away
    if left and not started:
        raise ConfigurationError(
            f"{', '.join(sorted(left))} drained and left the mesh: run `mesh down`, then `mesh up`"
        )
    if paused and not started:
        raise ConfigurationError(
            f"{', '.join(sorted(paused))} are paused: run `mesh resume PEER` to resume one"
        )
    entries = [entry for entry in folder.peers() if entry.name not in away]
    watch = _Watch()
    damaged: dict[str, str] = {}
    while True:
        statuses, waiting_for = watch.look(entries, started)
        if not waiting_for:
            if started <= {*expected}:
                _wait_for_handovers(entries, statuses, time.monotonic() + HANDOVERS_S)
            return Convergence(True, statuses, "", tuple(sorted(left)), damaged)
        if time.monotonic() > watch.advanced_at + patience_s:
            return Convergence(False, _statuses(entries), waiting_for, tuple(sorted(left)), damaged)
        alive = set(running(folder)) - away
        # A peer notes its revocation before it ends, so this must be read after `alive`.
        revoked = {name for name in started if folder.peer_folder(name).revoked.exists()}
        if revoked and revoked == started:
            return Convergence(True, {}, "", tuple(sorted(left)), damaged)
        away, started, alive = away | revoked, started - revoked, alive - revoked
        # A peer that starts with another $XDG_RUNTIME_DIR than the last time moves its socket.
        now = {entry.name: entry for entry in folder.peers()}
        entries = [now.get(it.name, it) for it in entries if it.name not in revoked]
        for name in sorted(started - alive):
            damage = read_note(folder.peer_folder(name).path / DAMAGED_FILE)
            if not damage or not alive:
                raise ConfigurationError(f"{name} ended: {log_tail(folder, name)}")
            damaged[name] = damage
        started = alive
        ready = len(started & watch.ready.keys())
        progress(f"{ready} of {len(started)} peers know all members; waiting for {waiting_for}")
        time.sleep(poll_s(len(started)))


class _Watch:
    """Follows a start with few questions, which would take the processor that the peers need.

    Attributes:
        ready: The status of each peer that has its agents and knows all members. It is not asked
            again until all are so far.
        advanced_at: When a peer or a partition last got further than it had ever been.
    """

    def __init__(self) -> None:
        self.ready: dict[str, Status] = {}
        self.advanced_at = time.monotonic()
        self._asked_at: dict[str, float] = {}
        self._furthest: dict[str, tuple[bool, int]] = {}
        self._lacks: set[str] = set()

    def look(
        self, entries: Sequence[PeerEntry], started: set[str]
    ) -> tuple[dict[str, Status], str]:
        """Return what is still awaited, or "" with the statuses of all."""
        pending = [it for it in entries if it.name in started and it.name not in self.ready]
        # Each look ends at the first peer that is not ready, so the peers take turns.
        for entry in sorted(pending, key=lambda it: self._asked_at.get(it.name, 0.0)):
            self._asked_at[entry.name] = time.monotonic()
            status = _statuses([entry])
            self._note(status)
            if waiting_for := _not_yet(status, {entry.name}, len(started)):
                return {}, waiting_for
            self.ready |= status
        if lack := _partitions(entries, {n: s for n, s in self.ready.items() if n in started}):
            if lack not in self._lacks:
                self._lacks.add(lack)
                self.advanced_at = time.monotonic()
            return {}, lack
        statuses = _statuses(entries, with_members=True)
        return statuses, _not_yet(statuses, started, len(started))

    def _note(self, statuses: dict[str, Status]) -> None:
        for name, status in statuses.items():
            reached = status["ready"], status["alive"]
            if reached > self._furthest.get(name, (False, 0)):
                self._furthest[name], self.advanced_at = reached, time.monotonic()


def _partitions(entries: Sequence[PeerEntry], statuses: dict[str, Status]) -> str:
    """Say what the partitions still lack."""
    peers = _replication(entries, statuses)
    return peers if isinstance(peers, str) else awaited_of_partitions(peers)


def _wait_for_handovers(
    entries: Sequence[PeerEntry], statuses: dict[str, Status], ends: float
) -> None:
    """Wait until each peer leads its share, so that the first calls stay at their client's peer.

    If there are more peers than partitions, some get no share, and the wait would gain little.
    """
    while time.monotonic() < ends:
        peers = _replication(entries, statuses)
        if not isinstance(peers, str) and (
            all(len(peers) > it.partitions for it in peers) or are_leaders_final(peers)
        ):
            return
        time.sleep(poll_s(len(entries)))


def _replication(
    entries: Sequence[PeerEntry], statuses: dict[str, Status]
) -> list[Replication] | str:
    """Ask the peers that are not draining for their replicas, or say which does not answer."""
    peers = []
    for entry in entries:
        if entry.name in statuses and statuses[entry.name]["state"] == "alive":
            try:
                peers.append(ask_replication(Path(entry.socket), ANSWER_S))
            except (NoAnswer, QuestionRefused):
                return f"{entry.name} to answer"
    return peers


def log_tail(folder: MeshFolder, name: str) -> str:
    """The last lines of a peer's log."""
    log = folder.peer_folder(name).log
    try:
        lines = log.read_text(encoding="utf-8", errors="replace").splitlines()
    except OSError as error:
        return f"its log {log} cannot be read: {error.strerror}"
    return "\n".join(lines[-LOG_TAIL_LINES:]) or f"it logged nothing in {log}"


def _statuses(entries: Sequence[PeerEntry], with_members: bool = False) -> dict[str, Status]:
    statuses: dict[str, Status] = {}
    ask = Statuses(ANSWER_S).ask if with_members else partial(ask_brief_status, timeout_s=ANSWER_S)
    for entry in entries:
        try:
            statuses[entry.name] = ask(Path(entry.socket))
        except (NoAnswer, QuestionRefused):
            continue
    return statuses


def _not_yet(statuses: dict[str, Status], started: set[str], count: int) -> str:
    """What the peers `started` still lack of seeing `count` of them, skills included."""
    silent = sorted(started - set(statuses))
    if silent or not statuses:
        return f"{peer_names(silent) or 'the peers'} to start"
    skills = {status["id"]: status["skills"] for status in statuses.values()}
    for name, status in statuses.items():
        if not status["ready"]:
            return f"the agents of {name}"
        for agent in status["agents"]:
            if agent["state"] == "failed":
                raise ConfigurationError(
                    f"{name} cannot run {agent['target']}: {agent['error'].strip()}"
                )
        if status["alive"] < count:
            return f"{name} to see all ({status['alive']} of {count})"
        for member in status["members"]:
            if member["id"] in skills and member["skills"] != skills[member["id"]]:
                return f"{name} to learn the skills of {member['name']}"
    return ""


def summary(folder: MeshFolder, convergence: Convergence, seconds: float) -> dict[str, Any]:
    """Return the description of a started mesh that `mesh up --json` prints."""
    peers = [
        {key: status[key] for key in ("name", "id", "address", "pid")}
        for status in convergence.statuses.values()
    ]
    # Peers that came later do not decide, however many they are.
    rolls = [status["electorate"] for status in convergence.statuses.values()]
    last = max(filter(None, rolls), key=lambda roll: roll["epoch"], default=None)
    return {
        "peers": peers,
        "converged": convergence.converged,
        "seconds": round(seconds, 3),
        "dir": str(folder.path),
        "electors": len(last["electors"]) if last else 0,
        "tolerates": tolerated(len(last["electors"])) if last else 0,
    }
