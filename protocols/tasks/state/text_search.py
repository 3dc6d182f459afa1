"""Searches tasks for a text, with a limit on the work for one request.

An input or a result is searched as compact JSON. The values of a skill that marks anything as
sensitive are not searched at all, and neither are those of a skill whose schemas are not known.
Otherwise somebody could find out a masked value by guessing it letter by letter.
"""

import msgspec

from protocols.tasks.catalogue import Catalogue
from protocols.tasks.marks import marked_schemas
from protocols.tasks.messages import NIL
from protocols.tasks.state.task import Task

VALUE_BYTES = 64 * 1024
"""A larger input or result is not searched."""
SEARCHED_BYTES = 512 * 1024
"""How much one `TextSearch` reads."""
TASK_BYTES = 256
"""What a task counts for besides its error and its values."""


class TextSearch:
    """One bounded scan for a text, ignoring case."""

    def __init__(self, text: str, catalogue: Catalogue) -> None:
        self._text = text.casefold()
        self._escaped = msgspec.json.encode(text).decode()[1:-1].casefold()
        self._catalogue = catalogue
        self._is_open: dict[tuple[str, str], bool] = {}
        self._left = SEARCHED_BYTES

    @property
    def is_spent(self) -> bool:
        """Whether the remaining tasks have to wait for another request."""
        return self._left <= 0

    def finds(self, task: Task) -> bool:
        """Return whether a task contains the text."""
        words = (
            f"{task.id}\n{task.key}\n{task.envelope.skill}\n{task.progress}\n"
            f"{task.error_kind}: {task.error_message}"
        )
        self._left -= TASK_BYTES + len(task.progress) + len(task.error_message)
        if self._text in words.casefold():
            return True
        return self._may_read(task) and (self._is_in(task.input) or self._is_in(task.value))

    def _may_read(self, task: Task) -> bool:
        skill = (task.envelope.skill, task.envelope.version)
        if skill not in self._is_open:
            self._is_open[skill] = not any(marked_schemas(self._catalogue, *skill))
        return self._is_open[skill]

    def _is_in(self, value: msgspec.Raw) -> bool:
        if len(value) > VALUE_BYTES or value == NIL:
            return False
        self._left -= len(value)
        try:
            written = msgspec.json.encode(msgspec.msgpack.decode(value)).decode().casefold()
        except (msgspec.MsgspecError, TypeError, ValueError, RecursionError):
            return False
        return self._escaped in written or self._text in written
