# Made of mesh/client/async_moves.py by `make unasync`: change that one.
"""Moves the waiting runs of a workflow to another version, one at a time; for synchronous code.

For each run the home peer has its own worker replay the history against the new version. The run's
leader is then asked to move it, provided that its history is still the one that was replayed.
"""

from collections.abc import Callable, Sequence
from typing import Any

from mesh.local.errors import Refused

UNSETTLED = ("accepted", "running", "waiting")
PAGE = 1000
"""Runs that are listed at once."""
TRIES = 3
"""How often a run is replayed that goes on in the meantime."""
PASSING = ("HistoryChanged", "Running", "Busy", "OutcomeUnknown", "Unavailable")
PAUSE_S = 0.25

Request = Callable[[str, dict[str, Any]], Any]
Pause = Callable[[float], Any]
Progress = Callable[[int, int], object]


class Move:
    """One request to move runs of a workflow to a version."""

    def __init__(
        self, request: Request, pause: Pause, skill: str, version: str, *, dry_run: bool
    ) -> None:
        """Takes what asks the home peer, what waits so many seconds, and the target."""
        self._request = request
        self._pause = pause
        self._skill = skill
        self._version = version
        self._dry_run = dry_run
        self._silent: dict[str, None] = {}
        self._unavailable: set[int] = set()

    def run(
        self, source: str, tasks: Sequence[str] | None, progress: Progress | None
    ) -> dict[str, Any]:
        """Move these runs, or else all that have not ended; with a `source`, of that version only.

        Raises:
            Refused: the home peer cannot replay against the new version.
        """
        self._request("replay", {"skill": self._skill, "version": self._version})
        runs = self._listed(source) if tasks is None else [*dict.fromkeys(tasks)]
        moved: list[str] = []
        refused: list[dict[str, str]] = []
        for done, task in enumerate(runs, 1):
            try:
                self._move(task, source)
            except Refused as error:
                if tasks or error.kind != "Ended":
                    refused.append({"task": task, "kind": error.kind, "reason": error.message})
            else:
                moved.append(task)
            if progress is not None:
                progress(done, len(runs))
        missing = {"silent": list(self._silent), "unavailable": sorted(self._unavailable)}
        return {"moved": moved, "refused": refused, **missing, "dry_run": self._dry_run}

    def _listed(self, source: str) -> list[str]:
        """The runs to move, oldest first; notes the peers and partitions that did not answer."""
        runs: dict[str, None] = {}
        only: dict[str, Any] = {"skill": self._skill}
        wanted = {"states": UNSETTLED, "workflows": True, "everywhere": True, "limit": PAGE}
        while True:
            page = self._request("tasks", {**wanted, "only": only})
            self._silent |= dict.fromkeys(page["silent"])
            self._unavailable.update(page.get("unavailable", ()))
            for row in page["tasks"]:
                version = row["skill"].partition("@")[2]
                if version != self._version and source in ("", version):
                    runs[row["task"]] = None
            before = page.get("next")
            if before is None or before == only.get("before"):  # A peer may repeat a page.
                return list(reversed(runs))
            only["before"] = before

    def _move(self, task: str, source: str) -> None:
        for tries in range(1, TRIES + 1):
            try:
                self._replay_and_move(task, source)
            except Refused as error:
                if error.kind not in PASSING or tries == TRIES:
                    raise
                self._pause(PAUSE_S * tries)
            else:
                return

    def _replay_and_move(self, task: str, source: str) -> None:
        target = {"task": task, "version": self._version}
        replayed = self._request("replay", {**target, "skill": self._skill})
        if replayed["version"] == self._version:
            return
        if source not in ("", replayed["version"]):
            raise Refused(
                "OtherVersion",
                f"the run is on version {replayed['version']} of its workflow, and only runs on "
                f"version {source} were to be moved",
            )
        # Of a run that has ended, or is being undone, its leader says that, and moves nothing.
        if replayed["differences"] and replayed["state"] in UNSETTLED:
            raise Refused("ReplayMismatch", "; ".join(replayed["differences"]))
        expected = {"revision": replayed["revision"], "dry_run": self._dry_run}
        self._request("move", {**target, **expected})
