"""Draws the messages of a conversation. Only what `markdown` has made is ever set as HTML."""

from collections.abc import Iterable, Mapping
from typing import Any

from mesh.local.values.chat_messages import TEXT, TOOL_CALL, TOOL_RESPONSE, Part, messages_of
from mesh.web.markdown import rendered
from mesh.web.widgets import Rows, asset
from mesh.web.wording import compact, whole

ROLES = ("system", "user", "assistant", "tool", "notice")
"""The roles that the style sheet knows."""


class Conversation(Rows):
    """A list of messages, each with its role, its text, and its calls of tools or their results."""

    def __init__(self, label: str, *, has_markdown: bool = False) -> None:
        """With `has_markdown`, the assistant's texts are formatted. Otherwise they are exact."""
        super().__init__(label)
        self._has_markdown = has_markdown
        self._html: dict[tuple[str, bool], str] = {}
        """The HTML of the answers that are shown. It is cached, so that a new word renders only its
        own answer again."""
        self.classes("conversation").props("grid hide-header")
        self.add_slot("item", asset("message.html"))

    def show(self, messages: Iterable[Mapping[str, Any]], last: int = 0) -> None:
        """Shows messages in any form that `messages_of` reads. `last` limits them to the newest.

        A message may also have a ``note``, an ``href`` within this site for that note, a ``time``,
        a ``tone`` and ``is_growing``.
        """
        tools: dict[str, str] = {}
        rows: list[dict[str, Any]] = []
        before, self._html = self._html, {}
        for given in messages:
            href, time = str(given.get("href", "")), given.get("time")
            is_local = href.startswith("/") and href[1:2].isalpha()
            cells = [
                {"text": str(given.get("note") or ""), "href": href if is_local else ""},
                {"time": time if isinstance(time, int | float) else 0},
            ]
            empty = {"role": str(given.get("role", "")), "parts": []}
            for message in messages_of(dict(given)) or [empty]:
                role, is_bad = message["role"], given.get("tone") == "bad"
                parts = [_drawn(part, tools) for part in message["parts"]]
                if self._has_markdown and role == "assistant" and not is_bad:
                    is_growing = bool(given.get("is_growing"))
                    parts = [self._formatted(part, is_growing, before) for part in parts]
                rows.append({
                    "key": len(rows), "role": role, "cells": cells,
                    "style": f"from-{role if role in ROLES else 'user'}",
                    "bad": is_bad, "parts": parts,
                })  # fmt: skip
        self.set("rows", rows[-last:])

    def _formatted(
        self, part: dict[str, str], is_growing: bool, before: dict[tuple[str, bool], str]
    ) -> dict[str, str]:
        if part.get("type") != TEXT:
            return part
        key = part["text"], is_growing
        self._html[key] = before.get(key) or rendered(part["text"], is_growing=is_growing)
        return {"type": "markdown", "html": self._html[key]}


def _drawn(part: Part, tools: dict[str, str]) -> dict[str, str]:
    """Returns the data that draws a part. `tools` collects each call's name for its result."""
    kind = part["type"]
    if kind == TOOL_CALL:
        tools[part["id"]] = part["name"]
        return {"verb": "Calls", "tool": part["name"], "text": compact(part["arguments"])}
    if kind == TOOL_RESPONSE:
        tool = tools.get(part["id"], "")
        verb = "Result of" if tool else "Result"
        return {"verb": verb, "tool": tool, "text": compact(part["response"])}
    return {"type": kind, "text": whole(part["content"])}
