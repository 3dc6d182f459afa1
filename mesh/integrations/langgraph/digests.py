"""Digests of what a subgraph or a task is started with, which are equal when a node runs again."""

import hashlib
import json
from typing import Any

from mesh.integrations.durable.descriptions import fingerprint

MANAGED_KEYS = ("remaining_steps", "is_last_step")
"""Keys of a state that LangGraph computes anew when a run resumes."""
GENERATED_SETTINGS = ("__", "checkpoint_")
"""How the configurable values begin that LangGraph adds to a config."""
ROLES = ("human", "user", "ai", "assistant", "AIMessageChunk", "system", "developer", "tool")
"""The types and roles by which a message is known."""


def digest_of(what: list[Any], given: list[Any]) -> str:
    """Hashes a subgraph's or task's identity together with the describable parts of its input."""
    text = _text_of([*what, *given]) or fingerprint([*what, *map(_text_of, given)])
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=12).hexdigest()


def name_digest(*parts: str) -> str:
    """Hashes texts of any length, for a name in an actor's memory."""
    return hashlib.blake2b(json.dumps(parts).encode(), digest_size=16).hexdigest()


def _text_of(value: Any) -> str:
    try:
        return fingerprint(value, without=_is_generated)
    except Exception:  # noqa: BLE001  # Describing a value runs code of its author.
        return ""


def _is_generated(mapping: dict[Any, Any], key: Any) -> bool:
    """Whether LangGraph makes this value up, as it does the ids of messages."""
    if "checkpoint_ns" in mapping:  # These are the configurable values of a node's config.
        return str(key).startswith(GENERATED_SETTINGS)
    if isinstance(settings := mapping.get("configurable"), dict) and "checkpoint_ns" in settings:
        return bool(key != "configurable")
    is_message = "content" in mapping and mapping.get("role", mapping.get("type")) in ROLES
    return key in MANAGED_KEYS or (key == "id" and is_message)
