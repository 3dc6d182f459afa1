"""What `mesh doctor` says about the disk space of the peers' partition stores."""

from collections.abc import Iterator
from typing import Any

from mesh.cli.doctor.finding import Finding
from mesh.cli.doctor.peers import Seen
from mesh.cli.doctor.troubles import MAKE_ROOM
from mesh.definitions.quantities import size_text
from protocols.signals import WITHDRAWN

CHECK = "space"


def look(peers: list[Seen]) -> Iterator[Finding]:
    """Report on each local peer that answers, and on other members that are short of space."""
    known = {each["id"]: each for peer in peers for each in peer.status.get("short_of_space", ())}
    for peer in peers:
        if "space" in peer.status:
            known[peer.id] = {"name": peer.name, **peer.status["space"]}
    troubles = [row for peer in peers for row in peer.status.get("troubles", ())]
    withdrawn = {row["name"] for row in troubles if row["kind"] == WITHDRAWN}
    for space in sorted(known.values(), key=lambda each: each["name"]):
        yield _finding(space, space["name"] in withdrawn)
    for peer in peers:
        if (board := peer.status.get("blackboard")) and board["level"] != "ok":
            yield _board_finding(peer.name, board)


def _board_finding(name: str, board: dict[str, Any]) -> Finding:
    found = (
        f"its blackboard holds {size_text(board['used'])} of at most {size_text(board['limit'])}"
    )
    remedy = f"delete entries that are no longer needed, or {board['remedy']}"
    if board["level"] == "short":
        why = "the blackboard is nearly full, and will refuse new entries when it is"
        return Finding(CHECK, name, "warning", found, why, remedy)
    why = "the blackboard is full, so it has room only for claims, counters and pheromones"
    return Finding(CHECK, name, "problem", found, why, remedy)


def _finding(space: dict[str, Any], has_withdrawn: bool) -> Finding:
    name, used, limit = space["name"], size_text(space["used"]), size_text(space["limit"])
    if space["limited_by"] == "quota":
        found = f"its partitions use {used} of its quota of {limit}"
        remedy = "restart it with a larger --quota (an option of `mesh up` and `mesh serve`)"
    else:
        found = f"its partitions use {used} of the {limit} that its disk has room for"
        remedy = "free some space on its disk, or enlarge the disk"
    remedy += (
        ", shorten --retention, or cancel waiting tasks that are no longer needed. Tasks with an "
        "idempotency key are kept for 24 hours regardless, unless you delete them with `mesh erase`"
    )
    if space["level"] == "ok":
        return Finding(CHECK, name, "ok", found)
    if space["level"] == "short":
        why = (
            "it is short of space, so its partitions may delete ended runs early, and may refuse "
            "new tasks if it fills up"
        )
        return Finding(CHECK, name, "warning", found, why, remedy)
    if has_withdrawn:
        why = "it is full, so its replicas fall behind, and new tasks have one copy less"
        return Finding(CHECK, name, "problem", found, why, MAKE_ROOM)
    why = "it is full, so its partitions refuse new tasks, and it takes no new replicas"
    return Finding(CHECK, name, "problem", found, why, remedy)
