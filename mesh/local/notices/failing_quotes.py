"""Finds the agents that get no work because their quote handlers fail."""

from collections.abc import Iterator

from mesh.local.errors import counted
from mesh.local.notices.finding import Finding
from mesh.local.requests.partition_status import Row

CHECK = "quotes"
FAILURES_TO_WARN = 3
"""Fewer can be the work of one restart or one slow moment."""


def of_agent(row: Row, least: int = FAILURES_TO_WARN) -> Iterator[Finding]:
    """Judge a row of `mesh agents`."""
    if (failures := row.get("failed_quotes")) and failures["count"] >= least:
        yield Finding(
            CHECK, row["agent"], "warning",
            f"{counted(failures['count'], 'recent quote')} for {row['skill']} failed, the last "
            f"one because {failures['error']}",
            "it cannot win those tasks, so they go to rivals that may cost more",
            f"correct its quote handler; `mesh why {failures['task']}` shows the whole error",
        )  # fmt: skip
