"""The Agents SDK's `Session` protocol on an actor's memory.

The SDK stores a tool call only together with its result. A turn that was interrupted in between
would leave no trace of a call that may have had its effect, and the model would make it again. So
a run also lists the calls that it starts, and the next run closes those that have no result.
"""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from agents import SessionSettings, TResponseInputItem
from agents.memory.session_settings import coerce_session_settings, resolve_session_limit
from pydantic_core import to_jsonable_python

from mesh.integrations.durable.conversations import INTERRUPTED, REMOVED, Shorten, Transcript

CALL, RESULT = "function_call", "function_call_output"


class MeshSession:
    """An Agents SDK session whose items are a list in the running actor's memory.

    Each method is a workflow step. All actors can share one session object.

    Args:
        session_id: The name of the list. An actor can have several sessions.
        session_settings: The SDK's settings, such as the most items that a run starts with.
    """

    def __init__(
        self,
        session_id: str = "messages",
        *,
        session_settings: SessionSettings | dict[str, Any] | None = None,
    ) -> None:
        self.session_id = session_id
        self.session_settings: SessionSettings | None = (
            None if session_settings is None else coerce_session_settings(session_settings)
        )
        self._items = Transcript(session_id)

    async def get_items(self, limit: int | None = None) -> list[TResponseInputItem]:
        """Returns the conversation's latest `limit` items, or all of them, oldest first.

        It only reads, so an actor's query may call it too.
        """
        limit = resolve_session_limit(limit, self.session_settings)
        if limit is None or limit < 0:
            return await self._items.read()
        return await self._items.read(-limit, limit)

    async def add_items(self, items: list[TResponseInputItem]) -> None:
        """Appends items to the conversation atomically."""
        plain = to_jsonable_python(items)
        # After a redrive, a run may store other items than those that it stored when it failed.
        identity = [[each.get(key) for key in ("type", "role", "call_id")] for each in plain]
        await self._items.append(plain, json.dumps(identity))

    async def pop_item(self) -> TResponseInputItem | None:
        """Removes and returns the latest item, or returns None if there is none."""
        item: TResponseInputItem | None = await self._items.pop()
        return item

    async def clear_session(self) -> None:
        """Removes all items, and leaves the rest of the actor's memory alone."""
        await _started_calls(self).replace([])
        await self._items.replace([])


@asynccontextmanager
async def continued(session: MeshSession) -> AsyncIterator[None]:
    """Repairs what a failed run left in a session, for a new run in an ``async with`` block."""
    items, calls = Transcript(session.session_id), _started_calls(session)
    await items.remove_refused(_without_content)
    if started := await calls.read():
        stored = {(each.get("type"), each.get("call_id")) for each in await items.read()}
        results = [
            {"type": RESULT, "call_id": each["call_id"], "output": INTERRUPTED} for each in started
        ]
        # An agent that is used as a tool is called again after each approval.
        both = {(each["type"], each["call_id"]): each for each in (*started, *results)}
        await items.append([each for key, each in both.items() if key not in stored])
        await calls.replace([])
    try:
        yield
    except Exception as error:
        await items.note_failure(error)
        raise
    await calls.replace([])


async def note_call(session: MeshSession, name: str, id: str, arguments: str) -> None:
    """Records that the session's run is about to call a tool."""
    call = {"type": CALL, "call_id": id, "name": name, "arguments": arguments}
    await _started_calls(session).append([call], id)


def _started_calls(session: MeshSession) -> Transcript:
    return Transcript(f"{session.session_id}/calls")


def _without_content(item: dict[str, Any], shorten: Shorten) -> dict[str, Any] | None:
    if item.get("role") == "user":
        return {**item, "content": REMOVED}
    if item.get("type") == RESULT:
        return {**item, "output": shorten(item["output"])}
    return None
