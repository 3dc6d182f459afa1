"""The page of one run: its timeline, the selected task, its spending, and its log."""

import asyncio
import threading
import time
from contextlib import suppress
from typing import Any
from urllib.parse import urlencode

from mesh.definitions.limits import DRAWN_MARK
from mesh.definitions.quantities import unpriced_text
from mesh.local.errors import Refused
from mesh.local.wording.votes import missing_voters
from mesh.telemetry.costs import DEPTH_LIMIT
from mesh.telemetry.run_events import LOG_LIMIT, RunEvents
from mesh.web import gaps
from mesh.web.callers import sees_everything, sees_steps
from mesh.web.timeline import is_internal, lane_key, tree_of
from mesh.web.viewer import AT_ONCE, Viewer
from mesh.web.views.chart import Chart
from mesh.web.views.notices import Notices
from mesh.web.views.step import NO_STEPS, StepCard
from mesh.web.views.task import Steering, TaskCard
from mesh.web.widgets import Facts, Row, Table, badge, box, card, remember, run_url, text
from mesh.web.wording import amounts, counted, duration, line, tags_of, whole, without_colours
from protocols.tasks.parameters import STEPS_SHOWN

TASKS_LIMIT = 1_000
"""The most tasks of one run that are shown. Those nearest to its top are preferred."""
QUESTIONS_TRIED = 16
"""How many open questions of a run are searched for one that the viewer may answer."""
TASK_S = 0.005
"""The pause between two listings, per task of the run, so that a large run causes no more load than
a small one."""
ENDED_S = 15.0
"""The pause between two listings of a run whose tasks have all ended."""
SLACK_S = 60.0
"""Events are read from this long before a run until this long after it, because the clocks of hosts
differ."""


