"""Carries a request to reload agents or to list settings to another peer, and the result back.

The machine has no state. `mesh.runtime.upgrades.reloads` repeats requests, recognises repeated
ones, and decides who may ask. `mesh.runtime.process.configuration` does that for settings.
"""

from typing import Annotated, Literal

import msgspec

from protocols.effects import Effect, Emit, Send
from protocols.machine import Now, Stateless
from protocols.wire import CountField, Message, TextField

FILES_LIMIT = 256
"""The most agent files, and inline skills of one file, that a reply lists."""
SETTINGS_LIMIT = 128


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
    is_new: bool = False


class ReloadReply(Message, frozen=True, array_like=True, tag="reloads.reply"):
    """Says that a reload is still running, or how it has ended."""

    id: CountField
    has_ended: bool
    files: Annotated[tuple[FileReloaded, ...], msgspec.Meta(max_length=FILES_LIMIT)] = ()
    error: TextField = ""


class Setting(msgspec.Struct, frozen=True, array_like=True):
    """One setting of a peer.

    Attributes:
        value: The value in words.
        file: The configuration file that it came from, if it did.
        amount: The value as it is saved, if that is a number.
        written: A retention as it was written.
        is_left_over: Whether it is in force although the peer's file does not have it.
        pending: How it has changed since the peer started, as the rest of a sentence.
    """

    name: TextField
    value: TextField
    origin: Literal["default", "file", "option", "unknown"]
    file: TextField = ""
    amount: int | None = None
    written: TextField = ""
    is_left_over: bool = False
    pending: TextField = ""


class SettingsRequest(Message, frozen=True, array_like=True, tag="reloads.settings-request"):
    """Asks a peer for the settings that are in force."""

    id: CountField


class SettingsReply(Message, frozen=True, array_like=True, tag="reloads.settings-reply"):
    """Answers a `SettingsRequest`."""

    id: CountField
    settings: Annotated[tuple[Setting, ...], msgspec.Meta(max_length=SETTINGS_LIMIT)]


KINDS = (ReloadRequest, ReloadReply, SettingsRequest, SettingsReply)


class SendReload(msgspec.Struct, frozen=True):
    """The command to send a message. `peer` may be this peer."""

    peer: bytes
    message: ReloadRequest | ReloadReply | SettingsRequest | SettingsReply


class ReloadReceived(msgspec.Struct, frozen=True, tag="reloads.received"):
    """The event that a message about a reload has arrived."""

    peer: bytes
    message: ReloadRequest | ReloadReply


class SettingsReceived(msgspec.Struct, frozen=True, tag="reloads.settings-received"):
    """The event that a message about settings has arrived."""

    peer: bytes
    message: SettingsRequest | SettingsReply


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
        if isinstance(message, SettingsRequest | SettingsReply):
            return (Emit(SettingsReceived(link, message)),)
        return (Emit(ReloadReceived(link, message)),)
