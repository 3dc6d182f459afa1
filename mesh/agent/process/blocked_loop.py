"""Notices from another thread that a worker's event loop has stopped turning."""

from mesh.agent.failures.error_text import written
from mesh.agent.failures.project_files import is_project_file
from mesh.agent.process.loop import LoopHost

CHECKS_LIMIT = 5
"""The loop counts as blocked when it has left a call unanswered for this many checks."""


class BlockedLoop:
    """It counts checks instead of reading a clock, so a process that was frozen is not at fault."""

    def __init__(self, loop: LoopHost) -> None:
        self._loop = loop
        self._has_answered = True
        self._checks = 0
        self._place = ""

    def check(self, has_jobs: bool) -> str:
        """Return where the loop was found blocked, or "" if it runs. An idle one is not woken."""
        if self._has_answered:
            self._checks, self._place = 0, ""
            if has_jobs and self._loop.has_started:
                self._has_answered = False
                self._loop.post(self._answer)
        else:
            self._checks += 1
            if self._checks == CHECKS_LIMIT and (stack := self._loop.stack()):
                frame = ([each for each in stack if is_project_file(each.filename)] or stack)[-1]
                self._place = written(f"{frame.filename}:{frame.lineno} in {frame.name}")
        return self._place

    def _answer(self) -> None:
        self._has_answered = True
