"""Looks up the timelines of some tasks in the event logs of a mesh.

The logs are searched in rounds. A trace leads to its tasks, and those lead to their lots. So what
is decoded, and what other hosts send, depends on the size of the answer and not of the logs.
"""

import base64
import contextlib
from collections.abc import Collection, Iterable
from typing import Any

import msgspec

from mesh.telemetry.mesh_events import MeshEvents
from mesh.telemetry.stories import Family, LotStory, Stories, TaskStory
from protocols.event_search import WORD_LIMIT, EventQuery

PREFIX_LENGTH = 4
"""The minimum length of an id prefix, which is accepted if it matches only one id."""
TRACE_DIGITS = 32
DIGEST_DIGITS, DIGEST_LETTERS = 64, 52
"""How long a ballot's id is in hexadecimal, and in base 32."""
ACCEPTED = ("tasks.accepted",)
CLAIMED = ("tasks.claims-decided",)
TOLD = ("tasks.", "auction.lot-cleared")
ROUNDS_LIMIT = 4
"""A run that keeps starting tasks is shown as it was in the last round."""
CANDIDATES_SHOWN = 8


class NotFound(Exception):
    """The given text matches no task or trace id, or more than one. The message says which."""


class Found(msgspec.Struct):
    """The tasks and auctions that a lookup in the event files has found.

    Attributes:
        trace: The id of the trace that the tasks belong to.
        roots: The ids of the found tasks whose parent is not among the found tasks.
        tasks: The timeline of each found task, by task id.
        lots: The auctions of these tasks, by their id.
    """

    trace: str
    roots: list[str]
    tasks: dict[str, TaskStory]
    lots: dict[str, LotStory]


def find(events: MeshEvents, text: str) -> Found:
    """Returns the timelines of a task and its descendants, or of all tasks in a trace.

    Args:
        events: The logs to search.
        text: A task id, a trace id, a prefix of either, or a ``traceparent``. It can also be a
            ballot's id, which selects the trace of the tasks that its voters ran.

    Raises:
        NotFound: The text matches no id, or several. The message says what to try.
    """
    word = text.strip()
    word = digest_of(word)[:TRACE_DIGITS] or word
    parts = word.split("-")
    if len(parts) == 4 and len(parts[1]) == TRACE_DIGITS:
        word = parts[1]
    family = _family(events, word)
    traces, tasks = family.traces(word), family.tasks(word)
    if word in tasks:
        return _stories(events, family, [word], family.trace_of(word))
    if len(word) >= PREFIX_LENGTH and len(traces) + len(tasks) == 1:
        if traces:
            return _stories(events, family, family.of_trace(traces[0]), traces[0])
        return _stories(events, family, tasks, family.trace_of(tasks[0]))
    raise NotFound(_reason(text, [*tasks, *traces]))


def digest_of(text: str) -> str:
    """Returns a ballot's id in hexadecimal, as `mesh decide` prints it, or "" for other text.

    Args:
        text: The id in hexadecimal, or in base 32 as `mesh logs` shows it.
    """
    word = text.strip().lower()
    if len(word) == DIGEST_LETTERS:
        with contextlib.suppress(ValueError):
            return base64.b32decode(word.upper() + "====").hex()
    return word if len(word) == DIGEST_DIGITS and set(word) <= set("0123456789abcdef") else ""


def below(events: MeshEvents, task: str) -> Found:
    """Returns the timelines of a task and its descendants, or none if no event names the task."""
    family = _family(events, task)
    return _stories(events, family, [task], family.trace_of(task))


def claims(events: MeshEvents, lots: Iterable[str]) -> list[dict[str, Any]]:
    """Returns which peers claimed tasks that were offered on the blackboard, for `mesh why`.

    Args:
        events: The logs to search.
        lots: The ``lot`` ids of the attempts that resulted from such claims.
    """
    wanted = set(lots)
    names = events.names
    found: dict[str, dict[str, Any]] = {}
    for entry in events.search(EventQuery(CLAIMED, tuple(wanted))) if wanted else ():
        event = entry.event
        if event["event"] != "tasks.claims-decided" or event.get("lot") not in wanted:
            continue
        with contextlib.suppress(KeyError, TypeError, ValueError):  # of another release
            rows = [
                {"peer": names.of(peer), "places": places, "load_ms": load_ms, "given": given}
                for peer, places, load_ms, given in event["claims"]
            ]
            found[event["lot"]] = {"lot": event["lot"], "claims": rows}
    return list(found.values())


def _family(events: MeshEvents, prefix: str) -> Family:
    family = Family()
    if PREFIX_LENGTH <= len(prefix) <= WORD_LIMIT:
        for entry in events.search(EventQuery(ACCEPTED, prefix=prefix)):
            family.take(entry)
    return family


def _stories(events: MeshEvents, family: Family, tops: Collection[str], trace: str) -> Found:
    wanted, stories = family.below(tops), Stories()
    ids = {trace, *wanted} - {""}
    for _ in range(ROUNDS_LIMIT):
        stories = Stories(wanted.__contains__, limit=max(1, len(wanted)))
        for entry in events.search(EventQuery(TOLD, tuple(ids))):
            family.take(entry)
            stories.take(entry)
        wanted = family.below(tops)
        lots = {each.lot for story in stories.tasks.values() for each in story.attempts.values()}
        if not (new := {*wanted, *lots, *map(family.trace_of, wanted)} - ids - {""}):
            break
        ids |= new
    tasks = dict(stories.tasks)
    roots = [task for task, story in tasks.items() if story.parent not in tasks]
    return Found(trace, roots, tasks, dict(stories.lots))


def _reason(text: str, found: list[str]) -> str:
    if len(text.strip()) < PREFIX_LENGTH:
        return f"{text!r} is too short: give at least {PREFIX_LENGTH} characters of an id"
    if found:
        shown = "".join(f"\n  {each}" for each in found[:CANDIDATES_SHOWN])
        more = f"\n  and {len(found) - CANDIDATES_SHOWN} more" if found[CANDIDATES_SHOWN:] else ""
        return f"{text!r} matches several ids, so give more characters:{shown}{more}"
    return (
        f"no task or trace {text!r} is in the event logs that could be read: its events may "
        "have been rotated out, or its peer may be down; `mesh tasks` lists the tasks"
    )
