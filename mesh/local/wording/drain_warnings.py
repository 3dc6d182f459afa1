"""The warnings that the command line and the web UI show when a needed peer is drained."""

from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any

from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask

ONLY_COPY = "it is the last peer, so its folder has the only copy of the mesh's tasks and schedules"
THERE = ("alive", "suspect", "paused")
"""States of electors that are not lost."""


def quorum_warning(entry: Any, timeout_s: float) -> str:
    """Return a warning if a local peer that is leaving is an elector, or else ""."""
    try:
        told = ask(Path(entry.socket), "electorate", timeout_s=timeout_s)
        members = ask(Path(entry.socket), "peers", timeout_s=timeout_s)
    except (NoAnswer, QuestionRefused):
        return ""
    others = {row["id"] for row in members if row["state"] in THERE} - {entry.id}
    electors = told["electors"]
    if entry.id not in electors:
        return ""
    name = entry.name
    if len(others.intersection(electors)) >= told["quorum"]:
        return (
            f"warning: {name} is still an elector, so votes will lack its answer. If it is leaving "
            f"for good, run `mesh electors remove {name}`"
        )
    lack = "is the only elector" if len(electors) == 1 else "is needed for the electors' quorum"
    return (
        f"warning: {name} {lack}, so nothing can be decided by vote without it. Before you "
        f"discard its folder, restart it and run `mesh electors replace {name} PEER`"
    )


def only_copy_warning(name: str) -> str:
    """Return the warning for the last peer of a mesh."""
    return f"keep the folder of {name} unless you are giving up the mesh: {ONLY_COPY}"


def drain_notice(name: str, told: dict[str, Any]) -> str:
    """Return a warning if the answer to ``drain`` says that data stays at the peer, or else ""."""
    return only_copy_warning(name) if told.get("only_copy") else blobs_warning(name, told)


def blobs_warning(name: str, told: dict[str, Any]) -> str:
    """Return a warning if the answer to ``drain`` says that blobs have not moved, or else ""."""
    if not told.get("blobs_left"):
        return ""
    return (
        f"warning: no other peer took {told['blobs_left']} of the blobs of {name}, so keep its "
        "folder. To move them, make room at another peer, restart this one and drain it again. To "
        f"give them up, run `mesh revoke {name}`; until then, backups list it as absent"
    )


def few_peers_warning(
    asked: Any, leaving: Sequence[Any], voters: Collection[str], timeout_s: float
) -> str:
    """Return a warning if only one or two peers can hold replicas without some others, or "".

    Args:
        asked: The local peer that is asked for the members.
        leaving: The local peers that are drained or removed.
        voters: The ids of the peers that vote in any partition.
        timeout_s: How long to wait for the answer.
    """
    try:
        members = ask(Path(asked.socket), "peers", timeout_s=timeout_s)
    except (NoAnswer, QuestionRefused):
        return ""
    gone = {entry.id for entry in leaving}
    others = [row for row in members if row["id"] not in gone and may_hold_replicas(row)]
    staying = {row["id"]: row["name"] for row in others if row["state"] in THERE}
    down = {row["id"]: row["name"] for row in others if row["state"] == "dead"}
    names = " and ".join(sorted(staying.values()))
    start = f"warning: without {', '.join(entry.name for entry in leaving)}"
    remedy = "add a peer"
    if down:
        remedy = f"start {', '.join(sorted(down.values()))} again, or {remedy}"
    if len(staying) == 1:
        return (
            f"{start}, tasks and schedules have a single copy, on the disk of {names}. For a "
            f"second copy, {remedy}"
        )
    if len(staying) != 2 or not down.keys().isdisjoint(voters):
        return ""  # A dead voter keeps its place, so its partitions still have three.
    if len(voters) == 1 and (voter := staying.get(min(voters))):
        who = f"{voter} is the only voter"
    else:
        who = "each partition will have only one voter, which `mesh partitions` shows as its leader"
    return (
        f"{start}, only {names} are left, and {who}. Tasks with an idempotency key wait while the "
        f"voter is down. For automatic failover, {remedy}"
    )


def may_hold_replicas(member: dict[str, Any]) -> bool:
    """Return False if a row of the verb ``peers`` says that the member may not hold replicas."""
    return member.get("may_hold_replicas") is not False
