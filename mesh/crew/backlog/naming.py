"""Gives a backlog its name, which its branch, its crew and its trailers have.

That is the name of its file, unless it belongs to another list. Spec Kit and Kiro call every
feature's list ``tasks.md``, so such a list is named after its path, at every host alike. A file
keeps the name under which it has begun. This host's memory says which that is, and else git.
"""

import contextlib
from collections.abc import Collection
from pathlib import Path, PurePath

from mesh.crew.backlog.drafts import Known
from mesh.crew.backlog.edits import digest_of
from mesh.crew.backlog.reading import Backlog, name_of, read_backlog
from mesh.crew.errors import CrewError
from mesh.crew.home import Home, Memory
from mesh.crew.ids import ID_BYTES, slug
from mesh.crew.records import digest
from mesh.crew.repository import Repository
from mesh.crew.trailers import marks_in
from mesh.external_programs.changes import listed
from mesh.local.parsing.texts import read_at_most

DIGEST_CHARACTERS = 8


def place_of(repository: Repository, file: Path) -> str:
    """Return a file's path from the top of the checkout, or its whole path if it is elsewhere."""
    path, top = file.absolute().parent.resolve() / file.name, repository.top
    return str(path.relative_to(top) if path.is_relative_to(top) else path)


def is_moved(memory: Memory, name: str, file: Backlog) -> bool:
    """Return whether a file has most of the items that this host has last read under a name."""
    read = memory.read.get(memory.crews.get(name, ""), {})
    return 2 * sum(read.get(item.id) == digest_of(item) for item in file.items) > len(read)


def backlog_name(repository: Repository, file: Path) -> str:
    """Return the name of the backlog in a file."""
    memory, top = Home(repository).read(), repository.top
    place, plain = place_of(repository, file), name_of(file)
    namesakes = {name: top / it for name, it in memory.files.items() if name_of(Path(it)) == plain}
    for name, other in namesakes.items():
        if other == top / place or (other.exists() and file.exists() and other.samefile(file)):
            return name
    is_plan = PurePath(place).match("specs/*/tasks.md")
    gone = [name for name, other in namesakes.items() if not other.exists()]
    if gone and (read := _read(file)) is not None:
        for name in (it for it in gone if is_moved(memory, it, read)):
            return name
    own = _path_name(PurePath(place), {plain, *memory.files})
    if plain in memory.files:
        return plain if plain in gone and not is_plan else own
    others = [it for it in _tracked(repository, plain) if it != top / place]
    if not (is_plan or others):
        return plain
    if _landed(repository, own):
        return own
    landed = _landed(repository, plain)
    count, best = _count(file, landed), max((_count(it, landed) for it in others), default=0)
    if not is_plan:
        return plain if count >= best else own
    # Only release 0.7 has named a plan after its file. Plans keep their tasks, and count upwards.
    is_first = all(_count(it, landed) < count for it in others if it < top / place)
    return plain if 2 * count > len(landed) and count >= best and is_first else own


def check_not_renamed(repository: Repository, file: Path, name: str, read: Backlog) -> None:
    """Refuse to begin a crew for a renamed file whose open items have landed under its old name.

    It may be the same list, or a checklist that is used again.

    Raises:
        CrewError: It is such a file.
    """
    memory, top, place = Home(repository).read(), repository.top, place_of(repository, file)
    if name in memory.files or _landed(repository, name):
        return
    earlier = {it: old for old, it in memory.files.items() if is_moved(memory, old, read)}
    if not PurePath(place).is_absolute() and repository.resolve("HEAD"):
        words = "log", "--follow", "--no-show-signature", "--format=", "--name-only", "-z"
        paths = repository.git(*words, "--", f":(literal){place}").split("\0")
        earlier = {it: name_of(PurePath(it)) for it in paths if it} | earlier
    wanted = {(item.id, item.text_digest) for item in read.items}
    for path, old in earlier.items():
        if not (top / path).exists() and (again := wanted & _landed(repository, old)):
            raise CrewError(
                f"{place} would begin a new crew, but {listed(sorted(id for id, _ in again))} "
                f"landed when it was {path}. Tick or remove what is done, give the file its old "
                "name to go on with that crew, or pass --force to have those items done again"
            )


def _path_name(place: PurePath, taken: Collection[str]) -> str:
    """Return a name that is made of a path, with a digest if that alone would be ambiguous."""
    whole = str(place.with_suffix("") if place.parent.name else place)
    name = slug(f"{place.parent.name} {place.stem}" if place.is_absolute() else whole)
    room = ID_BYTES - DIGEST_CHARACTERS - 1
    if name and name not in taken and len(name.encode()) <= room:
        return name
    short = name.encode()[:room].decode(errors="ignore")
    return slug(f"{short} {digest(str(place))[:DIGEST_CHARACTERS]}")


def _tracked(repository: Repository, name: str) -> list[Path]:
    """Return the files of the checkout that would have a name, and could be backlogs."""
    found = repository.git("ls-files", "-z", "--", ":(icase)*.md", ":(icase)*.json*").split("\0")
    return [repository.top / it for it in found if it and name_of(PurePath(it)) == name]


def _landed(repository: Repository, name: str) -> set[tuple[str, str]]:
    """Return the id and the digest of all that has landed under a name, on any branch."""
    found = repository.messages((), (), [f"Mesh-Item: {name}/"], "--all")
    marks = (mark for _, text in found for mark in marks_in(text))
    return {(it.item, it.text_digest) for it in marks if it.backlog == name}


def _count(file: Path, landed: set[tuple[str, str]]) -> int:
    """Return how many of some landings are of a file's items, whether open or done."""
    read = _read(file) if landed else None
    return len(landed & read.texts) if read else 0


def _read(file: Path) -> Backlog | None:
    with contextlib.suppress(OSError, ValueError, CrewError):
        if file.is_file():
            with file.open("rb") as opened:
                return read_backlog(file, read_at_most(opened), "", Known())
    return None
