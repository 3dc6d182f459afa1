"""The commands `mesh crew show` and `mesh crew revise`."""

import getpass
import shlex
import time
from typing import Annotated

import typer

from mesh.cli.crew.options import CrewDirOption
from mesh.cli.terminal.options import JsonOption
from mesh.cli.terminal.output import USAGE, fail, line_of, print_json, print_line, say

_ITEM = "An item's id, or BACKLOG/ID if several backlogs have it."


def show(
    item: Annotated[
        str,
        typer.Argument(
            metavar="[ITEM]", help=f"{_ITEM} BACKLOG/ lists that backlog.", show_default=False
        ),
    ] = "",
    folder: CrewDirOption = None,
    as_json: JsonOption = False,
) -> None:
    """List the items of the latest backlog, or show one with its diff, tests and transcript.

    Notes:
        --json prints `{"backlog", "branch", "items", "bill"}`. Each item has the keys `item`,
        `title`, `stage`, `agent`, `round`, `seconds`, `usd`, `tokens`, `commit`, `note`,
        `warnings`, `is_settled`, `tested` (passed, failed, not run or null), its agent's
        `question`, and a person's `answer` that no run has taken in yet. The stages
        are blocked, ready, working, testing, reviewing, landing, needs-person, landed and
        cancelled. The bill has `usd`, `tokens`, `budget`, and for its `agents` each `agent` with
        its `attempts`, its `usd`, how many items it has `landed`, how many attempts have `failed`,
        and their latest `error`.

        With an ITEM, it prints that item's keys, and also `text`, `after`, `instructions`,
        `summary`, `tree`, `diff`, `tests`, `reviews`, `transcript`, `history`, `task`,
        `can_accept`, `against_accepting` (why that may not help), `not_carried_out` (the positions
        of the instructions that no attempt has finished), `earlier_commits` (which the diff does
        not include) and `certificate`. That is the vote's in base64, which `mesh verify` takes once
        it is decoded.
    """
    import msgspec

    from mesh.cli.crew import display
    from mesh.cli.crew.machine import explained, opened_crews
    from mesh.cli.crew.shown import Shown
    from mesh.crew import orders
    from mesh.crew.errors import CrewError
    from mesh.crew.reports import crew_report, read_bill, read_details, read_rows

    with explained(), opened_crews(folder) as crews:
        board, id = crews.find(item)
        if not id:
            if (header := board.header()) is None:
                raise CrewError("this backlog's crew has not begun: start it with `mesh crew run`")
            rows = read_rows(board)
            bill = read_bill(board)
            if as_json:
                print_json(crew_report(header, rows, bill))
            else:
                display.print_rows(header, rows, bill)
            return
        records = orders.read(board, id)  # What changes after this counts as not seen.
        row, details = read_details(board, id)
        Shown(board.names, id, getpass.getuser()).remember(records.seen)
        if as_json:
            print_json(msgspec.to_builtins(row) | msgspec.to_builtins(details))
            return
        display.print_details(row, details)
        if row.stage == "needs-person" and not row.answer:
            print("\nNext:")
            display.print_choices(item, orders.reason_not_to_accept(records.progress))
            if details.can_accept and details.against_accepting:
                print(line_of(f"Accepting may not help: {details.against_accepting}."))


def revise(
    item: Annotated[str, typer.Argument(metavar="ITEM", help=_ITEM)],
    text: Annotated[
        str | None,
        typer.Argument(metavar="[TEXT]", help="What the agent should do.", show_default=False),
    ] = None,
    accepts: Annotated[
        bool,
        typer.Option(
            "--accept",
            help="Land the change that was shown, without a review and whatever the checks have "
            "found. Its tests still have to pass.",
        ),
    ] = False,
    folder: CrewDirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Give an item further instructions, or accept its change.

    With a TEXT, which also answers an agent's question, an agent continues from the item's change,
    and the item gets all its rounds again. The latest order wins. A run that is going acts on it at
    once, and otherwise the next one does.

    Notes:
        An order is refused if the item's text, question, change or orders are no longer those that
        `mesh crew show ITEM` has printed for you. Without such a look since your last order, it is
        refused if somebody else has given an order that you have not been shown.

        An item without a change cannot be accepted. If it has landed before, `--accept` records
        that nothing is left to do, and makes no commit.

        --json prints `{"item", "accepted", "tree"}`.
    """
    from mesh.cli.crew.machine import explained, opened_crews
    from mesh.cli.crew.shown import Shown
    from mesh.crew import orders
    from mesh.crew.errors import CrewError

    if accepts == (text is not None):
        fail("give either the TEXT of your instructions, or --accept", USAGE)
    with explained(), opened_crews(folder) as crews:
        (board, id), by = crews.find(item), getpass.getuser()
        records, shown = orders.read(board, id), Shown(board.names, id, by)
        seen = shown.seen(records)
        try:
            if text is None:
                order = orders.accept(records, seen, by, time.time())
            else:
                order = orders.revise(records, seen, text, by, time.time())
        except orders.Outdated as error:
            advice = f"Read it with `mesh crew show {shlex.quote(item)}`, and then try again"
            kept = f". Your text was:\n{text}" if text else ""
            raise CrewError(f"{error}. {advice}{kept}") from None
        board.order(id, order)
        shown.remember_order(order)
    if accepts and (doubt := orders.against_accepting(records.progress, records.orders)):
        say(f"warning: this may not help: {doubt}")
    if as_json:
        print_json({"item": id, "accepted": accepts, "tree": order.tree or None})
        return
    what = f"the tree {order.tree[:10]} of {id}" if order.tree else f"{id}, without a change,"
    done = f"{what} is accepted" if accepts else f"{id} is revised"
    print_line(f"{done}: it goes on in a `mesh crew run` that is going, or in the next one")
    if order.note and order.question:
        say(f"Your text answers this question: {order.question}")
