"""Asks many peers for their status, and transfers each different list of members only once.

A status lists every member, so those of N peers would have N² rows. But peers mostly agree, which
the digest `view` shows.
"""

from pathlib import Path
from typing import Any

from mesh.local.ipc.one_shot_request import ask

Status = dict[str, Any]


def ask_brief_status(socket: Path, timeout_s: float) -> Status:
    """Return a peer's status without its members.

    Raises:
        NoAnswer, QuestionRefused: The peer does not answer, or refuses.
    """
    status: Status = ask(socket, "status", {"members": "none"}, timeout_s=timeout_s)
    return status


class Statuses:
    """One round of status requests. Members' loads and clocks are as the first peer gave them."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._members: dict[str, list[Status]] = {}

    def ask(self, socket: Path) -> Status:
        """Return a peer's status with its members.

        Raises:
            NoAnswer, QuestionRefused: The peer does not answer, or refuses.
        """
        return self.completed(socket, ask_brief_status(socket, self._timeout_s))

    def completed(self, socket: Path, status: Status) -> Status:
        """Add the members to a brief status, and ask for them only if its view is new.

        Raises:
            NoAnswer, QuestionRefused: The peer does not answer, or refuses.
        """
        if status["view"] not in self._members:
            status = ask(socket, "status", {"members": "all"}, timeout_s=self._timeout_s)
            self._members[status["view"]] = status["members"]
        members = self._members[status["view"]]
        return status | {"members": [each for each in members if each["id"] != status["id"]]}
