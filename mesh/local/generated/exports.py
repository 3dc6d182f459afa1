# Made of mesh/local/api/async_exports.py by `make unasync`: change that one.
"""Reads the history of a run from a peer, page by page; for synchronous code."""

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import msgspec

from mesh.definitions.quantities import size_text
from mesh.local.errors import Refused
from mesh.local.generated.blobs import Blobs
from mesh.local.requests.board_requests import BoardAsked
from mesh.local.run_history import BLOBS_LIMIT, STEPS_LIMIT, VALUES_LIMIT, RunHistory, read_value

READS = 5
"""How often a history is read from its start, if it changes between two pages."""
BLOB_READS = ("blobs.get", "blobs.save")
"""The labels of the steps that read a blob. They record its name; those of addc65ee do not."""
BLOB_NAMES_LIMIT = 256
BLOB_WAIT_S = 10.0
_BLOB_NAME = re.compile(r"[0-9a-f]{64}")

Ask = Callable[[BoardAsked], Any]


def read_history(ask: Ask, task: str, *, sensitive: bool, version: str = "") -> RunHistory:
    """Read a run's history without its blobs. A delivery's input is the one for `version`.

    Raises:
        Refused: As for the request ``export``, or ``HistoryChanged``, ``TooLarge``, ``Malformed``.
    """
    for _ in range(READS):
        if (history := _read_pages(ask, task, version, sensitive=sensitive)) is not None:
            return history
    raise Refused(
        "HistoryChanged",
        "its history keeps growing: try again when the workflow is suspended or has ended",
    )


def _read_pages(ask: Ask, task: str, version: str, *, sensitive: bool) -> RunHistory | None:
    values: list[bytes] = []
    steps: list[dict[str, Any]] = []
    revision, size = None, 0
    while True:
        arguments = {"task": task, "after": len(values) + len(steps), "sensitive": sensitive}
        arguments |= {"version": version} if version else {}
        page = ask(BoardAsked("export", arguments, dict))
        if revision not in (None, page["run"]["revision"]):
            return None
        revision = page["run"]["revision"]
        values += page["values"]
        steps += page["steps"]
        size += sum(map(len, page["values"]))
        size += sum(len(step["value"]) + len(step["error_message"]) for step in page["steps"])
        if size > VALUES_LIMIT or len(values) + len(steps) > STEPS_LIMIT:
            limits = f"{STEPS_LIMIT} steps or {size_text(VALUES_LIMIT)}"
            raise Refused("TooLarge", f"its history has more than {limits}")
        if not (page["left"] and (page["values"] or page["steps"])):
            break
    try:
        named = dict(zip(("input", "go_on_state", "result"), values, strict=True))
        whole = {**page["run"], **named, "steps": steps}
        return msgspec.convert(whole, RunHistory, dec_hook=read_value)
    except (msgspec.ValidationError, ValueError) as error:
        raise Refused("Malformed", f"its leader sent a history that is invalid: {error}") from None


def with_blobs(ask: Ask, history: RunHistory) -> RunHistory:
    """Return a history with the contents of the blobs that its run has read.

    If a read has recorded no name, every value that looks like a name is tried. A blob that cannot
    be fetched is left out, and a replay that needs it says so.
    """
    values = [step.value for step in history.steps if step.label in BLOB_READS]
    if any(value.plain is None for value in values):
        values += [history.input, history.go_on_state, *(step.value for step in history.steps)]
    names = dict.fromkeys(name for value in values for name in _blob_names(value.plain))
    blobs: dict[str, bytes] = {}
    room = BLOBS_LIMIT
    for name in list(names)[:BLOB_NAMES_LIMIT]:
        with suppress(Refused, TimeoutError):
            content = Blobs(ask).get(name, wait=BLOB_WAIT_S)
            if len(content) <= room:
                blobs[name] = content
                room -= len(content)
    return msgspec.structs.replace(history, blobs=blobs)


def _blob_names(plain: Any) -> Iterator[str]:
    if isinstance(plain, str) and _BLOB_NAME.fullmatch(plain):
        yield plain
    elif isinstance(plain, dict | list):
        for each in plain.values() if isinstance(plain, dict) else plain:
            yield from _blob_names(each)
