"""Finds the open questions of a run and of its descendants.

It follows the run's own steps, because the list of all open questions has only the oldest ones.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from mesh.local.requests.trace_facts import JOURNAL_STEPS

RUN_LIMIT = 1000
"""How many tasks of one run are searched for their questions."""
FOR_OTHERS = "an answer from somebody else"
"""The text that says what a run waits for, if the caller's token may not see the question."""


async def questions_of(
    ask: Callable[[str, Any], Awaitable[Any]], task: dict[str, Any]
) -> tuple[list[tuple[float, str]], float]:
    """Returns when each open question was asked, with its id, oldest first.

    With them comes a time since which the run has closed no question, or 0.

    Args:
        ask: Makes a request to a peer.
        task: The run, as ``why`` returns it.
    """
    # Closed questions also vanish with a continue-as-new, an ended child, or a long history.
    closed = [each["ended"] for each in task["history"] if each["status"] == "anew"]
    rows, is_partial = [task], False
    tops = [task["task"]] if task["children"] else []
    while tops and len(rows) <= RUN_LIMIT:
        wanted = {"everywhere": True, "limit": RUN_LIMIT, "only": {"run": tops.pop()}}
        run = await ask("tasks", wanted)
        seen = {row["task"] for row in rows}
        new = [row for row in run["tasks"] if not row["settled"] and row["task"] not in seen]
        # The call of an actor is a run of its own, for which a child stands in.
        tops += [row["stands_for"] for row in new if row["stands_for"]]
        rows += new
        closed += [row["settled"] for row in run["tasks"]]
        is_partial |= bool(run["left"])
    steps = [step for row in rows for step in row["journal"]]
    found = {(step["begun"], step["question"]) for step in steps if step["question"]}
    if is_partial or any(row["steps"] > JOURNAL_STEPS for row in rows):
        runs, listed = {row["task"] for row in rows}, await ask("questions", {})
        found |= {(it["asked"], it["id"]) for it in listed["questions"] if it["run"] in runs}
    closed += [step["ended"] for step in steps if step["kind"] == "ask"]
    long = [row for row in rows if row["steps"] > JOURNAL_STEPS]
    closed += [step["begun"] for row in long for step in row["journal"][:1]]
    return sorted(found), max(filter(None, (*closed, task.get("went_on"))), default=0)
