"""The swarm as a map, as a list of its agents, and as a page for each agent."""

import time
from functools import partial
from typing import Any
from urllib.parse import urlencode

from nicegui import ui

from mesh.definitions.quantities import usd_text
from mesh.telemetry.swarm_map import Node, SwarmMap
from mesh.telemetry.swarm_reader import SwarmReader
from mesh.web import gaps
from mesh.web.map_picture import (
    cost_of,
    name_of,
    neighbours_of,
    picture_of,
    tasks_along,
    url_of,
)
from mesh.web.viewer import Viewer
from mesh.web.views import reactions
from mesh.web.widgets import (
    ASSETS,
    Facts,
    Row,
    Table,
    badge,
    box,
    button,
    card,
    remember,
    search_field,
    text,
)
from mesh.web.wording import counted, duration, line

SPANS = {
    "15m": ("15 minutes", 900), "1h": ("Hour", 3600), "24h": ("24 hours", 86_400),
    "7d": ("7 days", 604_800),
}  # fmt: skip
DEFAULT_SPAN = "1h"
PAUSE_S = 1.0
PAUSE_FACTOR = 9
"""A reading is followed by a pause that is this many times as long, and at least `PAUSE_S`."""
LONGEST_PAUSE_S = 10.0
NOTHING = (
    "No agents yet.\nStart yours with “mesh dev FILE”. They appear here, with the prefixes and "
    "topics that they react to.\nOnce they have worked, the map also shows where they write."
)
LEGEND = {
    "prefix": "prefix", "agent": "agent", "topic": "topic", "triggers": "wire triggers",
    "writes": "wire writes", "publishes": "wire publishes", "calls or asks to vote": "wire calls",
}  # fmt: skip
AGENT_COLUMNS = ("Agent", "State", "Queued", "Tasks", "Won", "Failed attempts", "Spent")
LINK_COLUMNS = ("Link", "With", "Tasks")
SKILL_COLUMNS = ("Skill", "Hosts", "Wins", "Success", "Feedback", "Quoted", "Spent")


class _Period:
    """The buttons that choose a period, and the readings of the map over it."""

    def __init__(self, viewer: Viewer, span: str, path: str, **query: str) -> None:
        self._viewer = viewer
        self._remember = partial(remember, path, **query)
        self._reader = SwarmReader(viewer.ask_with)
        self._took = 0.0
        with box("segments").props('role=group aria-label="Time span"'):
            self._buttons = {
                name: button(label, partial(self._choose, name))
                for name, (label, _) in SPANS.items()
            }
        self._press(span if span in SPANS else DEFAULT_SPAN)

    def _press(self, span: str) -> None:
        self._span, self._read_at = span, 0.0
        for name, each in self._buttons.items():
            each.props["aria-pressed"] = name == span

    def _choose(self, span: str) -> None:
        self._press(span)
        self._remember(span=span)
        self._viewer.refresh()

    async def read(self) -> tuple[SwarmMap, str] | None:
        """Returns the map and what its numbers cover, or None if it is too soon to ask again."""
        span, begun, now = self._span, time.monotonic(), time.time()
        if begun < self._read_at:
            return None
        label, seconds = SPANS[span]
        swarm = await self._reader.read(now - seconds, now)
        if span == self._span:
            # One slow reading, such as the first, does not say that the next will be slow.
            before, self._took = self._took, time.monotonic() - begun
            pause = max(PAUSE_S, PAUSE_FACTOR * min(before, self._took))
            self._read_at = time.monotonic() + min(pause, LONGEST_PAUSE_S)
        period = (
            f"Counted over the {counted(swarm.tasks, 'stored task')} of the last {label.lower()}."
        )
        if swarm.is_cut_short:
            period = (
                f"Counted only over the last {duration(now - swarm.since)}, which had the newest "
                f"{counted(swarm.tasks, 'task')}."
            )
        now_said = "All numbers may be too low." if gaps.are_any() else "Backlogs are current."
        return swarm, " ".join([period, now_said, *swarm.gaps])


class _Drawing(
    ui.element, component=ASSETS / "swarm_map.js", dependencies=[ASSETS / "map_layout.js"]
):
    """The map in the browser."""

    def __init__(self) -> None:
        super().__init__()
        self._shown: dict[str, Any] = {"boxes": [], "wires": []}
        self.props("role=group aria-label=Map").props.update(picture=self._shown, wanted="")

    def show(self, picture: dict[str, Any]) -> None:
        """Sends the picture if it has changed."""
        if picture != self._shown:
            self._shown = picture
            # NiceGUI would watch each item of a list for changes.
            self.props["picture"] = {name: tuple(parts) for name, parts in picture.items()}


class MapView:
    """The page with the map of the swarm. `span` is a key of `SPANS`."""

    def __init__(self, viewer: Viewer, span: str) -> None:
        with viewer.main.classes("map"):
            with box("bar"):
                text("Map", tag="h1")
                self._summary = text(classes="muted")
                box("grow")
                self._search = search_field("Find", "", self._find)
                self._period = _Period(viewer, span, "/map")
            self._empty = text("Loading…", "card empty")
            self._drawing = _Drawing()
            with box("bar map-foot") as self._foot:
                for label, classes in LEGEND.items():
                    text(label, classes, "span")
                self._covered = text()
        self._drawing.visible = self._foot.visible = False

    def _find(self) -> None:
        self._drawing.props["wanted"] = self._search.value or ""

    async def read(self) -> float:
        """Reads the map if that is due, and draws it."""
        if found := await self._period.read():
            swarm, self._covered.text = found
            kinds = [node.kind for node in swarm.nodes]
            prefixes = kinds.count("prefix")
            self._summary.text = bool(kinds) * (
                f"{counted(kinds.count('agent'), 'agent')} · "
                f"{prefixes:,} {'prefix' if prefixes == 1 else 'prefixes'} · "
                f"{counted(kinds.count('topic'), 'topic')}"
            )
            self._empty.text = (
                "" if kinds else "\n".join(swarm.gaps) or gaps.unless_unknown(NOTHING)
            )
            self._drawing.visible = self._foot.visible = bool(kinds)
            self._drawing.show(picture_of(swarm))
        return 2 * PAUSE_S


