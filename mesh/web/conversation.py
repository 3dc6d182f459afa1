"""Draws the messages of a conversation. What people, models and tools wrote is only ever text."""

from collections.abc import Iterable, Mapping
from typing import Any

from mesh.local.values.chat_messages import TOOL_CALL, TOOL_RESPONSE, Part, messages_of
from mesh.web.widgets import Rows, asset
from mesh.web.wording import as_json, whole

ROLES = ("system", "user", "assistant", "tool", "notice")
"""The roles that the style sheet knows."""
ONE_LINE = 72
"""Data that is longer than this is indented."""


class Conversation(Rows):
    """A list of messages, each with its role, its text, and its calls of tools or their results."""

    def __init__(self, label: str) -> None:
        super().__init__(label)
        self.classes("conversation").props("grid hide-header")
        self.add_slot("item", asset("message.html"))

    def show(self, messages: Iterable[Mapping[str, Any]], last: int = 0) -> None:
        """Shows messages in any form that `messages_of` reads, or only the `last` so many.

        A message may also have a ``note``, an ``href`` within this site for that note, a ``time``
        and a ``tone``.
        """
        tools: dict[str, str] = {}
        rows: list[dict[str, Any]] = []
        for given in messages:
            href, time = str(given.get("href", "")), given.get("time")
            is_local = href.startswith("/") and href[1:2].isalpha()
            cells = [
                {"text": str(given.get("note") or ""), "href": href if is_local else ""},
                {"time": time if isinstance(time, int | float) else 0},
            ]
            empty = {"role": str(given.get("role", "")), "parts": []}
            for message in messages_of(dict(given)) or [empty]:
                role = message["role"]
                rows.append({
                    "key": len(rows), "role": role, "cells": cells,
                    "style": f"from-{role if role in ROLES else 'user'}",
                    "bad": given.get("tone") == "bad",
                    "parts": [_drawn(part, tools) for part in message["parts"]],
                })  # fmt: skip
        self.set("rows", rows[-last:])


def _drawn(part: Part, tools: dict[str, str]) -> dict[str, str]:
    """Notes the name of each call in `tools`, because its result has only the call's id."""
    kind = part["type"]
    if kind == TOOL_CALL:
        tools[part["id"]] = part["name"]
        return {"verb": "Calls", "tool": part["name"], "text": _data(part["arguments"])}
    if kind == TOOL_RESPONSE:
        tool = tools.get(part["id"], "")
        verb = "Result of" if tool else "Result"
        return {"verb": verb, "tool": tool, "text": _data(part["response"])}
    return {"type": kind, "text": whole(part["content"])}


def _data(value: Any) -> str:
    if not isinstance(value, str) and len(short := as_json(value, 0)) <= ONE_LINE:
        return short
    return whole(value)
