"""Looks up the timelines of some tasks in the event files of a mesh folder.

The files are read twice: first to find which task started which, and then to collect the events of
the wanted tasks. Memory use therefore depends on the size of the answer, not of the logs.
"""

import base64
import contextlib
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec

from mesh.local.ipc.discovery import read_mesh
from mesh.telemetry import reading
from mesh.telemetry.event_text import Names
from mesh.telemetry.stories import TOLD, Family, LotStory, Stories, TaskStory

PREFIX_LENGTH = 4
"""The minimum length of an id prefix, which is accepted if it matches only one id."""
TRACE_DIGITS = 32
DIGEST_DIGITS, DIGEST_LETTERS = 64, 52
"""How long a ballot's id is in hexadecimal, and in base 32."""
ACCEPTED = (b'"tasks.accepted"',)
CLAIMED = (b'"tasks.claims-decided"',)
CANDIDATES_SHOWN = 8


class NotFound(Exception):
    """The given text matches no task or trace id, or more than one. The message says which."""


class Found(msgspec.Struct):
    """The tasks and auctions that a lookup in the event files has found.

    Attributes:
        trace: The id of the trace that the tasks belong to.
        roots: The ids of the found tasks whose parent is not among the found tasks.
        tasks: The timeline of each found task, by task id.
        lots: The auctions in the event files, by their id.
    """

    trace: str
    roots: list[str]
    tasks: dict[str, TaskStory]
    lots: dict[str, LotStory]


def find(folder: Path, text: str) -> Found:
    """Returns the timelines of a task and its descendants, or of all tasks in a trace.

    Args:
        folder: The mesh folder.
        text: A task id, a trace id, a prefix of either, or a ``traceparent``. It can also be a
            ballot's id, which selects the trace of the tasks that its voters ran.

    Raises:
        NotFound: The text matches no id, or several. The message says what to try.
        NoMesh: There is no mesh in this folder.
    """
    family = _family(folder)
    word = text.strip()
    word = digest_of(word)[:TRACE_DIGITS] or word
    parts = word.split("-")
    if len(parts) == 4 and len(parts[1]) == TRACE_DIGITS:
        word = parts[1]
    traces, tasks = family.traces(word), family.tasks(word)
    if word in tasks:
        return _stories(folder, family.below([word]), family.trace_of(word))
    if len(word) >= PREFIX_LENGTH and len(traces) + len(tasks) == 1:
        if traces:
            return _stories(folder, family.below(family.of_trace(traces[0])), traces[0])
        return _stories(folder, family.below(tasks), family.trace_of(tasks[0]))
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


def below(folder: Path, task: str) -> Found:
    """Returns the timelines of a task and its descendants, or none if no event names the task."""
    family = _family(folder)
    return _stories(folder, family.below([task]), family.trace_of(task))


def claims(folder: Path, lots: Iterable[str]) -> list[dict[str, Any]]:
    """Returns which peers claimed tasks that were offered on the blackboard, for `mesh why`.

    Args:
        folder: The mesh folder.
        lots: The ``lot`` ids of the attempts that resulted from such claims.

    Raises:
        NoMesh: There is no mesh in this folder.
    """
    wanted = set(lots)
    names = Names({entry.id: entry.name for entry in read_mesh(folder).peers})
    found: dict[str, dict[str, Any]] = {}
    for entry in reading.events(folder, CLAIMED) if wanted else ():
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


def _family(folder: Path) -> Family:
    family = Family()
    for entry in reading.events(folder, ACCEPTED):
        family.take(entry)
    return family


def _stories(folder: Path, wanted: set[str], trace: str) -> Found:
    stories = Stories(wanted.__contains__, limit=max(1, len(wanted)))
    for entry in reading.events(folder, TOLD):
        stories.take(entry)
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
        f"no task or trace {text!r} is in the event logs of this folder's peers: its events may "
        "have been rotated out, or its peer may use another folder; `mesh tasks` lists the tasks"
    )
