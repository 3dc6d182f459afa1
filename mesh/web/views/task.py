"""One task of a run: its input, output and attempts, and the buttons that steer it."""

import asyncio
import re
import secrets
from collections.abc import Iterator
from functools import partial
from typing import Any

from nicegui import ui

from mesh.definitions.typed_values import plain_value
from mesh.local.requests.streams import PARTS, Restart, StreamReader
from mesh.local.values.sensitive import MASK
from mesh.local.wording.bids import bidder_of, error_cost_of, figures_of
from mesh.web.callers import sees_everything
from mesh.web.fields import fields_of
from mesh.web.forms import Outdated, Submitter, confirm, dialog, form
from mesh.web.offers import is_workflow
from mesh.web.skills import Skill
from mesh.web.typed_edits import with_types_of
from mesh.web.viewer import AT_ONCE, Viewer
from mesh.web.views.command_work import CommandWork
from mesh.web.views.fork import ForkButton
from mesh.web.views.votes import AnswersTable, VotesTable
from mesh.web.widgets import (
    Cell,
    Facts,
    Row,
    Table,
    actor_url,
    badge,
    box,
    button,
    card,
    code,
    run_url,
    text,
    trace_url,
)
from mesh.web.wording import duration, error_of, line, whole
from protocols.tasks.lifecycle.redrive_plan import ADVICE, NEEDS_WORD

NO_INPUT = "The input is not stored, or is too large to show."
INPUTS_UNKNOWN = (
    "The inputs of that run are not stored, or cannot be shown. Enter each of them again."
)
ENDS = {
    "limited": "met a usage limit",
    "away": "suspended",
    "anew": "continued as new",
    "parked": "waiting",
}
RUN_AGAIN = "use “Run again…”, which starts a new run and repeats all its steps"
NAMED_TASK = re.compile(r"\b(?:task|turn) ([a-z2-7]{16,})\b")
MESSAGE = {
    "properties": {
        "name": {"type": "string", "description": "The name that the workflow gives ctx.receive."},
        "value": {"description": "A text needs quotation marks."},
    },
    "required": ["name"],
}
AGAIN = "Run it again"
REPEAT = {
    "properties": {"repeat": {"type": "string", "enum": [AGAIN, "Go on with its error"]}},
    "required": ["repeat"],
}


def _reason_in(told: dict[str, Any]) -> str:
    return str(told["refused"][0]["reason"]) if told["refused"] else "no peer has answered"


def _awaited_by(task: dict[str, Any]) -> dict[tuple[Any, str], str]:
    """Return the names of the messages that a task waits for, by each wait's start and place."""
    waits = (it for it in task["journal"] if (it["kind"], it["state"]) == ("receive", "open"))
    return {(step["begun"], step["place"]): step["label"] for step in waits}


