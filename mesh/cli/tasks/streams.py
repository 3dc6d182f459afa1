"""Prints the stream of a task, as text or as lines of JSON."""

import contextlib
import sys
from collections.abc import Iterable, Iterator
from typing import Any

from mesh.cli.terminal.output import plain, print_json, say


def _lines_of(items: Iterable[Any]) -> Iterator[dict[str, Any]]:
    """Yields the JSON line for each item of `Handle.parts` or `Handle.stream`."""
    from mesh.local.requests.resumed_streams import Rewind, StreamPart
    from mesh.local.requests.streams import Restart

    number = 0
    for item in items:
        if isinstance(item, StreamPart):
            yield {"part": item.value, "number": item.number, "position": item.position}
        elif isinstance(item, Rewind):
            yield {"rewind": item.number, "position": item.position}
        elif isinstance(item, Restart):
            number = 0
            yield {"restart": True}
        else:
            yield {"part": item, "number": number}
            number += 1


def print_stream(items: Iterable[Any], as_json: bool) -> None:
    """Prints a stream. Texts run on, and any other part has a line of its own."""
    from mesh.local.errors import TaskFailed

    unfinished = ""
    with contextlib.suppress(TaskFailed):  # The caller prints the task's outcome.
        for line in _lines_of(items):
            part = line.get("part")
            if as_json:
                print_json(line)
            elif not isinstance(part, str):
                print(end=unfinished, flush=True)
                unfinished = ""
                if "part" in line:
                    print_json(part)
                elif number := line.get("rewind"):
                    say(f"mesh: the stream has changed; discard the output from part {number} on")
                else:
                    say("mesh: the stream has restarted; discard the output so far")
            elif part:
                print(plain(part) if sys.stdout.isatty() else part, end="", flush=True)
                unfinished = "" if part.endswith("\n") else "\n"
    print(end=unfinished)
