"""Describes dead letters, the runs that have warnings, and the voters that a budget has refused.

The texts come from lists of tasks, in which secrets and sensitive values are already masked.
"""

import shlex
from collections.abc import Callable, Iterable

from mesh.local.errors import counted
from mesh.local.notices.finding import Finding
from mesh.local.requests.partition_status import Row

DEAD_LETTERS, WORKFLOWS, VOTES = "dead-letters", "workflows", "votes"
BUDGET_EXCEEDED = "BudgetExceeded"
NAMED_LIMIT = 3
"""The most dead letters of one skill and kind of error that are reported one by one."""
ERROR_LIMIT = 400
"""The most characters of an error's first line that are quoted."""
FIRST_STEPS = {
    "invalid": "make the handler's types fit",
    "no-bidder": "let a quote handler return a bid for such input, or widen the task's limits",
    "poison": "fix what crashes the worker",
    "peer-gone": "start that peer",
    "writes-missing": "start or reconnect the peers that have those writes, unless they are lost",
    "outcome-unknown": "check whether it had its effect. If not, add --repeat",
    "cleanup-skipped": "register the cleanup with ctx.compensate",
    "hops": "end the loop of reactions, or raise hops=",
    "queue-timeout": "raise slots= or max_queue_age=",
}
"""The advice on what to do before a redrive, by the reason of the dead letter."""
MAKE_ROOM = (
    "a task keeps its limit, so a larger budget helps only new work. If this one "
    "fits that limit, free the budget (`mesh budget NAME --reset` for a principal or a chain, or "
    "--raise-budget on the redrive for a run's own, or to adopt a larger token's limit)"
)

IsLogged = Callable[[str, str], bool]
"""A function that says, for a task and one of its warnings, whether the user's log already has
it."""


def of_dead_letters(tasks: Iterable[Row]) -> list[Finding]:
    """Return a finding for each dead letter, or for many alike. `tasks` are newest first."""
    alike: dict[tuple[str, str], list[Row]] = {}
    for task in tasks:
        alike.setdefault((task["skill"], _error(task)["kind"]), []).append(task)
    return [
        _dead_letters(group)
        for _, every in sorted(alike.items())
        for group in ([every] if every[NAMED_LIMIT:] else [[each] for each in reversed(every)])
    ]


def total_of_dead_letters(total: int, read: int) -> Finding:
    """Return the finding with the total of dead letters, for when not all could be read."""
    return Finding(
        DEAD_LETTERS, "mesh", "warning",
        f"has {total:,} dead letters in all, of which only the newest {read} were read",
        "their work is not done",
        "`mesh tasks --state dead` lists them. Fix the causes, and run `mesh redrive --all`",
    )  # fmt: skip


def _dead_letters(tasks: list[Row]) -> Finding:
    newest = tasks[0]
    task, skill, error = newest["task"], newest["skill"], _error(newest)
    if len(tasks) == 1:
        found, redrive = f"the task {task}{_origin(newest)} is a dead letter", task
    else:
        found = f"{len(tasks)} tasks are dead letters, such as {task}{_origin(newest)}"
        redrive = f"--skill {shlex.quote(skill)}"
    first = FIRST_STEPS.get(newest["reason"], "fix the cause")
    if error["kind"] == BUDGET_EXCEEDED:
        first = MAKE_ROOM
    elif newest["reason"] == "invalid" and "reaction" in newest["tags"]:
        first = f"write the entry again, as with `mesh board put KEY JSON --parse`. Or {first}"
    return Finding(
        DEAD_LETTERS, skill, "warning", f"{found}: {_quoted(error)}",
        "their work is not done",
        f"{first}, and run `mesh redrive {redrive}`. "
        f"`mesh why {task}` shows the details, and `mesh erase {task}` discards that task",
    )  # fmt: skip


def of_refused_voters(tasks: Iterable[Row]) -> list[Finding]:
    """Sum up, by skill, the failed voters that a budget has stopped. They are given newest first.

    Such a voter is no dead letter, and the run that holds its vote may well end as done.
    """
    by_skill: dict[str, list[Row]] = {}
    for task in tasks:
        if _error(task)["kind"] == BUDGET_EXCEEDED:
            by_skill.setdefault(task["skill"], []).append(task)
    return [_refused_voters(skill, voters) for skill, voters in sorted(by_skill.items())]


def _refused_voters(skill: str, voters: list[Row]) -> Finding:
    newest = voters[0]
    return Finding(
        VOTES, skill, "warning",
        f"a budget has stopped {counted(len(voters), 'voter')}, such as {newest['task']}"
        f"{_origin(newest)}: {_quoted(_error(newest))}",
        "their votes went on without them, and may be undecided",
        "a voter cannot be redriven: start the work again, with a budget that covers all voters",
    )  # fmt: skip


def _quoted(error: Row) -> str:
    line = error["message"].partition("\n")[0]
    return f"{error['kind']}: {line[:ERROR_LIMIT]}{'…' * (len(line) > ERROR_LIMIT)}"


def _error(task: Row) -> Row:
    return task["error"] or {"kind": "", "message": ""}


def _origin(task: Row) -> str:
    """Name the entry or topic that has started a task, if one has."""
    cause = task.get("cause") or {}
    if cause.get("kind") not in ("entry", "topic"):
        return ""
    # A cause may hold only the start of a long key.
    source = task["tags"].get("key") if cause["kind"] == "entry" else None
    return f" (for the {cause['kind']} {source or cause['source']})"


def of_warned_runs(tasks: Iterable[Row], is_logged: IsLogged | None = None) -> list[Finding]:
    """Return a finding for each version of a workflow that has runs with warnings.

    Args:
        tasks: Newest first. Those without warnings are left out.
        is_logged: Says which warnings need not be quoted.
    """
    by_skill: dict[str, list[Row]] = {}
    for task in tasks:
        if task.get("warnings"):
            by_skill.setdefault(task["skill"], []).append(task)
    return [_warned_runs(skill, runs, is_logged) for skill, runs in sorted(by_skill.items())]


def total_of_warned_runs(read: int) -> Finding:
    """Return the finding that says that there are too many runs with warnings to read."""
    return Finding(
        WORKFLOWS, "mesh", "warning",
        f"has more than {read} runs with warnings, and only the newest {read} were read",
        "the result of such a run may be wrong", "`mesh doctor` reads more of them",
    )  # fmt: skip


def _warned_runs(skill: str, runs: list[Row], is_logged: IsLogged | None) -> Finding:
    newest = runs[0]
    quoted = f"; the newest ({newest['state']}) says: {newest['warnings'][-1]}"
    if is_logged and all(is_logged(run["task"], text) for run in runs for text in run["warnings"]):
        quoted = ", which were logged with the result"
    return Finding(
        WORKFLOWS, skill, "warning", f"{counted(len(runs), 'run')} with warnings{quoted}",
        "the result of such a run may be wrong, or its work may not be fully undone",
        f"`mesh why {newest['task']}` shows all its warnings. If a replay differs, get random "
        "values, the time and other input through `ctx.step`, and give changed code a new "
        "`version`",
    )  # fmt: skip
