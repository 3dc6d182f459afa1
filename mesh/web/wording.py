"""Values, amounts and durations as people read them. Every duration is given in seconds."""

import json
import re
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from mesh.definitions.quantities import TIME_UNITS, usd_text
from mesh.local.values.json_values import json_bytes

LINE_LIMIT = 200
TEXT_LIMIT = 50_000
"""The most characters of one value that are sent to the browser."""
ONE_LINE = 72
"""Data that is longer than this is indented."""
_NOT_FINITE = re.compile(rb'"(?:NaN|-?Infinity)"')
_TERMINAL_CODES = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\a\x1b\n]*(?:\a|\x1b\\)|\(B)")


def as_json(value: Any, indent: int = 2) -> str:
    """Format a plain value as JSON with the words of `notation`, or else as Python writes it."""
    try:
        if not _NOT_FINITE.search(data := json_bytes(value)):
            return msgspec.json.format(data, indent=indent).decode()
        return json.dumps(msgspec.to_builtins(value), ensure_ascii=False, indent=indent or None)
    except (TypeError, ValueError, OverflowError):
        return repr(value)


def literal(value: Any) -> Any:
    """Put quotation marks around a text that would look like another value, or like none."""
    if not isinstance(value, str):
        return value
    try:
        json.loads(value)
    except (ValueError, RecursionError):
        return value if value.strip() else f'"{value}"'
    return f'"{value}"'


def without_colours(output: str) -> str:
    """Return a program's output without the codes that only a terminal understands."""
    return _TERMINAL_CODES.sub("", output)


def whole(value: Any) -> str:
    """Format a text as it is and anything else as JSON, saying what is cut from a long one."""
    text = value if isinstance(value, str) else as_json(value)
    more = len(text) - TEXT_LIMIT
    return f"{text[:TEXT_LIMIT]}\n… and {more:,} more characters" if more > 0 else text


def compact(value: Any) -> str:
    """Format a value like `whole`, but keep short data on one line."""
    if not isinstance(value, str) and len(short := as_json(value, 0)) <= ONE_LINE:
        return short
    return whole(value)


def line(value: Any) -> str:
    """Return the beginning of a value, on one line."""
    text = value if isinstance(value, str) else as_json(value, 0)
    return " ".join(text[:LINE_LIMIT].split()) + ("…" if len(text) > LINE_LIMIT else "")


def error_of(task: Mapping[str, Any]) -> str:
    """Return why a task failed, with its traceback, or "" if it did not."""
    if not task["error"]:
        return ""
    kind, message = task["error"]["kind"], without_colours(str(task["error"]["message"]))
    return message if message.startswith(kind) else f"{kind}: {message}"


def warnings_text(warnings: Iterable[str]) -> str:
    """Format warnings of the command line as paragraphs of a page."""
    bare = (re.sub("`([^`]*)`", r"“\1”", it.removeprefix("warning: ")) for it in warnings)
    return "\n\n".join(f"Warning: {each}." for each in bare)


def tags_of(task: Mapping[str, Any]) -> str:
    """Format a task's tags as they are searched for, or return "" if it has none."""
    return ", ".join(f"{name}={value}" for name, value in task["tags"].items())


def duration(seconds: float) -> str:
    """Format a duration to two or three digits."""
    for size, unit in TIME_UNITS:
        if seconds >= size:
            return f"{seconds / size:.{int(seconds < 10 * size)}f} {unit}"
    return f"{max(0, seconds) * 1000:.{int(0 < seconds < 0.01)}f} ms"


def counted(count: int, noun: str) -> str:
    """Format a count with its noun, such as "1 run" or "1,200 runs"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def amounts(spent: Mapping[str, Any] | None) -> str:
    """Format an amount of spending or a budget, or return "" for nothing."""
    spent = spent or {}
    words = [
        spent.get("tokens") and counted(spent["tokens"], "token"),
        spent.get("usd") and usd_text(spent["usd"]),
        spent.get("calls") and counted(spent["calls"], "call"),
        spent.get("seconds") and duration(spent["seconds"]),
    ]
    return " · ".join(filter(None, words))
