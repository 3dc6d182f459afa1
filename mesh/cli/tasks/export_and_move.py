"""The commands for changing the code of workflows that are in flight: export and move."""

import sys
import time
from pathlib import Path
from typing import Annotated, Any

import typer

from mesh.cli.tasks.tasks import TaskArgument
from mesh.cli.terminal.interrupts import on_interrupt
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import FAILED, USAGE, fail, fail_refused, line_of, print_json, say
from mesh.cli.terminal.target import connect

PROGRESS_S = 1.0
"""How often a long move says how far it is."""


def export(
    task_id: TaskArgument,
    file: Annotated[
        Path, typer.Argument(metavar="FILE", help="The output file. Pass - to write to stdout.")
    ],
    sensitive: Annotated[
        bool, typer.Option("--sensitive", help="Write values marked as sensitive, unmasked.")
    ] = False,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Save the history of a workflow's run, to replay it against new code in a test.

    The file holds the run's input and the value of every step, and only you can read it.
    `mesh.testing.replay(FILE, agent)` replays it.

    Notes:
        Exits with status 1 if the history holds sensitive values, unless you pass --sensitive.

        --json prints `{"task", "skill", "version", "state", "steps", "blobs", "file"}`.
    """
    from mesh.client import Refused

    if file.exists() and not file.is_file():
        fail(f"{file} is not a regular file: name one, or write - for stdout", USAGE)
    with connect(folder) as client:
        try:
            history = client.export(task_id, sensitive=sensitive)
        except Refused as error:
            fail_refused(error.kind, f"task {task_id} is not exported: {error.message}")
    if str(file) == "-":
        sys.stdout.buffer.write(history.to_json())
        return
    try:
        history.save(file)
    except OSError as error:
        fail(f"cannot write {file}: {error.strerror}")
    told = {name: getattr(history, name) for name in ("task", "skill", "version", "state")}
    told |= {"steps": len(history.steps), "blobs": len(history.blobs), "file": str(file)}
    if as_json:
        print_json(told)
    else:
        print(line_of("{file}: {skill}@{version}, {state}, {steps} steps".format_map(told)))


def move(
    workflow: Annotated[
        str,
        typer.Argument(
            metavar="WORKFLOW",
            help="The workflow's name, or NAME@VERSION to move only the runs of that version.",
        ),
    ],
    version: Annotated[str, typer.Argument(metavar="VERSION", help="The version to move to.")],
    task_ids: Annotated[
        list[str] | None, typer.Option("--task", help="Move only this run. Can be repeated.")
    ] = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Replay and check, but move nothing.")
    ] = False,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Move the waiting runs of a workflow to another version, if they replay against it.

    A worker on this host that runs the new version replays each run first. Runs that do not replay,
    or are currently running, are not moved and are listed with the reason.

    Exits with status 1 if a run was not moved, or if a peer or partition did not list its runs.

    Notes:
        --json prints `moved` (ids), `refused` (`task`, `kind`, `reason`), `silent`, `unavailable`
        (partitions), `dry_run`.
    """
    from mesh.local.requests.partition_status import unheard

    with on_interrupt(lambda: "the runs that were moved stay moved: run this again for the rest"):
        told = _moved(folder, workflow, version, task_ids or None, dry_run=dry_run)
    if as_json:
        print_json(told)
    else:
        for task in told["moved"]:
            print(task)
        done = "would move" if dry_run else "moved"
        say(f"{len(told['moved'])} {done} to version {version}, {len(told['refused'])} not")
    for refusal in told["refused"]:
        say(line_of(f"mesh: task {refusal['task']} is not moved: {refusal['reason']}"))
    for name in unheard(told):
        say(line_of(f"mesh: {name} did not answer, so the runs there were not looked at"))
    if told["refused"] or unheard(told):
        raise SystemExit(FAILED)


def _moved(
    folder: Path | None, workflow: str, version: str, tasks: list[str] | None, *, dry_run: bool
) -> dict[str, Any]:
    """Moves the runs by way of a local peer that hosts the new version."""
    from mesh.client import Client, Refused
    from mesh.local.ipc.discovery import find_folder, sockets

    said_at = time.monotonic()

    def progress(done: int, total: int) -> None:
        nonlocal said_at
        if time.monotonic() - said_at >= PROGRESS_S:
            said_at = time.monotonic()
            say(f"{done} of {total} runs checked")

    with connect(folder) as client:
        skill = f"{workflow.partition('@')[0]}@{version}"
        hosts = [peer["name"] for peer in client.peers() if skill in peer["skills"]]
    if not hosts:
        fail(f"no peer hosts {skill}: deploy it first, for example with `mesh reload --all`")
    addresses = [address for name, address in sockets(find_folder(folder)) if name in hosts]
    if not addresses:
        fail(
            f"the runs must be replayed against {skill} before they move, and no peer on this "
            f"host has it: run this command on the host of {' or '.join(hosts)}"
        )
    with Client(address=addresses) as client:
        try:
            return client.move(workflow, version, tasks=tasks, dry_run=dry_run, progress=progress)
        except Refused as error:
            fail_refused(error.kind, error.message)
