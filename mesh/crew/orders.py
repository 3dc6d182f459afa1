"""Makes the orders that people give an item. No run has to be going: the next one acts on them.

The web page and the command line both say what their person has seen, and an order is refused if
the item no longer stands like that. Two people can still pass that check at two peers at once. So
each order also records what it has seen, and `stages` applies it only to that.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from mesh.crew.board import CrewBoard
from mesh.crew.errors import CrewError
from mesh.crew.records import BASE, Item, Order, Progress, clipped, digest
from mesh.crew.stages import NEEDLESS, counting, placeholders_in

NOTE_BYTES, ORDERS_LIMIT = 16 * 1024, 100
QUOTED_BYTES = 200


class Outdated(CrewError):
    """An item no longer stands as a person has seen it. The message says what has changed."""


class Seen(msgspec.Struct, frozen=True):
    """What a person has seen of an item.

    Attributes:
        asked_by: The task of the attempt that has asked the `question`, or "" if none is open.
        tree: The tree of its change, or "" if it had none.
        landing: Its `Progress.landing`.
        orders: The keys of its orders.
    """

    text_digest: str
    question: str
    asked_by: str
    tree: str
    landing: str
    orders: frozenset[str]


class Records(NamedTuple):
    """What the blackboard has of one item."""

    item: Item
    progress: Progress
    orders: Sequence[Order]

    @property
    def seen(self) -> Seen:
        """What a person who is shown these has seen."""
        progress, keys = self.progress, frozenset(it.key for it in self.orders)
        asked = progress.question, progress.asked_by
        return Seen(self.item.text_digest, *asked, progress.tree, progress.landing, keys)


def read(board: CrewBoard, id: str) -> Records:
    """Return an item's records.

    Raises:
        CrewError: There is no such item.
    """
    if (item := board.item(id)) is None:
        raise CrewError(f"there is no item {id!r}: `mesh crew show` lists them")
    return Records(item, board.progress(id), board.orders(id))


def revise(records: Records, seen: Seen, note: str, by: str, now: float) -> Order:
    """Return the order that gives an item further instructions, and with them new rounds.

    Raises:
        Outdated: The item has changed since the person has `seen` it.
        CrewError: The item takes no instructions, or the text is empty or too long.
    """
    progress = records.progress
    if not note.strip() or len(note.encode(errors="replace")) > NOTE_BYTES:
        raise CrewError(f"say what the agent should do, in up to {NOTE_BYTES // 1024} KiB")
    _check(records, seen)
    if progress.id == BASE and progress.stage == "landed":
        raise CrewError("the base has been merged: add an item to the backlog for what is left")
    redone = progress.commit if progress.stage == "landed" and not progress.runs else ""
    note = re.sub(r"\A\s*\n", "", note).rstrip()  # Its first line may be indented code.
    return _order(records, by, now, note=note, redoes=redone)


def accept(records: Records, seen: Seen, by: str, now: float) -> Order:
    """Return the order that waives the checks and the review for an item's change.

    Raises:
        Outdated: The item has changed since the person has `seen` it.
        CrewError: There is a `reason_not_to_accept` it.
    """
    _check(records, seen)
    if reason := reason_not_to_accept(records.progress):
        raise CrewError(reason)
    return _order(records, by, now, tree=records.progress.tree)


def reason_not_to_accept(progress: Progress) -> str:
    """Return why an acceptance of an item would be refused, or ""."""
    id = progress.id
    if progress.stage != "needs-person":
        return f"{id} does not wait for a person, so there is nothing to accept"
    if not (progress.tree or progress.earlier_commits or id == BASE):
        return (
            f"{id} has no change, so there is nothing to accept. Give it instructions to have an "
            f"agent try again. {NEEDLESS}"
        )
    if progress.tree and progress.placeholders:
        return placeholders_in(progress.placeholders)
    return ""


def against_accepting(progress: Progress, orders: Sequence[Order]) -> str:
    """Return why an acceptance would be refused, or is unlikely to help, or ""."""
    if reason := reason_not_to_accept(progress):
        return reason
    if progress.tested is not None and not progress.tested.commit:
        return "its tests have failed, and an acceptance does not waive them"
    if progress.question:
        return "its agent has stopped with a question, which an acceptance leaves unanswered"
    notes = [it for it in counting(orders) if it.note]
    if notes and progress.lacks(notes[-1]):
        return f"no agent has carried out the instructions of {notes[-1].by}, which this waives"
    if not progress.tree:
        is_unmerged = progress.id == BASE and progress.needs_work
        return "git's own merge has failed, and no agent has fixed it" * is_unmerged
    if progress.obstacle_kind == "landing":
        return "something else keeps it from landing, which an acceptance does not remove"
    if progress.needs_work and not progress.commit:
        return "its change is unfinished, or has been sent back"
    return ""


def _check(records: Records, seen: Seen) -> None:
    id, present = records.item.id, records.seen
    if records.item.is_removed:
        raise CrewError(f"the backlog no longer has the item {id!r}: `mesh crew show` lists them")
    if len(records.orders) >= ORDERS_LIMIT:
        raise CrewError(f"{id} has been revised {ORDERS_LIMIT} times: replace it with a new item")
    missed = [it for it in records.orders if it.key not in seen.orders]
    changes = [_told(it) for it in sorted(missed, key=lambda it: it.time)[-3:]]
    if (present.question, present.asked_by) != (seen.question, seen.asked_by):
        asks = f"its agent now asks {_quoted(present.question)}"
        changes.append(asks if present.question else "its question is no longer open")
    if present.tree != seen.tree:
        changes.append("it has another change than the one that was shown")
    if present.landing and present.landing != seen.landing:
        changes.append("it has landed, or its commit has been reverted")
    if present.text_digest != seen.text_digest:
        changes.append("its text has been edited")
    if seen.orders - present.orders:
        changes.append("this peer has yet to receive an order that was shown")
    if changes:
        raise Outdated(
            f"nothing was done, because {id} is not as you have seen it: {'; '.join(changes)}"
        )


def _told(order: Order) -> str:
    did = f"revised it with {_quoted(order.note)}" if order.note else "accepted it"
    return f"{order.by} has {did}"


def _quoted(text: str) -> str:
    return f'"{clipped(" ".join(text.split()), QUOTED_BYTES)}"'


def _order(
    records: Records, by: str, now: float, *, note: str = "", tree: str = "", redoes: str = ""
) -> Order:
    seen, time = records.seen, max([now, *(it.time + 0.001 for it in records.orders)])
    said = seen.text_digest, by, note, tree, time, seen.question, redoes
    return Order(*said, digest(repr(said))[:8], seen.asked_by, seen.landing, sorted(seen.orders))
