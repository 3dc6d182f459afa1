"""The runs of the whole mesh, newest first. The leaders select them: only a page travels."""

import time
from collections.abc import Mapping
from functools import partial
from typing import Any

from nicegui import ui

from mesh.web.viewer import Viewer
from mesh.web.widgets import (
    Pager,
    Row,
    Table,
    badge,
    box,
    button,
    remember,
    run_url,
    search_field,
    text,
)
from mesh.web.wording import amounts, counted, duration, error_of, line
from protocols.machine import SECOND_NS

PAGE = 50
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
    "86400": "Last 24 hours", "604800": "Last 7 days",
}  # fmt: skip
COLUMNS = ("Run", "State", "Started", "Took", "Principal", "Spent", "Note")
NOTHING_YET = "No runs yet.\nStart one with “mesh call SKILL key=value”, and it appears here."


class RunsView:
    """Takes its filters from the address's query."""

    def __init__(self, viewer: Viewer, query: Mapping[str, str]) -> None:
        self._viewer = viewer
        self._state = query["state"] if query.get("state") in STATES else ""
        self._floor: tuple[Any, int] = (None, 0)
        """What was asked last, and the acceptance of the oldest task on its full page."""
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
            "text": search_field(
                "Search id, key, skill, error", query.get("text", ""), self._changed
            ),
            "skill": select("Skill", {skill: skill, "": "Any skill"}, skill),
            "age": select("Started", AGES, query.get("age", "")),
            "principal": search_field("Principal", query.get("principal", ""), self._changed),
            "children": ui.checkbox(
                "Include child tasks", value="children" in query, on_change=self._changed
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
        remember("/", **self._given())
        self._pager.reset()

    async def read(self) -> float | None:
        """See `viewer.Read`."""
        given, cursor, now = self._given(), self._pager.cursor or self._held, time.time()
        since = int((now - int(given["age"])) * SECOND_NS) if given["age"] else 0
        # Each leader would send a whole page, most of it older than what is shown.
        floor = self._floor[1] if self._floor[0] == (given, cursor) else 0
        tasks = await self._tasks(given, cursor, max(since, floor))
        if floor and len(tasks) <= PAGE:
            tasks = await self._tasks(given, cursor, since)
        shown, has_more = tasks[:PAGE], len(tasks) > PAGE
        self._floor = ((given, cursor), tasks[-1]["accepted_ns"] if has_more else 0)
        empty = "No run matches these filters." if any(given.values()) or cursor else NOTHING_YET
        self._table.show((_row(task, now) for task in shown), empty)
        said = counted(len(shown), "task" if given["children"] else "run") if shown else ""
        following = (shown[-1]["accepted_ns"], shown[-1]["task"]) if has_more else None
        self._pager.show(f"{said}, and there are older ones" if has_more else said, following)
        self._offer_skills({given["skill"], *(task["skill"].rpartition("@")[0] for task in shown)})
        return 1 if any(task["state"] == "running" for task in shown) else None

    async def _tasks(self, given: dict[str, Any], before: Any, since: int) -> list[dict[str, Any]]:
        only = {name: given[name].strip() for name in ("text", "skill", "principal")}
        only |= {"roots": not given["children"], "before": before, "since_ns": since}
        told = await self._viewer.ask(
            "tasks", states=STATES[given["state"]], limit=PAGE + 1, everywhere=True, only=only
        )
        self._viewer.tell_silent(told)
        return list(told["tasks"])

    def _offer_skills(self, seen: set[str]) -> None:
        options = {name: name or "Any skill" for name in sorted({"", *seen, *self._viewer.skills})}
        if not options.keys() <= self._fields["skill"].options.keys():
            self._fields["skill"].set_options(options)


def _row(task: dict[str, Any], now: float) -> Row:
    key, name = task["task"], task["skill"].rpartition("@")[0]
    waits = task["waits_for"] and f"waits for {task['waits_for']}"
    going = "" if task["settled"] else waits or task["progress"] or ""
    warnings = len(task.get("warnings", ()))
    notes = (
        "running undo steps" if task.get("ends_as") else "",
        counted(warnings, "warning") if warnings else "",
    )
    return key, (
        {"text": name, "href": run_url(key), "id": key},
        badge(task["state"], ", ".join(filter(None, notes))),
        {"time": task["accepted"]},
        duration((task["settled"] or now) - (task["accepted"] or now)),
        task["principal"] or "",
        amounts({unit: task["spent"].get(unit) for unit in ("tokens", "usd")}),
        line(error_of(task).partition("\n")[0] or going),
    )
