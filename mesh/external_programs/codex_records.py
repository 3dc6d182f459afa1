"""Finds out which model Codex uses, because its events do not say."""

import contextlib
import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from mesh.external_programs.sandbox import accounts

LINE_BYTES = 1024 * 1024
"""A longer line is no record of a request."""
_IDENTITY = ("thread_id", "response_id", "thread_token_usage")


def configured_model(env: Mapping[str, str], words: Sequence[str]) -> str:
    """Return the model that Codex's options or the user's settings name, or ""."""
    return str(accounts.codex_setting("model", env, words) or "")


def requests_in(folder: Path) -> list[Any]:
    """Return the usage and the model of each request in a folder's sessions, with subagents'."""
    found: dict[str, Any] = {}
    for file in folder.glob("sessions/*/*/*/*.jsonl"):
        if not file.is_file() or file.resolve() != file:
            continue
        with contextlib.suppress(OSError), file.open("rb") as lines:
            while line := lines.readline(LINE_BYTES):
                match _record(line):
                    case {"usage": dict(usage), "model": str(model), **ids}:
                        # A subagent's session may begin with a copy of its parent's.
                        key = repr([ids.get(name) for name in _IDENTITY])
                        found[key] = usage | {"model": model}
    return list(found.values())


def _record(line: bytes) -> Any:
    with contextlib.suppress(ValueError, RecursionError):
        match json.loads(line) if b"token_usage_record" in line else None:
            case {"type": "token_usage_record", "payload": payload}:
                return payload
    return None
