"""The blackboard, a page at a time. What may be written is for the peer and its policies to say."""

import time
from functools import partial
from typing import Any

from nicegui import ui

from mesh.web.board_search import LAST, Page, Wanted, find
from mesh.web.fields import fields_of
from mesh.web.forms import confirm, dialog, form
from mesh.web.viewer import PAUSE_S, Viewer
from mesh.web.widgets import (
    Cell,
    Pager,
    Row,
    Table,
    box,
    button,
    code,
    remember,
    search_field,
    text,
    trace_url,
)
from mesh.web.wording import TEXT_LIMIT, as_json, duration, line, whole
from protocols.blackboard.keys import KEY_BYTES_LIMIT, PHEROMONE
from protocols.blackboard.values.replica import POLICIES_PREFIX

Entry = dict[str, Any]
FOLDER_LOOKS = 24
"""Scans for the folders below a prefix; each finds one, or passes over keys that are in none."""
COLUMNS = ("Key", "Type", "Value", "Writer", "Updated", "Reactions", "Actions")
NOTHING = "The blackboard is empty.\nValues that agents write with “ctx.board” appear here."
SEARCH_PAUSE_S = 2.0
"""A search is repeated less often than a list while the blackboard changes."""
FILTER_LIMIT = 1024
TEXT, ANY = {"type": "string"}, dict[str, Any]()
EDITS: dict[str, dict[str, dict[str, Any]]] = {
    "counter": {"increment": {"by": {"type": "integer"}}},
    "set": {"add": {"element": ANY}, "remove": {"element": ANY}},
    "map": {"set": {"field": TEXT, "value": ANY}, "unset": {"field": TEXT}},
    "log": {"append": {"item": ANY}},
    PHEROMONE: {"deposit": {"amount": {"type": "number"}}},
}
"""By type of entry: the calls of `AsyncBoard` that change it, and what they take."""


