"""Prepares text for FTS5, which splits it at spaces, folds case and accents, and stems English.

Scripts that use no spaces are split here, into characters and overlapping pairs of them. That
needs no dictionary, and finds a word of any length.
"""

import re
import unicodedata
from operator import add
from typing import Any

CHARACTERS_LIMIT = 256 * 1024
"""How much of one entry's text is indexed. Only a log, set or map can have more."""

_UNSPACED = re.compile(
    "[\u0e01-\u0e3a\u0e40-\u0e4e\u0e81-\u0ece"  # Thai and Lao
    "\u1000-\u103f\u1780-\u17d3"  # Burmese and Khmer
    "\u3005-\u3007\u3041-\u3096\u30a1-\u30fa\u30fc\uac00-\ud7a3"  # kana and Hangul
    "\u3400-\u4dbf\u4e00-\u9fff\uf900-\ufaff\U00020000-\U000323af]+"  # Han
)
_INVISIBLE = re.compile("[\xad\u20e3\ufe00-\ufe0f\U000e0100-\U000e01ef]")
_PLAIN = {
    "ł": "l", "ø": "o", "đ": "d", "ð": "d", "ħ": "h", "ŧ": "t", "\u0131": "i", "æ": "ae", "œ": "oe",
    "þ": "th",
}  # fmt: skip
"""Unicode does not decompose these Latin letters, so FTS5 leaves them as they are."""
_UNUSUAL = re.compile(rf"[^\x00-\x7f\w]|[{''.join(_PLAIN)}]")


def text_of(value: Any) -> str:
    """Returns what is indexed of a value: all of its strings, but not the names of its fields."""
    strings, waiting = [], [value]
    while waiting:
        part = waiting.pop()
        if isinstance(part, str):
            strings.append(part)
        elif isinstance(part, dict):
            waiting += reversed(part.values())
        elif isinstance(part, list):
            waiting += reversed(part)
    text = " ".join(strings)[:CHARACTERS_LIMIT]
    if text.isascii():
        return text
    return _UNSPACED.sub(lambda run: f" {' '.join(run[0])} {_pairs(run[0])} ", _folded(text))


def terms_of(text: str) -> list[str]:
    """Returns the distinct words of a query, quoted so that FTS5 takes none for an operator."""
    text = _UNSPACED.sub(lambda run: f" {_pairs(run[0]) or run[0]} ", _folded(text))
    spaced = "".join(each if unicodedata.category(each)[0] in "LNM" else " " for each in text)
    return [f'"{word}"' for word in dict.fromkeys(spaced.split())]


def _folded(text: str) -> str:
    text = unicodedata.normalize("NFKC", _INVISIBLE.sub("", text)).casefold()[:CHARACTERS_LIMIT]
    return _UNUSUAL.sub(_plain, text)


def _plain(found: re.Match[str]) -> str:
    """Also turns symbols into spaces, because FTS5 takes those after Unicode 6.1 for letters."""
    return found[0] if unicodedata.category(found[0])[0] == "M" else _PLAIN.get(found[0], " ")


def _pairs(run: str) -> str:
    return " ".join(map(add, run, run[1:]))
