"""Runs pdb in a handler's thread, with the terminal of `mesh dev` as its input and output."""

import bdb
import io
import pdb  # noqa: T100
import sys
import threading
import traceback
from queue import SimpleQueue
from types import FrameType, TracebackType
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
        """Take over the ways into pdb. By default, ``breakpoint()`` calls the first."""
        vars(pdb).update(set_trace=self._set_trace, post_mortem=self._post_mortem)
        if hasattr(pdb, "set_trace_async"):
            vars(pdb).update(set_trace_async=self._set_trace_async)

    def _set_trace(self, *, header: str | None = None, **options: Any) -> None:
        frame = sys._getframe(1)  # noqa: SLF001  # It is documented.
        if debugger := self._debugger_for(frame, header):
            debugger.set_trace(frame, **options)

    async def _set_trace_async(self, *, header: str | None = None, **options: Any) -> None:
        frame = sys._getframe(1)  # noqa: SLF001
        debugger: Any = self._debugger_for(frame, header)  # The method is new in Python 3.14.
        if debugger:
            await debugger.set_trace_async(frame, **options)

    def _post_mortem(self, t: TracebackType | BaseException | None = None) -> None:
        last = t.__traceback__ if isinstance(t, BaseException) else t or sys.exc_info()[2]
        if last is None:
            raise ValueError("post_mortem needs a traceback, or an exception that is being handled")
        if debugger := self._debugger_for(last.tb_frame, None):
            debugger.reset()
            debugger.interaction(None, last)

    def _debugger_for(self, frame: FrameType, header: str | None) -> "_Debugger | None":
        """Return a new debugger, unless the calling code must not pause."""
        channel = self._channel
        if channel.is_inherited or threading.get_ident() in self.paused or channel.is_replaying():
            return None
        debugger = _Debugger(channel, self.paused, frame.f_code.co_filename)
        if header is not None:
            debugger.message(header)
        return debugger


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
        if frame and not any(self._is_users(each) for each, _ in traceback.walk_stack(frame)):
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