class BlackboardView:
    """Takes what is looked for at first."""

    def __init__(self, viewer: Viewer, wanted: Wanted) -> None:
        self._viewer = viewer
        self._read_at: Any = None
        """What was asked last, and where the blackboard stood then."""
        self._entries: list[Entry] = []
        self._policies: dict[str, Any] = {}
        self._folders: list[str] = []
        self._strongest = 0.0
        """Of the marks seen on this page: bars are relative to it, so that they shrink."""
        with viewer.main:
            with box("bar"):
                text("Blackboard", "grow", "h1")
                if viewer.grant is None:  # The peer lets no token write here.
                    button("New entry…", self._ask_for_new, "primary")
            with box("filters").props("role=search"):
                self._text = search_field("Search", wanted.text, self._changed)
                self._prefix = search_field("Prefix", wanted.prefix, self._changed, KEY_BYTES_LIMIT)
                self._where = search_field(
                    "Filter (JSON)", wanted.where, self._changed, FILTER_LIMIT
                )
                self._like = search_field(
                    "Similar to key", wanted.like, self._changed, KEY_BYTES_LIMIT
                )
                self._ranked = ui.checkbox(
                    "Rank by words", value=wanted.ranked, on_change=self._changed
                ).props("dense")
            self._below = box("bar folders", "nav").props("aria-label=Folders")
            with box("card flush"):
                self._table = Table("Entries", COLUMNS, self._acted)
            self._pager = Pager("Previous", "Next", viewer.refresh)

    def _wanted(self) -> Wanted:
        fields = self._prefix, self._text, self._where, self._like
        prefix, words, where, like = (each.value or "" for each in fields)
        return Wanted(prefix.lstrip("/"), words, where, like, bool(self._ranked.value))

    def _changed(self) -> None:
        remember("/blackboard", **self._wanted()._asdict())
        self._strongest = 0
        self._pager.reset()

    async def read(self) -> float:
        """See `viewer.Read`."""
        ask, wanted, cursor = self._viewer.ask, self._wanted(), self._pager.cursor
        stand = (wanted, cursor, (await ask("board.changes"))["cursor"])
        is_passing = any(it["type"] == PHEROMONE or "expires_ms" in it for it in self._entries)
        if stand == self._read_at and not is_passing:
            return PAUSE_S
        is_search = bool(wanted.text or wanted.where or wanted.like)
        empty = "No entry matches this search." if is_search or wanted.prefix else NOTHING
        try:
            page = await find(ask, wanted, cursor)
        except ValueError as error:
            page, empty = Page([]), str(error)
        if stand != self._read_at:
            await self._show_folders(wanted.prefix)
            await self._read_policies()
        if wanted != self._wanted():  # This page's cursor is not one of the new search.
            return PAUSE_S
        self._entries = entries = page.entries
        self._read_at = stand
        marks = [entry["value"] for entry in entries if entry["type"] == PHEROMONE]
        self._strongest = max([self._strongest, *marks])
        self._table.show(map(self._row, entries), "No match so far." if page.following else empty)
        self._pager.show(page.said, page.following)
        return SEARCH_PAUSE_S if is_search else PAUSE_S

    async def _read_policies(self) -> None:
        if self._viewer.grant is None:
            await self._viewer.read_offers()
            found = await self._viewer.ask("board.scan", prefix=POLICIES_PREFIX)
            self._policies = {each["key"]: each["value"] for each in found}

    async def _show_folders(self, prefix: str) -> None:
        folders = [prefix[: prefix.rstrip("/").rfind("/") + 1]] if prefix else []
        after = ""
        for _ in range(FOLDER_LOOKS):
            found = await self._viewer.ask("board.scan", prefix=prefix, after=after, limit=1)
            if not found:
                break
            after = found[0]["key"]
            if end := after.find("/", len(prefix)) + 1:
                folders.append(after[:end])
                after = after[:end] + LAST
        if [prefix, *folders] != self._folders:
            self._folders = [prefix, *folders]
            with self._below.clear():
                for each in folders:
                    label = each if len(each) > len(prefix) else f"Up to {each or 'all'}"
                    button(label, partial(self._prefix.set_value, each), "small")

    def _row(self, entry: Entry) -> Row:
        conflicts = "has conflicting concurrent writes" if entry.get("conflicts") else ""
        score = f"score {entry['score']:.3g}" if "score" in entry else ""
        note = ", ".join(filter(None, (score, conflicts)))
        value: Cell = {"text": line(entry["value"]), "mono": True, "note": note}
        if entry["type"] == PHEROMONE:
            value = {
                "text": f"{entry['value']:.3f}",
                "bar": round(entry["value"] / (self._strongest or 1), 3),
                "note": f"halves in {duration(entry.get('half_life_ms', 0) / 1000)}",
            }
        may_write = self._viewer.offers.write(entry["key"], self._policies)
        return entry["key"], (
            {"text": entry["key"], "act": "Edit"} if may_write else entry["key"],
            {"text": "mark" if entry["type"] == PHEROMONE else entry["type"], "tone": "plain"},
            value,
            entry["writer"],
            {"time": entry["updated_ms"] / 1000},
            {"text": "Trace", "href": trace_url(key=entry["key"])},
            {"acts": ["Edit", "Delete"]} if may_write else "",
        )

    async def _acted(self, action: str, key: str) -> None:
        if action == "Delete":
            delete = partial(self._write, "delete", {"key": key}, {})
            confirm(
                self._viewer, "Delete this entry", f"{key} will be deleted at every peer.", delete
            )
        else:
            await self._viewer.act(partial(self._ask_for_edit, key))

    async def _ask_for_edit(self, key: str) -> str:
        entry = await (await self._viewer.client()).board.entry(key)
        if entry is None:
            raise ValueError(f"{key} no longer exists")
        with dialog(key, f"A {entry.type}, last written by {entry.writer}.") as opened:
            if entry.type in EDITS or len(as_json(entry.value)) > TEXT_LIMIT:
                code(whole(entry.value))
                kept = {"half_life": entry.half_life} if entry.type == PHEROMONE else {}
                for call, takes in EDITS.get(entry.type, {}).items():
                    self._form(opened, call.title(), call, takes, {"key": key, **kept})
            else:
                takes = {"value": TEXT if isinstance(entry.value, str) else ANY}
                ttl = entry.expires and max(entry.expires - time.time(), 1)
                fixed = {"key": key, "type": entry.type, "ttl": ttl, "embedding": entry.embedding}
                self._form(opened, "Save", "put", takes, fixed, {"value": entry.value})
        return ""

    def _ask_for_new(self) -> None:
        with dialog(
            "New entry", "A key has the form space/name. An existing value is replaced."
        ) as opened:
            self._form(
                opened, "Save", "put", {"key": TEXT, "value": ANY}, {}, {"key": self._prefix.value}
            )

    def _form(
        self, opened: ui.dialog, verb: str, call: str, takes: Entry, fixed: Entry, given: Any = None
    ) -> None:
        fields = fields_of({"properties": takes, "required": list(takes)}, "", given)
        form(self._viewer, fields, verb, partial(self._write, call, fixed), opened)

    async def _write(self, call: str, fixed: Entry, given: Entry) -> str:
        await getattr((await self._viewer.client()).board, call)(**fixed, **given)
        return "Deleted" if call == "delete" else "Written"
