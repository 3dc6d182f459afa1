"""The commands that show and finalise a rolling upgrade."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any

import typer

from mesh.cli.terminal.local_peers import ask_peer, open_folder, some_peer
from mesh.cli.terminal.options import DirOption, JsonOption, duration_option
from mesh.cli.terminal.output import TIMED_OUT, fail, line_of, print_json, print_table

POLL_S = 0.2
COLUMNS = ["name", "state", "release", "supports", "mesh_version", "agents_digest"]
SUMMARIES = {
    "finalized": "It is final, and every live peer uses it.",
    "finalizing": "Some peers have not stored it yet.",
    "rolling": "Not every peer is ready for version {target}. Hosts can still go back.",
    "ready": "Every peer supports version {target}. Hosts can go back until you run `mesh "
    "upgrade finalize`.",
}
TimeoutOption = Annotated[float, duration_option("--timeout", "How long to wait.")]


def status(
    wait: Annotated[
        bool,
        typer.Option(
            "--wait",
            help="First wait until this host's agents are loaded and all partitions are healthy, "
            "so that the next host may be stopped.",
        ),
    ] = False,
    timeout: TimeoutOption = 120,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the mesh version, each peer's release, and whether an upgrade can be finalised.

    Notes:
        --json prints `{"state", "mesh_version", "target", "peers": [{"name", "id", "state",
        "may_hold_replicas", "release", "agents_digest", "mesh_version", "supports": [oldest,
        newest], "blocks"}]}`.

        `blocks` says why a peer prevents finalising, or is null.
    """
    entry, _ = some_peer(open_folder(at, guess=True))
    if wait:
        _wait(lambda: _why_not_healthy(entry), timeout, "do not stop another host yet")
    _print(ask_peer(entry, "upgrade.status", None), as_json)


def finalize(
    without: Annotated[
        list[str] | None,
        typer.Option(
            "--without",
            metavar="PEER",
            help="Go on although this peer is down. It can only return with the new release.",
        ),
    ] = None,
    timeout: TimeoutOption = 120,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Activate the formats of the new release. After this, no host can go back.

    Every peer must be running the new release. The command returns once every live peer has stored
    the new mesh version, and it can be repeated. A peer that fails meanwhile does so on its return.

    Notes:
        Exits with status 1 if a peer is not ready.

        --json prints the keys of `upgrade status`.
    """
    entry, _ = some_peer(open_folder(at))
    ask_peer(entry, "upgrade.finalize", {"without": without or []})

    def why_unfinished() -> str:
        is_spreading = ask_peer(entry, "upgrade.status", None)["state"] == "finalizing"
        return "the upgrade is final, but not every peer has confirmed it" if is_spreading else ""

    _wait(why_unfinished, timeout, "`mesh upgrade status` shows which")
    _print(ask_peer(entry, "upgrade.status", None), as_json)


def _wait(why_not: Callable[[], str], timeout_s: float, advice: str) -> None:
    ends = time.monotonic() + timeout_s
    while why := why_not():
        if time.monotonic() >= ends:
            fail(f"after {timeout_s:g} s, {why}; {advice}", TIMED_OUT)
        time.sleep(POLL_S)


def _why_not_healthy(entry: Any) -> str:
    from mesh.local.requests.partition_status import ask_partitions

    own = ask_peer(entry, "status", None)
    for ailing in own["ailing"]:
        return f"agent {ailing['agent']} cannot work: {ailing['reason']}"
    if not own["ready"]:
        return f"{entry.name} is still loading its agents"
    if why := why_no_elector_may_stop(own):
        return why
    rows = ask_partitions([Path(entry.socket)])
    if not rows:
        return f"{entry.name} has not heard from the partitions"
    sick = (row for row in rows if not row["healthy"])
    return next((f"partition {row['partition']} is not healthy: {row['why']}" for row in sick), "")


def why_no_elector_may_stop(own: dict[str, Any]) -> str:
    """Given a peer's status, say if absent electors leave no margin above their quorum."""
    from protocols.quorum import quorum

    if own["electorate"] is None:
        return f"{own['name']} has not heard from the electors"
    electors = set(own["electorate"]["electors"])
    alive = {own["id"], *(row["id"] for row in own["members"] if row["state"] == "alive")}
    up, needed = len(electors & alive), quorum(len(electors))
    if up == len(electors) or up > needed:
        return ""
    return f"only {up} of the {len(electors)} electors are up, and their quorum is {needed}"


def _print(answer: dict[str, Any], as_json: bool) -> None:
    if as_json:
        print_json(answer)
        return
    peers = answer["peers"]
    ranges = [" to ".join(map(str, dict.fromkeys(row["supports"] or ()))) for row in peers]
    print_table(
        [row | {"supports": text} for row, text in zip(peers, ranges, strict=True)], COLUMNS
    )
    summary = SUMMARIES[answer["state"]].format(target=answer["target"])
    print(f"The mesh version is {answer['mesh_version']}. {summary}")
    for row in peers:
        if row["blocks"]:
            print(line_of(f"{row['name']} {row['blocks']}"))
        elif (row["mesh_version"] or 0) < answer["mesh_version"]:
            print(line_of(f"{row['name']} has not confirmed it, and must run the new release"))
