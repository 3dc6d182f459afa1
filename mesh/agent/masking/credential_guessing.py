"""Masks what looks like a credential in the description of a step's arguments.

That description is recorded, and `mesh steps` shows it. The arguments may hold a password that
nobody has declared a secret, so this errs towards masking.
"""

import os
import re
from functools import cache

MASK = b'"[masked]"'
SEARCHED_BYTES = 1000
"""More than a description shows."""
SHORTEST_VARIABLE = 6
_NAME = r"pass|pw|secret|token|auth|credential|cookie|dsn|(?:api|access|private|_)-?_?key|\bkey$"
_NAMED = re.compile(_NAME, re.IGNORECASE)
_FIELD = re.compile(rb'("(?:[^"\\]|\\.)*")(:"(?:[^"\\]|\\.)*"?)?')
_TOKEN = re.compile(rb"(?=[\w+/=]*\d)[\w+/=]{20}|://[^/]*@|^.Bearer ")
_CREDENTIAL = re.compile(
    rb"passw|secret|token(?!s|_count|_usage)|authorization|credential|cookie|dsn|jwt|bearer "
    rb"|(?:api|access|private)[-_]?key|://[\w.%-]*:[^/\s@]{1,200}@"
)


def has_credential(encoded: bytes) -> bool:
    """Whether encoded data names a credential, or holds one from the environment."""
    named = (value for name, value in os.environb.items() if _CREDENTIAL.search(name.lower()))
    return _CREDENTIAL.search(encoded.lower()) is not None or any(
        len(each) >= SHORTEST_VARIABLE and each in encoded for each in named
    )


def without_credentials(name: str, encoded: bytes) -> bytes:
    """The beginning of an argument's JSON, masked by its name, its keys and its texts."""
    encoded = encoded[:SEARCHED_BYTES]
    if b'"' not in encoded:
        return encoded
    if _NAMED.search(name):
        return MASK
    # A text that is cut off ends here.
    return _FIELD.sub(_masked, encoded + b'"' * (len(encoded) == SEARCHED_BYTES))


def _masked(found: re.Match[bytes]) -> bytes:
    text, value = found[1], found[2]
    if value is None:
        return MASK if _is_suspect(text) else text
    is_named = _NAMED.search(text[1:-1].decode(errors="ignore"))
    return text + b":" + MASK if is_named or _is_suspect(value[1:]) else found[0]


def _is_suspect(text: bytes) -> bool:
    return _TOKEN.search(text) is not None or text[1:-1] in _variables()


@cache
def _variables() -> frozenset[bytes]:
    values = os.environ.values()
    return frozenset(os.fsencode(each) for each in values if len(each) >= SHORTEST_VARIABLE)