class AgentsView:
    """Lists the agents of the map, with the same numbers."""

    def __init__(self, viewer: Viewer, span: str) -> None:
        with viewer.main:
            with box("bar"):
                text("Agents", "grow", "h1")
                self._period = _Period(viewer, span, "/agents")
            with box("card flush"):
                self._table = Table("Agents", AGENT_COLUMNS)
            self._covered = text(classes="muted")

    async def read(self) -> float:
        """Reads the map if that is due, and lists its agents."""
        if found := await self._period.read():
            swarm, self._covered.text = found
            rows = [_agent_row(node) for node in swarm.nodes if node.kind == "agent"]
            self._table.show(rows, NOTHING.rpartition("\n")[0])
        return 2 * PAUSE_S


class AgentView:
    """One agent: its numbers, its reactions, its arrows, and its record in each skill."""

    def __init__(self, viewer: Viewer, name: str, span: str) -> None:
        self._viewer = viewer
        self._name = name
        with viewer.main:
            with box("bar"):
                text(line(f"Agent {name}"), "grow", "h1")
                self._period = _Period(viewer, span, "/agent", name=name)
            self._trouble = text(classes="notice warn")
            with box("card"):
                self._figures = Facts("The agent in figures").classes("figures")
                self._covered = text(classes="muted")
            with box("halves"):
                with card("Reactions"):
                    self._reactions = Table("Reactions", reactions.COLUMNS)
                    self._shared = text(classes="muted")
                with card("On the map"):
                    self._links = Table("Links", LINK_COLUMNS)
            with card("Skills and track record"):
                self._skills = Table("Skills", SKILL_COLUMNS)
                text("A record is kept for skills with bids, and covers all time.", "muted")

    async def read(self) -> float:
        """Reads the map if that is due, and shows the agent's figures and records."""
        if found := await self._period.read():
            swarm, self._covered.text = found
            unknown = Node("agent", self._name, trouble="no live peer hosts it")
            node = next((each for each in swarm.nodes if each.id == unknown.id), unknown)
            self._trouble.text = node.trouble and f"This agent cannot work: {node.trouble}."
            self._figures.show(_figures(node))
            links = (
                (f"{role} {other}", (role, {"text": name_of(other), "href": url_of(other)},
                                     tasks_along(arrow)))
                for role, other, arrow in neighbours_of(node.id, swarm.arrows)
            )  # fmt: skip
            self._links.show(links, "It reacts to nothing, and has not been seen to write or call.")
            declared = (await self._viewer.ask("reactions"))["reactions"]
            own = [reactions.row_of(row) for row in declared if row["skill"] in node.skills]
            self._reactions.show(own, "It reacts to no prefix.")
            self._shared.text = bool(own) * "These count all of a reaction’s agents, and all time."
            records = [
                row for row in await self._viewer.ask("agents") if row["agent"] == self._name
            ]
            self._skills.show(map(_skill_row, records), "It has no skills.")
        return 2 * PAUSE_S


def _figures(node: Node) -> dict[str, Any]:
    return {
        "Running": gaps.at_least(node.running),
        "Queued": gaps.at_least(node.backlog),
        "Tasks": gaps.at_least(node.tasks),
        "Won": None if node.wins is None else gaps.at_least(node.wins),
        "Failed attempts": gaps.at_least(node.failures),
        "Dollars": usd_text(node.usd) if node.usd else "",
        "Tokens": node.tokens and f"{node.tokens:,}",
    }


def _agent_row(node: Node) -> Row:
    idle = gaps.NO_FIGURE if gaps.are_any() else "idle"
    state = "down" if node.trouble else "running" if node.running else idle
    return node.name, (
        {"text": node.name, "href": url_of(node.id), "note": line(", ".join(node.skills))},
        badge(state, node.trouble or f"on {counted(len(node.hosts), 'peer')}"),
        gaps.at_least(node.backlog),
        gaps.at_least(node.tasks),
        "" if node.wins is None else gaps.at_least(node.wins),
        gaps.at_least(node.failures),
        cost_of(node),
    )


def _skill_row(row: dict[str, Any]) -> Row:
    runs = f"/runs?{urlencode({'skill': row['skill'], 'children': 1})}"
    scores = counted(row["scores"], "score")
    return f"{row['skill']}@{row['version']}", (
        {"text": row["skill"], "href": runs, "note": f"version {row['version']}"},
        line(", ".join(row["hosts"])) or "none",
        f"{row['wins']:,}" if row["records"] else "",
        "" if row["success"] is None else f"{row['success']:.0%}",
        {"text": f"{row['feedback']:.2f}", "note": scores} if row["scores"] else "",
        usd_text(row["quoted_usd"]) if row["quoted_usd"] else "",
        usd_text(row["spent_usd"]) if row["spent_usd"] else "",
    )
