"""The commands that list and remove reactions, and retry their failed entries."""

from typing import Annotated, Any

import typer

from mesh.cli.data.topics import client_of
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import fail, fail_refused, line_of, print_json, print_table, say
from mesh.definitions.topic_format import (
    EXPIRED_ADVICE,
    YIELDED_ADVICE,
    missed_advice,
    waits_in_words,
)

COLUMNS = ["reaction", "prefix", "pending", "in_flight", "done", "failed"]


def ls(folder: DirOption = None, as_json: JsonOption = False) -> None:
    """List the reactions, with the keys that they have yet to handle and their failed runs.

    If a partition did not answer, the exit status is 4.

    Notes:
        --json prints lines of `{"reaction", "prefix", "pending", "failed", "skill", "in_flight",
        "done", "scanning", "stalled", "failed_entries", "former_names", "missed", "last_missed":
        {"time", "key", "rival"}, "expired", "last_expired": {"time", "key"}, "yielded",
        "last_yielded": {"time", "key"}, "incomplete", "last_incomplete": {"time", "key"},
        "waiting", "waits": [{"key", "until", "parts", "missing", "lacks"}], "warning"}`.

        `pending` counts the keys that are yet to be handled, including those in flight.
        `failed_entries` counts the entries whose latest state has failed. `failed` counts its dead
        letters, but is never below `failed_entries`. `missed` counts the entries that another
        reaction wrote back before this one began, and `expired` those that expired before that.
        `yielded` counts the runs whose last write-back yielded to a state that no reaction selects.

        `waiting` counts the pending keys of a join or a batch whose time is running, and `waits`
        lists the five oldest. A join's key has the `parts` with these names, and `lacks` so many
        more, which `missing` names. `incomplete` counts the joins that have run without some.
    """
    with client_of(folder) as client:
        rows = client.reactions()
        idle = (row for row in rows if not (row["done"] or row["pending"]))
        hints = {
            row["reaction"]: client.board.hint_for(row["prefix"].removeprefix("default/"))
            for row in idle
        }
    if as_json:
        for row in rows:
            print_json(row)
    else:
        print_table(rows, COLUMNS)
        for row in rows:
            name = row["reaction"]
            if row["stalled"]:
                say(line_of(f"{name} is stalled: {row['stalled']}"))
            if warning := row.get("warning"):
                say(line_of(f"{name}: {warning}"))
            if waits := waits_in_words(row):
                say(line_of(waits))
            if hint := hints.get(name):
                say(line_of(f"{name} has had nothing to do, because {hint}"))
            if row["scanning"]:
                say(f"{name} is still looking through the blackboard, so more may be pending")
            if count := row.get("failed_entries"):
                say(f"{name} has failed on {_entries(count)}: see `mesh reactions retry --help`")
            if last := row.get("last_missed"):
                lost = f"{name} has missed {_entries(row['missed'])}"
                why = f"the latest is {last['key']}, which {last['rival']} wrote back first"
                advice = missed_advice(name, last["rival"], is_join="is_join" in last)
                say(line_of(f"{lost}; {why}: {advice}"))
            if last := row.get("last_expired"):
                lost = f"{_entries(row['expired'])} expired before {name} began"
                say(line_of(f"{lost}; the latest is {last['key']}: {EXPIRED_ADVICE}"))
            if last := row.get("last_yielded"):
                lost = f"{name} could not write back {_entries(row['yielded'])} that had changed"
                say(line_of(f"{lost}; the latest is {last['key']}: {YIELDED_ADVICE}"))
            if last := row.get("last_incomplete"):
                lost = f"{name} has run without some parts for {_entries(row['incomplete'])}"
                say(line_of(f"{lost}; the latest is {last['key']}: see its specialists' runs"))
            if row["failed"]:
                say(f"{name} has had failures: `mesh tasks --tag reaction={name}` lists its runs")
    if rows.unanswered:
        silent = ", ".join(rows.unanswered)
        fail_refused("Unavailable", f"the numbers may be too low, because {silent} did not answer")


def retry(
    name: Annotated[str, typer.Argument(metavar="REACTION", help="The reaction's name.")],
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only list the entries.")] = False,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Handle the entries again whose latest state has failed.

    A dead letter is redriven, and keeps the steps that it has finished. If it has expired, the
    entry gets a new task, which begins at the first step.

    Notes:
        Exits with status 1 if a dead letter could not be redriven.

        --json prints lines of `{"key", "task", "refused"}`. `task` is the dead letter, or null.
    """

    def show(row: dict[str, Any]) -> None:
        how = f"a redrive of {row['task']}" if row["task"] else "a new task"
        text = f"{'would get' if dry_run else 'gets'} {how}"
        text = f"was not retried: {row['refused']}" if row["refused"] else text
        print(line_of(f"{row['key']} {text}"))

    with client_of(folder) as client:
        rows = client.retry_reaction(
            name, dry_run=dry_run, progress=print_json if as_json else show
        )
    if refused := sum(bool(row["refused"]) for row in rows):
        fail(f"{_entries(refused)} of {len(rows)} could not be retried")
    if not rows:
        say(f"{name} has no failed entries")


def _entries(count: int) -> str:
    return f"{count} {'entry' if count == 1 else 'entries'}"


def rm(
    name: Annotated[str, typer.Argument(metavar="REACTION", help="The reaction's name.")],
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Remove a reaction that no running agent declares, and forget what it has handled.

    Notes:
        Exits with status 1 while a running agent declares it.

        --json prints the keys of `reactions`, before the removal.
    """
    with client_of(folder) as client:
        row = client.remove_reaction(name)
    if as_json:
        print_json(row)
    else:
        print(line_of(f"removed {name}; it had {row['pending']} pending"))