class RunView:
    """The page of the run that contains `task`. That task, and its step at `place`, is selected."""

    def __init__(self, viewer: Viewer, task: str, place: str) -> None:
        self._viewer = viewer
        self._selected, self._place, self._top = task, place, ""
        self._tasks: dict[str, dict[str, Any]] = {}
        self._listed_at = 0.0
        self._picked = ("", "")
        self._listed = asyncio.Event()
        self._events = RunEvents(viewer.folder.path)
        self._reading = threading.Lock()
        with viewer.main, box("stack") as self._all:
            with box("bar"):
                with box("grow"):
                    self._title = text(tag="h1")
                    self._id = text(classes="mono muted")
                self._answer = text("Answer its question", "button primary", "a")
                self._steering = Steering(viewer, "run")
            self._steering.refusal.move(self._all)
            self._notices = Notices()
            with box("card"):
                self._facts = Facts("About the run")
            self._cut = text(classes="notice warn")
            self._withheld = text(classes="muted")
            with box("stack inspector"):
                self._chart = Chart(self._select, self._draw)
                self._step = StepCard(viewer)
            with box("halves"):
                with box("stack"):
                    self.task = TaskCard(viewer)
                with box("stack"):
                    with card("Spent"):
                        self._spent = Table("Spent by skill", ("Skill", "Amount"))
                    with card("Log"):
                        self._log = Table("Lines", ("Message", "Level", "Time")).classes("log")
                        self._missing = text(classes="muted")
        with viewer.main:
            self._loading = text("Loading…", "card empty")
        self._all.visible = False

    def _select(self, task: str, place: str) -> None:
        self._selected, self._place = task, place
        remember(run_url(task), step=place)
        self._draw()
        self._viewer.refresh()

    async def _top_of(self, task: dict[str, Any]) -> str:
        for _ in range(DEPTH_LIMIT):
            if not task["parent"]:
                break
            try:
                task = await self._viewer.ask("task", task=task["parent"])
            except Refused:  # it is forgotten already
                break
        return str(task["task"])

    async def read(self) -> float | None:
        """Reads the run's tasks and the selected one, and updates the page."""
        ask, now = self._viewer.ask, time.time()
        await self._viewer.read_offers()
        place, picked = self._place, await ask("why", task=self._selected)
        await self._step.show(picked, place)
        if self._may_stand(picked, now):
            await self._show_task(picked, self._tasks)
            return 1
        self._top = self._top or await self._top_of(picked)
        told: dict[str, Any] = {"tasks": [], "left": 0}
        if sees_steps(self._viewer.grant):
            told = await ask("tasks", limit=TASKS_LIMIT, everywhere=True, only={"run": self._top})
        tasks = {task["task"]: task for task in (*told["tasks"], picked)}
        has_failed = self._top in tasks and tasks[self._top]["state"] in ("dead", "failed")
        # A listing does not say whether a task can be redriven.
        if self._top not in tasks or (has_failed and self._top != picked["task"]):
            tasks[self._top] = await ask("why", task=self._top)
        await self._show_task(picked, tasks)
        self._answer.visible = await self._may_answer(tasks)
        self._tasks, self._listed_at = tasks, now
        self._picked = (picked["task"], picked["state"])
        self._show(tasks[self._top], told["left"])
        if not self._all.visible:  # from now on it is drawn with what the events add
            self._draw()
        self._all.visible, self._loading.text = True, ""
        self._listed.set()
        return None if tasks[self._top]["settled"] else 1

    async def _show_task(self, task: dict[str, Any], tasks: dict[str, dict[str, Any]]) -> None:
        await self.task.show(task, task["task"] == self._top, tasks.get(task["parent"]))

    async def _may_answer(self, tasks: dict[str, dict[str, Any]]) -> bool:
        steps = (step for task in tasks.values() if not task["settled"] for step in task["journal"])
        asked = [it["question"] for it in steps if (it["kind"], it["state"]) == ("ask", "open")]
        for question in asked[:QUESTIONS_TRIED] if self._viewer.offers.may_act else ():
            with suppress(Refused):  # It has just ended, or the token does not see it.
                told = await self._viewer.ask("questions", id=question)
                if any(map(self._viewer.offers.answer, told["questions"])):
                    return True
        return False

    def _may_stand(self, picked: dict[str, Any], now: float) -> bool:
        """Return whether the last listing is recent enough."""
        if (picked["task"], picked["state"]) != self._picked:
            return False
        ended = max(task["settled"] or now for task in self._tasks.values())
        is_over = self._listed_at > ended + 1  # with its last lines in the log
        return now - self._listed_at < (ENDED_S if is_over else TASK_S * len(self._tasks))

    def _show(self, top: dict[str, Any], left: int) -> None:
        name, _, version = top["skill"].rpartition("@")
        self._title.text, self._id.text = name, self._top
        self._steering.show(top)
        self._notices.show(top, self._tasks.values())
        self._answer.props["href"] = f"/questions?{urlencode({'run': self._top})}"
        key, absent = top["key"] or "", top.get("absent_electors")
        is_whole = sees_steps(self._viewer.grant)
        self._facts.show(
            {
                "State": badge(top["state"]),
                "Started": {"time": top["accepted"]},
                "Took": duration((top["settled"] or time.time()) - top["accepted"]),
                "Tasks": gaps.at_least(len(self._tasks) + left) if is_whole else None,
                "Version": version,
                "Key": None if DRAWN_MARK in key else line(key),
                "Tags": tags_of(top),
                "Principal": top["principal"],
                "Submitted at": top["accepted_by"],
                "Redriven": top["redriven"] and {"time": top["redriven"]},
                "Unread messages": f"{top['unread']:,}" if top.get("unread") else None,
                "Mailbox": "closed" if top.get("mailbox_closed") else None,
                "Spent": amounts(top["spent"]),
                "Unpriced": line(unpriced_text(top.get("unpriced", {}))),
                "Bill": line(missing_voters(absent)) if absent else None,
                "Not limited": amounts(top["budget"] and top.get("uncounted")),
                "Spent on undo steps": amounts(top.get("undo_spent")),
                "Budget": amounts(top["budget"]),
                "Leader": f"{top['custodian']}, on {counted(top['copies'], 'disk')}",
            }
        )
        cut = f"The timeline and log omit {counted(left, 'task')}: “mesh trace” shows all tasks."
        is_long = any(task["steps"] > STEPS_SHOWN for task in self._tasks.values())
        long = f"The timeline has each task's latest {STEPS_SHOWN} steps: “mesh steps” shows all."
        self._cut.text = cut if left else long if is_long else ""
        self._withheld.text = "" if is_whole else NO_STEPS
        spent = [(skill, amounts(each)) for skill, each in top["spent_by"].items()]
        nothing = "No spending was reported." if is_whole else "Your token shows only the total."
        if top["state"] == "cancelled":
            nothing += " A model's provider may still charge for a request that was stopped."
        self._spent.show([(row[0], row) for row in spent if row[1]], nothing, is_whole=True)

    def _draw(self) -> None:
        tasks, internal = self._tasks, self._chart.internal
        internal.visible = any(is_internal(it) for task in tasks.values() for it in task["journal"])
        logged = self._events.stories.tasks
        root = tree_of(
            self._top,
            tasks,
            logged,
            time.time(),
            with_internal=bool(internal.value),
            stopped=list(self._events.stopped),
        )
        self._chart.show(root, lane_key(self._selected, self._place))

    async def read_events(self) -> float:
        """Reads the event logs after each `read`, so that long files do not delay the page."""
        await self._listed.wait()
        self._listed.clear()
        if not sees_everything(self._viewer.grant):
            self._log.show((), "Your token does not give access to logs.")
            self._draw()
            return AT_ONCE
        self._log.show(
            await asyncio.to_thread(self._lines, self._tasks, self._listed_at),
            "Nothing was logged.",
        )
        self._draw()
        peers = {each["peer"] for task in self._tasks.values() for each in task["history"]}
        far = sorted(peers - {entry.name for entry in self._viewer.folder.peers()})
        notes = (
            f"These are the last {LOG_LIMIT} lines." if len(self._events.log) == LOG_LIMIT else "",
            f"Logs on other hosts are not shown: {', '.join(far)}." if far else "",
        )
        self._missing.text = " ".join(filter(None, notes))
        return AT_ONCE

    def _lines(self, tasks: dict[str, dict[str, Any]], listed_at: float) -> list[Row]:
        top, rows = tasks[self._top], list[Row]()
        with self._reading:
            until = min(listed_at, (top["settled"] or listed_at) + SLACK_S)
            self._events.read(tasks, top["accepted"] - SLACK_S, until)
            for number, entry in enumerate(self._events.log):
                event = entry.event
                skill = tasks.get(event["task"], top)["skill"].rpartition("@")[0]
                fields = f" · {line(event['fields'])}" if event.get("fields") else ""
                message = whole(without_colours(event["text"]))
                said = {"text": message, "note": f"{skill} at {entry.writer}{fields}"}
                rows.append((str(number), (said, badge(entry.level), {"time": entry.time})))
        return rows
