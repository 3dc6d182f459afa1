"""Carries a request to reload agents to another peer, and the result back.

The machine has no state. `mesh.runtime.upgrades.reloads` repeats requests, recognises repeated
ones, and decides who may ask.
"""

from typing import Annotated

import msgspec

from protocols.effects import Effect, Emit, Send
from protocols.machine import Now
from protocols.stateless import Stateless
from protocols.wire import CountField, Message, TextField

FILES_LIMIT = 256
"""The most agent files, and inline skills of one file, that a reply lists."""


class ReloadRequest(Message, frozen=True, array_like=True, tag="reloads.request"):
    """Asks the process with this `boot` number to reload all its agent files, once per `id`."""

    id: CountField
    boot: CountField


class FileReloaded(msgspec.Struct, frozen=True, array_like=True):
    """The result for one agent file. `kept` are its inline skills, which need a restart."""

    target: TextField
    replaced: bool
    error: TextField
    kept: Annotated[tuple[TextField, ...], msgspec.Meta(max_length=FILES_LIMIT)]


class ReloadReply(Message, frozen=True, array_like=True, tag="reloads.reply"):
    """Says that a reload is still running, or how it has ended."""

    id: CountField
    has_ended: bool
    files: Annotated[tuple[FileReloaded, ...], msgspec.Meta(max_length=FILES_LIMIT)] = ()
    error: TextField = ""


KINDS = (ReloadRequest, ReloadReply)


class SendReload(msgspec.Struct, frozen=True):
    """The command to send a message. `peer` may be this peer."""

    peer: bytes
    message: ReloadRequest | ReloadReply


class ReloadReceived(msgspec.Struct, frozen=True, tag="reloads.received"):
    """The event that a message has arrived."""

    peer: bytes
    message: ReloadRequest | ReloadReply


class Reloads(Stateless):
    """Implements `protocols.machine.Machine`."""

    def submit(self, command: msgspec.Struct, now: Now) -> tuple[Effect, ...]:
        """Send a message."""
        assert isinstance(command, SendReload), "there is no other command"
        return (Send(command.peer, command.message),)

    def receive(
        self, link: bytes, author: bytes, message: msgspec.Struct, now: Now
    ) -> tuple[Effect, ...]:
        """Report a message."""
        assert isinstance(message, KINDS), "no other kind is routed here"
        return (Emit(ReloadReceived(link, message)),)
