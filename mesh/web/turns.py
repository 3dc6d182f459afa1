"""Reads calls as a conversation: each input is a person's message, and each output its answer.

Everything comes from the mesh, so a reload, a second tab and other clients' calls all show alike.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from mesh.local.errors import Refused
from mesh.local.requests.partition_status import unheard
from mesh.local.requests.run_questions import FOR_OTHERS
from mesh.local.requests.streams import PARTS, Restart, StreamReader
from mesh.web.skills import Skill
from mesh.web.viewer import AT_ONCE, Viewer
from mesh.web.widgets import run_url
from mesh.web.wording import amounts, as_json, error_of, line

PAGE = 20
Row = dict[str, Any]
NOTES = {"running": "answering…", "cancelled": "stopped", "dead": "failed"}


class Turn:
    """One call in a conversation: a person's message, and the answer to it.

    Attributes:
        task: The call as `mesh why` has it.
        may_have_parts: Whether its stream may have parts that have not been read.
    """

    def __init__(self, task: Row, skill: Skill) -> None:
        self.skill = skill
        self._reader = StreamReader(task["task"], None)
        self._parts: list[Any] = []
        self._answer = ""
        self.update(task)

    def update(self, task: Row) -> None:
        """Replace the call with its newer state."""
        self.task, is_done = task, task["state"] == "done"
        self.may_have_parts = self.skill.streams and bool(task["history"]) and not is_done
        if is_done:
            self._answer = "" if task["result"] is None else self.skill.text_of(task["result"])

    async def read_parts(self, viewer: Viewer) -> None:
        """Waits a moment for the next parts."""
        task, asks_everybody = self.task, not self._reader.wanted["source"]
        try:
            told = await viewer.ask(PARTS, **self._reader.wanted)
        except Refused as refused:
            if refused.kind not in ("Forbidden", "UnknownTask"):
                raise
            self.may_have_parts = False
            return
        for part in self._reader.take(told):
            if isinstance(part, Restart):
                self._parts.clear()
            else:
                self._parts.append(part)
        if told is not None and self.task["state"] != "done":
            self._answer = self.skill.text_of(self._parts)
        elif asks_everybody and task is self.task and task["state"] != "running":
            self.may_have_parts = False

    def messages(self) -> list[Row]:
        """Return the person's message, and the answer so far."""
        task, given, state = self.task, self.task["input"], self.task["state"]
        said = given.get(self.skill.message_input, "") if isinstance(given, dict) else given
        text = "(This message is not stored, or is too large to show.)" if said is None else said
        text = text if isinstance(text, str) else as_json(text)
        asked = {"role": "user", "content": text, "time": task["accepted"]}
        if state == "done" and not (task["history"] or task["cached"]):
            return [asked | {"note": "answered together with an earlier message"}]
        note = "stopping…" if task.get("ends_as") == "cancelled" else NOTES.get(state, state)
        if task["waits_for"] == FOR_OTHERS:
            note = f"waits for {FOR_OTHERS}"
        if warnings := task.get("warnings"):
            note = " · ".join(filter(None, (note, f"warning: {line(warnings[-1])}")))
        answer = {
            "role": "assistant",
            "content": self._answer,
            "note": " · ".join(filter(None, (note, amounts(task["spent"])))),
            "href": run_url(task["task"]),
            "is_growing": not task["settled"],
        }
        if task["settled"] and state not in ("done", "cancelled"):
            why = line(error_of(task).partition("\n")[0])
            answer |= {"content": [self._answer, why], "tone": "bad"}
        return [asked, answer]


class Turns:
    """One page of the calls in a conversation. `draw` is given its messages, oldest first."""

    def __init__(self, viewer: Viewer, draw: Callable[[list[Row]], None]) -> None:
        self._viewer = viewer
        self._draw = draw
        self._turns: dict[str, Turn] = {}
        self._streaming = asyncio.Event()

    def __len__(self) -> int:
        return len(self._turns)

    @property
    def unfinished(self) -> list[Row]:
        """The calls that have not ended, oldest first."""
        return [each.task for each in self._turns.values() if not each.task["settled"]]

    @property
    def newest(self) -> Row | None:
        """The latest call of this page, if there is one."""
        return next((each.task for each in reversed(self._turns.values())), None)

    def clear(self) -> None:
        """Forgets all calls, and draws nothing more until the next `read`."""
        self._turns = {}

    async def read(self, **only: Any) -> Any:
        """Reads the newest calls that fit a `Selection`, and returns the cursor of earlier ones."""
        told = await self._viewer.ask("tasks", limit=PAGE, everywhere=True, only=only)
        turns = await asyncio.gather(*map(self._turn, reversed(told["tasks"])))
        if told["tasks"] or not unheard(told):  # Its partition may only be between two leaders.
            self._turns = {each.task["task"]: each for each in turns if each is not None}
        self._streaming.set()
        self._show()
        return told["next"]

    async def read_parts(self) -> float:
        """Reads the next parts of all streaming answers, as a `viewer.Read`."""
        await self._streaming.wait()
        if behind := [each for each in self._turns.values() if each.may_have_parts]:
            await asyncio.gather(*map(self._follow, behind))
        else:
            self._streaming.clear()
        return AT_ONCE

    async def _follow(self, turn: Turn) -> None:
        await turn.read_parts(self._viewer)
        if turn.task["task"] in self._turns:
            self._show()

    async def _turn(self, row: Row) -> Turn | None:
        turn = self._turns.get(row["task"])
        # Without the steps, a list does not show that an open call has changed.
        is_told = turn is not None and (row["settled"] or not turn.task.get("steps_withheld"))
        if turn is not None and is_told and _stage(turn.task) == _stage(row):
            return turn
        skill = await self._viewer.skill(row["skill"])
        if row["stands_for"] or not skill.message_input:
            return None
        task = await self._viewer.ask("why", task=row["task"])
        if turn is None or turn.skill != skill:
            return Turn(task, skill)
        turn.update(task)
        return turn

    def _show(self) -> None:
        self._draw([message for turn in self._turns.values() for message in turn.messages()])


def _stage(task: Row) -> list[Any]:
    return [task.get(name) for name in ("state", "attempts", "steps", "settled", "ends_as")]
