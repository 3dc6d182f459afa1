"""Finds a crew's mesh on this machine, and gives a run what the public API does not offer."""

import contextlib
import logging
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import mesh
from mesh.agent import Agent
from mesh.agent.embedded_worker import HostedAgent
from mesh.cli.terminal.output import TIMED_OUT, USAGE, fail
from mesh.crew.board import CrewBoard
from mesh.crew.errors import CrewError, Unreachable
from mesh.crew.home import Home
from mesh.crew.records import Names
from mesh.crew.reports import headers
from mesh.crew.repository import Repository
from mesh.local.ipc.discovery import NoMesh, find_folder, is_running, read_mesh, running_pid

DRAIN_S = 86_400.0


@contextlib.contextmanager
def explained() -> Iterator[None]:
    """End a command with a crew's error. A crew reports its items' troubles itself."""
    logging.getLogger("mesh.embedded.notices").disabled = True
    try:
        yield
    except CrewError as error:
        fail(str(error), USAGE)
    except Unreachable as error:
        fail(str(error), TIMED_OUT)


def mesh_for_run(home: Home, given: Path | None) -> Path:
    """Return the mesh folder of a repository's crew, which is chosen at its first run."""
    named = given or (Path(it) if (it := os.environ.get("MESH_DIR")) else None)
    running = None
    with contextlib.suppress(NoMesh):
        # The choice lasts, so a mesh that merely happens to run somewhere else is not guessed.
        found = find_folder(guess=False)
        running = found if is_running(found) else None
    return home.choose_mesh(named, running)


class Crews(NamedTuple):
    """The crews that a command can mean, by their backlogs. The latest is first."""

    boards: dict[str, CrewBoard]
    home: Home | None

    def find(self, name: str) -> tuple[CrewBoard, str]:
        """Return the crew and the id that ``ID``, ``BACKLOG/ID`` or ``BACKLOG/`` stands for."""
        backlog, _, id = name.rpartition("/")
        if backlog and backlog not in self.boards:
            raise CrewError(f"there is no backlog {backlog!r}: there are {', '.join(self.boards)}")
        boards = [self.boards[backlog]] if backlog else list(self.boards.values())
        return next((it for it in boards if id and it.item(id)), boards[0]), id


@contextlib.contextmanager
def opened_crews(given: Path | None) -> Iterator[Crews]:
    """Open the mesh of this repository's crews, or a named one. It is started if necessary."""
    home, known = None, dict[str, Names]()
    try:
        folder, known = (home := Home(Repository(Path.cwd()))).crews()
    except CrewError:
        if given is None and not os.environ.get("MESH_DIR"):
            raise
        folder = find_folder(given)
    if given is not None and given.resolve() != folder.resolve():
        folder, known = find_folder(given), {}
    with mesh.embedded(dir=folder) as client:
        known = known or {it.backlog: Names(it.crew) for it in headers(client)}
        if not known:
            raise CrewError(f"no crew has run in the mesh {folder}: start one with `mesh crew run`")
        yield Crews({name: CrewBoard(client, it) for name, it in known.items()}, home)


class _Peer(NamedTuple):
    """One local peer, which belongs to somebody else."""

    address: Path

    def socket(self) -> Path:
        return self.address

    def revive(self) -> bool:
        return False


class ThisMachine:
    """See `mesh.crew.session.Machine`."""

    def verify(self, folder: Path, certificate: bytes) -> Mapping[str, Any]:
        """Return what a certificate proves."""
        from mesh.cli.data.decisions import verified

        return verified(certificate, None, folder)

    def sockets(self, folder: Path) -> Sequence[Path]:
        """Return the sockets of the peers that run."""
        peers = read_mesh(folder).peers
        return [Path(it.socket) for it in peers if running_pid((folder / it.pid_file).parent)]

    @contextlib.contextmanager
    def host_at_each_peer(self, folder: Path, agents: Sequence[Agent]) -> Iterator[None]:
        """Host agents at each of those peers, and let their attempts finish afterwards."""
        hosted: list[HostedAgent] = []
        try:
            for peer in map(_Peer, self.sockets(folder)):
                hosted.extend(HostedAgent(it, peer, warns_of_rivals=False) for it in agents)
            yield
        finally:
            for each in hosted:
                each.leave()
            for each in hosted:
                each.close(time.monotonic() + DRAIN_S)
