"""Runs pdb in a handler's thread, with the terminal of `mesh dev` as its input and output."""

import bdb
import io
import pdb  # noqa: T100
import sys
import threading
import traceback
from queue import SimpleQueue
from types import FrameType
from typing import Any

from mesh.agent.dev.channel import Channel
from mesh.agent.failures.error_text import written
from mesh.agent.failures.project_files import is_project_file
from mesh.agent.outcome import NoRetry
from mesh.local.workers.dev_channel import Prompt, Resumed


class Breakpoints:
    """The breakpoints of one worker.

    Attributes:
        paused: The threads that are in pdb, each with the queue from which it reads commands.
    """

    def __init__(self, channel: Channel) -> None:
        self.paused: dict[int, SimpleQueue[str]] = {}
        self._channel = channel

    def install(self) -> None:
        """Take over ``pdb.set_trace``, which is also what ``breakpoint()`` calls by default."""
        vars(pdb)["set_trace"] = self._set_trace

    def _set_trace(self, *, header: str | None = None, **_: object) -> None:
        if self._channel.is_inherited or threading.get_ident() in self.paused:
            return
        if not self._channel.is_replaying():
            frame = sys._getframe(1)  # noqa: SLF001  # It is documented.
            debugger = _Debugger(self._channel, self.paused, frame.f_code.co_filename)
            if header is not None:
                debugger.message(header)
            debugger.set_trace(frame)


class _Dialogue(io.StringIO):
    """Collects pdb's output, and sends it when pdb asks for the next command."""

    def __init__(self, channel: Channel) -> None:
        super().__init__()
        self.commands: SimpleQueue[str] = SimpleQueue()
        self._channel = channel

    def readline(self, size: int | None = -1, /) -> Any:
        text = written(self.getvalue())
        self.truncate(self.seek(0))
        self._channel.send(Prompt(threading.get_ident(), self._channel.task(), text))
        return self.commands.get() + "\n"


class _Debugger(pdb.Pdb):
    def __init__(self, channel: Channel, paused: dict[int, SimpleQueue[str]], file: str) -> None:
        self._channel, self._paused, self._file = channel, paused, file
        self._dialogue = _Dialogue(channel)
        super().__init__(stdin=self._dialogue, stdout=self._dialogue, nosigint=True)

    def _is_users(self, frame: FrameType) -> bool:
        return frame.f_code.co_filename == self._file or is_project_file(frame.f_code.co_filename)

    def get_stack(self, f: FrameType | None, t: Any) -> tuple[list[tuple[FrameType, int]], int]:
        """Leave out the worker's frames above the handler."""
        stack, current = super().get_stack(f, t)
        first = next((at for at in range(current) if self._is_users(stack[at][0])), current)
        return stack[first:], current - first

    def interaction(self, frame: FrameType | None, *rest: Any) -> None:
        if not any(self._is_users(each) for each, _ in traceback.walk_stack(frame)):
            self.set_continue()  # The user has stepped out of the handler, into the worker.
            return
        thread = threading.get_ident()
        self._paused[thread] = self._dialogue.commands
        try:
            super().interaction(frame, *rest)
        finally:
            del self._paused[thread]
            self._channel.send(Resumed(thread))

    def trace_dispatch(self, frame: FrameType, event: str, arg: Any) -> Any:
        try:
            return super().trace_dispatch(frame, event, arg)
        except bdb.BdbQuit:
            # A retry would stop at the same breakpoint again.
            raise NoRetry("the debugger was told to quit") from None

    def do_interact(self, arg: str) -> None:
        """Not available in `mesh dev`. Type Python statements at the prompt instead."""
        self.error("`interact` is not available here: type Python statements at this prompt")
