"""The elements that views are made of. Texts are set as data, never as markup or as props."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from nicegui import ui
from nicegui.elements.mixins.text_element import TextElement
from nicegui.events import GenericEventArguments

from mesh.definitions.limits import LATEST_MS
from mesh.web import gaps

ASSETS = Path(__file__).parent / "assets"
TONES = {
    "good": ("done", "alive", "active", "ok", "certified", "valid"),
    "bad": (
        "failed", "dead", "expired", "down", "revoked", "problem", "error", "critical", "lost",
        "crashed", "timeout", "rejected", "spent", "invalid", "contradicts itself",
    ),
    "busy": ("running", "busy"),
    "warn": (
        "waiting", "open", "suspect", "paused", "silent", "draining", "warning", "leaning",
        "undecided", "dissents",
    ),
}  # fmt: skip
Cell = str | dict[str, Any]
"""A cell of a table: a text, or a dict with the keys that `assets/cell.html` knows."""
Row = tuple[str, Sequence[Cell]]


@cache
def asset(name: str) -> str:
    """Return the text of a file in `assets`, with the template of a cell filled in."""
    content = (ASSETS / name).read_text(encoding="utf-8")
    return content.replace("<cell />", asset("cell.html")) if "<cell />" in content else content


def tone_of(state: str) -> str:
    """Returns the CSS class that colours a state."""
    return next((tone for tone, states in TONES.items() if state in states), "plain")


def badge(state: str, note: str = "") -> Cell:
    """Return a cell that shows a state in its colour."""
    return {"text": state, "tone": tone_of(state), "note": note}


def run_url(task: str) -> str:
    """Returns the URL of the page that shows a task within its run."""
    return f"/runs/{quote(task, safe='')}"


def failed_url(**filters: str) -> str:
    """Returns the URL of the list of failed runs, with further filters of `RunsView`."""
    return f"/runs?{urlencode(filters | {'state': 'failed'})}"


def actor_url(kind: str, key: str) -> str:
    """Returns the URL of an actor's page. A key may be any text, so it goes into the query."""
    return f"/actor?{urlencode({'type': kind, 'key': key})}"


def start_url(skill: str) -> str:
    """Returns the URL of the form that starts a skill."""
    return f"/start?{urlencode({'skill': skill})}"


def chat_url(skill: str, key: str = "") -> str:
    """Returns the URL of a chat with a skill. Without a key, it starts a new conversation."""
    return f"/chat?{urlencode({'skill': skill, 'key': key})}"


def decision_url(ballot: str, task: str, place: str) -> str:
    """Returns the URL of a decision. It names the step, which outlasts the electors' memory."""
    return f"/decisions/{quote(ballot, safe='')}?{urlencode({'task': task, 'step': place})}"


def trace_url(**query: str) -> str:
    """Returns the URL of the trace of an entry (`key`) or of a chain (`chain`)."""
    return f"/trace?{urlencode(query)}"


def remember(path: str, **query: Any) -> None:
    """Put a view's filters into the address bar, so that it can be reloaded and shared."""
    words = urlencode({name: value for name, value in query.items() if value})
    ui.navigate.history.replace(f"{path}?{words}" if words else path)


def box(classes: str, tag: str = "div") -> ui.element:
    """Creates a container for other elements."""
    return ui.element(tag).classes(classes)


def text(content: str = "", classes: str = "", tag: str = "p") -> TextElement:
    """Creates an element with a text. The style sheet hides it while the text is empty."""
    return TextElement(tag=tag, text=content).classes(classes)


def code(content: str = "", classes: str = "") -> TextElement:
    """A block of preformatted text, which the keyboard can scroll."""
    return text(content, classes, "pre").props("tabindex=0")


def card(title: str) -> ui.element:
    """Creates a section with a heading."""
    with box("card", "section") as section:
        section.props["aria-labelledby"] = text(title, tag="h2").html_id
    return section


def button(label: str, act: Callable[[], Any], classes: str = "") -> TextElement:
    """Creates a button that calls `act`, which may be a coroutine function.

    A button that changes the mesh and can move needs the class ``steady``. See `assets/steady.js`.
    """
    return text(label, f"button {classes}", "button").props("type=button").on("click", act, [])


def search_field(label: str, value: str, changed: Callable[[], Any], most: int = 128) -> ui.input:
    """Creates a field that filters a list as the person types."""
    field = ui.input(label, value=value[:most], on_change=changed)
    return field.props(f"outlined dense debounce=150 maxlength={most} type=search")


