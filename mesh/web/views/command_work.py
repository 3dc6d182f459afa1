"""Shows a command's work on a task: its agent's transcript, and its patch as a diff."""

import asyncio
import contextlib
import time
from typing import Any

from mesh.definitions.quantities import size_text
from mesh.local.errors import Refused
from mesh.local.requests.task_log import SEARCH, TaskLog, is_of_transcript, lines_of, peers_of
from mesh.web.callers import sees_everything
from mesh.web.excerpts import DiffExcerpt, diff_excerpt
from mesh.web.viewer import AT_ONCE, Viewer
from mesh.web.views.long_texts import Diff, Tail
from mesh.web.widgets import box, text

PATCH_BYTES_LIMIT = 4 * 1024 * 1024
FOLLOW_S = 1.0
"""How often the transcript of a running task is read."""


class CommandWork:
    """The transcript and the patch of a task. Each is hidden if the task does not have it."""

    def __init__(self, viewer: Viewer) -> None:
        self._viewer = viewer
        self._task: dict[str, Any] = {}
        self._log, self._read_at = TaskLog(""), 0.0
        self._shown_patch: Any = None
        self._has_news = asyncio.Event()
        with box("stack") as self._patch:
            text("Patch", tag="h3")
            self._diff = Diff("Patch")
        with box("stack") as self._transcript:
            text("Transcript", tag="h3")
            self._lines = Tail("Transcript")
        self._patch.visible = self._transcript.visible = False

    def show(self, task: dict[str, Any]) -> None:
        """Choose the task, in the form that `mesh why` prints. `read` then fetches its parts."""
        if task["task"] != self._log.task:
            self._log, self._read_at, self._shown_patch = TaskLog(task["task"]), 0.0, None
            self._patch.visible = self._transcript.visible = False
        self._task = task
        self._has_news.set()

    async def read(self) -> float:
        """Read the chosen task's patch and log. Those can be slow, so `show` does not wait."""
        await self._has_news.wait()
        self._has_news.clear()
        task, log = self._task, self._log
        await self._read_patch(task)
        is_complete = task["settled"] and self._read_at > task["settled"] + FOLLOW_S
        if is_complete or task["workflow"] or not sees_everything(self._viewer.grant):
            return AT_ONCE
        self._read_at = time.time()
        await self._read_transcript(task, log)
        await asyncio.sleep(FOLLOW_S)
        return AT_ONCE

    async def _read_transcript(self, task: dict[str, Any], log: TaskLog) -> None:
        notes = []
        for peer, name in peers_of(task, await self._viewer.ask("peers")).items():
            requests = log.requests(peer)
            try:
                with contextlib.suppress(StopIteration):
                    arguments = next(requests)
                    while True:
                        arguments = requests.send(await self._viewer.ask_with(SEARCH, arguments))
            except Refused:
                notes.append(f"The lines at {name} are missing, because it does not answer.")
        lines = lines_of(filter(is_of_transcript, log.events))
        if log is self._log:
            self._transcript.visible = bool(lines)
            self._lines.show(lines, "“mesh logs” shows all.", notes)

    async def _read_patch(self, task: dict[str, Any]) -> None:
        result = task["result"] if isinstance(task["result"], dict) else {}
        ref = result.get("patch") if "base" in result else None
        if not (isinstance(ref, dict) and type(ref.get("size")) is int) or ref == self._shown_patch:
            return
        if ref["size"] > PATCH_BYTES_LIMIT:
            size = size_text(ref["size"])
            excerpt = DiffExcerpt(omitted=f"The patch has {size}, which is too much to show.")
        else:
            try:
                patch = await (await self._viewer.client()).blobs.get(ref)
                excerpt = diff_excerpt(patch.decode(errors="replace"))
            except (Refused, TimeoutError, TypeError) as error:
                excerpt = DiffExcerpt(omitted=f"The patch cannot be read: {error}.")
        if task["task"] == self._log.task:
            self._shown_patch, self._patch.visible = ref, True
            self._diff.show(excerpt, f"“mesh blob get {ref.get('blob')}” prints all of it.")
