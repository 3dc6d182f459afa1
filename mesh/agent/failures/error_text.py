"""What can be said of any value or error, whatever its author wrote.

A text may hold half a letter, ``__str__`` may fail, return no text, or never return; a name may
be none. An attempt ends all the same, and its log lines are written.
"""

import contextlib
import ctypes
import os
import re
import threading
import traceback
from types import WrapperDescriptorType
from typing import Any

from mesh.agent.failures.project_files import is_project_file
from mesh.agent.outcome import StepFailed
from mesh.local.errors import Refused, TaskFailed

TEXT_S = 2.0
"""How long an error may take to say what it is."""
STOP_S = 0.02
TEXT_LIMIT = 256 * 1024
"""Characters that are looked at, before secrets are taken out and the text is cut to its place."""
ERROR_TEXT_LIMIT = 4096
"""Characters of an error's message and traceback together."""
TRACEBACK_FRAMES = 6
PROJECT_FRAMES = 3
"""So many frames of the user's own files are kept, however deep in a library an error arose."""
CHAIN_LIMIT = 16
"""Errors behind one that are looked at, to see whether it can be asked without precautions."""
_OWN_FOLDER = os.path.dirname(os.path.dirname(__file__)) + os.sep
_TRACEBACK = re.compile(r"^(  \+ Exception Group )?Traceback \(most recent", re.MULTILINE)
_PLAIN = frozenset((str, int, float, bool, type(None)))
_name = type.__dict__["__name__"].__get__
"""The true name, whatever a metaclass says."""
_repr: Any = BaseException.__repr__
"""What an error was made of, whatever it says itself."""


def text_of(value: object) -> str:
    """A value as text that can be written, or why it has none."""
    try:
        return written(str(value))
    except BaseException as error:  # noqa: BLE001  # whatever its __str__ raises
        why = name_of(error)
    try:
        return written(_repr(value))
    except BaseException:  # noqa: BLE001  # it is no error, or what it was made of has no text
        return f"<{name_of(value)} without a text: {why}>"


def written(text: str) -> str:
    """A text as UTF-8 can hold it, half a letter as its escape; of an endless one both ends."""
    if len(text) > TEXT_LIMIT:
        half = TEXT_LIMIT // 2
        text = f"{text[:half]}\n[...]\n{text[-half:]}"
    return str.encode(text, errors="backslashreplace").decode()


def shortened(text: str, limit: int = ERROR_TEXT_LIMIT) -> str:
    """A text within a limit, of a longer one both ends."""
    if len(text) <= limit:
        return text
    half = limit // 2 - 8
    return f"{text[:half]}\n[...]\n{text[-half:]}"


def name_of(value: object) -> str:
    """The name of a value's type."""
    return written(_name(type(value)))


def story_of(error: BaseException) -> str:
    """An error's text, and the end of its traceback. Takes no longer than `TEXT_S`."""
    if _is_harmless(error):
        return _story_of(error)
    # It runs code of its author, which may wait or turn in circles: with a slot, for ever.
    told: list[str] = []

    def tell() -> None:
        with contextlib.suppress(SystemExit):
            told.append(_story_of(error))

    thread = threading.Thread(target=tell, daemon=True)
    thread.start()
    thread.join(TEXT_S)
    if told:
        return told[0]
    for _ in range(CHAIN_LIMIT):
        # It shall not take the processor for ever: whatever runs in it fails, one text at a time.
        if thread.is_alive() and thread.ident is not None:
            ident, stop = ctypes.c_ulong(thread.ident), ctypes.py_object(SystemExit)
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ident, stop)
            thread.join(STOP_S)
    return f"<{name_of(error)} that did not say what it is within {TEXT_S:g} s>"


def _story_of(error: BaseException) -> str:
    text = text_of(error)
    if issubclass(type(error), Refused):  # It begins with its kind, which is shown before a story.
        text = text.removeprefix(f"{name_of(error)}: ")
    try:
        if len(text) < TEXT_LIMIT:
            told = traceback.TracebackException.from_exception(error, lookup_lines=False)
            _keep_users_frames(told, error)
            lines = list(told.format())
        else:
            lines = traceback.format_tb(error.__traceback__, limit=-TRACEBACK_FRAMES)
        return written(f"{text}\n{''.join(lines)}")
    except BaseException:  # noqa: BLE001  # an error may lie about everything it has
        return text


def _keep_users_frames(first: traceback.TracebackException, raised: BaseException) -> None:
    """Shorten each traceback of a chain, and continue it into the step or task that failed."""
    waiting: list[tuple[Any, Any]] = [(first, raised)]
    while waiting:
        told, error = waiting.pop()
        if told is None:
            continue
        told.stack[:] = _telling_frames(told.stack)
        if isinstance(error, StepFailed | TaskFailed):
            recorded = str(getattr(error, "message", ""))
            if (found := _TRACEBACK.search(recorded)) is not None:
                what = "step" if isinstance(error, StepFailed) else "task"
                note = f"\nThat {what} failed here:\n\n{recorded[found.start() :].rstrip()}"
                told.__notes__ = [*(told.__notes__ or ()), note]
        waiting += [(told.__cause__, error.__cause__), (told.__context__, error.__context__)]
        if told.exceptions:
            waiting += zip(told.exceptions, error.exceptions, strict=False)


def _telling_frames(stack: traceback.StackSummary) -> list[traceback.FrameSummary]:
    """Return the last frames that are not the worker's, and the user's last ones before them."""
    frames = [frame for frame in stack if not frame.filename.startswith(_OWN_FOLDER)] or stack
    users = [at for at, frame in enumerate(frames) if is_project_file(frame.filename)]
    kept = {*users[-PROJECT_FRAMES:], *range(len(frames))[-TRACEBACK_FRAMES:]}
    return [frames[at] for at in sorted(kept)]


def _is_harmless(error: BaseException) -> bool:
    """Whether nothing but Python's own code says what an error and those behind it are."""
    waiting: list[Any] = [error]
    try:
        for _ in range(CHAIN_LIMIT):
            if not waiting:
                return True
            each = waiting.pop()
            if type(type(each).__str__) is not WrapperDescriptorType or hasattr(each, "__notes__"):
                return False
            if not all(type(argument) in _PLAIN for argument in each.args):
                return False
            waiting += filter(None, (each.__cause__, each.__context__))
    except BaseException:  # noqa: BLE001  # it fails when it is asked for what all errors have
        return False
    return False
