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

    Notes:
        The exit status is 0 even if partitions are unhealthy. Use `mesh doctor` for a check that
        fails.

        --json prints lines of `{"partition", "leader", "term", "replicas", "healthy", "why",
        "voters", "copies", "lag", "silent", "behind", "generation", "commit_index", "checksums",
        "damaged", "revoked", "names", "separate"}`.

        `leader`: a peer's name, or null if no leader with a majority answered within 2 s.

        `replicas`, `voters`: the names of the peers that hold a replica, and of those that vote.
        The others are learners.

        `lag`: by name, how many committed log entries a replica is not known to have.

        `silent`, `behind`: the replicas that do not answer, and those that answer but are empty or
        lack more than 1,000 entries.

        `copies`: the number of voters that are neither silent nor behind. If there is only one
        voter, its learner counts too. It is 0 without a leader.

        `healthy`, `why`: a partition is healthy if it has a leader, all its copies are up to date,
        its leader's last comparison found no damage or difference, and it has as many voters as is
        possible with the live peers that may hold replicas. Otherwise `why` says what is missing.

        `checksums`: each replica's checksum, by peer name, from the last comparison that the
        current leader ran, or null. `mesh doctor` starts a comparison.

        `damaged`: the peers that could not read their rows in that comparison. They have no
        checksum, and the partition is not healthy.

        `revoked`: the replicas whose peers have been revoked. They appear under their ids, and stay
        until another peer takes their place.

        `names`: by peer id, the name under which each replica appears in the other keys. If live
        peers or peers with replicas share a name, each of them appears under its id instead.

        `separate`: the members that have a different set of partitions than this peer, as after
        restoring an old backup. If there are any, the mesh is split.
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
