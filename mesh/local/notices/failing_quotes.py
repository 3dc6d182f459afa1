"""Finds the agents that get no work because their quote handlers fail."""

from collections.abc import Iterator

from mesh.local.errors import counted
from mesh.local.notices.finding import Finding
from mesh.local.requests.partition_status import Row

CHECK = "quotes"
FAILURES_TO_WARN = 3
"""The failed quotes that cause a warning. One restart or slow moment can cause fewer."""


def of_agent(row: Row, least: int = FAILURES_TO_WARN) -> Iterator[Finding]:
    """Yield a warning for a row of `mesh agents` with at least `least` failed quotes."""
    if (failures := row.get("failed_quotes")) and failures["count"] >= least:
        yield Finding(
            CHECK, row["agent"], "warning",
            f"{counted(failures['count'], 'recent quote')} for {row['skill']} failed, the last "
            f"one because {failures['error']}",
            "it cannot win those tasks, so they go to rivals that may cost more",
            f"correct its quote handler; `mesh why {failures['task']}` shows the whole error",
        )  # fmt: skip
