"""One step of a workflow: its arguments, its value or error, its times, and who answered it."""

from typing import Any

from mesh.local.errors import Refused
from mesh.telemetry.step_titles import ALL_MASKED, state_of, title_of
from mesh.web.viewer import Viewer
from mesh.web.views.fork import ForkButton
from mesh.web.widgets import Facts, badge, box, card, code, text
from mesh.web.wording import duration, error_of, whole


class StepCard:
    """Takes no room while no step is picked."""

    def __init__(self, viewer: Viewer) -> None:
        self._viewer = viewer
        self._ended: tuple[str, str, int, float | None] | None = None
        with card("Step") as self._card:
            self._notice = text(classes="notice warn")
            with box("stack tight") as self._details:
                self._facts = Facts("About the step")
                with box("bar"):
                    self._fork = ForkButton(viewer, "Fork from here…")
                self._error = code(classes="bad")
                text("Arguments", tag="h3")
                self._arguments = code().props("role=group aria-label=Arguments")
                text("Value", tag="h3")
                self._value = code().props("role=group aria-label=Value")
        self._card.visible = False

    async def show(self, task: dict[str, Any], place: str) -> None:
        """Takes a task as `mesh why` has it, and the place of its step, or "" for none."""
        shown = (task["task"], place, task["attempts"], task["redriven"])
        if place and shown != self._ended:
            self._ended = shown if await self._read(task["task"], place) else None
        await self._fork.show(task, place)
        self._card.visible = bool(place)

    async def _read(self, task: str, place: str) -> bool:
        """Shows a step, and returns whether it has ended, so that it need not be read again."""
        try:
            told = await self._viewer.ask("steps", task=task, place=place)
        except Refused as error:
            if error.kind != "UnknownStep":
                raise
            told = {"steps": []}
        self._details.visible = bool(told["steps"])
        if not told["steps"]:
            self._notice.text = "This step is not in the history of its task."
            return False
        (step,) = told["steps"]
        self._notice.text = ALL_MASKED if told["all_masked"] else ""
        self._facts.show(
            {
                "Step": title_of({**step, "label": step["name"]}),
                "Place": {"text": step["place"], "mono": True},
                "State": badge(state_of(step), "inherited" if step["inherited"] else ""),
                "Started": step["begun"] and {"time": step["begun"]},
                "Took": None if step["seconds"] is None else duration(step["seconds"]),
                "Until": step["until"] and {"time": step["until"]},
                "Sent by" if step["kind"] == "receive" else "Answered by": step["by"],
            }
        )
        self._error.text = whole(error_of(step))
        self._arguments.text = step["arguments"] or "No arguments are recorded."
        nothing = "No value yet." if step["state"] == "open" else "No value."
        self._value.text = nothing if step["value"] is None else whole(step["value"])
        return bool(step["state"] != "open")
