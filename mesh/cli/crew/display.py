"""Prints a crew's progress, its summary, and the details of one item."""

import re
import shlex
import sys
import time
from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING

import msgspec
from rich.console import Console, Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from mesh.cli.terminal.output import line_of, plain, print_json, print_table, say
from mesh.crew.records import BASE, Header
from mesh.crew.reports import ACTIVE, UNASSIGNED, Bill, Details, Row, headed_instructions
from mesh.definitions.quantities import amounts_text, usd_text
from mesh.external_programs.changes import listed
from mesh.local.parsing.texts import revealed

if TYPE_CHECKING:
    from mesh.crew.backlog.drafts import Skipped
    from mesh.crew.backlog.live import LiveBacklog

BRIEF_S = 10.0
"""A wait that is shorter than this gets no line of its own."""
LISTED_LIMIT = 20
"""How many items that have only waited a summary names."""
_COLOURS = {"landed": "green", "needs-person": "yellow", "blocked": "dim", "ready": "dim"}
_STAGES = ("landed", *ACTIVE, "needs-person", "ready", "blocked", "cancelled")
_COLUMNS = ["item", "stage", "agent", "round", "time", "cost", "note"]


def _clock(seconds: float) -> str:
    minutes, rest = divmod(round(seconds), 60)
    return (
        f"{minutes // 60}:{minutes % 60:02}:{rest:02}" if minutes >= 60 else f"{minutes}:{rest:02}"
    )


def _cells(row: Row) -> dict[str, str]:
    has_begun = row.round > 0
    note = row.placed_note.partition("\n")[0] or (row.commit or "")[:10]
    note = f"{row.answer}: it goes on in the next run" if row.answer else note
    return {
        "item": row.item, "stage": row.stage, "agent": row.agent or "",
        "round": str(row.round) * has_begun, "time": _clock(row.seconds) * has_begun,
        "cost": usd_text(row.usd) * has_begun, "note": note,
    }  # fmt: skip


def _counts(rows: Sequence[Row]) -> str:
    counts = Counter[str]("ready" if row.answer else row.stage for row in rows)
    return (
        ", ".join(f"{counts[stage]:,} {stage}" for stage in _STAGES if counts[stage]) or "no items"
    )


class Watcher:
    """Shows a run's progress: a live table on a terminal, and otherwise a line for each change."""

    def __init__(self, rows: Sequence[Row], as_json: bool) -> None:
        self._as_json = as_json
        self._said = {row.item: _state(row) for row in rows if row.stage not in ACTIVE}
        self._seen: dict[str, tuple[tuple[object, ...], float]] = {}
        console = Console(stderr=True)
        is_live = sys.stderr.isatty() and not (as_json or console.is_dumb_terminal)
        self._live = Live(console=console, auto_refresh=False, transient=True) if is_live else None
        self._unsaid = ("ready", "blocked", *(ACTIVE if is_live else ()))

    def __enter__(self) -> "Watcher":
        """Begin."""
        if self._live is not None:
            self._live.start()
        return self

    def __exit__(self, *error: object) -> None:
        """Remove the table."""
        if self._live is not None:
            self._live.stop()

    def show(self, rows: Sequence[Row]) -> None:
        """Show what has changed."""
        now = time.monotonic()
        for row in rows:
            state = _state(row)
            if self._seen.get(row.item, (None,))[0] != state:
                self._seen[row.item] = state, now
            if self._said.get(row.item) == state:
                continue
            if self._as_json:
                print_json({"event": "item", **msgspec.to_builtins(row)})
            elif row.stage in ACTIVE and (row.note or not row.agent):
                if self._live is not None or now < self._seen[row.item][1] + BRIEF_S:
                    continue
                say(_line(row))
            elif row.stage not in self._unsaid:
                say(_line(row))
            self._said[row.item] = state
        if self._live is not None:
            self._live.update(_table(rows, self._live.console.height), refresh=True)


