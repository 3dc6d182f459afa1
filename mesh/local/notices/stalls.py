"""Finds stalled reactions and subscriptions, and entries that have failed or were missed."""

import time
from collections.abc import Iterator

from mesh.definitions.selection import MAY_REPLACE
from mesh.definitions.topic_format import EXPIRED_ADVICE, is_stuck, missed_advice
from mesh.local.notices.finding import Finding
from mesh.local.requests.partition_status import Row

MISSED_S = 24 * 3600
"""For how long a missed entry causes a warning."""


def _as_rename(check: str, subject: str, stalled: str | None) -> Finding | None:
    """Return a finding if a new reaction or subscription waits because it may be a rename."""
    if not (stalled and stalled.startswith(MAY_REPLACE)):
        return None
    why, _, advice = stalled.partition(". Write ")
    return Finding(
        check, subject, "warning", f"waits, because {why}", "it gets no tasks", f"write {advice}"
    )


def of_reaction(row: Row) -> Iterator[Finding]:
    """Yield the warnings for a row of `mesh reactions`. The check `pauses` reports pauses."""
    name = row["reaction"]
    if rename := _as_rename("reactions", name, row["stalled"]):
        yield rename
    elif is_stuck(row["stalled"]):
        yield Finding(
            "reactions", name, "warning",
            f"stalled, with {row['pending']} pending: {row['stalled']}",
            f"changes under {row['prefix']} wait, and are not counted in `mesh backlog`",
            f"start or correct its agent. If it is obsolete, run `mesh reactions rm {name}`",
        )  # fmt: skip
    if warning := row.get("warning"):
        what, _, advice = warning.rpartition("; ")
        yield Finding("reactions", name, "warning", what, "the reaction keeps running", advice)
    if count := row.get("failed_entries"):
        yield Finding(
            "reactions", name, "warning",
            f"the latest state of {count} {'entry' if count == 1 else 'entries'} has failed",
            "such an entry is not handled until it changes",
            f"fix the cause, and run `mesh reactions retry {name}`; --dry-run lists the entries",
        )  # fmt: skip
    if (last := row.get("last_missed")) and time.time() < last["time"] + MISSED_S:
        yield Finding(
            "reactions", name, "warning",
            f"has missed {row['missed']} of its entries; the latest is {last['key']}, which "
            f"{last['rival']} wrote back first",
            "it does not run for those entries, which the log lists as tasks.entry-missed",
            missed_advice(name, last["rival"], is_join="is_join" in last),
        )  # fmt: skip
    if (last := row.get("last_expired")) and time.time() < last["time"] + MISSED_S:
        yield Finding(
            "reactions", name, "warning",
            f"{row['expired']} of its entries expired before it began; the latest is {last['key']}",
            "it does not run for those entries, which the log lists as tasks.entry-dropped",
            EXPIRED_ADVICE,
        )  # fmt: skip


def of_subscription(row: Row) -> Iterator[Finding]:
    """Yield a warning for a row of `mesh topics` whose subscription is stalled."""
    topic, name = row.get("topic"), row.get("subscription")
    if rename := _as_rename("topics", f"{name} on {topic}", row.get("stalled")):
        yield rename
    elif is_stuck(row.get("stalled")):
        yield Finding(
            "topics", f"{name} on {topic}", "warning",
            f"stalled, with a lag of {row['lag']}: {row['stalled']}",
            "its events wait, and are lost when the topic's retention ends"
            if row.get("deletes_lacked_by", True)
            else "its events wait, and once they fill the topic, it takes no new ones",
            f"start or correct its agent. If it is no longer needed, run `mesh topics rm {topic} "
            f"{name}`",
        )  # fmt: skip