class TimeField:
    """An input for a date and time, which is typed in the browser's time zone.

    Attributes:
        value: Seconds since 1970, or 0 while the field is empty.
    """

    def __init__(self, label: str, given: str, changed: Callable[[], Any]) -> None:
        """`given` is the initial time from the address's query, in seconds since 1970."""
        self.value = 0
        self._changed = changed
        self._take(int(given) if given.isdecimal() and len(given) < 12 else 0)
        with box("time-field", "label"):
            text(label, tag="small")
            field = ui.element("input").props("type=datetime-local")
        field.on("change", self._typed, js_handler="e => emit(new Date(e.target.value) / 1000)")
        if self.value:
            ui.run_javascript(
                f"const at = new Date({self.value * 1000});"
                f"getHtmlElement({field.id}).value ="
                "  new Date(at - at.getTimezoneOffset() * 60000).toJSON().slice(0, 16);"
            )

    def _take(self, seconds: Any) -> None:
        is_time = isinstance(seconds, int) and 0 < seconds <= LATEST_MS // 1000
        self.value = seconds if is_time else 0

    def _typed(self, event: GenericEventArguments) -> None:
        self._take(event.args)
        self._changed()


class Rows(ui.element):
    """A Quasar table with one of our templates. Its rows are sent as plain data."""

    def __init__(self, label: str, acted: Callable[[str, str], Any] | None = None) -> None:
        """`label` is for screen readers. A row's button calls `acted(action, key)`."""
        super().__init__("q-table")
        self.props("flat hide-bottom wrap-cells separator=none row-key=key role=group")
        self.props.update({"aria-label": label, "rows": (), "pagination": {"rowsPerPage": 0}})
        if acted is not None:
            self.on("act", lambda event: acted(*event.args))

    def set(self, name: str, items: Iterable[dict[str, Any]]) -> None:
        """Send the `rows` or the `columns` to the browser, if they have changed."""
        new = tuple(items)  # NiceGUI would watch each item of a list for changes
        if new != self.props.get(name):
            self.props[name] = new


class Table(Rows):
    """A table of cells. On a phone, each row is a small card."""

    def __init__(
        self, label: str, columns: Sequence[str], acted: Callable[[str, str], Any] | None = None
    ) -> None:
        super().__init__(label, acted)
        self.classes("listing").add_slot("body", asset("row.html"))
        self.set("columns", ({"name": each, "label": each, "align": "left"} for each in columns))
        self.visible = False
        self._empty = text("Loading…", "empty")

    def show(self, rows: Iterable[Row], empty: str = "", *, is_whole: bool = False) -> None:
        """Shows rows, each given as its key and its cells, or the text `empty` if there are none.

        If an answer of this reading has had a gap, it says instead that the rows are not known,
        unless they are from an answer that `is_whole`.
        """
        self.set("rows", ({"key": key, "cells": [*map(_cell, cells)]} for key, cells in rows))
        self.visible = bool(self.props["rows"])
        self._empty.text = "" if self.visible else empty if is_whole else gaps.unless_unknown(empty)


class Facts(Rows):
    """A grid of labelled values."""

    def __init__(self, label: str) -> None:
        super().__init__(label)
        self.classes("facts").props("grid hide-header").add_slot("item", asset("fact.html"))

    def show(self, facts: Mapping[str, Cell | None]) -> None:
        """Show the facts that have a value."""
        self.set("rows", ({"key": name, "cells": [_cell(it)]} for name, it in facts.items() if it))


def _cell(cell: Cell) -> dict[str, Any]:
    return {"text": cell} if isinstance(cell, str) else cell


class Pager:
    """Buttons to the pages before and after this one."""

    def __init__(self, back: str, forth: str, turned: Callable[[], None]) -> None:
        self._cursors: list[Any] = []
        self._next: Any = None
        self._turned = turned
        self._had_rows = False
        with box("bar pager"):
            self._said = text(classes="muted grow")
            self._back = button(back, lambda: self._turn(self._cursors[:-1]))
            self._forth = button(forth, self._go_on)
        self.show("", None)

    @property
    def cursor(self) -> Any:
        """The cursor at which the current page begins, or None for the first page."""
        return self._cursors[-1] if self._cursors else None

    def show(self, said: str, following: Any, rows: int | None = None) -> None:
        """Show this page's caption. `following` is the cursor of the next page, or None.

        If the number of `rows` falls to zero on the last page, the page before it is shown.
        """
        is_emptied = self._had_rows and rows == 0 and following is None and not gaps.are_any()
        self._had_rows = self._had_rows or bool(rows)
        if is_emptied and self._cursors:
            self._turn(self._cursors[:-1])
            self._had_rows = True  # That page had rows too, and may have lost them as well.
        self._said.text, self._next = said, following
        self._back.visible, self._forth.visible = bool(self._cursors), following is not None

    def reset(self) -> None:
        """Go back to the first page."""
        self._turn([])

    def _go_on(self) -> None:
        if self._next is not None:
            self._turn([*self._cursors, self._next])

    def _turn(self, cursors: list[Any]) -> None:
        self._cursors, self._next, self._had_rows = cursors, None, False
        self._turned()
