"""What a repository remembers of its crews: their mesh, and what this host has last read.

It is kept in git's own folder, so it is never among the user's files.
"""

import contextlib
import fcntl
import secrets
from collections.abc import Iterator
from io import FileIO
from pathlib import Path

import msgspec

from mesh.crew.errors import CrewError
from mesh.crew.ids import slug
from mesh.crew.records import Names, Request, digest
from mesh.crew.repository import Repository
from mesh.external_programs.checkouts import state_folder
from mesh.local.syncing import sync_file

FOLDER = "mesh-crew"


class Memory(msgspec.Struct):
    """The content of the file.

    Attributes:
        id: Tells this repository from its copies and clones.
        place: Git's folder when the file was last written.
        mesh: The mesh folder.
        crews: The crew of each backlog, the latest last.
        files: The file of each backlog, from the top of the checkout if it is in there.
        read: For each crew, a digest of each item as this host's file last had it.
        rules: For each crew, a digest of each of its rules as this host's last run had it.
        bases: For each backlog and branch, the usual base when this host began that branch.
        requests: For each crew, its items' requests as this host has last seen them.
    """

    id: str
    place: str
    mesh: str = ""
    crews: dict[str, str] = {}
    files: dict[str, str] = {}
    read: dict[str, dict[str, str]] = {}
    rules: dict[str, dict[str, str]] = {}
    bases: dict[str, str] = {}
    requests: dict[str, dict[str, Request]] = {}

    def crew_of(self, backlog: str, branch: str, origin: str) -> str:
        """Return the name of a backlog's crew. `Home.names` explains the arguments."""
        title = backlog.encode("ascii", "ignore").decode().strip("-")[:24] or "backlog"
        return f"{title}-{digest(origin or self.id, backlog, branch)[:10]}"


class Home:
    """One repository's `Memory`."""

    def __init__(self, repository: Repository) -> None:
        self._repository, self._folder = repository, repository.shared / FOLDER

    def read(self) -> Memory:
        """Return the memory. A copy of a repository begins with an empty one."""
        file, shared = self._folder / "memory.json", self._repository.shared
        try:
            memory = msgspec.json.decode(file.read_bytes(), type=Memory)
        except FileNotFoundError:
            return Memory(secrets.token_hex(8), str(shared))
        except (OSError, msgspec.MsgspecError) as error:
            raise CrewError(f"cannot read {file} ({error}): delete it to begin anew") from None
        if memory.place != str(shared) and Path(memory.place, FOLDER).is_dir():
            return Memory(secrets.token_hex(8), str(shared))
        return msgspec.structs.replace(memory, place=str(shared))

    @contextlib.contextmanager
    def changing(self) -> Iterator[Memory]:
        """Give the memory to one process at a time, and save it afterwards."""
        with self._lock("memory", fcntl.LOCK_EX):
            yield (memory := self.read())
            with (self._folder / "memory.new").open("wb") as file:
                file.write(msgspec.json.encode(memory))
                file.flush()
                sync_file(file.fileno())
            (self._folder / "memory.new").replace(self._folder / "memory.json")

    @contextlib.contextmanager
    def running(self, backlog: str) -> Iterator[None]:
        """Keep other runs of a backlog out of this repository."""
        with contextlib.ExitStack() as held:
            try:
                held.enter_context(self._lock(f"run-{backlog}", fcntl.LOCK_EX | fcntl.LOCK_NB))
            except BlockingIOError:
                raise CrewError(
                    f"another `mesh crew run` of {backlog} is going in this repository: follow it "
                    "with `mesh crew show`"
                ) from None
            yield

    def choose_mesh(self, named: Path | None, running: Path | None) -> Path:
        """Return the crews' mesh folder. The first one is kept for as long as it exists.

        Raises:
            CrewError: Another one is named.
        """
        with self.changing() as memory:
            if memory.mesh and Path(memory.mesh).is_dir():
                if named is not None and named.resolve() != Path(memory.mesh):
                    raise CrewError(
                        "this repository's crew has its work and its bill in the mesh "
                        f"{memory.mesh}, and not in {named}. To move it, delete {self._folder}: "
                        "what has landed stays, and the other items begin anew"
                    )
            else:
                own = (
                    state_folder() / "crews" / f"{slug(self._repository.top.name)[:30]}-{memory.id}"
                )
                memory.mesh, memory.read = str((named or running or own).resolve()), {}
            return Path(memory.mesh)

    def names(self, backlog: str, branch: str, origin: str) -> Names:
        """Return the names of a backlog's crew, and remember it as the latest.

        Args:
            backlog: The backlog's name.
            branch: The branch's name, without a remote.
            origin: What all hosts of a remote's branch know it by, or "" for a local branch.
        """
        with self.changing() as memory:
            crew = memory.crew_of(backlog, branch, origin)
            memory.crews.pop(backlog, None)
            memory.crews[backlog] = crew
        return Names(crew)

    def crews(self) -> tuple[Path, dict[str, Names]]:
        """Return the mesh folder and the crews by their backlogs, the latest first.

        Raises:
            CrewError: No crew has run here.
        """
        memory = self.read()
        if not (memory.crews and Path(memory.mesh).is_dir()):
            raise CrewError("no crew has run in this repository: start one with `mesh crew run`")
        return Path(memory.mesh), {name: Names(it) for name, it in reversed(memory.crews.items())}

    def copy_of_backlog(self, crew: str) -> Path:
        """Return the file that keeps what `refresh` has last fetched for a crew."""
        return self._folder / f"{crew}.backlog"

    @contextlib.contextmanager
    def _lock(self, name: str, how: int) -> Iterator[None]:
        self._folder.mkdir(exist_ok=True)
        with FileIO(self._folder / f"{name}.lock", "a") as file:
            fcntl.flock(file, how)
            yield
