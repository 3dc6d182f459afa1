"""The tools for the blackboard."""

from typing import Annotated, Any

from msgspec import Meta

from mesh.integrations.mcp.toolsets.pages import abridged, excerpt, fitting
from mesh.integrations.mcp.toolsets.tool import Desk, Offset, Row, Tool, Toolset, stating
from mesh.local.grants import Grant
from mesh.local.parsing.durations import SECONDS_LIMIT
from mesh.local.requests.board_prefixes import portion_asked
from mesh.local.requests.board_requests import Entry, Found

Key = Annotated[
    str,
    Meta(min_length=1, description="A printable key of up to 256 bytes, such as notes/parser."),
    stating(maxLength=256, pattern=r"^[^/\x00-\x1f\x7f]+(/[^\x00-\x1f\x7f]+)?$"),
]
Prefix = Annotated[str, Meta(description="The start of the keys, such as notes/.")]
Limit = Annotated[int, Meta(ge=1, le=100, description="The most entries to return.")]
Value = Annotated[
    str | bool | int | float | dict[str, Any] | list[Any], Meta(description="Up to 48 KiB.")
]


class _Reading(Tool):
    ONLY_READS = True

    @classmethod
    def is_granted(cls, grant: Grant) -> bool:
        return bool(grant.board_read or grant.all_runs)


class _Writing(Tool):
    @classmethod
    def is_granted(cls, grant: Grant) -> bool:
        return bool(grant.board_write)


class _Get(_Reading):
    """Reads one entry of the shared blackboard. A large value comes as parts of its JSON."""

    NAME = "board_get"
    key: Key
    offset: Offset = 0

    async def run(self, desk: Desk) -> Row:
        if (entry := await desk.client.board.entry(self.key)) is None:
            return {"key": self.key, "found": False}
        about = {"key": entry.key, "found": True, "type": entry.type, "updated": entry.updated}
        return about | excerpt("value", entry.value, self.offset)


class _List(_Reading):
    """Lists entries of the shared blackboard in key order. Read omitted values with board_get."""

    NAME = "board_list"
    prefix: Prefix = ""
    after: Annotated[str, Meta(description="The next_after of the last page, to read on.")] = ""
    limit: Limit = 50

    async def run(self, desk: Desk) -> Row:
        asked = portion_asked(self.prefix, self.after, self.limit, None)
        entries, after = asked.read(await desk.client.ask(asked.verb, asked.arguments))
        page = fitting(map(_row_of, entries))
        is_cut = len(page) < len(entries)
        return {"entries": page, "next_after": page[-1]["key"] if is_cut else after}


class _Search(_Reading):
    """Finds entries of the shared blackboard by words in their values, best first."""

    NAME = "board_search"
    text: Annotated[
        str, Meta(min_length=1, description="The words to find."), stating(maxLength=4096)
    ]
    prefix: Prefix = ""
    offset: Annotated[Offset, stating(maximum=9800)] = 0  # Only the best 10,000 have pages.
    limit: Limit = 10

    async def run(self, desk: Desk) -> Row:
        found = await desk.client.board.search(
            k=self.limit + 1, prefix=self.prefix, text=self.text, offset=self.offset
        )
        page = fitting(map(_row_of, found[: self.limit]))
        has_more = len(page) < len(found)
        return {"entries": page, "next_offset": self.offset + len(page) if has_more else None}


class _Put(_Writing):
    """Sets an entry of the shared blackboard. Of two concurrent writes, the later one wins."""

    NAME = "board_put"
    key: Key
    value: Value
    ttl: Annotated[
        float,
        Meta(ge=0, description="Seconds until it expires. 0 means never."),
        stating(maximum=SECONDS_LIMIT),
    ] = 0

    async def run(self, desk: Desk) -> Row:
        await desk.client.board.put(self.key, self.value, ttl=self.ttl or None)
        return {"key": self.key, "written": True}


class _Append(_Writing):
    """Adds an item to a log on the shared blackboard. No concurrent addition is lost."""

    NAME = "board_append"
    key: Key
    item: Value

    @property
    def in_doubt(self) -> str:
        return "Read the log with board_get before you append again."

    async def run(self, desk: Desk) -> Row:
        await desk.client.board.append(self.key, self.item)
        return {"key": self.key, "written": True}


class _Delete(_Writing):
    """Deletes one entry of the shared blackboard."""

    NAME = "board_delete"
    key: Key

    async def run(self, desk: Desk) -> Row:
        await desk.client.board.delete(self.key)
        return {"key": self.key, "deleted": True}


def _row_of(entry: Entry | Found) -> Row:
    return abridged({"key": entry.key, "value": entry.value}, "value")


TOOLSET = Toolset(
    "The board_ tools share notes with other agents. Look there before you start, and write down "
    "what others should know. Where several agents write, append to a log instead of replacing a "
    "value.",
    (_Get, _List, _Search, _Put, _Append, _Delete),
)