def _state(row: Row) -> tuple[object, ...]:
    """Return what makes a row news. The numbers in a note may be a countdown."""
    return row.stage, row.agent, row.round, re.sub(r"[\d.,]+ ?(ms|s|min|h|d)?\b ?", "", row.note)


def _line(row: Row) -> str:
    cells = _cells(row)
    facts = [cells["agent"], f"round {row.round}" * (row.round > 0), cells["time"], cells["cost"]]
    said = f" ({', '.join(filter(None, facts))})" * any(facts)
    return line_of(f"{row.item}: {row.stage}{said}{': ' * bool(cells['note'])}{cells['note']}")


def _table(rows: Sequence[Row], height: int) -> Group:
    table = Table(box=None, pad_edge=False, header_style="bold", expand=True)
    for column in _COLUMNS:
        is_note = column == "note"
        table.add_column(
            column.upper(), no_wrap=True, max_width=None if is_note else 32, ratio=is_note or None
        )
    shown = [row for stage in (ACTIVE, ("ready", "blocked")) for row in rows if row.stage in stage]
    shown.sort(key=lambda row: (row.place is None, row.place))
    for row in shown[: max(1, min(height - 4, 30))]:
        table.add_row(
            *(Text(line_of(it)) for it in _cells(row).values()), style=_COLOURS.get(row.stage)
        )
    return Group(table, Text(f"{_counts(rows)} · {usd_text(sum(row.usd for row in rows))}", "bold"))


def print_backlog(backlog: "LiveBacklog", as_json: bool) -> None:
    """Print how a backlog is read."""
    read, landed = backlog.current, backlog.landed
    if as_json:
        items = [
            {"item": it.id, "title": it.title, "text": it.text, "context": it.context,
             "after": it.after, "is_landed": it.id in landed}
            for it in read.items
        ]  # fmt: skip
        print_json({
            "reading": read.reading, "items": items, "done": read.done,
            "skipped": [each._asdict() for each in read.skipped], "warnings": read.warnings,
        })  # fmt: skip
        return
    rows = [
        {"item": it.id, "after": "(landed)" if it.id in landed else listed(it.after),
         "title": it.title}
        for it in read.items
    ]  # fmt: skip
    if rows:
        print_table(rows, ["item", "after", "title"])
    for each in read.skipped:
        print(line_of(f"{each.place}: {each.title!r} is skipped: {each.why}"))
    for warning in read.warnings:
        print(line_of(warning))
    print(
        f"Read as {read.reading}: {len(rows) - len(landed):,} to do, {len(landed):,} landed, "
        f"{read.done:,} done, {len(read.skipped):,} skipped"
    )


def print_rows(header: Header, rows: Sequence[Row], bill: Bill) -> None:
    """Print the table of a crew's items."""
    print_table([_cells(row) for row in rows], _COLUMNS)
    print(f"\n{header.backlog} on {header.branch}: {_counts(rows)}")
    _print_bill(bill)


def print_summary(header: Header, rows: Sequence[Row], bill: Bill, earlier: dict[str, str]) -> None:
    """Print what a run has landed, what needs a person and why, and the bill."""
    landed = [row for row in rows if row.stage == "landed"]
    before = sum(row.item in earlier for row in landed)
    total = sum(row.stage != "cancelled" and row.item != BASE for row in rows)
    lines = [
        f"{sum(row.item != BASE for row in landed)} of {total} items have landed on {header.branch}"
    ]
    lines[0] += f", {before} of them before this run." if before else "."
    for row in landed:
        if earlier.get(row.item, "") != row.commit or row.note:
            facts = [
                row.title * (row.item == BASE),
                row.agent,
                f"round {row.round}" * (row.round > 1),
                usd_text(row.usd) * (row.usd > 0),
            ]
            said = f" ({', '.join(filter(None, facts))})" * any(facts)
            lines.append(f"  {(row.commit or '')[:10]:10}  {row.item}{said}")
            lines += _indented([row.note, *row.warnings], 16)
    if stuck := [row for row in rows if row.stage == "needs-person"]:
        lines += ["", f"{len(stuck)} need{'s' * (len(stuck) == 1)} a person:"]
        for row in stuck:
            lines += [f"  {row.item}", *_indented([row.note, *row.warnings], 6)]
    if others := [row for row in rows if row.stage not in ("landed", "needs-person", "cancelled")]:
        lines += ["", f"{len(others)} {'is' if len(others) == 1 else 'are'} left:"]
        for row in others[:LISTED_LIMIT]:
            lines.append(f"  {row.item}: {row.note if row.stage == 'blocked' else row.stage}")
        lines += [f"  and {len(others) - LISTED_LIMIT:,} more"] * (len(others) > LISTED_LIMIT)
    print(plain("\n".join(lines)) + "\n")
    _print_bill(bill)


