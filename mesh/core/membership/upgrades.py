"""Decides when a peer raises its mesh version, for the real driver and for the simulated one.

The version rises when an operator finalises an upgrade at this peer, or when a member that may hold
replicas shows a higher one. The driver stores it first, and then tells the core by `ShowSoftware`.
"""

from collections.abc import Set
from typing import Any

from mesh.core.membership.absentees import absentees, known_electors
from mesh.core.peer import PeerCore
from protocols.errors import Refused
from protocols.gossip.messages import MemberRecord
from protocols.identity import text_id

PRESENT = ("alive", "suspect")


def version_to_adopt(core: PeerCore, member: bytes) -> int:
    """Return the version that this peer should have, now that it has seen a member's record."""
    record = core.gossip.record_of(member)
    if record is None or not core.gossip.may_hold_replicas(member):
        return core.software.active
    return max(core.software.active, record.software.active)


def version_to_finalise(core: PeerCore, without: Set[str] = frozenset()) -> int:
    """Return the newest version if every peer supports it. It may be active already.

    Args:
        core: The peer at which an operator finalises the upgrade.
        without: The names or ids of stopped peers that are not waited for.

    Raises:
        Refused: Forbidden, InvalidInput, UpgradeIncomplete or Unavailable.
    """
    status = upgrade_status(core)
    me, target = status["peers"][0], int(status["target"])
    if not me["may_hold_replicas"] or me["state"] not in PRESENT:
        text = "only a member that may hold replicas can finalise an upgrade; use another host"
        raise Refused("Forbidden", text)
    if target == status["mesh_version"]:
        return target
    if not core.partitions.count:
        raise Refused("Unavailable", "this peer has not heard from the mesh yet; try again")
    if unknown := without - {row[key] for row in status["peers"] for key in ("name", "id")}:
        text = f"no peer is called {min(unknown)!r}; `mesh upgrade status` lists them"
        raise Refused("InvalidInput", text)
    obstacles = [
        f"{row['name']} {row['blocks']}"
        for row in status["peers"]
        if row["blocks"] and (row["state"] in PRESENT or not without & {row["name"], row["id"]})
    ]
    if obstacles:
        raise Refused(
            "UpgradeIncomplete",
            f"cannot finalise mesh version {target}: {'; '.join(obstacles)}. Start "
            "each of them with the new release, or name a stopped one with --without",
        )
    return target


def upgrade_status(core: PeerCore) -> dict[str, Any]:
    """Return the active version, the one that finalising would activate, and all peers.

    Raises:
        Refused: Unavailable, while this peer is starting.
    """
    peers, mine = _peers(core), core.software
    trusted = [row for row in peers if row["state"] in PRESENT and row["may_hold_replicas"]]
    target = max([mine.newest, *(row["supports"][1] for row in trusted)])
    for row in peers:
        row["blocks"] = _obstacle(row, target) if target > mine.active else None
    if target > mine.active:
        state = "rolling" if any(row["blocks"] for row in peers) else "ready"
    else:
        lags = any(row["state"] in PRESENT and row["mesh_version"] < target for row in peers)
        state = "finalizing" if lags else "finalized"
    return {"state": state, "mesh_version": mine.active, "target": target, "peers": peers}


def software_fields(record: MemberRecord | None) -> dict[str, Any]:
    """Return a member's release, agents and versions. All are None if its record is unknown."""
    software = None if record is None else record.software
    return {
        "release": software and software.release,
        "agents_digest": software and (software.agents.hex() or None),
        "mesh_version": software and software.active,
        "supports": software and [software.oldest, software.newest],
    }


def _peers(core: PeerCore) -> list[dict[str, Any]]:
    """Describe this peer, and then every other one that runs or may come back."""
    gossip = core.gossip
    known = {
        peer: ("", "unmet")
        for peer in sorted(absentees(core))
        if core.partitions.is_listed(peer) or peer in known_electors(core)
    }
    known |= {peer: (name, "unmet") for peer, name in gossip.remembered_names().items()}
    known |= {each.peer: (each.name, each.state) for each in gossip.members()}
    myself = gossip.myself()
    if myself is None:
        raise Refused("Unavailable", "this peer is still starting; try again")
    rows = [_row(core, myself.peer, myself.name, myself.state)]
    for peer in sorted(known, key=known.__getitem__):
        record = gossip.record_of(peer)
        if peer not in core.trust.outcasts and not (record and record.for_good):
            rows.append(_row(core, peer, *known[peer]))
    return rows


def _row(core: PeerCore, peer: bytes, name: str, state: str) -> dict[str, Any]:
    return {
        "name": name or text_id(peer),
        "id": text_id(peer),
        "state": state,
        "may_hold_replicas": core.gossip.may_hold_replicas(peer),
        **software_fields(core.gossip.record_of(peer)),
    }


def _obstacle(row: dict[str, Any], target: int) -> str | None:
    if row["state"] != "alive":
        return "does not answer, so its release is unknown"
    if row["supports"][1] < target:
        return f"runs {row['release']}, which supports mesh versions up to {row['supports'][1]}"
    return None
