"""The forms and dialogs that people fill in or confirm before the mesh is changed."""

import secrets
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from nicegui import ui

from mesh.client import AsyncClient
from mesh.web.fields import Field, text_of, value_of
from mesh.web.viewer import Viewer
from mesh.web.widgets import box, button, text
from mesh.web.wording import line, warnings_text

Send = Callable[[Any], Awaitable[str]]
"""A function that acts on the value of a form, and returns a message for the person."""
Risks = Callable[[], Awaitable[list[str]]]
"""A function that returns a warning for each thing that an action would put at risk now."""


class Outdated(ValueError):
    """What a dialog showed has changed since it was opened, so its action is refused."""

    def __init__(self, change: str) -> None:
        super().__init__(
            f"Nothing was done, because this has changed meanwhile:\n{change}\n"
            "Close this dialog, and begin again."
        )


class Submitter:
    """Submits calls of one skill. Trying the same call again after an error starts it only once."""

    def __init__(self, skill: str) -> None:
        self._skill = skill
        self._unconfirmed: tuple[Any, str] = (None, "")

    async def submit(self, client: AsyncClient, inputs: Any) -> str:
        """Submits a call with these inputs, and returns the id of its task."""
        if not isinstance(inputs, dict):
            raise ValueError('The inputs must be a JSON object, such as {"text": "hello"}')
        if inputs != self._unconfirmed[0]:
            self._unconfirmed = (inputs, f"web-{secrets.token_hex(12)}")
        handle = await client.options(key=self._unconfirmed[1]).submit(self._skill, **inputs)
        self._unconfirmed = (None, "")
        return handle.id


def choice_label(choice: Any) -> str:
    """Return the label of a choice, for a button or a list."""
    return ("Yes" if choice else "No") if isinstance(choice, bool) else line(choice)


class Inputs:
    """The controls in which a person fills in a list of fields."""

    def __init__(self, classes: str = "stack") -> None:
        self._box = box(classes)
        self._controls: list[tuple[Field, ui.input | ui.select]] = []
        self._box.visible = False

    def show(self, fields: Sequence[Field]) -> None:
        """Replaces the fields. What was typed stays in those that keep their name and kind."""
        typed = {
            (field.name, field.kind, field.is_sensitive): control.value or ""
            for field, control in self._controls
            if (control.value or "") != field.text
        }
        with self._box.clear():
            self._controls = [
                (it, _control(it, typed.get((it.name, it.kind, it.is_sensitive), it.text)))
                for it in fields
            ]
        self._box.visible = bool(fields)

    def value(self) -> Any:
        """Returns the value that the controls hold, as `value_of` reads it."""
        texts = [control.value or "" for _, control in self._controls]
        return value_of([field for field, _ in self._controls], texts)


def form(
    viewer: Viewer,
    fields: Sequence[Field],
    verb: str,
    send: Send,
    within: ui.dialog | None = None,
    *,
    is_risky: bool = False,
) -> Inputs:
    """Draw fields and their button. A refusal is shown below them, and the typed text stays."""
    is_sent = False

    async def submit() -> None:
        nonlocal is_sent
        if is_sent:  # a double click
            return
        is_sent, has_worked = True, False
        try:
            has_worked = await viewer.act(lambda: send(inputs.value()), problem.set_text)
        finally:
            is_sent = has_worked
        if is_sent and within is not None:
            within.close()

    with box("stack", "form").on("submit.prevent", submit, []):
        (inputs := Inputs()).show(fields)
        problem = text(classes="notice bad").props("role=alert")
        with box("bar"):
            text(verb, f"button steady {'danger' if is_risky else 'primary'}", "button")
    if fields and within is not None:
        within.props("no-esc-dismiss")
    return inputs


def _control(field: Field, typed: str) -> ui.input | ui.select:
    """The control for a field. Its value is a text for `Field.read`, or None."""
    label = field.label if field.is_required else f"{field.label} (optional)"
    made: ui.input | ui.select
    if field.kind == "choice":
        choices = {text_of(choice): choice_label(choice) for choice in field.choices}
        value = typed if typed in choices else None
        made = ui.select(choices, label=label, value=value, clearable=field.may_be_empty)
    elif field.kind == "number":
        made = ui.input(label, value=typed, password=field.is_sensitive).props("autocomplete=off")
    else:  # A password's field would drop the line breaks of a key that is pasted into it.
        made = ui.textarea(label, value=typed).props("autogrow")
    if field.is_sensitive or field.kind == "json":
        made.props("autocomplete=off autocorrect=off autocapitalize=off spellcheck=false")
    hints = (
        field.hint,
        f"Enter the value as JSON{field.example and ', such as '}{field.example}."
        if field.kind == "json"
        else "",
        "Clear it to send null." if field.is_nullable and field.text else "",
        "This value is sensitive, and is never shown." if field.is_sensitive else "",
    )
    if any(hints):
        made.props["hint"] = " ".join(filter(None, hints))
    made.props("outlined stack-label hide-bottom-space")
    return made.classes("mono " * (field.kind == "json") + "secret" * field.is_sensitive)


@contextmanager
def dialog(title: str, explanation: str = "") -> Iterator[ui.dialog]:
    """Open a dialog with the elements that are created in this block. Closing it deletes it.

    A click beside it does not close it. While one is open, no other opens: that request is from a
    double click, or from a click that was made before the first dialog had reached the browser.
    """
    tab = ui.context.client
    is_second = any(isinstance(it, ui.dialog) and it.value for it in tab.layout)
    with tab.content, ui.dialog().props("no-backdrop-dismiss") as opened, box("card dialog"):
        opened.props["aria-labelledby"] = text(title, tag="h2").html_id
        text(explanation, "muted")
        yield opened
        button("Close", opened.close, "small close steady")
    if is_second:
        opened.delete()
    else:
        opened.on("hide", opened.delete, []).open()


def confirm(viewer: Viewer, verb: str, effect: str, act: Callable[[], Awaitable[str]]) -> None:
    """Ask for confirmation of an action that is hard to take back."""
    with dialog(f"{verb}?", effect) as opened:
        form(viewer, (), verb, lambda _: act(), opened)


async def confirm_risks(
    viewer: Viewer, verb: str, effect: str, act: Callable[[], Awaitable[str]], risks: Risks
) -> None:
    """Like `confirm`, but lists the risks first, and refuses to act if new ones have appeared."""
    stated: list[str] = []

    async def act_as_stated(_: Any) -> str:
        if new := [risk for risk in await risks() if risk not in stated]:
            raise Outdated(warnings_text(new))
        return await act()

    async def state() -> str:
        stated.extend(await risks())
        if not opened.is_deleted:
            with body.clear():
                text(warnings_text(stated), "notice warn")
                form(viewer, (), verb, act_as_stated, opened, is_risky=bool(stated))
        return ""

    with dialog(f"{verb}?", effect) as opened, box("stack") as body:
        checking = text("Checking what depends on it…", "notice plain").props("role=status")
    if not opened.is_deleted:
        await viewer.act(state, checking.set_text)
