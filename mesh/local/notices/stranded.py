"""Finds stranded tasks: those whose skill, or whose version of it, has no host.

The counts of `mesh backlog` show a skill that has no host at all. They do not tell versions apart,
so for a skill that has a host, a few of its newest and oldest queued tasks are read.
"""

import shlex
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

from mesh.definitions.limits import NEVER_UNBLOCKED, WORK_LISTED_LIMIT
from mesh.local.errors import counted
from mesh.local.ipc.one_shot_request import QuestionRefused
from mesh.local.notices.finding import Finding
from mesh.local.requests.partition_status import Row

CHECK = "skills"
VERSIONS_S = 2.0
"""The time budget for reading queued tasks. After it, no further skill is checked."""
TASKS_LIMIT = 100
"""The most tasks that are read at each end of a skill's queue."""
OLDEST_S = 1.0
"""The tasks that were accepted this soon after the oldest one are read with it."""
SUSPENDED_LIMIT = 200
"""The newest suspended runs that are read. Any other is found when it wakes and is queued."""

Ask = Callable[[str, Any], Any]
"""Sends a verb and its arguments to a peer, and returns the answer."""


class Queues:
    """A snapshot of the whole mesh's queued tasks, and of the skills that have hosts.

    Attributes:
        rows: The rows of `mesh backlog` that have queued tasks.
        missing: The partitions that did not answer.
        hosted: The versions that have a live host, by skill.
        unchecked: For how many skills `without_host` had no time to read tasks.
    """

    def __init__(self, ask: Ask) -> None:
        self._ask = ask
        backlog = ask("backlog", {})
        self._counted_at = time.time()
        self._scaled = {row["skill"] for row in backlog["skills"] if row["wait_for_workers"]}
        self.rows: list[Row] = [row for row in backlog["skills"] if row["queued"]]
        self._blocked = [row["skill"] for row in backlog["skills"] if row.get("blocked")]
        self.missing: list[int] = backlog["missing"]
        self.hosted: dict[str, list[str]] = {}
        self.unchecked = 0
        for row in ask("skills", None):
            if row["peers"]:
                name, _, version = row["skill"].partition("@")
                self.hosted.setdefault(name, []).append(version)

    def without_host(self, may_come: Callable[[str, list[str]], bool]) -> list[Finding]:
        """Report the queued tasks that no host can take.

        Args:
            may_come: Says whether a skill that waits for workers can expect some of a version,
                given the versions that are hosted.
        """
        found = [
            _no_host(row["skill"], counted(row["queued"], "queued task"), not self.missing)
            for row in self.rows
            if row["skill"] not in self.hosted and not row["wait_for_workers"]
        ]
        # The tasks of a version without a host only grow older, so the oldest queues come first.
        queues = [row for row in self.rows if row["skill"] in self.hosted and not self.missing]
        queues.sort(key=lambda row: row["oldest_seconds"])
        ends = time.monotonic() + VERSIONS_S
        while queues and time.monotonic() < ends:
            row = queues.pop()
            tasks, is_exact = self._sample(row["skill"], self._counted_at - row["oldest_seconds"])
            hosted, stuck = self.hosted[row["skill"]], Counter[str]()
            for task in tasks:
                version = task["skill"].partition("@")[2]
                # If it waits for something else, such as an actor's turn, its version may change.
                lacks_host = version not in hosted and task["skill"] in (task["waits_for"] or "")
                if lacks_host and not (row["wait_for_workers"] and may_come(version, hosted)):
                    stuck[task["skill"]] += 1
            found += [
                _no_host(skill, counted(count, "queued task"), is_exact)
                for skill, count in sorted(stuck.items())
            ]
        self.unchecked = len(queues)
        return found

    def suspended_without_host(self) -> list[Finding]:
        """Report the suspended runs that no host could continue if they woke now."""
        wanted = {"states": ["waiting"], "workflows": True, "limit": SUSPENDED_LIMIT}
        page = self._ask("tasks", wanted | {"everywhere": True})
        stuck = Counter[str]()
        for run in page["tasks"]:
            name, _, version = run["skill"].partition("@")
            hosted = self.hosted.get(name, [])
            # Without a step it is tied to no version, and a reaction's run follows a rename.
            is_tied = run["steps"] and (hosted or "reaction" not in run["tags"])
            if is_tied and version not in hosted and name not in self._scaled:
                stuck[run["skill"] if hosted else name] += 1
        return [
            _no_host(skill, counted(count, "suspended run"), not page["next"], "waiting")
            for skill, count in sorted(stuck.items())
        ]

    def blocked_for_good(self) -> list[Finding]:
        """Report the tasks of queues whose predecessors have ended without a result."""
        found = []
        for queue in self._blocked:
            try:
                listed = self._ask("work.list", {"queue": queue, "limit": WORK_LISTED_LIMIT})
            except QuestionRefused:
                continue  # Its declaration has been removed.
            stuck = [it for it in listed["blocked"] if NEVER_UNBLOCKED in (it["waits_for"] or "")]
            if stuck:
                task, is_exact = stuck[0], listed["counts"]["blocked"] == len(listed["blocked"])
                count = f"{'' if is_exact else 'at least '}{counted(len(stuck), 'task')}"
                found.append(
                    Finding(
                        CHECK, queue, "warning",
                        f"it has {count} blocked for good: {task['task']} waits for "
                        f"{task['waits_for']}", "no taker will get such a task",
                        f"redrive the predecessor, or cancel the task. `mesh queue show {queue}` "
                        "lists them",
                    )
                )  # fmt: skip
        return found

    def _sample(self, name: str, oldest_at: float) -> tuple[list[Row], bool]:
        """Return a skill's newest and oldest queued tasks, and whether those are all of them."""

        def page(**only: int) -> Any:
            wanted = {"states": ["accepted"], "limit": TASKS_LIMIT, "everywhere": True}
            return self._ask("tasks", wanted | {"only": {"skill": name, **only}})

        newest = page()
        tasks = newest["tasks"]
        if newest["next"]:
            tasks = tasks + page(until_ns=round((oldest_at + OLDEST_S) * 1e9))["tasks"]
        is_whole = not any(newest.get(key) for key in ("next", "silent", "unavailable"))
        return list({task["task"]: task for task in tasks}.values()), is_whole


def _no_host(skill: str, tasks: str, is_exact: bool, state: str = "accepted") -> Finding:
    name, _, version = skill.partition("@")
    what = "version" if version else "skill"
    return Finding(
        CHECK, skill, "warning",
        f"no live peer or worker hosts this {what}, and it has "
        f"{'' if is_exact else 'at least '}{tasks}",
        "such tasks wait until a host appears or their deadline passes",
        f"restore the {what} and load its agent again, or start a peer or worker that hosts it. "
        f"`mesh tasks --skill {shlex.quote(name)} --state {state}` lists the tasks, and "
        f"`mesh cancel --skill {shlex.quote(skill)}` cancels them"
        + f". `mesh move {shlex.quote(name)} VERSION` moves a workflow's runs" * bool(version),
    )  # fmt: skip
