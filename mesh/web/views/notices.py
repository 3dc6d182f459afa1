"""The notices on a run's page: that it is running its undo steps, and its workflows' warnings."""

from collections.abc import Iterable
from typing import Any

from mesh.web.widgets import Table, box, card, run_url, text

WARNINGS_SHOWN = 50


class Notices:
    """Shows a run's notices. It is hidden while there are none."""

    def __init__(self) -> None:
        self._undoing = text(classes="notice warn").props("role=status")
        with box("stack") as self._warned, card("Warnings"):
            text(
                "The result of this run may be wrong, or its work may not be fully undone.",
                "notice warn",
            )
            self._warnings = Table("List of warnings", ("Workflow", "Warning"))
            self._more = text(classes="muted")
        self._warned.visible = False

    def show(self, top: dict[str, Any], tasks: Iterable[dict[str, Any]]) -> None:
        """Update the notices from the top task of a run and all its tasks."""
        state = top.get("ends_as")
        then = "begin again at another agent" if state == "accepted" else f"end as “{state}”"
        said = f"This run is running its undo steps, and will then {then}."
        self._undoing.text = said if state else ""
        rows = [
            (f"{task['task']}/{number}", (_link_to(task), warning))
            for task in sorted(tasks, key=lambda task: task["task"] != top["task"])
            for number, warning in enumerate(task.get("warnings", ()))
        ]
        self._warnings.show(rows[:WARNINGS_SHOWN])
        left = len(rows) - WARNINGS_SHOWN
        self._more.text = f"There are {left:,} more." if left > 0 else ""
        self._warned.visible = bool(rows)


def _link_to(task: dict[str, Any]) -> dict[str, str]:
    return {"text": task["skill"].rpartition("@")[0], "href": run_url(task["task"])}