class Steering:
    """The buttons that cancel, redrive, send to and rerun a task. `noun` is "run" or "task"."""

    def __init__(self, viewer: Viewer, noun: str) -> None:
        self._viewer = viewer
        self._shown: tuple[str, float | None, str] = ("", None, "")
        self._task = ""
        self._objection = ""
        self._seen: dict[str, Any] = {}
        """The task as it is shown. A dialog keeps the state that it was opened on."""
        with box("bar") as self.element:
            self._redrive = button("Redrive", self._ask_for_redrive, "primary steady")
            self._send = button("Send a message…", self._ask_for_message, "steady")
            self._again = button("Run again…", lambda: viewer.act(self._ask_for_inputs), "steady")
            self._obstacle = text("Open the blocking task", "button", "a")
            self._cancel = button("Cancel…", lambda: self._ask_to_cancel(noun), "danger steady")
        self.refusal = text(classes="notice bad").props("role=alert")

    def show(self, task: dict[str, Any]) -> None:
        """Show the buttons that apply to a task."""
        self._task, self._seen = task["task"], task
        offers = self._viewer.offers
        objection = offers.against_redrive(task)
        self._again.visible = offers.run_again(task)
        if self._shown != (shown := (task["task"], task["settled"], objection)):
            self._shown = shown
            self._explain(objection)
        self._cancel.visible = offers.cancel(task)
        self._redrive.visible = offers.redrive(task) and ADVICE not in self._objection
        self._send.visible = offers.send(task)

    def _explain(self, objection: str) -> None:
        """Shows why a task cannot be redriven, and links to the child or fork that prevents it."""
        self._objection, named = objection, NAMED_TASK.findall(objection)
        said = objection.replace(ADVICE, RUN_AGAIN) if self._again.visible else objection
        self.refusal.text = said and f"The task cannot be redriven: {said}"
        self._redrive.visible &= ADVICE not in objection
        self._obstacle.visible = bool(named)
        if named:
            self._obstacle.props["href"] = run_url(named[-1])

    def _ask_for_message(self) -> None:
        # With one key for the dialog, a second try after a timeout does not deliver it twice.
        task, key, awaited = self._task, secrets.token_urlsafe(), _awaited_by(self._seen)

        async def send(message: dict[str, Any]) -> str:
            # It would otherwise answer a later `receive` than the one that the person saw.
            if seen := {wait for wait, name in awaited.items() if name == message["name"]}:
                now = _awaited_by(await self._viewer.ask("why", task=task))
                if seen.isdisjoint(now):
                    name = line(message["name"])
                    raise Outdated(f"The wait for “{name}” that you saw has ended.")
            client = (await self._viewer.client()).options(key=key)
            await client.send(task, message["name"], message.get("value"))
            return "Sent"

        fields = fields_of(MESSAGE, "Message", {"name": next(iter(awaited.values()), "")})
        with dialog("Send a message", "It is stored until the workflow receives it.") as opened:
            form(self._viewer, fields, "Send", send, opened)

    async def _refuse_if_redriven(self, seen: dict[str, Any]) -> None:
        now = await self._viewer.ask("why", task=seen["task"])
        if now["redriven"] != seen["redriven"]:
            raise Outdated(f"The task was redriven by {now['redriven_by'] or 'somebody'}.")

    def _ask_to_cancel(self, noun: str) -> None:
        effect = f"This stops the {noun} on whichever peer it runs, and cancels its child tasks."
        confirm(self._viewer, f"Cancel this {noun}", effect, partial(self._cancelled, self._seen))

    async def _cancelled(self, seen: dict[str, Any]) -> str:
        await self._refuse_if_redriven(seen)
        state = await (await self._viewer.client()).cancel(seen["task"], "cancelled on the page")
        if not state:
            raise ValueError("The task's leader has not answered: try again.")
        if state == "compensating":
            return "The workflow will end once its undo steps have run"
        return "Cancelled" if state == "cancelled" else f"The task had already ended as “{state}”"

    async def _ask_for_redrive(self) -> None:
        """Redrives the task, and keeps a refusal's reason on the page for reading."""
        self._explain("")
        await self._viewer.act(self._redriven, self.refusal.set_text)

    def _ask_about_repeating(self, seen: dict[str, Any], doubt: str) -> None:
        """Lets a person say whether work that may have had its effect runs again."""

        async def redrive(choice: dict[str, Any]) -> str:
            await self._refuse_if_redriven(seen)
            told = await (await self._viewer.client()).redrive(
                seen["task"], repeat=choice["repeat"] == AGAIN
            )
            if not told["redriven"]:
                raise ValueError(f"The task cannot be redriven: {_reason_in(told)}")
            return "The task is running again"

        with dialog("Repeat work whose outcome is unknown?") as opened:
            text(f"Check what it did first: {doubt}.", "notice warn")
            form(
                self._viewer,
                fields_of(REPEAT, "Redrive", {}),
                "Redrive",
                redrive,
                opened,
                is_risky=True,
            )

    async def _redriven(self) -> str:
        task, seen = self._task, self._seen  # The reader may pick another before the answer comes.
        told = await (await self._viewer.client()).redrive(task)
        if not told["redriven"]:
            why = _reason_in(told)
            if NEEDS_WORD in why and self._viewer.offers.may_operate:
                self._ask_about_repeating(seen, why.partition(NEEDS_WORD)[0])
            elif task == self._task:
                self._explain(why)
            else:
                self._viewer.warn(f"The task {task} cannot be redriven: {why}")
            return ""
        return "The task is running again"

    async def _ask_for_inputs(self) -> str:
        task = await self._viewer.ask_typed("why", task=self._task)
        name = task["skill"].rpartition("@")[0]
        skill, submitter = await self._viewer.skill(f"{name}@"), Submitter(name)

        async def start(inputs: Any) -> str:
            client = (await self._viewer.client()).options(
                requires=task["requires"] or None,
                exclusive=task["exclusive"],
                max_cost=task.get("max_cost"),
                min_confidence=task.get("min_confidence"),
            )
            if self._viewer.grant is None:
                client = client.options(budget=task["budget"] or None, principal=task["principal"])
            typed = with_types_of(task["input"], inputs)
            ui.navigate.to(run_url(await submitter.submit(client, typed)))
            return "Started"

        said = "This runs the newest version, with the same principal, budget and labels."
        if self._viewer.grant is not None:
            said = "This runs the newest version, with your token's principal and budget."
        is_known = task["input"] not in (None, MASK)
        fields = skill.fields(plain_value(task["input"])) if is_known else skill.blank_fields()
        with dialog(f"Run {name} again", said) as opened:
            text("" if is_known or not fields else INPUTS_UNKNOWN, "notice warn")
            form(self._viewer, fields, "Run", start, opened)
        return ""


