"""The command that restarts partitions that have permanently lost their majority."""

import shlex
from pathlib import Path
from typing import Annotated, Any

import typer

from mesh.cli.terminal.local_peers import ask_peer, open_folder, some_peer
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import FAILED, dir_words, fail, print_json, print_table, say

ANSWER_S = 90.0


def recover(
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what may be lost, without changing anything.")
    ] = False,
    allow_empty: Annotated[
        bool,
        typer.Option("--allow-empty", help="Start partitions empty if no replica has survived."),
    ] = False,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Restart partitions that have permanently lost their majority, from the best replicas left.

    First start every peer that still has its disk. Data that only the missing peers had is lost.

    Notes:
        Exits with status 1 if no running local peer may hold replicas, or, except with --dry-run,
        if a partition stays lost.

        --json prints `{"recovered": [numbers], "partitions": [{"partition", "state", "source",
        "last_index", "missing", "absent", "damaged", "separate", "unwritable"}], "may_be_lost":
        [sentences]}`.

        For each partition, `state` is `recovered` or `lost`, and `source` is the peer with the most
        up-to-date undamaged replica, or null. `missing` lists the peers whose voting replicas are
        gone, and `damaged` those whose replicas are more up to date but damaged. `absent` lists the
        missing peers that are neither running nor revoked. `separate` lists the members whose
        replicas are ignored because they are on the other side of a split mesh. `unwritable` gives
        the reason for each local peer in whose folder the recovery could not be recorded.
    """
    entry, _ = some_peer(open_folder(at))
    wanted = {"dry_run": dry_run, "allow_empty": allow_empty}
    answer = ask_peer(entry, "recover", wanted, ANSWER_S)
    # A partition whose majority came back in the meantime has lost nothing.
    rows = [row for row in answer if row["state"] != "returned"]
    losses = _losses(rows)
    if as_json:
        recovered = [row["partition"] for row in rows if row["state"] == "recovered"]
        print_json({"recovered": recovered, "partitions": rows, "may_be_lost": losses})
    elif not rows:
        print("every partition has a majority, so there is nothing to recover")
    else:
        shown = [{**row, "missing": " ".join(row["missing"])} for row in rows]
        print_table(shown, ["partition", "state", "source", "missing"])
        for loss in losses:
            print(f"may be lost: {loss}")
        print(
            "a recovery suspends the access tokens of its partitions; if you use any, repeat "
            "recent revocations, and then run `mesh token resume --all`"
        )
        print("if the folders are older copies, repeat any `mesh revoke` that is newer than them")
    _warn_of_absent([row for row in rows if row["state"] == "recovered"], at)
    _warn_of_unwritable(answer)
    if separate := _separate(rows):
        say(
            f"the mesh is split: the partitions at {separate} were founded separately, so their "
            "replicas are left out of this recovery; `mesh doctor` says how to end the split"
        )
    lost = [row for row in rows if row["state"] == "lost"]
    if lost and not dry_run:
        fail(_why_not(lost, allow_empty), FAILED)


def _warn_of_absent(recovered: list[dict[str, Any]], at: Path | None) -> None:
    absent = sorted({name for row in recovered for name in row.get("absent", ())})
    if not absent:
        return
    say(
        f"warning: the recovery has not removed {', '.join(absent)} from the mesh. A lost peer "
        "that starts from another mesh folder may run finished tasks again, so first move its "
        "partitions.db* files away. Revoke each peer that is gone for good:"
    )
    for name in absent:
        say(f"  mesh revoke {shlex.quote(name)}{dir_words(at) if at else ''}")
    say("for an issuer whose disk was destroyed, not stolen, add --member-only")


def _warn_of_unwritable(rows: list[dict[str, Any]]) -> None:
    for name, why in sorted({each for row in rows for each in row.get("unwritable", {}).items()}):
        say(
            f"warning: the recovery could not be recorded in the folder of {name}: {why}. That "
            "peer may run finished tasks again, so move its partitions.db* files away before it "
            "starts"
        )


def _losses(rows: list[dict[str, Any]]) -> list[str]:
    losses = []
    if missing := sorted({name for row in rows for name in row["missing"]}):
        losses.append(
            f"the latest changes that were stored only at {', '.join(missing)}: tasks may be "
            "missing, finished tasks and steps may run again, and their keys may be accepted "
            "again. Blobs that only those peers had are missing too, however old they are"
        )
    if damaged := _damaged(rows):
        numbers = ", ".join(str(row["partition"]) for row in rows if row.get("damaged"))
        losses.append(
            f"the changes to the partitions {numbers} that only {damaged} had: those replicas are "
            "the most up to date, but they are damaged and cannot be used"
        )
    if empty := _without_replica(rows):
        losses.append(f"all tasks, keys and schedules of the partitions {empty}")
    return losses


def _why_not(lost: list[dict[str, Any]], allow_empty: bool) -> str:
    empty = _without_replica(lost)
    if empty and not allow_empty:
        if separate := _separate(lost):
            return (
                "no running peer on this side of the split has a replica of the partitions "
                f"{empty}, but {separate} may have their data: end the split first"
            )
        replica = "an undamaged replica" if _damaged(lost) else "a replica"
        return (
            f"no running peer has {replica} of the partitions {empty}: start one that has, or give "
            "up their data with --allow-empty"
        )
    numbers = ", ".join(str(row["partition"]) for row in lost)
    return (
        f"the partitions {numbers} were not recovered, because some peers still hear their "
        "leaders: `mesh doctor` says which peers cannot reach each other"
    )


def _without_replica(rows: list[dict[str, Any]]) -> str:
    return ", ".join(str(row["partition"]) for row in rows if row["source"] is None)


def _damaged(rows: list[dict[str, Any]]) -> str:
    return ", ".join(sorted({name for row in rows for name in row.get("damaged", ())}))


def _separate(rows: list[dict[str, Any]]) -> str:
    return ", ".join(sorted({name for row in rows for name in row.get("separate", ())}))
