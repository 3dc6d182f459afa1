"""An actor's conversation.

It is read from a list of messages in the actor's memory, which is what the next turn will see. An
actor without such a list, such as a LangGraph thread, shows the inputs and outputs of its turns.
"""

from collections.abc import Iterator
from itertools import groupby
from typing import Any

from nicegui import ui

from mesh.local.values.chat_messages import Message, messages_of, notice
from mesh.web.conversation import Conversation
from mesh.web.turns import Turns
from mesh.web.viewer import Viewer
from mesh.web.widgets import Pager, card
from mesh.web.wording import line

PAGE = 50
USUAL_NAME = "messages"
"""A list of this name is read even if its last items are too large or too sensitive to preview."""


class TranscriptCard:
    """The card with an actor's conversation. It is hidden if the actor has none.

    Attributes:
        name: The list that is shown, or "".
    """

    def __init__(self, viewer: Viewer, kind: str, key: str) -> None:
        self._viewer = viewer
        self._type, self._key = kind, key
        self._read_at: Any = None
        self.name = ""
        self.turns = Turns(viewer, self._draw)
        with card("Transcript") as self._card:
            self._lists = ui.select([], label="List").props("outlined dense")
            self._pager = Pager("Later", "Earlier", viewer.refresh)
            self._messages = Conversation("Messages", has_markdown=True)
        self._lists.on_value_change(self._pager.reset)
        self._card.visible = False

    async def show(self, memory: list[dict[str, Any]]) -> None:
        """Show the conversation, given the previews of the actor's memory from ``actors.show``."""
        lists = {each["name"]: each for each in memory if _may_hold_messages(each)}
        if list(lists) != self._lists.options:
            names = (self._lists.value, USUAL_NAME, *lists)
            chosen = next((name for name in names if name in lists), None)
            self._lists.set_options(list(lists), value=chosen)
        self._lists.visible = len(lists) > 1
        entry, cursor = lists.get(self._lists.value), self._pager.cursor
        if entry is None:
            self.name = ""
        elif (entry, cursor) != self._read_at:
            await self._read_list(entry, cursor if isinstance(cursor, int) else None)
        self._read_at = (entry, cursor)
        if not self.name:
            before = None if isinstance(cursor, int) else cursor
            earlier = await self.turns.read(actor=(self._type, self._key), before=before)
            self._pager.show("The inputs and outputs of its stored turns", earlier)

    async def _read_list(self, entry: dict[str, Any], before: int | None) -> None:
        name = entry["name"]
        wanted = {"actor": self._type, "key": self._key, "name": name, "before": before}
        page = await self._viewer.ask("actors.items", **wanted, limit=PAGE)
        first, items = page["first"], page["items"]
        self.name = name if before is not None or messages_of(items) else ""
        if self.name:
            self.turns.clear()
            self._draw(list(_messages_in(items)))
            said = f"Items {first + 1:,} to {first + len(items):,} of the list “{line(name)}”"
            self._pager.show(said, first if first and "length" in page else None)

    def _draw(self, messages: list[Message]) -> None:
        self._messages.show(messages)
        self._card.visible = bool(messages) or self._pager.cursor is not None


def _may_hold_messages(entry: dict[str, Any]) -> bool:
    if entry["kind"] != "list" or entry["name"].endswith("/calls"):  # A framework's running tools.
        return False
    return entry["name"] == USUAL_NAME or bool(messages_of(entry["tail"]))


def _messages_in(items: list[Any]) -> Iterator[Message]:
    """Yield the messages, and a notice in place of each item that is masked or is no message."""
    for are_messages, group in groupby(items, lambda item: bool(messages_of([item]))):
        alike = list(group)
        yield from messages_of(alike) if are_messages else map(notice, map(line, alike))
