"""The topics of the whole mesh, with the lag of each subscription."""

from typing import Any

from mesh.definitions.quantities import exact_duration, size_text
from mesh.web.viewer import Viewer
from mesh.web.widgets import Pager, Row, Table, badge, box, failed_url, text
from mesh.web.wording import counted, line

PAGE = 50
COLUMNS = ("Topic", "Subscription", "State", "Lag", "Done", "Failed", "Missed", "Retention")
NOTHING = "No topics yet.\nPublish an event with “mesh publish TOPIC”, and its topic appears here."


class TopicsView:
    """Shows one page of subscriptions at a time: those of the named topic, or else of all."""

    def __init__(self, viewer: Viewer, name: str) -> None:
        self._viewer = viewer
        self._name = name
        with viewer.main:
            text(line(f"Topic {name}") if name else "Topics", tag="h1")
            with box("card flush"):
                self._table = Table("Topics", COLUMNS)
            self._pager = Pager("Previous", "Next", viewer.refresh)

    async def read(self) -> None:
        """Reads the topics, and shows the current page of their subscriptions."""
        told = await self._viewer.ask("topics")
        first = self._pager.cursor or 0
        found = [each for each in told["topics"] if self._name in ("", each["topic"])]
        rows = [_row(each) for each in found[first : first + PAGE]]
        self._table.show(rows, "No topic was found." if self._name else NOTHING)
        topics = counted(len({each["topic"] for each in found}), "topic") if found else ""
        self._pager.show(topics, first + PAGE if first + PAGE < len(found) else None, len(rows))


def _row(row: dict[str, Any]) -> Row:
    name, missed = row["subscription"], row["missed_range"]
    topic = {"text": row["topic"], "note": f"keeps {counted(row['events'], 'event')}"}
    retention = {
        "text": exact_duration(row["retention_seconds"]),
        "note": f"{size_text(row['bytes'])} of {size_text(row['retention_bytes'])}",
    }
    if name is None:
        return row["topic"], (topic, "none", "", "", "", "", "", retention)
    offsets = f"offsets {missed['first']:,} to {missed['last']:,}" if missed else ""
    failures = failed_url(skill=row["skill"], tags=f"topic={row['topic']}")
    return f"{row['topic']} {name}", (
        topic,
        {"text": name, "note": f"runs {row['skill']}"},
        badge(
            "waiting" if row["stalled"] else "active",
            line(row["stalled"] or ""),
        ),
        {"text": f"{row['lag']:,}", "note": f"{row['in_flight']:,} in flight"},
        f"{row['done']:,}",
        {"text": f"{row['failed']:,}", "href": failures} if row["failed"] else "0",
        {"text": f"{row['missed']:,}", "note": offsets},
        retention,
    )
