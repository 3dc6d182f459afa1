"""What the command line and the page say when a peer that will be missed is drained."""

from pathlib import Path
from typing import Any

from mesh.local.ask import NoAnswer, QuestionRefused, ask

ONLY_COPY = "it is the last peer, so its folder has the only copy of the mesh's tasks and schedules"
THERE = ("alive", "suspect", "paused")
"""States of electors that are not lost."""


def quorum_warning(entry: Any, timeout_s: float) -> str:
    """Return a warning if the electors have no quorum without a local peer, or else ""."""
    try:
        told = ask(Path(entry.socket), "electorate", timeout_s=timeout_s)
        members = ask(Path(entry.socket), "peers", timeout_s=timeout_s)
    except (NoAnswer, QuestionRefused):
        return ""
    others = {row["id"] for row in members if row["state"] in THERE} - {entry.id}
    electors = told["electors"]
    if entry.id not in electors or len(others.intersection(electors)) >= told["quorum"]:
        return ""
    name = entry.name
    lack = "is the only elector" if len(electors) == 1 else "is needed for the electors' quorum"
    return (
        f"warning: {name} {lack}, so nothing can be decided by vote without it. Before you "
        f"discard its folder, restart it and run `mesh electors replace {name} PEER`"
    )


def drain_notice(name: str, told: dict[str, Any], warning: str) -> str:
    """Return what to say after the answer to ``drain``, given the earlier `quorum_warning`."""
    if told.get("only_copy"):
        return f"keep the folder of {name} unless you are giving up the mesh: {ONLY_COPY}"
    return "\n".join(filter(None, (blobs_warning(name, told), warning)))


def blobs_warning(name: str, told: dict[str, Any]) -> str:
    """Return a warning if the answer to ``drain`` says that blobs have not moved, or else ""."""
    if not told.get("blobs_left"):
        return ""
    return (
        f"warning: no other peer took {told['blobs_left']} of the blobs of {name}, so keep its "
        "folder. To move them, make room at another peer, restart this one and drain it again. To "
        f"give them up, run `mesh revoke {name}`; until then, backups list it as absent"
    )


def single_copy_warning(entry: Any, timeout_s: float) -> str:
    """Return a warning if only one peer can hold replicas without a local peer, or else ""."""
    try:
        members = ask(Path(entry.socket), "peers", timeout_s=timeout_s)
    except (NoAnswer, QuestionRefused):
        return ""
    others = [row for row in members if row["id"] != entry.id and may_hold_replicas(row)]
    staying = [row["name"] for row in others if row["state"] in THERE]
    if len(staying) != 1:
        return ""
    down = ", ".join(sorted(row["name"] for row in others if row["state"] == "dead"))
    remedy = f"start {down} again, or add a peer" if down else "add a peer"
    return (
        f"warning: without {entry.name}, tasks and schedules have a single copy, on the disk of "
        f"{staying[0]}. For a second copy, {remedy}"
    )


def may_hold_replicas(member: dict[str, Any]) -> bool:
    """Return False if a row of the verb ``peers`` says that the member may not hold replicas."""
    return member.get("may_hold_replicas") is not False
