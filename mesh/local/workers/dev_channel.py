"""The messages between `mesh dev` and the peers and workers that it starts.

Peers and workers inherit `DevSetup` in the environment. Each worker then connects to the command,
and exchanges lines of JSON with it. Nothing here is stored or leaves the machine.
"""

import os
import zlib
from functools import lru_cache

import msgspec

VARIABLE = "MESH_DEV"
TEXT_LIMIT = 16 * 1024
"""The most characters of output in one message."""
LINE_LIMIT = 4 * 1024 * 1024
CHECKSUMS_LIMIT = 16 * 1024
"""How many versions of files have their checksum remembered."""


class DevSetup(msgspec.Struct, frozen=True):
    """Which agent files the peers host, and where their workers find the command.

    `peer` is the only one that hosts them, or "" for all. `pipe` takes the output that bypasses
    Python's streams, such as that of a subprocess.
    """

    peer: str
    targets: list[str]
    socket: str
    pipe: str

    def text(self) -> str:
        """Return the setup as the value of the environment variable `VARIABLE`."""
        return msgspec.json.encode(self).decode()


def dev_setup() -> DevSetup | None:
    """Return the setup, if `mesh dev` has started this process."""
    try:
        return msgspec.json.decode(os.environ.get(VARIABLE, ""), type=DevSetup)
    except msgspec.DecodeError:
        return None


def stamp_of(path: str) -> str:
    """Return a text that changes whenever a file is saved, or "" if there is no such file."""
    try:
        found = os.stat(path)
    except OSError:
        return ""
    return f"{found.st_ino} {found.st_size} {found.st_mtime_ns}"


def checksum_of(path: str) -> str:
    """Return a text that changes with a file's contents, or "" if they cannot be read."""
    try:
        # Reading a named pipe, which a password manager may offer as `.env`, would block.
        return _checksum_of(path, stamp_of(path)) if os.path.isfile(path) else ""
    except OSError:
        return ""


@lru_cache(CHECKSUMS_LIMIT)
def _checksum_of(path: str, stamp: str) -> str:
    checksum = 0
    with open(path, "rb") as file:
        while chunk := file.read(1 << 20):
            checksum = zlib.crc32(chunk, checksum)
    return str(checksum)


class Message(msgspec.Struct, frozen=True, tag=True):
    """A message in either direction."""

    def line(self) -> bytes:
        """Return the message as a line of JSON."""
        return msgspec.json.encode(self) + b"\n"


class Task(msgspec.Struct, frozen=True):
    """The task that some output belongs to. Both fields are empty outside a handler."""

    skill: str = ""
    id: str = ""


class Loading(Message, frozen=True):
    """The worker's first message: it is about to import this agent file."""

    target: str


class Imported(Message, frozen=True):
    """The worker is about to read a source file of the project."""

    path: str
    stamp: str


class Read(Message, frozen=True):
    """The worker is about to read a file. With `is_again`, it has read another version before.

    A path that ends in a slash is a folder that it is about to list, and has no stamp.
    """

    path: str
    stamp: str
    is_loading: bool = False
    is_again: bool = False


class Written(Message, frozen=True):
    """The worker is about to write to a file."""

    path: str


class Loaded(Message, frozen=True):
    """The worker has imported its agents and waits for `Editor`, or has shown why it cannot."""

    is_usable: bool
    debug_port: int = 0


class Printed(Message, frozen=True):
    """Output, which need not end with a whole line."""

    task: Task
    text: str


class Reported(Message, frozen=True):
    """An attempt or a try of a step has ended, or is to end. Only a failure has `details`."""

    task: Task
    summary: str
    details: str | None = None


class Held(Message, frozen=True):
    """The worker has received a job, or has finished it if `task` is None."""

    job: int
    task: Task | None


class Prompt(Message, frozen=True):
    """A thread is in pdb, and waits for `Typed`."""

    thread: int
    task: Task
    text: str


class Resumed(Message, frozen=True):
    """A thread has left pdb, perhaps only to take one step."""

    thread: int


class Begin(Message, frozen=True):
    """The first message from `mesh dev` to a worker."""

    environment: dict[str, str]
    wants_debugpy: bool


class Editor(Message, frozen=True):
    """Says whether an editor's debugger is attached to this worker."""

    is_attached: bool


class Outdated(Message, frozen=True):
    """Tells a loading worker to exit, because a file has changed or the user must be asked."""


class Typed(Message, frozen=True):
    """A command for pdb."""

    thread: int
    text: str


FROM_WORKER = msgspec.json.Decoder(
    Loading | Imported | Read | Written | Loaded | Printed | Reported | Held | Prompt | Resumed
)
TO_WORKER = msgspec.json.Decoder(Begin | Editor | Outdated | Typed)
