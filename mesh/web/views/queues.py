"""The queues of the mesh, with the tasks that are ready, blocked and held."""

from typing import Any
from urllib.parse import urlencode

from mesh.web import gaps
from mesh.web.viewer import Viewer
from mesh.web.widgets import Row, Table, box, run_url, text, tone_of
from mesh.web.wording import line

SHOWN = 50
STATES = {"held": "running", "ready": "accepted", "blocked": "waiting"}
"""For each state in a queue, the state of a task whose colour its badge has."""
NOTHING = "No queues yet.\nDeclare one with “mesh queue add NAME”, and it appears here."


class QueuesView:
    """Lists the queues, or the first tasks of the named one."""

    def __init__(self, viewer: Viewer, name: str) -> None:
        self._viewer = viewer
        self._name = name
        with viewer.main:
            text(line(f"Queue {name}") if name else "Queues", tag="h1")
            with box("card flush"):
                self._queues = Table("Queues", ("Queue", "Ready", "Blocked", "Held", "Takers"))
            if name:
                with box("card flush"):
                    columns = ("Task", "State", "Taker", "Lease ends", "Priority", "Added")
                    self._tasks = Table("Tasks", columns)

    async def read(self) -> None:
        """Reads the queues, and the tasks of the named one, and shows them."""
        queues = await self._viewer.ask("work.queues")
        rows: list[Row] = []
        for queue in [each for each in queues if self._name in ("", each["queue"])][:SHOWN]:
            asked = {"queue": queue["queue"], "limit": SHOWN if self._name else 0}
            listed = await self._viewer.ask("work.list", **asked)
            rows.append(_queue(queue, listed))
            if self._name:
                tasks = [_task(each) for state in STATES for each in listed[state]]
                self._tasks.show(tasks, "No task is waiting.")
        if not self._name and len(queues) > SHOWN:
            more = f"and {len(queues) - SHOWN:,} more, which “mesh queue show” lists"
            rows.append(("", (more, "", "", "", "")))
        self._queues.show(rows, "No queue was found." if self._name else NOTHING)


def _queue(queue: dict[str, Any], listed: dict[str, Any]) -> Row:
    name, counts = queue["queue"], listed["counts"]
    note = line(queue["description"])
    return name, (
        {"text": line(name), "href": f"/queues?{urlencode({'name': name})}", "note": note},
        *(gaps.at_least(counts[state]) for state in ("ready", "blocked", "held")),
        line(", ".join(queue["takers"])),
    )


def _task(row: dict[str, Any]) -> Row:
    note = f"waits for {row['waits_for']}" if row["waits_for"] else row["progress"] or ""
    return row["task"], (
        {"text": row["task"], "href": run_url(row["task"])},
        {"text": row["state"], "tone": tone_of(STATES[row["state"]]), "note": line(note)},
        line(row["taker"] or ""),
        {"time": row["lease_ends"]} if row["lease_ends"] else "",
        str(row["priority"]),
        {"time": row["accepted"]},
    )
