"""The record of a mesh in its bootstrap store: its root key, and the peer behind each name."""

import contextlib
from collections.abc import Iterator
from typing import Annotated, Literal

import msgspec

from mesh.bootstrap.store import NotYet, Store, Stored
from mesh.local.discovery import SeedEntry
from protocols.credentials import Succession
from protocols.errors import ConfigurationError

RECORD = "mesh"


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
    """What a container with an empty volume needs to become a member."""

    mesh: str
    name: str
    root_key: Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
    successions: tuple[Succession, ...]
    hosts: dict[str, Host] = {}
    format: Literal[1] = 1

    def __repr__(self) -> str:
        return f"Record({self.mesh})"  # The root key stays out of logs and tracebacks.


def create_record(store: Store, record: Record) -> None:
    """Store the record, unless there is one already."""
    store.write(RECORD, msgspec.json.encode(record), None)


def read_record(store: Store) -> Record:
    """Return the record.

    Raises:
        NotYet: There is none, or the store cannot be reached.
        ConfigurationError: It is damaged.
    """
    return _read(store)[0]


@contextlib.contextmanager
def changing_record(store: Store) -> Iterator[Record]:
    """Yield the record, and store its changes. Raise `NotYet` if another change came first."""
    record, stored = _read(store)
    yield record
    value = msgspec.json.encode(record)
    if value != stored.value and not store.write(RECORD, value, stored.version):
        raise NotYet(f"another peer changed {store} at the same time")


def _read(store: Store) -> tuple[Record, Stored]:
    stored = store.read(RECORD)
    if stored is None:
        raise NotYet(
            f"no mesh is recorded in {store}: the founder has not started yet, or the record was "
            "deleted and must be restored from your copy"
        )
    try:
        return msgspec.json.decode(stored.value, type=Record), stored
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ConfigurationError(
            f"the mesh's record in {store} cannot be read ({error}): restore it from your copy"
        ) from None
