"""The dialogs that fork a run: one asks for the version, and one says what the fork will do."""

import secrets
from typing import Any

from nicegui import ui

from mesh.local.errors import Refused
from mesh.local.wording.fork_preview import consequences
from mesh.web.fields import fields_of
from mesh.web.forms import Outdated, dialog, form
from mesh.web.viewer import Viewer
from mesh.web.widgets import button, run_url, text
from protocols.tasks.state.steps import is_undo

VERSION = {
    "properties": {"version": {"type": "string", "description": "A hosted version, or “latest”."}},
    "required": ["version"],
}
LASTING = ("NotForkable", "NoHistory", "UnknownStep", "TooLarge")
"""The refusals that neither another version nor another try would avoid."""
AGREED = ("version", "unrepeatable")
"""The parts of a fork's plan that must not change between its preview and its start."""
PURPOSE = (
    "A new run reuses the recorded results of the earlier steps, and runs this one and all later "
    "ones."
)


class ForkButton:
    """Offers a fork if a dry run shows that the step allows one, and otherwise says why not."""

    def __init__(self, viewer: Viewer, label: str) -> None:
        self._viewer = viewer
        self._picked: tuple[dict[str, Any], str] = ({}, "")
        self._tried: Any = None
        self._button = button(label, lambda: _ask_for_fork(viewer, *self._picked), "steady")
        self._objection = text(classes="muted")
        self._button.visible = False

    async def show(self, task: dict[str, Any], place: str) -> None:
        """Offer a fork of a workflow from the step at `place`, or none if that is empty."""
        is_offered = bool(place) and not is_undo(place) and self._viewer.offers.fork(task)
        tried = is_offered and (task["task"], place, task["state"], task["attempts"])
        if tried != self._tried:
            self._objection.text = await self._try(task["task"], place) if is_offered else ""
        self._picked, self._tried = (task, place), tried
        self._button.visible = is_offered and not self._objection.text

    async def _try(self, task: str, place: str) -> str:
        try:
            key = secrets.token_hex()
            await self._viewer.ask("fork", task=task, place=place, key=key, dry_run=True)
        except Refused as refused:
            if refused.kind in LASTING:
                return f"No fork can start here: {refused.message}"
        return ""


def _ask_for_fork(viewer: Viewer, task: dict[str, Any], place: str) -> None:
    """Opens the dialog that forks a workflow. `place` is the first step to run again."""

    async def plan(chosen: dict[str, str]) -> str:
        wanted = {"task": task["task"], "place": place, "key": secrets.token_hex(), **chosen}
        planned = await viewer.ask("fork", **wanted, dry_run=True)
        opened.close()
        _confirm(viewer, wanted, planned)
        return ""

    fields = fields_of(VERSION, "Version", {"version": task["skill"].rpartition("@")[2]})
    with dialog(f"Fork from place {place}", PURPOSE) as opened:
        form(viewer, fields, "Continue", plan, opened)


def _confirm(viewer: Viewer, wanted: dict[str, Any], plan: dict[str, Any]) -> None:
    repeats = bool(plan["unrepeatable"])

    async def start(_: Any) -> str:
        now = await viewer.ask("fork", **wanted, dry_run=True)
        if any(now[name] != plan[name] for name in AGREED):
            raise Outdated("\n".join(consequences(now)))
        told = await viewer.ask("fork", **wanted, repeat=repeats)
        ui.navigate.to(run_url(told["task"]))
        return "Forked"

    with dialog("Start the fork?") as opened:
        text("\n".join(consequences(plan)), "notice warn" if repeats else "notice plain")
        verb = "Fork, and repeat those steps" if repeats else "Fork"
        form(viewer, (), verb, start, opened, is_risky=repeats)
