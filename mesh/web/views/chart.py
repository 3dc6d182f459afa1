"""Draws a run's tree of tasks and steps as a timeline, or as a table."""

from collections.abc import Callable
from typing import Any

from nicegui import ui

from mesh.definitions.quantities import exact_duration, usd_text
from mesh.local.values.step_summaries import MODEL
from mesh.web.timeline import FAILED, GROUP, WAITING, WORKING, Axis, Lane
from mesh.web.widgets import Row, Rows, Table, asset, badge, box, button, card, text, tone_of
from mesh.web.wording import counted, duration

LANES_SHOWN = 100
"""How many lanes are shown at first, and how many more with each click."""
ZOOM_LIMIT = 64
TICKS = 8
GRID_LINE = "transparent {at}%, var(--line) 0 calc({at}% + 1px), transparent 0"
COLUMNS = ("Task", "State", "Where", "Started after", "Working", "Waiting", "Critical path")
LEGEND = {
    WORKING: "working",
    WAITING: "waiting",
    FAILED: "failed attempt",
    "critical": "critical path",
    "fold": "idle time, collapsed",
}
ZOOM_BY_WHEEL = "(e) => { if (e.ctrlKey) { e.preventDefault(); emit(e.deltaY); } }"


class Chart:
    """The timeline of a run. Zooming widens the lanes, so panning is ordinary scrolling."""

    def __init__(self, select: Callable[[str, str], None], rebuild: Callable[[], None]) -> None:
        """Creates the empty chart.

        Args:
            select: Gets the task that the user selects, and its step's place or "".
            rebuild: Shows the run again, because the box `internal` has changed.
        """
        self._select = select
        self._root: Lane | None = None
        self._selected = ""
        self._closed: set[str] = set()
        self._zoom, self._most = 1, LANES_SHOWN
        with card("Timeline").classes("timeline"):
            with box("bar tools"):
                self._folded = ui.checkbox("Collapse idle time", value=True, on_change=self._draw)
                self._as_table = ui.checkbox("As a table", on_change=self._draw)
                with box("segments"):
                    button("−", lambda: self._zoom_to(self._zoom // 2)).props(
                        'aria-label="Zoom out"'
                    )
                    button("Fit", lambda: self._zoom_to(1))
                    button("+", lambda: self._zoom_to(self._zoom * 2)).props('aria-label="Zoom in"')
            with box("pan").props("tabindex=0 role=group aria-label=Lanes") as self._pan:
                self._lanes = Rows("Tasks over time", self._acted).classes("lanes")
            self._table = Table("Timeline as a table", COLUMNS, self._acted)
            with box("bar legend"):
                for kind, meaning in LEGEND.items():
                    text(meaning, kind, "span")
                self.internal = ui.checkbox("Internal steps", on_change=rebuild).props("dense")
                self._more = button("", self._show_more)
        self._lanes.add_slot("header", asset("axis.html"))
        self._lanes.add_slot("body", asset("lane.html"))
        self._pan.on(
            "wheel",
            lambda event: self._zoom_to(self._zoom * 2 if event.args < 0 else self._zoom // 2),
            js_handler=ZOOM_BY_WHEEL, throttle=0.25, trailing_events=False,
        )  # fmt: skip

    def show(self, root: Lane, selected: str) -> None:
        """Draws a run, and highlights the lane whose key is `selected`."""
        self._root, self._selected = root, selected
        self._draw()

    def _acted(self, action: str, key: str) -> None:
        if action == "toggle" or key.partition("/")[2].startswith(GROUP):
            self._closed ^= {key}
            self._draw()
        else:
            task, _, place = key.partition("/")
            self._select(task, place)

    def _show_more(self) -> None:
        self._most += LANES_SHOWN
        self._draw()

    def _zoom_to(self, zoom: int) -> None:
        before, self._zoom = self._zoom, min(max(zoom, 1), ZOOM_LIMIT)
        # In one go, so that the time at the left edge stays there.
        ui.run_javascript(
            f"const pan = getHtmlElement({self._pan.id}), left = pan.scrollLeft;"
            f"pan.style.setProperty('--zoom', {self._zoom});"
            f"pan.scrollLeft = left * {self._zoom / before};"
        )
        self._draw()

    def _draw(self) -> None:
        if (root := self._root) is None:
            return
        lanes = list(root.walk(self._closed))
        shown, left = lanes[: self._most], len(lanes) - self._most
        self._more.text, self._more.visible = f"Show more ({left:,} left)", left > 0
        self._pan.visible = not self._as_table.value
        self._table.show([] if self._pan.visible else [_row(lane, root) for lane, _ in shown])
        if self._pan.visible:
            axis = Axis(root, bool(self._folded.value))
            self._lanes.set("columns", [self._scale(axis)])
            self._lanes.set("rows", (self._lane(lane, depth, axis) for lane, depth in shown))

    def _scale(self, axis: Axis) -> dict[str, Any]:
        folds = [
            _bar(axis, *gap) | {"text": f"{duration(gap[1] - gap[0])} idle"} for gap in axis.folds
        ]
        ticks = [
            {"left": place, "text": exact_duration(elapsed_ms / 1000)}
            for elapsed_ms, place in axis.ticks(TICKS * self._zoom).items()
        ]
        lines = (GRID_LINE.format(at=tick["left"]) for tick in ticks)
        self._lanes.style(replace=f"--grid: linear-gradient(90deg, {', '.join(lines)})")
        return {"name": "time", "ticks": ticks, "folds": folds}

    def _lane(self, lane: Lane, depth: int, axis: Axis) -> dict[str, Any]:
        bars = []
        for each in lane.stretches:
            where = f"attempt {each.attempt} at {each.peer}: " if each.attempt else ""
            took = duration(each.end - each.begin) if each.end > each.begin else "ended here"
            title = f"{where}{each.what}, {took}"
            said = {"kind": each.kind, "title": title, "text": each.peer}
            bars.append(_bar(axis, each.begin, each.end) | said)
        spent = (
            counted(lane.tokens, "token") if lane.tokens else "",
            usd_text(lane.usd) if lane.usd else "",
        )
        if lane.kind == MODEL and lane.state == "cancelled" and not lane.usd:
            spent = (spent[0], "stopped, cost unknown")
        return {
            "kind": lane.kind, "spent": " · ".join(filter(None, spent)) if lane.kind else "",
            "key": lane.key, "name": lane.name, "depth": depth, "state": lane.state,
            "tone": tone_of(lane.state), "bars": bars,
            "took": duration(lane.end - lane.begin) if lane.end > lane.begin else "",
            "critical": lane.is_critical and _bar(axis, lane.begin, lane.end),
            "open": lane.key not in self._closed if lane.below else None,
            "selected": lane.key == self._selected,
        }  # fmt: skip


def _bar(axis: Axis, begin: float, end: float) -> dict[str, Any]:
    left = axis.place(begin)
    return {"style": f"left:min({left}%,100% - 2px);width:{axis.place(end) - left:.3f}%"}


def _row(lane: Lane, root: Lane) -> Row:
    return lane.key, (
        {"text": lane.name, "act": "select", "note": lane.kind},
        badge(lane.state),
        ", ".join(lane.peers),
        duration(lane.begin - root.begin),
        duration(lane.spent(WORKING, FAILED)),
        duration(lane.spent(WAITING)),
        "yes" if lane.is_critical else "no",
    )
