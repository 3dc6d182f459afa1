"""Makes the next release from a copy of the source. It differs by one record and one message.

Once its version is active, a peer greets each member that comes up, which stores the greeting.
"""

import shutil
from importlib.metadata import distribution
from pathlib import Path

from protocols.versions import NEWEST_VERSION
from tests.support.paths import ROOT

NEXT_RELEASE, NEXT_VERSION = "99.0.0", NEWEST_VERSION + 1
MESSAGE, RECORD = "next.greeting", "next.greeted"

FEATURE = f"""

from protocols.effects import Persist
from protocols.signals import MemberUp


class Greeting(Message, frozen=True, array_like=True, tag={MESSAGE!r}):
    pass


class Greeted(msgspec.Struct, frozen=True, array_like=True, tag={RECORD!r}):
    peer: bytes


KINDS += (Greeting,)


class Reloads(Reloads):
    def __init__(self, version):
        self.version, self.kept = version, []

    def submit(self, command, now):
        if not isinstance(command, MemberUp):
            return super().submit(command, now)
        return (Send(command.peer, Greeting()),) if self.version.allows({MESSAGE!r}) else ()

    def receive(self, link, author, message, now):
        if not isinstance(message, Greeting):
            return super().receive(link, author, message, now)
        self.kept = [Greeted(link)]
        return (Persist(Greeted(link)),)

    def snapshot(self):
        return self.kept

    def restore(self, records, now):
        self.kept = list(records)[-1:]
"""
ROUTES = """
from protocols.reloads import Greeted

RECORD_KINDS[RELOADS] = (Greeted,)
TAKERS[MemberUp] += (RELOADS,)
"""


def make_next_release(folder: Path) -> dict[str, str]:
    """Write the release into a new folder, and return the environment variables that select it."""
    for package in ("mesh", "protocols", "simulations"):
        shutil.copytree(ROOT / package, folder / package)
    versions = folder / "protocols/versions.py"
    _replace(versions, f"NEWEST_VERSION = {NEWEST_VERSION}", f"NEWEST_VERSION = {NEXT_VERSION}")
    _append(versions, f"INTRODUCED |= {dict.fromkeys((MESSAGE, RECORD), NEXT_VERSION)}\n")
    _append(folder / "protocols/reloads.py", FEATURE)
    _append(folder / "mesh/core/routing.py", ROUTES)
    _replace(folder / "mesh/core/machines.py", "Reloads()", "Reloads(version)")
    installed = distribution("stigmesh")
    metadata = folder / f"stigmesh-{NEXT_RELEASE}.dist-info" / "METADATA"
    metadata.parent.mkdir()
    metadata.write_text(installed.read_text("METADATA") or installed.read_text("PKG-INFO"))
    _replace(metadata, f"\nVersion: {installed.version}\n", f"\nVersion: {NEXT_RELEASE}\n")
    return {"PYTHONPATH": str(folder), "PYTHONSAFEPATH": "1"}


def has_new_record(peer_folder: Path) -> bool:
    """Return whether a peer's journal holds the next release's record."""
    return any(RECORD.encode() in file.read_bytes() for file in peer_folder.glob("journal.db*"))


def _replace(file: Path, old: str, new: str) -> None:
    text = file.read_text()
    assert text.count(old) == 1, f"{file} does not have {old!r} exactly once"
    file.write_text(text.replace(old, new))


def _append(file: Path, text: str) -> None:
    file.write_text(file.read_text() + text)
