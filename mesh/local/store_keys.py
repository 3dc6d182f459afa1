"""The blackboard keys under which LangGraph's stores keep the entries that index their items."""

import hashlib
import json

from mesh.definitions.limits import STORES_PREFIX

ACTOR_KEY = "items"
WRITING_HANDLERS = (".write_items", ".index_items")
"""The suffixes of the names of the skills that write a store's entries. Those names begin with the
store's name."""


def store_root(space: str, name: str, key: str = ACTOR_KEY) -> str:
    """Returns the prefix of the entries of a store's actor."""
    digest = hashlib.blake2b(json.dumps([space, name, key]).encode(), digest_size=16)
    return f"{STORES_PREFIX}{digest.hexdigest()[:12]}/"


def is_listed(key: str, *prefixes: str) -> bool:
    """Returns whether a listing shows a key. It shows stores' entries only if asked for them."""
    return not key.startswith(STORES_PREFIX) or all(p.startswith(STORES_PREFIX) for p in prefixes)
