"""Reads the data for the pages of a crew. Each function blocks, so a view runs it in a thread."""

import shlex
import time
from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import urlencode

import msgspec

from mesh.client import Client
from mesh.crew import orders, reports
from mesh.crew.board import CrewBoard
from mesh.crew.errors import CrewError
from mesh.crew.records import Header, Names
from mesh.crew.reports import Bill, Details, Row
from mesh.web.excerpts import DiffExcerpt, diff_excerpt
from mesh.web.wording import line

NO_CREW = "No crew has run in this mesh.\nStart one with “mesh crew run”, and it appears here."
FOLLOW_S, FOLLOW_FACTOR = 1.0, 5
"""An item that is under way is read again after `FOLLOW_S`, or after `FOLLOW_FACTOR` times the
duration of the last read if that is longer."""


class Overview(NamedTuple):
    """The items and the bill of one crew, for its overview page.

    Attributes:
        crews: All crews of the mesh, the latest first.
    """

    header: Header
    crews: list[Header]
    rows: list[Row]
    bill: Bill


class Inspection(NamedTuple):
    """One item. Of its diff, only the excerpt is kept.

    Attributes:
        records: What the blackboard had of it before the rest was read. An order names these, so
            it never claims to have seen more than the page has shown.
        due: When it has to be read again even if its records stay the same.
    """

    header: Header
    row: Row
    details: Details
    diff: DiffExcerpt
    records: orders.Records
    due: float


def stage_of(row: Row, *, is_going: bool) -> str:
    """Return an item's stage as it stands now. The stored one lasts until a run changes it."""
    if row.answer:
        return "answered"
    return "interrupted" if row.stage in reports.ACTIVE and not is_going else row.stage


def crew_url(crew: str, item: str = "") -> str:
    """Return the URL of a crew's page, or of the page of one of its items."""
    return "/crew?" + urlencode({"name": crew} | ({"item": item} if item else {}))


def show_command(header: Header, item: str = "") -> str:
    """Return the command that prints a whole backlog, or all about one item."""
    return f"“mesh crew show {shlex.quote(f'{header.backlog}/{item}')}”"


def read_overview(client: Client, crew: str) -> Overview:
    """Return a crew's items, or with "" those of the latest one.

    Raises:
        CrewError: There is no such crew.
    """
    crews = sorted(reports.headers(client), key=lambda it: -it.began)
    header = _header_of(crews, crew)
    board = CrewBoard(client, Names(header.crew))
    return Overview(header, crews, reports.read_rows(board), reports.read_bill(board))


def read_waiting(client: Client) -> list[tuple[Header, Row]]:
    """Return the items of all crews that wait for a person, those with a question first."""
    waiting = [
        (header, row)
        for header in sorted(reports.headers(client), key=lambda it: -it.began)
        for row in reports.read_rows(CrewBoard(client, Names(header.crew)))
        if row.stage == "needs-person" and not row.answer
    ]
    return sorted(waiting, key=lambda it: not it[1].question)


def inspect(client: Client, crew: str, id: str, known: Inspection | None) -> Inspection:
    """Read an item's details, or return `known` if unchanged, because its blobs can be large.

    Raises:
        CrewError: There is no such crew or item.
    """
    header = known.header if known else _header_of(reports.headers(client), crew)
    board, begun = CrewBoard(client, Names(header.crew)), time.monotonic()
    records = orders.read(board, id)
    if known is not None and known.records == records and begun < known.due:
        return known
    row, details = reports.read_details(board, id)
    diff, now = diff_excerpt(details.diff), time.monotonic()
    is_resting = row.stage in ("needs-person", "landed", "cancelled")
    due = float("inf") if is_resting else now + max(FOLLOW_S, FOLLOW_FACTOR * (now - begun))
    details = msgspec.structs.replace(details, diff="")
    return Inspection(header, row, details, diff, records, due)


def _header_of(crews: Sequence[Header], crew: str) -> Header:
    if found := [it for it in crews if crew in ("", it.crew)]:
        return max(found, key=lambda it: it.began)
    raise CrewError(f"This mesh has no crew “{line(crew)}”." if crews else NO_CREW)