def print_skipped(skipped: Sequence["Skipped"]) -> None:
    """Print the open items that no agent could be given."""
    if skipped:
        print(f"\n{len(skipped):,} open item{' was' if len(skipped) == 1 else 's were'} skipped:")
    for each in skipped[:LISTED_LIMIT]:
        print("  " + line_of(f"{each.place}: {each.title!r}: {each.why}"))
    if len(skipped) > LISTED_LIMIT:
        print(f"  and {len(skipped) - LISTED_LIMIT:,} more, which --dry-run lists")


def print_choices(item: str, refusal: str) -> None:
    """Print the commands with which a person answers an item, or the `refusal` of `--accept`."""
    name = shlex.quote(item)
    print(f'  mesh crew revise {name} "what to do"    # to have an agent try again')
    if refusal:
        print(line_of(f"{refusal}."))
    else:
        print(f"  mesh crew revise {name} --accept        # to land it as it is, if its tests pass")


def _indented(texts: Sequence[str], width: int) -> list[str]:
    return [" " * width + line for text in texts for line in text.splitlines()]


def _print_bill(bill: Bill) -> None:
    tokens = f" for {bill.tokens:,} tokens" * bool(bill.tokens)
    print(f"The bill is {usd_text(bill.usd)}{tokens}, of a budget of {amounts_text(bill.budget)}.")
    for each in bill.agents:
        if each.agent == UNASSIGNED:
            print(f"  {usd_text(each.usd)} is for attempts that are under way, cancelled or lost")
            continue
        attempts = f"{each.attempts} attempt{'s' * (each.attempts != 1)}"
        cost = usd_text(each.usd) if each.usd else "no cost reported"
        print(line_of(f"  {each.agent}: {each.landed} landed, {attempts}, {cost}"))
        if each.failed:
            print(line_of(f"      {each.failed} failed, the latest with: {each.error}"))


def print_details(row: Row, details: Details) -> None:
    """Print all about one item, with its diff last."""
    history = (
        f"{time.strftime('%b %d %H:%M:%S', time.localtime(it.time))}  {it.text}"
        for it in details.history
    )
    reviews = (
        f"{it.reviewer} {'approved' if it.approved else 'rejected'} it:\n{it.text}"
        for it in details.reviews
    )
    earlier = ", ".join(it[:10] for it in details.earlier_commits)
    sections = {
        "History": "\n".join(history),
        f"Transcript (mesh logs --task {details.task})": "\n".join(details.transcript),
        "The agent's summary": details.summary,
        "Tests": details.tests or "This change has not been tested." * (row.tested == "not run"),
        "Reviews": "\n\n".join(reviews),
        "Warnings": "\n".join(row.warnings),
        "Earlier commits, whose work is not shown here": earlier,
        f"Change (tree {(details.tree or '')[:10]})": revealed(details.diff),
    }
    print(line_of(row.title))
    print(_line(msgspec.structs.replace(row, note="", place=None)))
    print(plain(row.placed_note), end="\n" * bool(row.note))
    task = [("Text", details.text), *headed_instructions(row, details)]
    for heading, text in [*task, *sections.items()]:
        if text.strip():
            print(f"\n== {heading}\n{plain(text.rstrip())}")
