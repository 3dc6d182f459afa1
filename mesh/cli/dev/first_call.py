"""The token of `mesh dev`, and a `curl` command that calls one of the user's skills with it."""

import json
import math
import shlex
import time
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

from mesh.client import Client
from mesh.local.grants import ANY
from mesh.local.values.sensitive import is_internal
from mesh.storage.files import write_atomically

TOKEN_FILE = "dev-token"  # noqa: S105
RENEW_S = 7 * 24 * 3600
DEPTH_LIMIT = 8
EXAMPLES = {"string": "hello", "integer": 1, "number": 1, "boolean": True, "array": []}


def token_for(client: Client, folder: Path) -> str:
    """Return the last start's token while it is good, so that saved commands keep working."""
    with suppress(OSError, ValueError):
        known, token = (folder / TOKEN_FILE).read_text().split()
        for row in client.tokens.list(known):
            is_good = row["state"] == "active" and row.get("sends")
            if is_good and row["expiry"] > time.time() + RENEW_S:
                return token
    made = client.tokens.create(
        "dev", skills=ANY, topics=ANY, actors=f"{ANY}:{ANY}", sends=f"{ANY}:{ANY}", answers=True,
        all_runs=True,
    )  # fmt: skip
    write_atomically(folder / TOKEN_FILE, f"{made.grant.id} {made.token}\n".encode())
    return made.token


def skills_of(client: Client) -> dict[str, dict[str, Any]]:
    """Return the input schema of each skill that can be called now."""
    names = [row["skill"].partition("@")[0] for row in client.ask("skills") if row["peers"]]
    schemas = {name: client.ask("skill", {"skill": name})["input_schema"] or {} for name in names}
    return {name: schema for name, schema in schemas.items() if not is_internal(schema)}


def curl_line(gateway: str, token: str, skills: dict[str, dict[str, Any]]) -> str:
    """Return a call of the first skill whose inputs can be guessed, or else list the skills."""
    from jsonschema_rs import is_valid

    words = [f"{gateway}/v1/skills"]
    # Integrations add skills with dotted names, so the user's own come first.
    for name, schema in sorted(skills.items(), key=lambda each: "." in each[0]):
        with suppress(LookupError, TypeError, ValueError):
            if is_valid(schema, inputs := _example(schema, schema, 0), validate_formats=True):
                words = [f"{gateway}/v1/skills/{quote(name)}", "-d", json.dumps(inputs)]
                break
    return shlex.join(["curl", *words, "-H", f"Authorization: Bearer {token}"])


def _example(schema: Any, root: dict[str, Any], depth: int) -> Any:
    if depth > DEPTH_LIMIT:
        raise ValueError("the schema is nested too deeply")
    match schema:
        case {"examples": [value, *_]} | {"enum": [value, *_]} | {"const": value}:
            return value
        case {"$ref": str(name)}:
            return _example(root["$defs"][name.rpartition("/")[2]], root, depth + 1)
        case {"anyOf": [first, *_]} | {"oneOf": [first, *_]}:
            return _example(first, root, depth + 1)
        case {"type": "object"}:
            names = schema.get("required", ())
            return {name: _example(schema["properties"][name], root, depth + 1) for name in names}
        case {"minimum": least}:
            return math.ceil(least)
        case {"type": str(kind)}:
            return EXAMPLES.get(kind)
    return EXAMPLES["string"] if depth else {}
