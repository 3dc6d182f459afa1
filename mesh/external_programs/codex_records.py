"""Reads Codex's settings and sessions, because its events do not say which model it uses."""

import contextlib
import json
import tomllib
from collections.abc import Mapping, Sequence
from functools import reduce
from itertools import pairwise
from operator import getitem
from pathlib import Path
from typing import Any

from mesh.external_programs.sandbox import accounts
from mesh.external_programs.sandbox.toolchains import text_of

LINE_BYTES = 1024 * 1024
"""A longer line is no record of a request."""
_IDENTITY = ("thread_id", "response_id", "thread_token_usage")


def configured_model(env: Mapping[str, str], words: Sequence[str]) -> str:
    """Return the model that Codex's options or the user's settings name, or ""."""
    return str(setting("model", env, words) or "")


def setting(
    name: str, env: Mapping[str, str], words: Sequence[str], projects: Sequence[str] = ()
) -> Any:
    """Return a setting by its dotted name, or None. `projects` are files' texts, nearest first."""
    folder, profile, given = accounts.CODEX.folders[0].outside(env), "", list[str]()
    parts = [part for word in words for part in word.split("=", word.startswith("--"))]
    for flag, value in pairwise(parts):
        if flag in ("-p", "--profile"):
            profile = text_of(folder / f"{value}.config.toml")
        elif flag in ("-c", "--config"):
            key, _, text = value.partition("=")
            # A value that is no TOML counts as a text.
            given = [value, f"{key} = {json.dumps(text.strip())}", *given]
    for text in (*given, *projects, profile, text_of(folder / "config.toml")):
        with contextlib.suppress(ValueError, KeyError, TypeError):
            return reduce(getitem, name.split("."), tomllib.loads(text))
    return None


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
