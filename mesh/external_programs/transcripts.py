"""Writes what a command says to its task's log, and reads a task's transcript from there."""

import contextlib
import math
from typing import TYPE_CHECKING, Any

from mesh.agent import Context
from mesh.agent.masking.redaction import redactor
from mesh.definitions.quantities import size_text
from mesh.external_programs.agent_events import Events, Said
from mesh.external_programs.guard import now
from mesh.local.errors import Refused
from mesh.local.requests.task_log import SEARCH, TaskLog, lines_of, peers_of

if TYPE_CHECKING:
    from mesh.client import Client

LOG_LINES, LOG_LINES_A_SECOND = 1000, 20
"""How many lines of one stream may reach the log at once, and how quickly that grows back."""
LOG_LINE_BYTES, LOGGED_CHARACTERS = 64 * 1024, 4000
END_LINES, END_BYTES = 500, 256 * 1024
"""How much of a stream's end reaches the log beyond those limits, because errors are there."""
TRANSCRIPT_BYTES = 1024 * 1024
"""How much of one attempt's transcript is kept, apart from its end."""
ITEM_LINES, OUTPUT_LINES = 200, 10
"""How many lines are kept from both ends of a message or command, and the end of its output."""
_MARKS = {"message": "> ", "command": "$ ", "output": "  ", "error": "! "}


class Log:
    """Writes a command's stream to its task's log.

    Lines that come too quickly, or after `room` bytes have been written, are held back. Only the
    latest of those are kept, so the log always gets the stream's end, and says what it lacks.
    """

    def __init__(self, ctx: Context, stream: str, room: float = math.inf, **fields: Any) -> None:
        self._ctx, self._stream, self._fields = ctx, stream, fields
        self._held = b""
        self._allowed, self._counted_at = float(LOG_LINES), now()
        self._limit = self._room = room
        self._dropped = 0

    def take(self, piece: bytes) -> None:
        """Take the stream's next bytes."""
        grown = (now() - self._counted_at) * LOG_LINES_A_SECOND
        self._allowed, self._counted_at = min(LOG_LINES, self._allowed + grown), now()
        self._held += piece
        # A flood goes on in batches, so that it is not reported before each line.
        if self._allowed >= (LOG_LINES_A_SECOND if self._dropped else 1):
            self._write_allowed()
        self._drop_oldest()

    def end(self) -> None:
        """Write the rest, now that the command has ended."""
        for line in self._held.split(b"\n"):
            self._write(line)
        self._held = b""

    def _write_allowed(self) -> None:
        start = 0
        while self._allowed >= 1 and self._room > 0:
            if (end := self._held.find(b"\n", start)) < 0:
                if len(self._held) - start <= LOG_LINE_BYTES:
                    break
                end = len(self._held)
            self._write(self._held[start:end])
            start = end + 1
        self._held = self._held[start:]

    def _drop_oldest(self) -> None:
        held, cut = self._held, 0
        if held.count(b"\n") > END_LINES:
            cut = len(held.rsplit(b"\n", END_LINES + 1)[0]) + 1
        if (least := len(held) - END_BYTES) > cut:
            # A part of a line could hold a part of a secret, which would not be masked.
            cut = held.find(b"\n", least, -1) + 1 or least
        self._held, self._dropped = held[cut:], self._dropped + cut

    def _write(self, line: bytes) -> None:
        self._report_gap()
        self._room -= len(line) + 1
        text = redactor.clean(line.decode(errors="replace")).rstrip()
        for start in range(0, len(text), LOGGED_CHARACTERS):
            self._allowed -= 1
            self._ctx.log(text[start : start + LOGGED_CHARACTERS], **self._fields)

    def _report_gap(self) -> None:
        if not self._dropped:
            return
        rate = f"{LOG_LINES:,} lines at once and then {LOG_LINES_A_SECOND} a second"
        limit = rate if self._room > 0 else f"{size_text(int(self._limit))} and then only the end"
        self._ctx.log(
            f"{size_text(self._dropped)} of {self._stream} were left out of this log here, because "
            f"it takes {limit}",
            level="warning",
            **self._fields,
        )
        self._dropped = 0


class Transcript:
    """Writes an agent's events to its task's log, as readable lines.

    Attributes:
        has_worked: Whether the agent's model has said or done anything.
    """

    def __init__(self, ctx: Context, events: Events) -> None:
        self._ctx, self._events = ctx, events
        self._log = Log(ctx, "the transcript", TRANSCRIPT_BYTES, transcript=True)
        self.has_worked = False

    def take(self, value: Any) -> None:
        """Take a JSON value of the command's output."""
        for said in self._events.read(value) if isinstance(value, dict) else ():
            self._write(said)

    def end(self, status: int) -> None:
        """Take the exit status."""
        for said in self._events.end(status):
            self._write(said)
        self._log.end()

    def _write(self, said: Said) -> None:
        self.has_worked = self.has_worked or bool(said.text and said.kind != "error")
        # A secret that has several lines could not be masked line by line.
        text = redactor.clean(said.text, self._ctx._sensitive)  # noqa: SLF001
        lines = [line for line in text.splitlines() if line.strip()]
        if said.kind == "output" and len(lines) > OUTPUT_LINES:
            lines[:-OUTPUT_LINES] = [f"… {len(lines) - OUTPUT_LINES:,} lines before these"]
        elif len(lines) > ITEM_LINES:
            half = ITEM_LINES // 2
            lines[half:-half] = [f"… {len(lines) - ITEM_LINES:,} more lines"]
        mark, most = _MARKS[said.kind], LOGGED_CHARACTERS - 3
        piece = "".join(f"{mark}{it[:most]}{'…' * (len(it) > most)}\n" for it in lines)
        self._log.take(piece.encode(errors="replace"))


def transcript_of(client: "Client", task_id: str) -> list[str]:
    """Return the readable lines of a task's attempts: their transcripts, stderr and warnings.

    Raises:
        Refused: The task is not known.
    """
    log, missing = TaskLog(task_id), []
    for peer, name in peers_of(client.ask("why", {"task": task_id}), client.ask("peers")).items():
        requests = log.requests(peer)
        try:
            with contextlib.suppress(StopIteration):
                arguments = next(requests)
                while True:
                    arguments = requests.send(client.ask(SEARCH, arguments))
        except Refused as refused:
            missing.append(f"The lines at {name} are missing: {refused.message}")
    return [*lines_of(log.events), *missing]
