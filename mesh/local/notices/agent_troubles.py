"""Finds the agents that get no tasks, because they are at a usage limit or keep failing."""

import time
from collections.abc import Iterator

from mesh.local.notices.finding import Finding
from mesh.local.requests.partition_status import Row

CHECK = "agents"


def trouble_text(trouble: Row, skill: str) -> str:
    """Describe one of the `troubles` of an agent or a task, after the agent's name."""
    where = f"for {skill} at {trouble['peer']}"
    if trouble["state"] == "paused":
        until = time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(trouble["until"]))
        return f"is paused {where} until {until}, because it has reached a usage limit"
    if trouble["state"] == "avoided":
        return f"is avoided {where}, because it keeps failing while another agent does not"
    return f"keeps failing {where}, and no other agent does better"


def of_agent(row: Row) -> Iterator[Finding]:
    """Yield warnings for a row of `mesh agents` whose agent is paused or avoided.

    If all agents fail alike, their tasks may be at fault, so that gives no warning.
    """
    for trouble in row.get("troubles", ()):
        found = trouble_text(trouble, row["skill"])
        if trouble["state"] == "paused":
            yield Finding(
                CHECK, row["agent"], "warning", found, "its tasks go to another agent, or wait",
                "wait, or raise the limit and offer the agent again",
            )  # fmt: skip
        elif trouble["state"] == "avoided":
            yield Finding(
                CHECK, row["agent"], "warning", found,
                "it gets a task only now and then, until one succeeds",
                "`mesh logs --kind tasks.attempts-failed` shows its errors",
            )  # fmt: skip
