"""The list of all runs, newest first. The leaders filter them, so only one page is sent."""

import time
from collections.abc import Mapping
from functools import partial
from typing import Any

from nicegui import ui

from mesh.local.options import tags_of as checked_tags
from mesh.web.callers import sees_steps
from mesh.web.finding import PAGE, Found, find_page, tags_typed
from mesh.web.viewer import Viewer
from mesh.web.widgets import (
    Pager,
    Row,
    Table,
    TimeField,
    badge,
    box,
    button,
    remember,
    run_url,
    search_field,
    text,
)
from mesh.web.wording import amounts, counted, duration, error_of, line, tags_of
from protocols.machine import SECOND_NS

SEARCH_AGAIN_S = 10.0
"""The pause before the same text is searched for again, because a search makes the leaders scan
their tasks."""
KEY_LIMIT = 256
TAGS_TEXT_LIMIT = 1024
STATES = {
    "": (),
    "running": ("running",),
    "waiting": ("accepted", "waiting"),
    "failed": ("failed", "dead", "expired"),
    "done": ("done",),
    "cancelled": ("cancelled",),
}
AGES = {
    "": "Any time", "60": "Last minute", "900": "Last 15 minutes", "3600": "Last hour",
    "86400": "Last 24 hours", "604800": "Last 7 days", "2592000": "Last 30 days",
}  # fmt: skip
COLUMNS = ("Run", "State", "Started", "Took", "Principal", "Spent", "Note")
NOTHING_YET = "No runs yet.\nStart one with “mesh call SKILL key=value”, and it appears here."
SEARCH_ON = "Older ones have not been searched yet: press “Older” to go on."
NONE_YET = f"No run matches so far.\n{SEARCH_ON}"


