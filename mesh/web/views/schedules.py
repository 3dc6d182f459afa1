"""The cron schedules of the whole mesh, newest first, with buttons to pause and fire them."""

import secrets
from functools import partial
from typing import Any

from mesh.local.requests.schedules import LISTED, schedule_row
from mesh.web.forms import Outdated, confirm
from mesh.web.viewer import Viewer
from mesh.web.widgets import Pager, Row, Table, badge, box, run_url, text
from mesh.web.wording import counted, line

PAGE = 50
COLUMNS = ("Schedule", "State", "When", "Next", "Fired", "Last run", "Actions")
NOTHING = "No schedules yet.\nAdd one with “mesh schedule add CRON SKILL”, and it appears here."
TRIGGERING = "This starts one run now, even if the schedule is paused."


class SchedulesView:
    """Shows one page of schedules at a time."""

    def __init__(self, viewer: Viewer) -> None:
        self._viewer = viewer
        self._shown: dict[str, dict[str, Any]] = {}
        with viewer.main:
            text("Schedules", tag="h1")
            with box("card flush"):
                self._table = Table("Schedules", COLUMNS, self._acted)
            self._pager = Pager("Newer", "Older", viewer.refresh)

    async def read(self) -> None:
        """Reads the current page of schedules, and shows it."""
        page = {"limit": PAGE, "only": {"before": self._pager.cursor}}
        told = await self._viewer.ask("tasks", **(LISTED | page))
        schedules = [schedule_row(task) for task in told["tasks"] if task["schedule"]]
        self._shown = {each["name"]: each for each in schedules}
        rows = [_row(each, self._viewer.offers.may_operate) for each in schedules]
        self._table.show(rows, NOTHING)
        self._pager.show(counted(len(rows), "schedule") if rows else "", told["next"], len(rows))

    async def _acted(self, action: str, name: str) -> None:
        if action != "Trigger":
            await self._viewer.act(partial(self._steer, action, name))
        elif seen := self._shown.get(name):
            # With one key for the dialog, a second try after a timeout does not fire it twice.
            trigger = partial(self._trigger, seen, secrets.token_urlsafe())
            confirm(self._viewer, f"Trigger {line(name)}", TRIGGERING, trigger)

    async def _trigger(self, seen: dict[str, Any], key: str) -> str:
        client = await self._viewer.client()
        task = await client.task(seen["task"])
        if not task["schedule"] or task["settled"]:
            raise Outdated("The schedule was removed.")
        now = schedule_row(task)
        if (now["skill"], now["version"]) != (seen["skill"], seen["version"]):
            raise Outdated(f"The schedule now runs {_skill_of(now)}.")
        if now["fired"] != seen["fired"] and now["next"] == seen["next"]:
            raise Outdated("The schedule has been triggered already.")
        await client.options(key=key).trigger_schedule(seen["name"])
        return f"Triggered {line(seen['name'])}"

    async def _steer(self, action: str, name: str) -> str:
        client = await self._viewer.client()
        request, done = {
            "Pause": (client.pause_schedule, "Paused"),
            "Resume": (client.resume_schedule, "Resumed"),
        }[action]
        await request(name)
        return f"{done} {line(name)}"


def _skill_of(schedule: dict[str, Any]) -> str:
    return "@".join(filter(None, (schedule["skill"], schedule["version"])))


def _row(schedule: dict[str, Any], may_act: bool) -> Row:
    behind = [f"{schedule[what]:,} {what}" for what in ("queued", "skipped") if schedule[what]]
    waits = f"waits for {schedule['waits_for']}" if schedule["waits_for"] else ""
    last = schedule["last_task"]
    return schedule["name"], (
        {"text": schedule["name"], "note": f"runs {_skill_of(schedule)}"},
        badge("paused" if schedule["paused"] else "active", line(waits)),
        {"text": schedule["cron"], "mono": True, "note": schedule["zone"]},
        {"time": schedule["next"]} if schedule["next"] else "",
        {"text": f"{schedule['fired']:,}", "note": ", ".join(behind)},
        {"text": last, "href": run_url(last)} if last else "",
        {"acts": ["Resume" if schedule["paused"] else "Pause", "Trigger"]} if may_act else "",
    )
