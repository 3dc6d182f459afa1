"""Carries a search of a peer's event log to that peer, and one page of events back.

It also carries the request to remove the transcripts of erased tasks from that log.

The machine has no state. `mesh.runtime.local_server.query.event_search` repeats requests and reads
the files.
"""

from typing import Annotated

import msgspec

from protocols.effects import Effect, Emit, Send
from protocols.machine import Now, Stateless
from protocols.wire import CountField, Message

IDS_LIMIT = 2048
WORD_LIMIT = 256
PAGE_BYTES = 1024 * 1024

Word = Annotated[str, msgspec.Meta(max_length=WORD_LIMIT)]


class EventQuery(msgspec.Struct, frozen=True):
    """Which events are wanted. A field that is empty excludes nothing.

    Attributes:
        kinds: The event's name starts with one of these.
        ids: It mentions one of these tasks, traces or lots.
        prefix: It mentions something that starts with this.
    """

    kinds: Annotated[tuple[Word, ...], msgspec.Meta(max_length=8)] = ()
    ids: Annotated[tuple[Word, ...], msgspec.Meta(max_length=IDS_LIMIT)] = ()
    prefix: Word = ""


class SearchEvents(Message, frozen=True, array_like=True, tag="events.search"):
    """Asks for the next events after a cursor, which is empty at first."""

    request: CountField
    query: EventQuery
    cursor: Word


class EventsFound(Message, frozen=True, array_like=True, tag="events.found"):
    """Lines of the event log, and where to continue. A page may be empty and not be the last."""

    request: CountField
    lines: Annotated[bytes, msgspec.Meta(max_length=PAGE_BYTES)]
    cursor: Word
    has_more: bool


class EraseTranscripts(Message, frozen=True, array_like=True, tag="events.erase"):
    """Asks to remove the transcripts of some tasks from the event log."""

    request: CountField
    tasks: Annotated[tuple[Word, ...], msgspec.Meta(max_length=IDS_LIMIT)]


class TranscriptsErased(Message, frozen=True, array_like=True, tag="events.erased"):
    """Says that their removal is on disk."""

    request: CountField


KINDS = (SearchEvents, EventsFound, EraseTranscripts, TranscriptsErased)


class SendEventSearch(msgspec.Struct, frozen=True):
    """The command to send a message."""

    peer: bytes
    message: SearchEvents | EventsFound | EraseTranscripts | TranscriptsErased


class EventSearchReceived(msgspec.Struct, frozen=True, tag="events.received"):
    """The event that a message has arrived."""

    peer: bytes
    message: SearchEvents | EventsFound | EraseTranscripts | TranscriptsErased


class EventSearch(Stateless):
    """Implements `protocols.machine.Machine`."""

    def submit(self, command: msgspec.Struct, now: Now) -> tuple[Effect, ...]:
        """Send a message."""
        assert isinstance(command, SendEventSearch), "there is no other command"
        return (Send(command.peer, command.message),)

    def receive(
        self, link: bytes, author: bytes, message: msgspec.Struct, now: Now
    ) -> tuple[Effect, ...]:
        """Report a message."""
        assert isinstance(message, KINDS), "no other kind is routed here"
        return (Emit(EventSearchReceived(link, message)),)