class TaskCard:
    """Shows the selected task, and the parts of its stream as they arrive."""

    def __init__(self, viewer: Viewer) -> None:
        self._viewer = viewer
        self._skill = Skill("", "")
        self._reader: StreamReader | None = None
        self._parts: list[Any] = []
        self._streaming = asyncio.Event()
        with card("Task"):
            self._facts = Facts("About the task")
            self._steering = Steering(viewer, "task")
            with self._steering.element:
                self._fork = ForkButton(viewer, "Fork from this call…")
            self._error = code(classes="bad")
            text("Input", tag="h3")
            self._input = code().props("role=group aria-label=Input")
            text("Output", tag="h3")
            self._output = code().props("role=group aria-label=Output")
            self.work = CommandWork(viewer)
            text("Attempts", tag="h3")
            self._attempts = Table("Attempts", ("Attempt", "Outcome", "Started", "Took"))
            self._bids_title = text("Bids", tag="h3")
            self._bids = Table("Bids", ("Bidder", "Outcome", "Score"))
            self._votes = VotesTable(viewer)
            self._answers = AnswersTable(viewer)

    async def show(self, task: dict[str, Any], is_top: bool, parent: dict[str, Any] | None) -> None:
        """Show a task from an answer to ``why``. `parent` is None unless it is on the page too."""
        calls = parent["journal"] if parent is not None and is_workflow(parent) else ()
        places = (it["place"] for it in calls if it["task"] == task["task"] and not it["role"])
        await self._fork.show(parent or {}, next(places, ""))
        self._skill = await self._viewer.skill(task["skill"])
        actor, real = task.get("actor"), task.get("stands_for")
        self._facts.show(
            {
                "Skill": {"text": task["skill"], "id": task["task"]},
                "State": badge(task["state"], "from the cache" if task["cached"] else ""),
                "Actor": actor and _link_to_actor(actor["type"], actor["key"]),
                "Placeholder for": real and {"text": real, "href": run_url(real)},
                "Caused by": task.get("cause") and self._cause(task),
                "Progress": None if task["settled"] else task["progress"],
                "Waits for": task["waits_for"],
                "Ends as": task.get("ends_as") and f"{task['ends_as']}, after its undo steps",
                "Holds the exclusive key": task["exclusive"] if task.get("holds_key") else None,
                "Redriven by": task["redriven_by"],
                "Submitted by": task.get("submitted_by"),
                "Cancelled by": task["cancelled_by"],
            }
        )
        self._steering.show(task)
        self._steering.element.visible = self._steering.refusal.visible = not is_top
        self._error.text = whole(error_of(task))
        self._input.text = NO_INPUT if task["input"] is None else whole(task["input"])
        self._attempts.show(
            map(_attempt, task["history"]), "No attempt has started.", is_whole=True
        )
        self._bids.show(row for attempt in task["history"] for row in _bids(attempt))
        self._bids_title.visible = self._bids.visible
        self.work.show(task)
        await self._votes.show(task)
        await self._answers.show(task)
        if task["settled"] or not self._skill.streams:
            self._reader = None
            self._streaming.clear()
            nothing = "No output." if task["settled"] else "No output yet."
            self._output.text = (
                self._skill.worded(task["result"]) if task["state"] == "done" else nothing
            )
        elif self._reader is None or self._reader.wanted["task"] != task["task"]:
            self._reader, self._parts = StreamReader(task["task"], None), []
            self._output.text = "No output yet."
            self._streaming.set()

    def _cause(self, task: dict[str, Any]) -> Cell:
        cause = task["cause"]
        cell = {"text": f"{cause['kind']} {cause['source']}", "note": f"hop {cause['hop']}"}
        has_trace = cause["after"] or cause["kind"] == "entry" or task["written"]
        if has_trace and sees_everything(self._viewer.grant):
            cell["href"] = trace_url(chain=cause["chain"])
        return cell

    async def read_parts(self) -> float:
        """Waits for the next parts of a task that yields."""
        await self._streaming.wait()
        if (reader := self._reader) is not None:
            parts = reader.take(await self._viewer.ask(PARTS, **reader.wanted))
            if parts and reader is self._reader:
                for part in parts:
                    if isinstance(part, Restart):
                        self._parts.clear()
                    else:
                        self._parts.append(part)
                self._output.text = self._skill.worded(self._parts)
        return AT_ONCE


def _link_to_actor(kind: str, key: str) -> dict[str, str]:
    return {"text": line(f"{kind} {key}"), "href": actor_url(kind, key)}


def _bids(attempt: dict[str, Any]) -> Iterator[Row]:
    award, number = attempt.get("award") or {}, attempt["attempt"]
    for rank, bid in enumerate(award.get("bids", ())):
        figures = figures_of(bid)
        reason = "; ".join(filter(None, (award["reason"], error_cost_of(award))))
        score = figures.pop("score", "")
        yield (
            f"{number}-{rank}",
            (
                {"text": line(bidder_of(bid)), "note": ", ".join(map(" ".join, figures.items()))},
                {
                    "text": line(f"attempt {number}: {bid['outcome']}"),
                    "note": "" if rank else reason,
                },
                score,
            ),
        )


def _attempt(each: dict[str, Any]) -> Row:
    where = f"at {each['peer']}" if each["peer"] else line(f"taken by {each['agent']}")
    name = f"{each['attempt']} {where}"
    return name, (
        {"text": name, "note": line(each["message"].partition("\n")[0])},
        badge(ENDS.get(each["status"]) or each["status"]),
        {"time": each["started"]},
        duration(each["ended"] - each["started"]) if each["ended"] and each["started"] else "",
    )
