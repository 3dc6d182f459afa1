"""The events that the core itself emits, as opposed to those of its machines."""

import msgspec


class CommandRefused(msgspec.Struct, frozen=True, tag="core.command-refused"):
    """A machine has refused a command that another machine caused, and has changed nothing."""

    machine: str
    command: str
    message: str


class DetourChanged(msgspec.Struct, frozen=True, tag="core.detour-changed"):
    """The messages for a member now travel through `relay`, or directly again if that is empty."""

    peer: bytes
    relay: bytes
