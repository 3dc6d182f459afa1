"""What a turn has streamed and not stored, for a handler with ``keep_partial=``.

A cancelled handler can record no step. So each attempt that ends without a result reports this
text, and the leader appends it if the turn is cancelled (`protocols/actors/turn_steps.py`).
"""

from collections.abc import Callable, Iterable
from typing import Any

from mesh.definitions.limits import PARTIAL_TEXT_BYTES
from mesh.definitions.quantities import size_text
from mesh.local.values.chat_messages import messages_of

CUT_ANSWER = (
    f"only the first {size_text(PARTIAL_TEXT_BYTES)} of this turn's answer are kept if it is "
    "stopped: append long answers to the memory in parts"
)


class PartialAnswer:
    """Follows what one attempt appends to the list `name`.

    Attributes:
        unconfirmed: The places of its changes to that list whose outcome it has not learnt.
        elsewhere: Functions that return the texts which a framework has stored in another place.
        handed_over: The items that a framework has read. It deletes the list when it stores them.
        is_cut: The text that was last taken from its stream was too long.
        read_at: The place of the step that reads those items.
        message: The user's message, while that framework has yet to store it. It is kept instead
            of the text, until the turn changes the list.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.unconfirmed: list[str] = []
        self.elsewhere: list[Callable[[], Iterable[str]]] = []
        self.handed_over: list[Any] | None = None
        self.read_at = ""
        self.is_cut = False
        self.message: dict[str, Any] | None = None
        self._appended: list[Any] = []

    def note_appended(self, name: str, items: Iterable[Any]) -> None:
        """Takes plain items that the turn has added to one of its lists."""
        if name == self.name:
            self._appended += items

    def text_in(self, parts: Iterable[Any]) -> str:
        """Returns the text of a stream that follows the answers which the turn has stored.

        That is nothing while a stored tool call lacks its result, because providers refuse a
        message between the two.
        """
        text = "".join(part for part in parts if isinstance(part, str))
        for stored in (each.strip() for texts in self.elsewhere for each in texts()):
            # The handler may not have yielded such a text, so it counts only at the beginning.
            text = "" if stored.startswith(text.strip()) else text.lstrip().removeprefix(stored)
        open_calls = 0
        for message in (each for item in self._appended for each in messages_of(item)):
            for part in message["parts"]:
                if part["type"] == "tool_call":
                    open_calls += 1
                elif part["type"] == "tool_call_response":
                    open_calls = max(0, open_calls - 1)  # An earlier turn may have made the call.
                elif part["type"] == "text" and message["role"] == "assistant":
                    text = _after(text, part["content"].strip())
        if open_calls:
            return ""
        self.is_cut = len(whole := text.strip().encode()) > PARTIAL_TEXT_BYTES
        return whole[:PARTIAL_TEXT_BYTES].decode(errors="ignore")


def _after(text: str, stored: str) -> str:
    if stored.startswith(text.strip()):  # The handler may store an answer before it streams it.
        return ""
    return text.partition(stored)[2] if stored and stored in text else text
