"""The reactions of the whole mesh, with what is pending and what has failed."""

from typing import Any
from urllib.parse import urlencode

from mesh.definitions.topic_format import waits_in_words
from mesh.web.viewer import Viewer
from mesh.web.widgets import Pager, Row, Table, badge, box, failed_url, text
from mesh.web.wording import counted, line

PAGE = 50
COLUMNS = ("Reaction", "Prefix", "State", "Pending", "Done", "Failed")
NOTHING = "No reactions yet.\nDeclare one with “@agent.on(prefix)”, and it appears here."


class ReactionsView:
    """Shows one page of reactions at a time."""

    def __init__(self, viewer: Viewer) -> None:
        self._viewer = viewer
        with viewer.main:
            text("Reactions", tag="h1")
            with box("card flush"):
                self._table = Table("Reactions", COLUMNS)
            self._pager = Pager("Previous", "Next", viewer.refresh)

    async def read(self) -> None:
        """Reads the reactions, and shows the current page."""
        told = await self._viewer.ask("reactions")
        first, found = self._pager.cursor or 0, told["reactions"]
        rows = [row_of(each) for each in found[first : first + PAGE]]
        self._table.show(rows, NOTHING)
        count = counted(len(found), "reaction") if found else ""
        self._pager.show(count, first + PAGE if first + PAGE < len(found) else None, len(rows))


def row_of(row: dict[str, Any]) -> Row:
    """Return the cells of a reaction under `COLUMNS`."""
    name, prefix = row["reaction"], row["prefix"]
    runs = f"/runs?{urlencode({'tags': f'reaction={name}'})}"
    failures = failed_url(tags=f"reaction={name}")
    note = row["stalled"] or ("looking through the blackboard" if row["scanning"] else "")
    note = note or row.get("warning") or waits_in_words(row)
    return name, (
        {"text": name, "href": runs},
        {"text": prefix, "href": f"/blackboard?{urlencode({'prefix': prefix})}"},
        badge("waiting" if row["stalled"] else "active", line(note)),
        {"text": f"{row['pending']:,}", "note": f"{row['in_flight']:,} in flight"},
        f"{row['done']:,}",
        {"text": f"{row['failed']:,}", "href": failures} if row["failed"] else "0",
    )
