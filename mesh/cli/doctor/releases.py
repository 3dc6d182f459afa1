"""What `mesh doctor` says about the releases and the agents' code on all hosts."""

from collections.abc import Iterable, Iterator
from typing import Any

from mesh.cli.doctor.finding import Finding
from mesh.local.wording.peer_names import peer_names

Row = dict[str, Any]


def look(statuses: list[Row]) -> Iterator[Finding]:
    """Compare the local peers that have answered, and the live members that they see."""
    members = [each for status in statuses for each in status.get("members", ())]
    known = {it["id"]: it for it in members if it["state"] == "alive" and it.get("release")}
    known |= {it["id"]: it for it in statuses}
    rows = sorted(known.values(), key=lambda row: row["name"])
    yield _releases(rows, sorted({str(it.get("python", "?")) for it in statuses}))
    if with_agents := [row for row in rows if row.get("agents_digest")]:
        yield _agents(with_agents)


def _grouped(rows: Iterable[Row], key: str) -> str:
    names: dict[str, list[str]] = {}
    for row in rows:
        names.setdefault(row[key], []).append(row["name"])
    return "; ".join(f"{value} at {peer_names(names[value])}" for value in sorted(names))


def _releases(rows: list[Row], pythons: list[str]) -> Finding:
    found = f"stigmesh {_grouped(rows, 'release')} (Python {', '.join(pythons)} on this host)"
    newest = [row["supports"][1] for row in rows]
    if len({row["release"] for row in rows}) > 1 or len(set(newest)) > 1:
        return Finding(
            "version", "peers", "warning", found,
            "the peers run different releases, and new formats stay off until all are upgraded",
            "upgrade the older hosts one at a time; `mesh upgrade status` shows the progress",
        )  # fmt: skip
    # A peer that is still joining shows a version below those that it supports.
    if any(row["supports"][0] <= row["mesh_version"] < newest[0] for row in rows):
        return Finding(
            "version", "peers", "warning", f"{found}, and the upgrade is not finalised",
            f"hosts can still go back, but what needs mesh version {newest[0]} stays off",
            "run `mesh upgrade finalize` once you trust the new release",
        )  # fmt: skip
    return Finding("version", "peers", "ok", found)


def _agents(rows: list[Row]) -> Finding:
    found = _grouped(rows, "agents_digest")
    digests: dict[frozenset[str], set[str]] = {}
    for row in rows:
        digests.setdefault(frozenset(row["skills"]), set()).add(row["agents_digest"])
    if all(len(each) == 1 for each in digests.values()):
        return Finding("code", "agents", "ok", found)
    return Finding(
        "code", "agents", "warning", found,
        "peers with the same skills run different code, so a result may depend on where it runs",
        "copy the same files to each host, and run `mesh reload --everywhere`; inline skills need "
        "a restart of their peer",
    )  # fmt: skip
