"""The partitions command: each partition's leader, and how far its replicas lag."""

from pathlib import Path
from typing import Any

from mesh.cli.terminal.local_peers import SILENT_S, open_folder, running_peers
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import NO_PEER, fail, print_json, print_table, say

COLUMNS = ["partition", "leader", "term", "replicas", "lag", "health"]


def partitions(at: DirOption = None, as_json: JsonOption = False) -> None:
    """Show each partition: its leader, term, replicas, lag and health.

    LAG is how many committed entries the slowest replica lacks. A learner has a copy and no vote.
    """
    from mesh.local.requests.partition_status import ask_partitions

    rows = ask_partitions(_answering(running_peers(open_folder(at, guess=True))))
    if rows is None:
        fail("no peer answers: `mesh peers` shows their states", NO_PEER)
    if not rows:
        fail("no local peer has heard from a partition's leader yet: `mesh doctor` may say why")
    if as_json:
        for row in rows:
            print_json(row)
        return
    print_table([_for_people(row) for row in rows], COLUMNS)
    if unhealthy := sum(not row["healthy"] for row in rows):
        say(f"not healthy: {unhealthy} of {len(rows)}; `mesh doctor` says what to do")


def _answering(entries: list[Any]) -> list[Path]:
    """Return the socket of a member that answers, or else those of peers that have left."""
    from mesh.local.ipc.one_shot_request import NoAnswer, greet

    left = []
    for entry in entries:
        try:
            if not greet(Path(entry.socket), SILENT_S).left:
                return [Path(entry.socket)]
        except NoAnswer:
            continue
        left.append(Path(entry.socket))
    return left


def _for_people(row: dict[str, Any]) -> dict[str, Any]:
    replicas = [name if name in row["voters"] else f"{name} (learner)" for name in row["replicas"]]
    return {
        **row,
        "leader": row["leader"] or "none",
        "replicas": " ".join(replicas),
        "lag": max(row["lag"].values(), default=None),
        "health": row["why"] or "ok",
    }
