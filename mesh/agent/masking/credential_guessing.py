"""Guesses which values are credentials, although nobody has declared them secrets.

The description of a step's arguments is recorded, and `mesh steps` shows it. A wrong mask costs
nothing there, so `without_credentials` errs towards masking. A wrong mask in a file destroys work,
so `credentials_in` asks for more. Like gitleaks and detect-secrets, it goes by a setting's name,
and by how random its value looks. It counts changes between kinds of characters for that, because
a short key has no more entropy than an address.
"""

import os
import re
from collections.abc import Iterator
from functools import cache
from urllib.parse import unquote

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
SHORTEST_SETTING, SHORTEST_PASSWORD = 16, 12
"""A shorter value, or a shorter part of one, would be found in ordinary texts."""
RANDOM_CHANGES = 5
_SECRET_WORD = re.compile(
    r"(?:.*(?:pass(?:word|wd|phrase|code)?|pwd?|secret|token|auth|authorization|credential|key"
    r"|cookie|salt)|cred|pat|pin|pepper|psk|jwt|bearer|sig|signature|hmac|private|seed|mnemonic"
    r"|licen[cs]e|webhook)s?\d*"
)
_DESCRIBING_WORD = re.compile(
    r"(?:url|uri|endpoint|host|domain|origin|issuer|audience|path|file|dir|email|user|username|name"
    r"|type|algorithm|backend|provider|method|model|scope|prefix|region)s?"
)
"""As a name's last word, it says that the value is about a secret, as in ``TOKEN_URL``."""
_PLACE = re.compile(r"[a-z][a-z0-9+.-]*://\S*|[.~]{0,2}/[\w.-]+/[\w./-]+|\.\.?/[\w.-]+")
_LOGIN = re.compile(r"(?:://|^)[^/:@\s]*:(?!//)([^@\s]+)@")
_INNER_SETTING = re.compile(r"""(?<![\w-])(?=([\w-]+)["']?[ ]*[=:][ ]*["']?([^\s;&,"']+))""")
_CHANGE = re.compile(r"(?=[a-z][A-Z]|[A-Za-z]\d|\d[A-Za-z])")
_RUN = re.compile(r"[A-Za-z0-9]{16,}|[0-9A-Fa-f]{8}(?:-[0-9A-Fa-f]{4}){3}-[0-9A-Fa-f]{12}")
_WORDS = re.compile(r"(?:[A-Z]|^)[a-z]{2,15}(?:[A-Z][a-z]{2,15})*\d{0,4}")


def credentials_in(name: str, value: str) -> Iterator[str]:
    """Yields what is secret in a setting, by its name or its form: its lines, and parts of them."""
    for line in value.splitlines():
        parts = _LOGIN.findall(line)
        parts += [part for inner, part in _INNER_SETTING.findall(line) if _is_named(inner, part)]
        is_secret = parts or _is_named(name, line) or _looks_random(line) or "PRIVATE KEY" in value
        if is_secret and len(line) >= SHORTEST_SETTING and not re.fullmatch(r"-+[A-Z ]+-+", line):
            yield line
        for part in (it for it in parts if len(it) >= SHORTEST_PASSWORD):
            yield from (part, unquote(part))


def _is_named(name: str, value: str) -> bool:
    """Whether a name says that its value is a secret, and not just where one is or what it does."""
    words = [it.lower() for it in re.findall(r"[A-Z]+(?![a-z])\d*|[A-Z]?[a-z]+\d*", name)]
    if not words or _DESCRIBING_WORD.fullmatch(words[-1]) or _PLACE.fullmatch(value):
        return False
    return any(map(_SECRET_WORD.fullmatch, words))


def _looks_random(text: str) -> bool:
    return any(not _WORDS.fullmatch(run) for run in _RUN.findall(text)) or any(
        len(_CHANGE.findall(word)) >= RANDOM_CHANGES for word in text.split()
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
