"""What a bootstrap store says about a mesh.

The record holds the root key, and only the admin can read it. The roster holds what a container
with an empty volume needs to become a member. The admin can make a new roster from the record.
"""

import contextlib
from collections.abc import Iterator
from typing import Annotated, Any, Generic, Literal, TypeVar

import msgspec

from mesh.bootstrap.store import NotYet, Store, Stored
from mesh.definitions.limits import UNDECODABLE
from mesh.local.ipc.discovery import SeedEntry
from mesh.storage.folder import MeshFolder
from protocols.credentials import SignedCredential, Succession
from protocols.errors import ConfigurationError

PrivateKey = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
Value = TypeVar("Value")


class Host(msgspec.Struct):
    """The current peer of one name.

    Attributes:
        seed: Its id and address.
        issuers: The ids of the issuer keys on this name's volumes, oldest first. An operator needs
            them if a volume is stolen.
        replaces: The ids of earlier peers of this name that have yet to be revoked.
        is_appointed: Whether it was made an elector and an issuer. That is done only once, so that
            an operator can undo it.
    """

    seed: SeedEntry
    issuers: list[str]
    replaces: list[str] = []
    is_appointed: bool = False


class Record(msgspec.Struct):
    """A mesh's root key, and a copy of the roster's hosts."""

    mesh: str
    name: str
    root_key: PrivateKey
    successions: tuple[Succession, ...]
    hosts: dict[str, Host] = {}
    format: Literal[1] = 1

    def __repr__(self) -> str:
        return f"Record({self.mesh})"  # The root key stays out of logs and tracebacks.


class Roster(msgspec.Struct, tag="roster"):
    """The peer behind each name, and the issuer key with which newcomers sign their credentials."""

    mesh: str
    name: str
    issuer_key: PrivateKey
    issuer_credential: SignedCredential
    successions: tuple[Succession, ...]
    hosts: dict[str, Host]

    def __repr__(self) -> str:
        return f"Roster({self.mesh})"


class Founding(msgspec.Struct, tag="founding"):
    """Stands in for the roster until a mesh is recorded.

    Attributes:
        founders: How many peers must report an empty volume before a mesh is founded. A peer that
            is silent may hold a mesh whose record was lost.
        empty: The names of those that have.
        record: The new mesh, on its way from the founder to the admin.
    """

    founders: int
    empty: list[str] = []
    record: Record | None = None

    def describe_wait(self) -> str:
        """Say what has to happen next."""
        if self.record is not None:
            return "the admin has yet to record the new mesh"
        if len(self.empty) >= self.founders:
            return "the founder has yet to create the mesh"
        return (
            f"a mesh is founded once all {self.founders} peers have reported an empty volume (so "
            f"far: {', '.join(self.empty) or 'none'}). Start the others. If they hold a mesh "
            "already, restore its record from your copy"
        )


class Document(Generic[Value]):
    """A JSON value in a store.

    Its methods raise `NotYet` if it is missing or cannot be reached, or if another change came
    first. They raise `ConfigurationError` if it is damaged.
    """

    def __init__(self, name: str, kind: Any, if_missing: str, if_damaged: str) -> None:
        """Take its name in the store, its type, and the advice for error messages."""
        self.name, self._if_missing, self._if_damaged = name, if_missing, if_damaged
        self._decoder: msgspec.json.Decoder[Value] = msgspec.json.Decoder(kind)

    def create(self, store: Store, value: Value) -> None:
        """Store a value, unless there is one already."""
        store.write(self.name, msgspec.json.encode(value), None)

    def read(self, store: Store) -> Value:
        """Return the value."""
        return self.decode(store, store.read(self.name))

    @contextlib.contextmanager
    def changing(self, store: Store) -> Iterator[Value]:
        """Yield the value, and store its changes."""
        stored = store.read(self.name)
        value = self.decode(store, stored)
        yield value
        self.replace(store, stored, value)

    def decode(self, store: Store, stored: Stored | None) -> Value:
        """Return the value in what was read from the store."""
        if stored is None:
            raise NotYet(f"{self.name!r} is missing from {store}: {self._if_missing}")
        try:
            return self._decoder.decode(stored.value)
        except UNDECODABLE as error:
            raise ConfigurationError(
                f"{self.name!r} in {store} cannot be read ({error}): {self._if_damaged}"
            ) from None

    def replace(self, store: Store, stored: Stored | None, value: Value) -> None:
        """Store a value in place of what was read, unless it is the same."""
        new = msgspec.json.encode(value)
        old, version = stored or (None, None)
        if new != old and not store.write(self.name, new, version):
            raise NotYet(f"another peer changed {store} at the same time")


RECORD = Document[Record](
    "mesh", Record, "restore that record from your copy", "restore it from your copy"
)
ROSTER = Document[Roster | Founding](
    "roster",
    Roster | Founding,
    "start the admin, and read its log",
    "delete it, and the admin creates it again",
)


@contextlib.contextmanager
def changing_roster(store: Store) -> Iterator[Roster]:
    """Yield the roster, and store its changes. Raise `NotYet` while no mesh is recorded."""
    with ROSTER.changing(store) as roster:
        if isinstance(roster, Founding):
            raise NotYet(roster.describe_wait())
        yield roster


def refuse_other_mesh(folder: MeshFolder, store: Store, recorded: str) -> None:
    """Raise `ConfigurationError` unless a folder holds the recorded mesh."""
    if folder.read().mesh != recorded:
        raise ConfigurationError(
            f"{folder.path} holds the mesh {folder.read().mesh}, but {recorded} is recorded in "
            f"{store}: attach the right volume, or an empty one to join the recorded mesh"
        )
