"""Keeps an editor's debugger attached while workers are replaced.

Each worker runs debugpy on a port of its own. This relay passes the Debug Adapter Protocol between
the editor and the newest worker. It remembers the requests that set the session up, and repeats
them to each new worker, so that the editor sees one session whose threads come and go.
"""

import asyncio
import json
from collections.abc import Callable
from contextlib import closing, suppress
from itertools import count
from typing import Any

from mesh.local.workers.dev_channel import Editor

MESSAGE_LIMIT = 64 * 1024 * 1024
ATTACH_S = 20.0
OPENING = ("initialize", "attach")
SETTINGS = ("setBreakpoints", "setFunctionBreakpoints", "setExceptionBreakpoints")
DONE = "configurationDone"
BROKEN = (OSError, EOFError, ValueError, KeyError, asyncio.LimitOverrunError)

Json = dict[str, Any]


class _Link:
    """One connection, which numbers the messages that it sends."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._numbers = count(1)
        self.close = writer.close

    async def read(self) -> Json:
        header = await self._reader.readuntil(b"\r\n\r\n")
        size = int(header.removeprefix(b"Content-Length:"))  # This refuses a web page's request.
        if size > MESSAGE_LIMIT:
            raise ValueError("the message is too long")
        message = json.loads(await self._reader.readexactly(size))
        if not isinstance(message, dict):
            raise ValueError("the message is no object")
        return message

    def send(self, message: Json) -> int:
        number = next(self._numbers)
        data = json.dumps(message | {"seq": number}).encode()
        if not self._writer.is_closing():
            self._writer.write(b"Content-Length: %d\r\n\r\n%s" % (len(data), data))
        return number

    async def until(self, key: str, value: object) -> list[Json]:
        """Return the messages that come before the one with this field."""
        passed = []
        while (message := await self.read()).get(key) != value:
            passed.append(message)
        return passed


class EditorRelay:
    """Serves one editor at a time. `changed` is called when it pauses or resumes the worker."""

    def __init__(self, say: Callable[[str], None], changed: Callable[[], None]) -> None:
        self.is_paused = False
        self._say, self._changed = say, changed
        self._worker: tuple[asyncio.StreamWriter, int] | None = None
        self._editor: _Link | None = None
        self._adapter: _Link | None = None
        self._passing: asyncio.Task[None] | None = None
        self._setup: dict[tuple[str, str], Json] = {}
        """The editor's latest request for each command and source file."""
        self._asked: dict[int, Json] = {}
        """The editor's unanswered requests, by the number under which they were passed on."""
        self._threads: set[int] = set()
        self._turn = asyncio.Lock()

    async def move_to(self, worker: asyncio.StreamWriter, port: int) -> None:
        """Attach the editor, if there is one, to a new worker, and then let that worker serve."""
        async with self._turn:
            self._detach()
            self._worker = (worker, port) if port else None
            if self._editor is not None:
                try:
                    async with asyncio.timeout(ATTACH_S):
                        await self._repeat_setup(self._editor)
                except BROKEN:
                    self._editor.close()
            worker.write(Editor(is_attached=self._passing is not None).line())

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve an editor until it disconnects."""
        with closing(_Link(reader, writer)) as editor, suppress(*BROKEN, asyncio.CancelledError):
            request = await editor.read()
            if self._editor is not None:
                editor.send(_refusal(request, "another editor is attached to `mesh dev`"))
                return
            try:
                async with self._turn:
                    self._editor = editor
                    with suppress(OSError):
                        self._start_passing(await self._connect(), editor)
                while True:
                    async with self._turn:
                        self._request(editor, request)
                    request = await editor.read()
            finally:
                async with self._turn:
                    self._detach()
                    if (DONE, "") in self._setup:
                        self._say("the editor has detached")
                    self._editor, self._setup = None, {}

    def _request(self, editor: _Link, request: Json) -> None:
        command = request["command"]
        if command in (*OPENING, *SETTINGS, DONE):
            source = (request.get("arguments") or {}).get("source", {})
            self._setup[command, source.get("path", "")] = request
        if self._adapter is None or self._worker is None:
            editor.send(_refusal(request, "no agent is loaded: see the terminal of `mesh dev`"))
            return
        self._asked[self._adapter.send(request)] = request
        if command == DONE:
            self._worker[0].write(Editor(is_attached=True).line())
            self._say("an editor has attached")

    async def _connect(self) -> _Link:
        if self._worker is None:
            raise ConnectionError
        self._adapter = _Link(*await asyncio.open_connection("127.0.0.1", self._worker[1]))
        return self._adapter

    async def _repeat_setup(self, editor: _Link) -> None:
        adapter = await self._connect()
        await adapter.until("request_seq", adapter.send(self._setup["initialize", ""]))
        attaching = adapter.send(self._setup["attach", ""])
        await adapter.until("event", "initialized")
        for (command, _), request in self._setup.items():
            if command in SETTINGS:
                await adapter.until("request_seq", adapter.send(request))
        adapter.send(self._setup[DONE, ""])
        for message in await adapter.until("request_seq", attaching):
            self._pass(message, editor)
        self._start_passing(adapter, editor)

    def _start_passing(self, adapter: _Link, editor: _Link) -> None:
        async def run() -> None:
            with suppress(*BROKEN):
                while True:
                    self._pass(await adapter.read(), editor)
            self._detach()

        self._passing = asyncio.create_task(run())

    def _pass(self, message: Json, editor: _Link) -> None:
        match message:
            case {"type": "response", "request_seq": number}:
                if request := self._asked.pop(number, None):
                    editor.send(message | {"request_seq": request["seq"]})
                    if request["command"] == "disconnect":
                        editor.close()
                return
            case {"event": "terminated" | "exited" | "debugpySockets"}:
                return  # The session outlasts this worker.
            case {"event": "stopped" | "continued" as event}:
                self.is_paused = event == "stopped"
                self._changed()
            case {"event": "thread", "body": {"reason": reason, "threadId": thread}}:
                (self._threads.add if reason == "started" else self._threads.discard)(thread)
        editor.send(message)

    def _detach(self) -> None:
        """Leave the current worker, which resumes whatever the editor had paused there."""
        if self._adapter is None or self._editor is None or self._worker is None:
            return
        if self._passing is not None:
            self._passing.cancel()
        self._worker[0].write(Editor(is_attached=False).line())
        self._adapter.close()
        for request in self._asked.values():
            self._editor.send(_refusal(request, "the worker was replaced"))
        for thread in sorted(self._threads):
            body = {"reason": "exited", "threadId": thread}
            self._editor.send({"type": "event", "event": "thread", "body": body})
        self._adapter, self._passing, self._asked, self._threads = None, None, {}, set()
        self.is_paused = False
        self._changed()


def _refusal(request: Json, why: str) -> Json:
    about = {"request_seq": request["seq"], "command": request["command"]}
    return {"type": "response", "success": False, "message": why, **about}
