"""Who keeps whose tasks, joined from what several peers say."""

from typing import Any

AWAY = frozenset({"down", "dead", "left", "paused", "revoked"})
"""States of a peer that keeps nobody's tasks."""


def learn_shards(known: dict[str, dict[str, Any]], status: dict[str, Any]) -> None:
    """Adds who keeps whose tasks, as a peer says: of two that differ the later term counts."""
    for shard in status.get("shards", ()):
        before = known.get(shard["id"])
        if before is None or shard["term"] >= before["term"]:
            known[shard["id"]] = shard


def kept(shard: dict[str, Any] | None, away: set[str]) -> dict[str, Any]:
    """On how many disks a peer's tasks are, and who keeps them where it does not itself.

    Whoever kept them last may be away, and nobody has taken over yet: then there are 0 copies.
    """
    if shard is None:
        return {"copies": None, "kept_by": None, "holders": [], "copies_why": None}
    if shard["custodian"] is None or shard["custodian"] in away:
        why = shard["why"] if shard["custodian"] is None else f"{shard['custodian']} is away"
        return {"copies": 0, "kept_by": None, "holders": shard["holders"], "copies_why": why}
    keeper = shard["custodian"] if shard["custodian"] != shard["name"] else None
    return {
        "copies": shard["copies"],
        "kept_by": keeper,
        "holders": shard["holders"],
        "copies_why": shard["why"],
    }
