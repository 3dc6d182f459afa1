"""What the core itself tells people."""

import msgspec


class CommandRefused(msgspec.Struct, frozen=True, tag="core.command-refused"):
    """One machine refused what another one asked of it. Nothing has changed there."""

    machine: str
    command: str
    message: str


class DetourChanged(msgspec.Struct, frozen=True, tag="core.detour-changed"):
    """The messages for a member now travel through `relay`, or directly again if that is empty."""

    peer: bytes
    relay: bytes
