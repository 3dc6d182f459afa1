"""The dialogs that fork a run: one for the version, and one that says what the fork will do."""

import secrets
from typing import Any

from nicegui import ui

from mesh.local.wording.fork_preview import consequences
from mesh.web.fields import fields_of
from mesh.web.forms import dialog, form
from mesh.web.viewer import Viewer
from mesh.web.widgets import run_url, text

VERSION = {
    "properties": {"version": {"type": "string", "description": "A hosted version, or “latest”."}},
    "required": ["version"],
}
PURPOSE = (
    "A new run reuses the recorded results of the earlier steps, and runs this one and all later "
    "ones."
)


def ask_for_fork(viewer: Viewer, task: dict[str, Any], place: str) -> None:
    """Takes a workflow as `mesh why` has it, and the place of the first step to run again."""

    async def plan(chosen: dict[str, str]) -> str:
        wanted = {"task": task["task"], "place": place, "key": secrets.token_hex(), **chosen}
        _confirm(viewer, wanted, await viewer.ask("fork", **wanted, dry_run=True))
        return ""

    fields = fields_of(VERSION, "Version", {"version": task["skill"].rpartition("@")[2]})
    with dialog(f"Fork from place {place}", PURPOSE) as opened:
        form(viewer, fields, "Continue", plan, opened)


def _confirm(viewer: Viewer, wanted: dict[str, Any], plan: dict[str, Any]) -> None:
    repeats = bool(plan["unrepeatable"])

    async def start(_: Any) -> str:
        told = await viewer.ask("fork", **wanted, repeat=repeats)
        ui.navigate.to(run_url(told["task"]))
        return "Forked"

    with dialog("Start the fork?") as opened:
        text("\n".join(consequences(plan)), "notice warn" if repeats else "notice plain")
        form(viewer, (), "Fork, and repeat those steps" if repeats else "Fork", start, opened)
