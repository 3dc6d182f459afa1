"""Searches the event log of any member, for `mesh trace`, `mesh why` and `mesh logs --task`.

It also has the transcripts of erased tasks removed from the members' logs.
"""

import contextlib
import secrets
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import trio

from mesh.definitions.limits import UNDECODABLE
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.pending import PendingRequests
from mesh.runtime.local_server.query.transcript_erasure import erase_transcripts
from mesh.runtime.local_server.refusals import UNAVAILABLE
from mesh.storage.events.event_filter import EventFilter
from mesh.storage.events.event_reader import Cursor, CursorRefused, EventReader
from protocols.errors import Refused
from protocols.event_search import (
    IDS_LIMIT,
    PAGE_BYTES,
    EraseTranscripts,
    EventQuery,
    EventSearchReceived,
    EventsFound,
    SearchEvents,
    SendEventSearch,
    TranscriptsErased,
    Word,
)
from protocols.identity import peer_of_text

SHARED = ("tasks.", "auction.lot-cleared", "agent.log", "agent.quote-failed")
"""Only the events about tasks leave their host."""
AUDIT = "access.changed"
"""It is shared only if it records a change of a task."""
LOOKED_LIMIT = 10_000
"""The lines that are read for one page."""
WAITING_LIMIT = 16
"""Requests that wait for their turn. Further ones are dropped, and their senders repeat them."""
WAITS_S = (2.0, 4.0)
"""How long each try of a request waits for its answer."""


class _Wanted(msgspec.Struct):
    peer: str
    query: EventQuery
    cursor: Word = ""


class _Named(msgspec.Struct):
    event: str
    about: Any = None


class EventSearchService:
    """Searches members' event logs for clients, and this peer's own log for other members."""

    hears = (EventSearchReceived,)

    def __init__(self, driver: CommandSink, events: Path, me: bytes = b"") -> None:
        self._events, self._me = events, me
        self._driver = driver
        self._reader = EventReader(events)
        self._requests = PendingRequests[EventSearchReceived](driver, None, secrets.randbits(48))
        self._arrive, self._waiting = trio.open_memory_channel[
            tuple[bytes, SearchEvents | EraseTranscripts]
        ](WAITING_LIMIT)

    async def search(self, arguments: Any) -> dict[str, Any]:
        """Return one page of a member's events that match a query, of those about tasks only.

        Raises:
            Refused: InvalidInput, or Unavailable.
        """
        wanted = checked(arguments, _Wanted)
        try:
            peer = peer_of_text(wanted.peer)
            Cursor.parse(wanted.cursor)
        except ValueError as error:
            raise Refused("InvalidInput", str(error)) from None
        if peer == self._me:
            own = SearchEvents(0, wanted.query, wanted.cursor)
            return _answer(await trio.to_thread.run_sync(self._page, own))

        def request(number: int) -> SendEventSearch:
            return SendEventSearch(peer, SearchEvents(number, wanted.query, wanted.cursor))

        for wait_s in WAITS_S:
            with trio.move_on_after(wait_s):
                answer = await self._requests.ask(request)
                if answer.peer == peer and isinstance(page := answer.message, EventsFound):
                    return _answer(page)
        raise Refused(UNAVAILABLE, "it did not answer; `mesh peers` shows its state")

    async def erase(self, peer: bytes, tasks: Sequence[str]) -> bool:
        """Have a member erase the transcripts of some tasks. Return whether it has confirmed."""
        if peer == self._me:
            with contextlib.suppress(OSError):
                await trio.to_thread.run_sync(erase_transcripts, self._events, set(tasks))
                return True
            return False
        batches = [tuple(tasks[at : at + IDS_LIMIT]) for at in range(0, len(tasks), IDS_LIMIT)]
        for batch in batches:
            if not await self._erase_at(peer, batch):
                return False
        return True

    async def _erase_at(self, peer: bytes, tasks: tuple[str, ...]) -> bool:
        for wait_s in WAITS_S:
            with trio.move_on_after(wait_s):
                answer = await self._requests.ask(
                    lambda number: SendEventSearch(peer, EraseTranscripts(number, tasks))
                )
                if answer.peer == peer and isinstance(answer.message, TranscriptsErased):
                    return True
        return False

    def notify(self, event: msgspec.Struct) -> None:
        """Queue another peer's request, or pass its answer to the request that waits for it."""
        assert isinstance(event, EventSearchReceived), "it hears nothing else"
        if isinstance(event.message, EventsFound | TranscriptsErased):
            self._requests.answer(event.message.request, event)
        else:
            with contextlib.suppress(trio.WouldBlock):
                self._arrive.send_nowait((event.peer, event.message))

    async def run(self) -> None:
        """Answer other peers' searches and erasures, one at a time, until cancelled."""
        async for peer, request in self._waiting:
            began = trio.current_time()
            with contextlib.suppress(CursorRefused, OSError):
                answer = await trio.to_thread.run_sync(self._answer_to, request)
                self._driver.submit(SendEventSearch(peer, answer))
                self._driver.flush()
            # The thread competes with the event loop, so searches get at most half of the time.
            await trio.sleep(trio.current_time() - began)

    def _answer_to(
        self, request: SearchEvents | EraseTranscripts
    ) -> EventsFound | TranscriptsErased:
        if isinstance(request, SearchEvents):
            return self._page(request)
        erase_transcripts(self._events, set(request.tasks))
        return TranscriptsErased(request.request)

    def _page(self, request: SearchEvents) -> EventsFound:
        cursor, wanted = Cursor.parse(request.cursor), EventFilter(request.query)
        batch, lines = self._reader.read(cursor, LOOKED_LIMIT), bytearray()
        for line, end in zip(batch.lines, batch.ends, strict=True):
            if len(line) < PAGE_BYTES and wanted.passes(line) and _is_shared(line):
                if len(lines) + len(line) >= PAGE_BYTES:
                    return EventsFound(request.request, bytes(lines), str(cursor), True)
                lines += line + b"\n"
            cursor = end
        return EventsFound(request.request, bytes(lines), str(batch.cursor), not batch.is_end)


def _answer(page: EventsFound) -> dict[str, Any]:
    lines = page.lines.decode(errors="replace")
    return {"lines": lines, "cursor": page.cursor, "more": page.has_more}


def _is_shared(line: bytes) -> bool:
    try:
        named = msgspec.json.decode(line, type=_Named)
    except UNDECODABLE:
        return False
    if named.event == AUDIT and isinstance(named.about, dict):
        return "task" in named.about or "redriven" in named.about
    return named.event.startswith(SHARED)
