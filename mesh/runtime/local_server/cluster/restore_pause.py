"""The requests ``restore.status`` and ``restore.resume``."""

from collections.abc import Callable
from typing import Any

from mesh.runtime.local_server.leaders import LeaderClient
from protocols.tasks.placement.pause import PauseRequest, PauseState


class PauseService:
    """Shows and ends the pause of a restored mesh."""

    def __init__(self, leaders: LeaderClient) -> None:
        self._leaders = leaders

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Return the method that answers each request, by its name."""
        return {"restore.status": self.status, "restore.resume": self.resume}

    async def status(self, _: Any) -> dict[str, list[int]]:
        """Return the partitions that are paused, and those that did not answer."""
        states, missing = await self._leaders.ask_each(PauseRequest(False), PauseState)
        return {"paused": [n for n in states if states[n].is_paused], "missing": missing}

    async def resume(self, _: Any) -> dict[str, list[int]]:
        """End the pause. A partition that did not answer may or may not have been resumed."""
        before = await self.status(None)
        done, missing = await self._leaders.ask_each(PauseRequest(True), PauseState)
        return {"resumed": [n for n in before["paused"] if n in done], "missing": missing}
