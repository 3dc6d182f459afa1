"""The file in which a peer keeps the appointments that it has promised and not yet made."""

from pathlib import Path

import msgspec

from mesh.definitions.limits import UNDECODABLE
from mesh.storage.files import write_atomically
from protocols.errors import ConfigurationError

APPOINTMENTS_FILE = "appointments.json"


class Appointment(msgspec.Struct):
    """A promise to make a peer an elector, an issuer or both.

    Attributes:
        root_key: The path of the root key's file, or empty for the one in the mesh folder.
        elector, issuer: What is left to do.
        not_after_s: When the promise is dropped, by the wall clock.
        invitation: The invitation's public key, in hexadecimal.
        peer: The peer's id, which is empty until somebody has used the invitation.
    """

    root_key: str
    elector: bool
    issuer: bool
    not_after_s: int
    invitation: str = ""
    peer: str = ""


def load_appointments(place: Path) -> list[Appointment]:
    """Return the appointments in a peer's folder.

    Raises:
        ConfigurationError: The file cannot be read.
    """
    path = place / APPOINTMENTS_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=list[Appointment])
    except FileNotFoundError:
        return []
    except (OSError, *UNDECODABLE) as error:
        raise ConfigurationError(
            f"cannot read {path}: {error}; delete it, and appoint recent newcomers with `mesh "
            "electors add` and `mesh issuer add`"
        ) from None


def save_appointments(place: Path, appointments: list[Appointment]) -> None:
    """Replace the appointments in a peer's folder, durably.

    Raises:
        ConfigurationError: The folder cannot be written to.
    """
    write_atomically(place / APPOINTMENTS_FILE, msgspec.json.encode(appointments))
