"""The command that deletes a run before its retention is over: erase."""

import math
import sys
from collections.abc import Iterator
from typing import Annotated, Any

import typer

from mesh.cli.tasks.tasks import TaskArgument
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import fail, fail_refused, line_of, print_json, say

REMAINS = (
    "copies remain in the peers' logs and flight recordings until these are overwritten; "
    'the manual has the details under "Erase a run"'
)


def erase(
    task_id: TaskArgument,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask before erasing.")] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Say what would be erased, but erase nothing.")
    ] = False,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Erase an ended run and its descendants from all replicas. This cannot be undone.

    A child that another run shares is kept. The run's idempotency key is refused for 24 hours,
    and those of its descendants become free. On a terminal this asks first, unless you pass --yes.

    Exits with status 1 if the run has not ended.

    Notes:
        --json prints `{"task", "erased", "tasks", "kept", "key", "keys", "wait_s"}`.

        `tasks` counts what is erased, `kept` lists shared children that stay, `key` is the run's
        idempotency key, and `keys` counts it together with those of its descendants. After
        --dry-run, `erased` is false, and `wait_s` is how long the command would wait.
    """
    from mesh.client import Client, Refused

    with Client(dir=folder) as client:
        try:
            told = client.erase(task_id, dry_run=True)
            if not dry_run:
                if sys.stdin.isatty() and not yes:
                    _confirm(told)
                if wait_s := told["wait_s"]:
                    say(
                        f"waiting {math.ceil(wait_s)} s: a fork, or a run with an idempotency key, "
                        "is kept for a minute after its end"
                    )
                told = client.erase(task_id)
        except Refused as error:
            is_unknown = error.kind in ("OutcomeUnknown", "UnknownTask", "Unavailable")
            start = "" if is_unknown else f"task {task_id} is not erased: "
            fail_refused(error.kind, line_of(start + error.message))
    if as_json:
        print_json(told)
    else:
        print(*map(line_of, _lines(told)), sep="\n")
    if told["erased"]:
        say(REMAINS)


def _confirm(plan: dict[str, Any]) -> None:
    say("\n".join(map(line_of, _lines(plan))))
    if not typer.confirm("Erase it? This cannot be undone.", err=True):
        fail("nothing was erased")


def _lines(told: dict[str, Any]) -> Iterator[str]:
    """Says what an erasure has done, or would do."""
    erase, keep, free = (
        ("erased", "kept", "freed")
        if told["erased"]
        else ("would erase", "would keep", "would free")
    )
    below = told["tasks"] - 1
    descendants = f" and {below} descendant{'s' * (below > 1)}" if below else ""
    yield f"{erase} task {told['task']}{descendants}"
    if told["key"]:
        yield f"the idempotency key {told['key']!r} is refused for 24 hours after the erasure"
    if others := told["keys"] - bool(told["key"]):
        yield f"{free} {others} idempotency key{'s' * (others > 1)} of its descendants"
    for task in told["kept"]:
        yield f"{keep} task {task}, which is shared with another caller"
