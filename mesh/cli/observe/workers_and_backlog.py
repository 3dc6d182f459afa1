"""The commands that show the remote workers, and the work that waits for them."""

from typing import TYPE_CHECKING, Annotated, Any

import typer

from mesh.cli.data.topics import client_of
from mesh.cli.tasks.queues import print_work
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import (
    TIMED_OUT,
    USAGE,
    fail,
    fail_refused,
    print_json,
    print_table,
    say,
)

if TYPE_CHECKING:
    from mesh.client import Client

WORKER_COLUMNS = ["name", "peer", "state", "running", "slots", "skills", "labels"]
BACKLOG_COLUMNS = [
    "skill",
    "backlog",
    "queued",
    "running",
    "paused",
    "oldest_seconds",
    "wait_for_workers",
]


def workers(folder: DirOption = None, as_json: JsonOption = False) -> None:
    """List the remote workers of the whole mesh, with their peers, slots, skills and labels.

    If a peer did not answer, the exit status is 4.

    Notes:
        --json prints lines of `{"name", "peer", "state", "skills", "labels", "slots", "running",
        "agents_digest", "why"}`.

        `state` is `starting`, `ready`, `sick` (with `why`) or `draining`. `slots` and `running` are
        added up over a worker's skills.
    """
    with client_of(folder) as client:
        answer = client.ask("workers")
    rows = answer["workers"]
    if not as_json:
        rows = [row | {key: " ".join(row[key]) for key in ("skills", "labels")} for row in rows]
    _print(rows, WORKER_COLUMNS + (["why"] if any(row["why"] for row in rows) else []), as_json)
    _require_all("peers", answer["missing"])
    if not rows and not as_json:
        say("no worker is attached; `mesh invite --workers` makes a token for `mesh worker`")


def backlog(
    skill: Annotated[str, typer.Argument(metavar="[SKILL]", help="Show only this skill.")] = "",
    forget: Annotated[
        bool,
        typer.Option("--forget", help="Refuse new calls of this skill while it has no worker."),
    ] = False,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show each skill's queued and running tasks in the whole mesh, and the age of the oldest.

    If a partition did not answer, the exit status is 4.

    Notes:
        `backlog` is the sum of `queued` and `running`. It includes tasks that wait for a rate limit
        or an exclusive key. It leaves out tasks that are not due yet, that are still in a peer's
        local store, or that count as `paused`. Tasks that wait on disk count as `paused` only if
        their whole skill or type of actor is paused. `oldest_seconds` includes the time for which a
        task was delayed or suspended.

        --json prints lines of `{"skill", "backlog", "queued", "running", "paused",
        "oldest_seconds", "wait_for_workers", "complete"}`.

        The tasks of a queue that wait for their predecessors count as `blocked` instead, and that
        key is there only if there are some. For a queue, `running` counts the tasks that are held.
        If you name a queue, its first tasks are listed with their takers, as by `mesh queue show`.
    """
    if forget and not skill:
        fail("--forget needs the name of a skill", USAGE)
    with client_of(folder) as client:
        answer = client.ask("backlog.forget" if forget else "backlog", {"skill": skill})
        may_be_queue = not (forget or as_json) and skill and answer["skills"]
        may_be_queue = may_be_queue and answer["skills"][0]["wait_for_workers"]
        listed = _work_of(client, skill) if may_be_queue else None
    rows = [answer] if forget else answer["skills"]
    missing = answer.get("missing", [])
    columns = BACKLOG_COLUMNS + ["blocked"] * any("blocked" in row for row in rows)
    _print([row | {"complete": not missing} for row in rows], columns, as_json)
    if forget and not as_json:
        kept = f", but its {answer['backlog']:,} open tasks stay" if answer["backlog"] else ""
        say(f"{skill} takes no more calls while it has no worker{kept}")
    if listed is not None:
        print_work(listed)
    _require_all("partitions", missing)
    if skill and not rows:
        fail_refused("UnknownSkill", f"there is no skill {skill!r}; `mesh backlog` lists them")


def _work_of(client: "Client", skill: str) -> dict[str, Any] | None:
    """Return a queue's first tasks, or None for a plain skill or a token that may not see them."""
    from mesh.local.errors import Refused

    try:
        return client.list_work(skill)
    except Refused:
        return None


def _print(rows: list[dict[str, Any]], columns: list[str], as_json: bool) -> None:
    if as_json:
        for row in rows:
            print_json(row)
    elif rows:
        print_table(rows, columns)


def _require_all(what: str, missing: list[Any]) -> None:
    if missing:
        names = ", ".join(map(str, missing))
        fail(f"these {what} did not answer: {names}; try `mesh doctor`", TIMED_OUT)
