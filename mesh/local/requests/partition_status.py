"""Summarises the answer to the request ``partitions``, for the mesh and for each of its peers."""

from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask

AWAY = frozenset({"down", "dead", "left", "paused", "revoked"})
"""The states of a peer that leads nothing."""
WAIT_S = 2.0
ANSWER_S = 2.0
"""How much longer than its own waits the peer may take to answer."""

Row = dict[str, Any]

ROWS_DIFFER = "the rows of its replicas differ"


def ask_partitions(
    sockets: Iterable[Path], wait_s: float = WAIT_S, compare_s: float = 0.0
) -> list[Row] | None:
    """Return the rows from the first of these peers that has any, or None if none answers.

    Args:
        sockets: Those of local peers.
        wait_s: How long the peer waits for the leaders.
        compare_s: How long it then waits for checksums. With 0 nothing is compared.
    """
    wanted = {"wait_ms": round(wait_s * 1000), "compare_ms": round(compare_s * 1000)}
    rows: list[Row] | None = None
    for socket in sockets:
        try:
            rows = ask(socket, "partitions", wanted, wait_s + compare_s + ANSWER_S)
        except (NoAnswer, QuestionRefused):
            continue
        if rows:
            break
    return rows


def share_of(peer: str, rows: list[Row] | None) -> Row:
    """Return how many partitions a peer leads and holds, and the greatest lag of its replicas.

    The peer is given by its id, because a new peer may have the name of a dead one.
    """
    if not rows:
        return {"leads": None, "replicas": None, "lag": None}
    held = [(row["names"][peer], row) for row in rows if peer in row.get("names", ())]
    return {
        "leads": sum(row["leader"] == name for name, row in held),
        "replicas": len(held),
        "lag": max((row["lag"][name] for name, row in held if name in row["lag"]), default=None),
    }


def kept(rows: list[Row] | None, is_away: bool) -> Row:
    """Return how well the tasks that are submitted at a peer are replicated.

    They may be in any partition, so the worst one counts. For a peer that is away, ``kept_by`` is
    the peer that leads the most partitions.
    """
    if not rows:
        return {"copies": None, "kept_by": None, "holders": [], "copies_why": None}
    worst = min(rows, key=lambda row: (row["copies"], not row["why"]))
    leaders = Counter(row["leader"] for row in rows if row["leader"])
    return {
        "copies": worst["copies"],
        "kept_by": leaders.most_common(1)[0][0] if is_away and worst["copies"] else None,
        "holders": sorted({name for row in rows for name in row["replicas"]}),
        "copies_why": worst["why"],
    }


def named(partitions: Iterable[int]) -> str:
    """Name partitions in words: ``partition 3``, or ``partitions 0-4, 7``."""
    numbers = sorted(set(partitions))
    runs: list[list[int]] = []
    for number in numbers:
        if runs and runs[-1][-1] == number - 1:
            runs[-1].append(number)
        else:
            runs.append([number])
    words = [f"{run[0]}-{run[-1]}" if run[2:] else ", ".join(map(str, run)) for run in runs]
    return f"partition{'s' if numbers[1:] else ''} {', '.join(words)}"


def unheard(answer: dict[str, Any]) -> list[str]:
    """Name the peers and the partitions that are missing from a list of the whole mesh."""
    unavailable = answer.get("unavailable")
    return [*answer.get("silent", ()), *([named(unavailable)] if unavailable else [])]
