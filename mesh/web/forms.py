"""Forms and dialogs: what people fill in or confirm before the mesh is changed."""

import secrets
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from nicegui import ui

from mesh.client import AsyncClient
from mesh.web.fields import Field, value_of
from mesh.web.viewer import Viewer
from mesh.web.widgets import box, button, text
from mesh.web.wording import as_json, line

Send = Callable[[Any], Awaitable[str]]
"""Takes the value of a form, and says what was done."""


class Submitter:
    """Submits calls of one skill. Trying the same call again after an error starts it only once."""

    def __init__(self, skill: str) -> None:
        self._skill = skill
        self._unconfirmed: tuple[Any, str] = (None, "")

    async def submit(self, client: AsyncClient, inputs: Any) -> str:
        """Returns the id of the task."""
        if not isinstance(inputs, dict):
            raise ValueError('The inputs must be a JSON object, such as {"text": "hello"}')
        if inputs != self._unconfirmed[0]:
            self._unconfirmed = (inputs, f"web-{secrets.token_hex(12)}")
        handle = await client.options(key=self._unconfirmed[1]).submit(self._skill, **inputs)
        self._unconfirmed = (None, "")
        return handle.id


def choice_label(choice: Any) -> str:
    """What stands on a button, or in a list to choose from."""
    return ("Yes" if choice else "No") if isinstance(choice, bool) else line(choice)


def form(
    viewer: Viewer, fields: Sequence[Field], verb: str, send: Send, within: ui.dialog | None = None
) -> None:
    """Fields and their button. A refusal is shown below them, and what was typed stays."""
    is_sent = False

    async def submit() -> None:
        nonlocal is_sent
        if is_sent:  # a double click
            return
        is_sent = True
        texts = [each.value or "" for each in inputs]
        is_sent = await viewer.act(lambda: send(value_of(fields, texts)), problem.set_text)
        if is_sent and within is not None:
            within.close()

    with box("stack", "form").on("submit.prevent", submit, []):
        inputs = [field_input(field) for field in fields]
        problem = text(classes="notice bad").props("role=alert")
        with box("bar"):
            text(verb, "button primary steady", "button")


def field_input(field: Field) -> ui.input | ui.select:
    """The control for a field. Its value is a text for `Field.read`, or None."""
    label = field.label if field.is_required else f"{field.label} (optional)"
    made: ui.input | ui.select
    if field.kind == "choice":
        choices = {as_json(choice): choice_label(choice) for choice in field.choices}
        made = ui.select(choices, label=label, value=field.text if field.text in choices else None)
    elif field.is_sensitive or field.kind == "number":
        made = ui.input(label, value=field.text, password=field.is_sensitive)
        made.props("autocomplete=off")
    else:
        made = ui.textarea(label, value=field.text).props("autogrow")
    hints = (
        field.hint,
        f"Enter the value as JSON{field.example and ', such as '}{field.example}."
        if field.kind == "json"
        else "",
        "This value is sensitive, and is never shown." if field.is_sensitive else "",
    )
    if any(hints):
        made.props["hint"] = " ".join(filter(None, hints))
    made.props("outlined stack-label hide-bottom-space")
    return made.classes("mono" if field.kind == "json" else "")


@contextmanager
def dialog(title: str, explanation: str = "") -> Iterator[ui.dialog]:
    """Opens a dialog with what is made within; closed, it is gone."""
    with ui.context.client.content, ui.dialog() as opened, box("card dialog"):
        opened.props["aria-labelledby"] = text(title, tag="h2").html_id
        text(explanation, "muted")
        yield opened
        button("Close", opened.close, "small close")
    opened.on("hide", opened.delete, []).open()


def confirm(viewer: Viewer, verb: str, effect: str, act: Callable[[], Awaitable[str]]) -> None:
    """Asks before something that is hard to take back."""
    with dialog(f"{verb}?", effect) as opened:
        form(viewer, (), verb, lambda _: act(), opened)
