"""Lists, searches and edits the blackboard. The peer and its policies decide who may write."""

from functools import partial
from typing import Any

from nicegui import ui

from mesh.runtime import risks
from mesh.web import board_edits
from mesh.web.board_search import LAST, Page, Wanted, find
from mesh.web.forms import confirm_risks, dialog, form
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
from mesh.web.wording import duration, line, literal, warnings_text, whole
from protocols.blackboard.keys import KEY_BYTES_LIMIT, PHEROMONE
from protocols.blackboard.values.replica import POLICIES_PREFIX

Entry = dict[str, Any]
FOLDER_LOOKS = 24
"""The most scans for the folders below a prefix. Each scan finds one folder, or skips a key that is
in none."""
COLUMNS = ("Key", "Type", "Value", "Writer", "Updated", "Reactions", "Actions")
NOTHING = "The blackboard is empty.\nValues that agents write with “ctx.board” appear here."
SEARCH_PAUSE_S = 2.0
"""A search is repeated less often than a list while the blackboard changes."""
FILTER_LIMIT = 1024


class BlackboardView:
    """Shows one page of entries at a time, beginning with the search `wanted`."""

    def __init__(self, viewer: Viewer, wanted: Wanted) -> None:
        self._viewer = viewer
        self._read_at: Any = None
        """The last search and page, and the blackboard's cursor at that time."""
        self._entries: list[Entry] = []
        self._policies: dict[str, Any] = {}
        self._folders: list[str] = []
        self._strongest = 0.0
        """The strongest pheromone seen on this page. Bars are relative to it, so that they shrink
        as pheromones decay."""
        with viewer.main:
            with box("bar"):
                text("Blackboard", "grow", "h1")
                if viewer.grant is None:  # The peer lets no token write here.
                    button("New entry…", self._ask_for_new, "primary")
            self._stale = text(classes="notice warn").props("role=status")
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
        """Reads and shows the current page of entries, unless nothing has changed."""
        ask, wanted, cursor = self._viewer.ask, self._wanted(), self._pager.cursor
        copy = await (await self._viewer.client()).board.status()
        is_current = copy.state == "current"
        self._stale.text = "" if is_current else f"This page reads from one peer, and {copy}."
        stand = (wanted, cursor, is_current, (await ask("board.changes"))["cursor"])
        is_passing = any(it["type"] == PHEROMONE or "expires_ms" in it for it in self._entries)
        if stand == self._read_at and not is_passing:
            return PAUSE_S
        is_search = bool(wanted.text or wanted.where or wanted.like)
        empty = "No entry matches this search." if is_search or wanted.prefix else NOTHING
        empty = empty if is_current else "This peer's copy has no such entry."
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
        self._pager.show(page.said, page.following, len(entries))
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
        value: Cell = {"text": line(literal(entry["value"])), "mono": True, "note": note}
        if entry["type"] == PHEROMONE:
            value = {
                "text": f"{entry['value']:.3f}",
                "bar": round(entry["value"] / (self._strongest or 1), 3),
                "note": f"halves in {duration(entry.get('half_life_ms', 0) / 1000)}",
            }
        may_write = self._viewer.offers.write(entry["key"], self._policies)
        return entry["key"], (
            {"text": entry["key"], "act": "Open"},
            {"text": "mark" if entry["type"] == PHEROMONE else entry["type"], "tone": "plain"},
            value,
            entry["writer"],
            {"time": entry["updated_ms"] / 1000},
            {"text": "Trace", "href": trace_url(key=entry["key"])},
            {"acts": ["Edit", "Delete"]} if may_write else "",
        )

    async def _acted(self, action: str, key: str) -> None:
        await self._viewer.act(
            partial(self._ask_to_delete if action == "Delete" else self._open, key)
        )

    async def _risks(self, key: str) -> list[str]:
        return await self._viewer.in_thread(lambda client: risks.of_entry(key, client.ask))

    async def _ask_to_delete(self, key: str) -> str:
        found = await board_edits.open_entry(self._viewer.ask, key)
        value = line(literal(found.entry.value))
        effect = f"{key} will be deleted at every peer. Its value is: {value}"
        at_risk = partial(self._risks, key)
        await confirm_risks(self._viewer, "Delete this entry", effect, found.delete, at_risk)
        return ""

    async def _open(self, key: str) -> str:
        found = await board_edits.open_entry(self._viewer.ask_typed, key)
        entry, may_write = found.entry, self._viewer.offers.write(key, self._policies)
        forms = found.forms() if may_write else {}
        at_risk = await self._risks(key) if forms else []
        with dialog(key, f"A {entry.type}, last written by {entry.writer}.") as opened:
            text(warnings_text(at_risk), "notice warn")
            if not (forms and found.shows_value):
                code(whole(literal(entry.value)))
            if may_write and not forms:
                text("It cannot be edited here, because JSON cannot hold its value.", "muted")
            for call, fields in forms.items():
                verb, send = "Save" if call == "put" else call.title(), partial(found.change, call)
                form(self._viewer, fields, verb, send, opened, is_risky=bool(at_risk))
        return ""

    def _ask_for_new(self) -> None:
        fields = board_edits.new_fields(self._prefix.value or "")
        with dialog("New entry", "A key has the form space/name.") as opened:
            form(
                self._viewer, fields, "Save", partial(board_edits.create, self._viewer.ask), opened
            )
