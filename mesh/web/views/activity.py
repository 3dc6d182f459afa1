"""Charts over time: throughput, failures, queue depth and spend."""

import asyncio
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from nicegui import ui
from nicegui.elements.mixins.text_element import TextElement

from mesh.runtime.activity_log import PERIOD_S
from mesh.telemetry.activity import Activity, Interval
from mesh.web.viewer import Viewer
from mesh.web.views.runs import STATES
from mesh.web.widgets import box, button, card, failed_url, remember, text
from mesh.web.wording import amounts, counted

LAG_S = 1.0
"""How long after the end of a period all peers have logged its figures."""
OTHER_HOSTS = (
    "These charts cover only the peers of this machine: the tasks that they lead, and what their "
    "workers spend. To see the rest, run “mesh ui” on the other hosts."
)


class Span(NamedTuple):
    """How far the charts look back, and how finely."""

    label: str
    interval: str
    interval_s: int
    intervals: int


class Series(NamedTuple):
    """The series of one chart. `summary` describes all of its values in one line."""

    title: str
    colour: str
    value: Callable[[Interval], float]
    summary: Callable[[list[float]], str]
    is_level: bool = False
    least_step: float = 1


SPANS = {
    "15m": Span("15 minutes", "10 seconds", PERIOD_S, 90),
    "1h": Span("Hour", "minute", 60, 60),
    "24h": Span("24 hours", "15 minutes", 900, 96),
    "7d": Span("7 days", "2 hours", 7200, 84),
}
DEFAULT_SPAN = "1h"
FAILED = failed_url(children="1")


def _spending(unit: str, title: str) -> Series:
    def summary(values: list[float]) -> str:
        spent = round(sum(values)) if unit == "tokens" else sum(values)
        return f"{amounts({unit: spent}) or 'Nothing'} spent"

    return Series(
        title,
        "--path",
        lambda it: round(it.spent.get(unit, 0), 6),
        summary,
        least_step=1 if unit == "tokens" else 0,
    )


SERIES = (
    Series(
        "Throughput",
        "--good",
        lambda it: it.ended.get("done", 0),
        lambda values: f"{counted(round(sum(values)), 'task')} done",
    ),
    Series(
        "Failures",
        "--bad",
        lambda it: sum(it.ended.get(state, 0) for state in STATES["failed"]),
        lambda values: f"{counted(round(sum(values)), 'task')} failed, dead or expired",
    ),
    Series(
        "Queue depth",
        "--accent",
        lambda it: it.most_open,
        lambda values: f"Up to {counted(round(max(values)), 'task')} queued, running or suspended",
        is_level=True,
    ),
    _spending("usd", "Spend in dollars"),
    _spending("tokens", "Spend in tokens"),
)


class ActivityView:
    """The page with the charts of the mesh's activity. `span` is a key of `SPANS`."""

    def __init__(self, viewer: Viewer, span: str) -> None:
        self._viewer = viewer
        self._reading = threading.Lock()
        self._charts: list[tuple[Series, ui.echart, TextElement]] = []
        with viewer.main:
            with box("bar"):
                text("Activity", "grow", "h1")
                with box("segments").props('role=group aria-label="Time span"'):
                    self._buttons = {
                        name: button(each.label, partial(self._choose, name))
                        for name, each in SPANS.items()
                    }
            self._partial = text(classes="notice warn")
            with box("halves"):
                for series in SERIES:
                    with card(series.title):
                        said = text(classes="muted")
                        if series.title == "Failures":
                            with box("bar tools"):
                                text("List them", "button small", "a").props["href"] = FAILED
                        chart = ui.echart(_options(series), renderer="svg").classes("series")
                    chart.props("aria-hidden=true")  # Screen readers have the line above it.
                    self._charts.append((series, chart, said))
        self._look_back(span if span in SPANS else DEFAULT_SPAN)

    def _look_back(self, name: str) -> None:
        self._span = span = SPANS[name]
        self._activity = Activity(self._viewer.folder.path, span.interval_s, span.intervals)
        for each, pressed in self._buttons.items():
            pressed.props["aria-pressed"] = each == name

    def _choose(self, name: str) -> None:
        self._look_back(name)
        remember("/activity", span=name)
        self._viewer.refresh()

    def _values(self, activity: Activity) -> tuple[list[int], list[list[float]]]:
        with self._reading:
            intervals = activity.read((time.time() - LAG_S) // PERIOD_S * PERIOD_S)
            return list(intervals), [[*map(each.value, intervals.values())] for each in SERIES]

    async def read(self) -> None:
        """Reads the peers' event logs, and updates the charts."""
        span = self._span
        begins, columns = await asyncio.to_thread(self._values, self._activity)
        away = ", ".join(self._viewer.away)
        notes = (
            OTHER_HOSTS * self._viewer.has_other_hosts,
            f"Nothing is reported by {away} now, so the latest figures may be too low."
            * bool(away),
        )
        self._partial.text = "\n".join(filter(None, notes))
        for (series, chart, said), values in zip(self._charts, columns, strict=True):
            each = "" if series.is_level else f"; one bar for every {span.interval}"
            said.text = series.summary(values) + each
            data = tuple(zip((begin * 1000 for begin in begins), values, strict=True))
            if data != chart.options["series"][0]["data"]:
                chart.options["series"][0]["data"] = data
                chart.update()


def _options(series: Series) -> dict[str, Any]:
    colour, muted = f"var({series.colour})", {"color": "var(--muted)", "hideOverlap": True}
    level = {"type": "line", "step": "end", "symbol": "none", "areaStyle": {"opacity": 0.15}}
    shape = level if series.is_level else {"type": "bar", "barCategoryGap": "20%"}
    return {
        "animation": False,
        "grid": {"left": 56, "right": 20, "top": 12, "bottom": 24},
        "tooltip": {"trigger": "axis", "confine": True},
        "xAxis": {
            "type": "time",
            "axisLabel": muted,
            "axisLine": {"lineStyle": {"color": "var(--edge)"}},
        },
        "yAxis": {
            "type": "value",
            "minInterval": series.least_step,
            "splitNumber": 3,
            "axisLabel": muted,
            "splitLine": {"lineStyle": {"color": "var(--line)"}},
        },
        # ECharts cannot lighten a colour that is a CSS variable.
        "series": [{**shape, "color": colour, "emphasis": {"disabled": True}, "data": ()}],
    }
