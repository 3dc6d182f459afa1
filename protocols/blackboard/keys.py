"""The names of entries (keys), the types that an entry can have, and the limits on their sizes.

A key is text with two or more parts, ``space/name``. A name without a slash belongs to the space
``default``. The limits are in bytes, because bytes are what other peers have to store and send.
"""

import re

from protocols.errors import Refused

KEY_BYTES_LIMIT = 256
FIELD_BYTES_LIMIT = 1024
"""The most bytes in a map's field, or in a set's encoded element."""
VALUE_BYTES_LIMIT = 48 * 1024
EMBEDDING_BYTES_LIMIT = 16 * 1024
"""4,096 dimensions of float32."""
DEFAULT_SPACE = "default"

REGISTER, MULTIVALUE, COUNTER, SET, MAP, LOG, PHEROMONE = (
    "register", "multivalue", "counter", "set", "map", "log", "pheromone",
)  # fmt: skip
WHOLE_VALUES = (REGISTER, MULTIVALUE)
"""The types that have one cell, which `put` replaces."""
TYPES = (REGISTER, MULTIVALUE, COUNTER, SET, MAP, LOG, PHEROMONE)


_unprintable = re.compile(
    "[\x00-\x1f\x7f-\xa0\xad\u0600-\u0605\u061c\u06dd\u070f\u0890\u0891\u08e2\u1680\u180e"
    "\u2000-\u200f\u2028-\u202f\u205f-\u206f\u3000\ud800-\uf8ff\ufeff\ufff9-\ufffb"
    "\U000110bd\U000110cd\U00013430-\U00013438\U0001bca0-\U0001bca3\U0001d173-\U0001d17a"
    "\U000e0001-\U000e007f\U000f0000-\U0010ffff]"
).search
"""Finds control characters, invisible marks, and blanks other than the space, as of Unicode 14.

The list is spelt out because Python versions differ in what they call printable, and peers must all
accept the same keys.
"""


def is_key(text: str) -> bool:
    """Return whether text is a valid full key: ``space/name``, printable and not too long."""
    length = len(text)
    return (
        0 < text.find("/") < length - 1
        and length <= KEY_BYTES_LIMIT
        and (
            text.isprintable()
            if text.isascii()
            else not _unprintable(text) and len(text.encode()) <= KEY_BYTES_LIMIT
        )
    )


def full_key(text: str) -> str:
    """Validate a key that a user has given, and add the default space if it has no slash.

    Raises:
        Refused: The text is not a valid key.
    """
    key = text if "/" in text else f"{DEFAULT_SPACE}/{text}"
    if is_key(key):
        return key
    meant = "/".join(part for part in text.split("/") if part)
    example = meant if meant != text and is_key(meant) else "default/findings/1"
    raise Refused(
        "BadKey",
        f"{text[:80]!r} is not a valid key: a key is printable text of at most {KEY_BYTES_LIMIT} "
        f"bytes, with a name before and after its first slash, such as {example}",
    )
