"""Reads the lines that a task has logged, from the peers at which its attempts ran."""

from collections.abc import Generator, Iterable, Mapping
from typing import Any

import msgspec

from mesh.definitions.limits import UNDECODABLE

Event = dict[str, Any]

FIELD = "transcript"
"""The field that marks a logged line as part of a command's transcript."""
SEARCH = "events.search"
PAGES_LIMIT = 256
"""The most pages that one reading takes from one peer. Two full event files need fewer."""


class TaskLog:
    """The log lines of one task that have been read so far. The caller sends the requests.

    Attributes:
        events: The ``agent.log`` events, in the order of the attempts.
    """

    def __init__(self, task: str) -> None:
        self.task = task
        self.events: list[Event] = []
        self._cursors: dict[str, str] = {}

    def requests(self, peer: str) -> Generator[dict[str, Any], Mapping[str, Any]]:
        """Yield the arguments of each `SEARCH` for a peer's new lines, and take its answer."""
        query = {"kinds": ["agent.log"], "ids": [self.task]}
        for _ in range(PAGES_LIMIT):
            page = yield {"peer": peer, "query": query, "cursor": self._cursors.get(peer, "")}
            found = filter(None, map(_event_of, page["lines"].encode().splitlines()))
            self.events += [it for it in found if it.get("task") == self.task and "text" in it]
            self.events.sort(key=lambda event: event.get("attempt", 0))
            self._cursors[peer] = page["cursor"]
            if not page["more"]:
                return


def _event_of(line: bytes) -> Event | None:
    try:
        return msgspec.json.decode(line, type=Event)
    except UNDECODABLE:
        return None


def peers_of(task: Mapping[str, Any], members: Iterable[Mapping[str, Any]]) -> dict[str, str]:
    """Return the names, by id, of the members that ran a task. `task` is from ``why``."""
    names = {attempt["peer"] for attempt in task["history"]}
    return {member["id"]: member["name"] for member in members if member["name"] in names}


def is_of_transcript(event: Event) -> bool:
    """Return whether a logged line is part of a command's transcript."""
    return isinstance(fields := event.get("fields"), dict) and FIELD in fields


def lines_of(events: Iterable[Event]) -> list[str]:
    """Return the texts of some lines, with a heading for each attempt if there are several."""
    by_attempt: dict[Any, list[str]] = {}
    for event in events:
        by_attempt.setdefault(event.get("attempt"), []).append(str(event["text"]))
    return [
        line
        for attempt, lines in by_attempt.items()
        for line in [f"Attempt {attempt}:"] * (len(by_attempt) > 1) + lines
    ]
