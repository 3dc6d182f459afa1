"""One step of a workflow: its arguments, its value or error, its times, and who answered it."""

from typing import Any

from mesh.local.errors import Refused
from mesh.telemetry.step_titles import ALL_MASKED, state_of, title_of
from mesh.web.timeline import operation_at
from mesh.web.viewer import Viewer
from mesh.web.views.fork import ForkButton
from mesh.web.views.operation import OperationMessages, facts_of
from mesh.web.widgets import Facts, badge, box, card, code, text
from mesh.web.wording import duration, error_of, literal, whole

NO_STEPS = "Your token does not show the steps and child tasks of a run: that needs --steps."


class StepCard:
    """Shows the details of the selected step. It is hidden while no step is selected."""

    def __init__(self, viewer: Viewer) -> None:
        self._viewer = viewer
        self._ended: tuple[str, str, int, float | None] | None = None
        with card("Step").classes("step") as self._card:
            self._notice = text(classes="notice warn")
            with box("stack tight") as self._details:
                self._facts = Facts("About the step")
                self._error = code(classes="bad")
                self._messages = OperationMessages()
                with box("recorded", "details") as self._recorded:
                    self._summary = text("The step as recorded", tag="summary")
                    with box("stack tight"):
                        self._place = text(classes="mono muted")
                        text("Arguments", tag="h3")
                        self._arguments = code().props("role=group aria-label=Arguments")
                        text("Value", tag="h3")
                        self._value = code().props("role=group aria-label=Value")
                        with box("bar"):
                            self._fork = ForkButton(viewer, "Fork from here…")
        self._card.visible = False

    async def show(self, task: dict[str, Any], place: str) -> None:
        """Shows the step of a task at `place`, or hides the card if `place` is ""."""
        shown = (task["task"], place, task["attempts"], task["redriven"])
        place, number = operation_at(place)
        if place and shown != self._ended:
            self._ended = shown if await self._read(task["task"], place, number) else None
        await self._fork.show(task, place if self._recorded.visible else "")
        self._card.visible = bool(place)

    async def _read(self, task: str, place: str, number: int | None) -> bool:
        """Shows a step, and returns whether it has ended, so that it need not be read again."""
        missing = "This step is not in the history of its task."
        try:
            told = await self._viewer.ask("steps", task=task, place=place)
        except Refused as error:
            if error.kind not in ("UnknownStep", "Forbidden"):
                raise
            told, missing = {"steps": []}, NO_STEPS if error.kind == "Forbidden" else missing
        self._details.visible = bool(told["steps"])
        if not told["steps"]:
            self._notice.text = missing
            return False
        (step,) = told["steps"]
        self._notice.text = ALL_MASKED if told["all_masked"] else ""
        operations = step.get("operations", [])
        operation = operations[number] if number is not None and number < len(operations) else None
        self._messages.show(operation, operations)
        # An operation that only came before its step has nothing to do with that step's outcome.
        self._recorded.visible = self._error.visible = operation is None or operation["own"]
        self._recorded.props["open"] = operation is None
        self._summary.visible = operation is not None
        self._place.text = f"Place {place}" if operation else ""
        self._facts.show(
            facts_of(operation)
            if operation
            else {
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
        self._value.text = nothing if step["value"] is None else whole(literal(step["value"]))
        return bool(step["state"] != "open")