class RunsView:
    """The page that lists runs. Its initial filters come from the query of the address."""

    def __init__(self, viewer: Viewer, query: Mapping[str, str]) -> None:
        self._viewer = viewer
        self._state = query["state"] if query.get("state") in STATES else ""
        self._asked: tuple[dict[str, Any], Any] | None = None
        """The filters and the cursor of the page that is shown."""
        self._floor: int | None = None
        """When the oldest task on that page was accepted, if older ones follow."""
        self._searched_at = 0.0
        self._held: tuple[int, str] | None = None
        """The cursor of the first page while new runs are left out."""
        with viewer.main:
            with box("bar"):
                text("Runs", "grow", "h1")
                self._live = ui.checkbox("Live", value=True, on_change=self._hold).classes("live")
                with box("segments").props("role=group aria-label=State"):
                    self._buttons = {
                        state: button(state.title() or "All", partial(self._choose, state))
                        for state in STATES
                    }
            with box("filters").props("role=search"):
                self._fields = self._filters(query)
                self._fields["children"].visible = sees_steps(viewer.grant)
            with box("card flush"):
                self._table = Table("Runs", COLUMNS).classes("runs")
            # Rows must not move away under the keyboard.
            self._table.on("keyup.tab", lambda: self._live.set_value(False), [])
            self._pager = Pager("Newer", "Older", viewer.refresh)
        self._press()

    def _filters(self, query: Mapping[str, str]) -> dict[str, Any]:
        def select(label: str, options: dict[str, str], value: str) -> ui.select:
            value = value if value in options else ""
            made = ui.select(options, label=label, value=value, on_change=self._changed)
            return made.props("outlined dense options-dense")

        skill = query.get("skill", "")
        return {
            "text": search_field("Search text", query.get("text", ""), self._changed),
            "key": search_field("Key", query.get("key", ""), self._changed, KEY_LIMIT),
            "tags": search_field(
                "Tags", query.get("tags", ""), self._changed, TAGS_TEXT_LIMIT
            ).props('placeholder="name=value, …"'),
            "principal": search_field("Principal", query.get("principal", ""), self._changed),
            "skill": select("Skill", {skill: skill, "": "Any skill"}, skill),
            "age": select("Started", AGES, query.get("age", "")),
            "until": TimeField("Started before", query.get("until", ""), self._changed),
            "children": ui.checkbox(
                "Include child and voters’ tasks",
                value="children" in query,
                on_change=self._changed,
            ).props("dense"),
        }

    def _hold(self) -> None:
        self._held = None if self._live.value else (time.time_ns(), "")
        self._viewer.refresh()

    def _choose(self, state: str) -> None:
        self._state = state
        self._press()
        self._changed()

    def _press(self) -> None:
        for state, each in self._buttons.items():
            each.props["aria-pressed"] = state == self._state

    def _given(self) -> dict[str, Any]:
        return {"state": self._state, **{name: it.value or "" for name, it in self._fields.items()}}

    def _changed(self) -> None:
        remember("/runs", **self._given())
        self._pager.reset()

    async def read(self) -> float | None:
        """Finds the current page of the runs that pass the filters, and shows it."""
        given, cursor, now = self._given(), self._pager.cursor or self._held, time.time()
        is_same = self._asked == (given, cursor)
        if is_same and given["text"] and time.monotonic() < self._searched_at + SEARCH_AGAIN_S:
            return None
        try:
            only = _selection(given, now) | {"before": cursor}
        except ValueError as error:
            self._table.show((), str(error))
            self._pager.show("", None)
            self._asked = None
            return None
        found = await self._find(given["state"], only, self._floor if is_same else None)
        tasks, is_full = found.tasks, found.following and not found.is_cut_short
        self._asked, self._searched_at = (given, cursor), time.monotonic()
        self._floor = tasks[-1]["accepted_ns"] if is_full else None
        empty = "No run matches these filters." if any(given.values()) or cursor else NOTHING_YET
        self._table.show(
            (run_row(task, now) for task in tasks), NONE_YET if found.following else empty
        )
        said = counted(len(tasks), "task" if given["children"] else "run") if tasks else ""
        if said and found.following:
            said += ", and there are older ones" if is_full else f" so far. {SEARCH_ON}"
        self._pager.show(said, found.following, len(tasks))
        self._offer_skills({given["skill"], *(task["skill"].rpartition("@")[0] for task in tasks)})
        return 1 if any(task["state"] == "running" for task in tasks) else None

    async def _find(self, state: str, only: dict[str, Any], floor: int | None) -> Found:
        async def ask(limit: int, selection: dict[str, Any]) -> dict[str, Any]:
            told: dict[str, Any] = await self._viewer.ask(
                "tasks", states=STATES[state], limit=limit, everywhere=True, only=selection
            )
            return told

        if floor is not None:
            # Otherwise each leader would send a whole page, most of it older than what is shown.
            found = await find_page(ask, only | {"since_ns": max(floor, only["since_ns"])})
            if len(found.tasks) == PAGE and floor >= only["since_ns"]:
                last = found.tasks[-1]
                return Found(found.tasks, (last["accepted_ns"], last["task"]))
        return await find_page(ask, only)

    def _offer_skills(self, seen: set[str]) -> None:
        options = {name: name or "Any skill" for name in sorted({"", *seen, *self._viewer.skills})}
        if not options.keys() <= self._fields["skill"].options.keys():
            self._fields["skill"].set_options(options)


def _selection(given: dict[str, Any], now: float) -> dict[str, Any]:
    """Return the selection of runs that the leaders are asked for.

    Raises:
        ValueError: the tags cannot be read, or no task can have them.
    """
    return {
        **{name: given[name].strip() for name in ("text", "key", "skill", "principal")},
        "tags": checked_tags(dict(tags_typed(given["tags"]))),
        "roots": not given["children"],
        "since_ns": int((now - int(given["age"])) * SECOND_NS) if given["age"] else 0,
        "until_ns": (given["until"] or 0) * SECOND_NS,
    }


def run_row(task: dict[str, Any], now: float) -> Row:
    """Return the cells of a task under `COLUMNS`."""
    key, name = task["task"], task["skill"].rpartition("@")[0]
    waits = task["waits_for"] and f"waits for {task['waits_for']}"
    going = "" if task["settled"] else waits or task["progress"] or ""
    spent = amounts({unit: task["spent"].get(unit) for unit in ("tokens", "usd")})
    unpriced = sum(task.get("unpriced", {}).values())
    warnings = len(task.get("warnings", ()))
    notes = (
        "running undo steps" if task.get("ends_as") else "",
        counted(warnings, "warning") if warnings else "",
    )
    return key, (
        {"text": name, "href": run_url(key), "id": key, "note": line(tags_of(task))},
        badge(task["state"], ", ".join(filter(None, notes))),
        {"time": task["accepted"]},
        duration((task["settled"] or now) - (task["accepted"] or now)),
        task["principal"] or "",
        " · ".join(filter(None, (spent, f"{unpriced:,} unpriced" if unpriced else ""))),
        line(error_of(task).partition("\n")[0] or going),
    )
