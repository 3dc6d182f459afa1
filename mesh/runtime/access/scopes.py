"""Gives each principal its own idempotency keys, event ids and exclusive keys.

A key is stored as ``~PRINCIPAL/KEY``. A token's principal has no slash, so no two principals can
make the same one. If that would be too long, ``~`` and its hash are stored instead.
"""

import hashlib

from protocols.errors import Refused

MARK = "~"


def prefix_of(principal: str) -> str:
    """Return what the stored keys of a principal begin with."""
    return f"{MARK}{principal}/"


def scoped(principal: str, key: str, limit: int) -> str:
    """Prefix a key with its principal, and hash it if it then exceeds `limit` bytes.

    An empty key stays empty. A key of over `limit` characters by itself raises `Refused`.
    """
    if len(key) > limit:
        raise Refused(
            "TooLarge", f"a key can have at most {limit} characters, and this has {len(key)}"
        )
    whole = key and prefix_of(principal) + key
    fits = len(whole.encode()) <= limit
    return whole if fits else MARK + hashlib.sha256(whole.encode()).hexdigest()
