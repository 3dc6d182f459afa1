"""The rule that says which answers are equal, for the votes of electors and for `ctx.tally`.

Two texts are the same where people would call them that. They differ only in

    how Unicode writes a character   canonical equivalence, the full-width and half-width forms of
                                     East Asian input, characters that cannot be seen
    signs that stand for one         curly and straight quotes, hyphens and the minus sign, both µ
    blanks                           around the text, at the ends of its lines, and how many are
                                     between two words; not line breaks and indentation
    case                             letter by letter, where a letter has one partner: ß is no ss,
                                     and neither ı nor İ is an i
    one full stop at the end         of a text that does not end in several

Everything else counts: signs, digits, superscripts, fractions, ligatures, accents. A unit behind a
number keeps its case where that tells two units apart: 5 mW and 5 MW.

Certificates name this rule as ``text-2``. Unless a vote has options, a word that has a digit keeps
its case as well, because it may be an address or an id. A word is whatever stands between blanks.
Certificates name that rule as ``text-3``. So `same_text` must never change its results.

Invariants:
    one-form: the form of a text's form is that form.
"""
# ruff: noqa: RUF001, RUF002 - characters that look alike are what this is about

import re
import string
import unicodedata
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping

STOPS = ".。।۔።"
"""Full stops, in the forms that are left here."""
_SIGNS = str.maketrans(
    {
        **dict.fromkeys("‘’‚‛ʼ", "'"),
        **dict.fromkeys("“”„‟«»", '"'),
        **dict.fromkeys("‐‑−", "-"),
        "µ": "μ",
        "ς": "σ",
        # Soft hyphens, joiners of words, marks of direction and of how an emoji is drawn.
        **dict.fromkeys("\u00ad\u061c\u200b\u200e\u200f\u2060\ufe0e\ufe0f\ufeff"),
    }
)
_UNIT = re.compile(r"(?<![^\W_])(\d[\d.,]*[^\S\n]?)([^\W\d_]{1,3}(?![^\W_]))?")
"""A number that is no part of a word, and a word of up to three letters behind it. A number without
one matches too, or a long list of numbers would take quadratic time."""
_ID = re.compile(r"(?<!\S)[^\s\d]*+\d\S*")
"""A word that has a digit."""
_NO_STOP_BEHIND = f"{STOPS}…/\\"
_CAPITALISED = re.compile(r"(?<![^\W\d_])(?!M[a-z]\b|[A-Z]b\b)[A-Z][a-z]{1,2}\b")
"""A short word whose first capital tells no units apart, as in 3 May and 5 Kg, but not Mg or Gb."""
_SYMBOLS = (*"mgsthAVWJNFHSTMGLΩCKUbB", "Hz", "Pa", "Wh", "Ah", "VA", "eV", "Sv", "Gy", "Bq", "Ci")
_KNOWN_UNITS = {
    unit: unit
    for unit in (
        *[prefix + symbol for prefix in ("", *"pnμmckMGTP") for symbol in (*_SYMBOLS, "IU")],
        *[f"{prefix}i{symbol}" for prefix in "KMGTP" for symbol in "bB"],
    )
    if unit not in ("b", "B")
} | {"KB": "kB", "Kb": "kb"}
"""The units whose case a tally respects, by spelling. A bare b or B is seldom one."""


def answer_key(answer: object) -> Hashable:
    """Return the key by which a handler compares a plain value with other answers.

    Answers that a ballot counts as one have the same key. Beyond that, an answer that is a text
    loses its line breaks and indentation, and its case is folded in full, so that STRASSE is
    Straße and 3 May is 3 may. A value that a ballot refuses, such as a long draft, has a key too.
    """
    if not isinstance(answer, str):
        return _form(answer, same_text)
    words = _CAPITALISED.sub(lambda word: word[0].lower(), " ".join(same_text(answer).split()))
    if not words.isascii():
        words = unicodedata.normalize("NFC", "".join(map(_folded_in_full, words)))
    return words


def caseless_key(answer: object) -> Hashable:
    """Return a key like `answer_key`, which also ignores the case of the letters after a number."""
    if isinstance(answer, str):
        return "".join(map(_small, str(answer_key(answer))))
    return _form(answer, lambda text: "".join(map(_small, same_text(text))))


def ids_in(answer: object) -> tuple[str, ...]:
    """Return the words of an answer that have a digit, in the case that they were given in."""
    forms = (same_text(text, keeps_ids=True) for text in _texts(answer))
    return tuple([word for form in forms for word in _ID.findall(form)])


def have_different_units(answers: Iterable[object]) -> bool:
    """Return whether answers with one `caseless_key` name different units, as 5 mW and 5 MW do."""
    units: dict[int, str] = {}
    for answer in answers:
        numbers = (number for text in _texts(answer) for number in _UNIT.finditer(_plain(text)))
        for place, number in enumerate(numbers):
            if (unit := _KNOWN_UNITS.get(number[2])) and units.setdefault(place, unit) != unit:
                return True
    return False


def _texts(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping):
        yield from _texts([value[key] for key in sorted(value, key=str)])
    elif isinstance(value, list | tuple):
        for part in value:
            yield from _texts(part)


def _form(value: object, form_of_text: Callable[[str], str]) -> Hashable:
    if isinstance(value, str):
        return form_of_text(value)
    if isinstance(value, Mapping):
        # Keys name fields and are never folded.
        return frozenset((str(key), _form(part, form_of_text)) for key, part in value.items())
    if isinstance(value, list | tuple):
        return "list", *[_form(part, form_of_text) for part in value]
    if isinstance(value, int | float) and not isinstance(value, bool) and value == value:
        return value
    return "other", repr(value)


def _folded_in_full(letter: str) -> str:
    """Fold a letter such as ß, and leave the capitals that `same_text` has kept in units."""
    folded = letter.casefold()
    return letter if folded == _small(letter) else folded


def is_blank(answer: object) -> bool:
    """Return whether an answer has only texts without a word, or nothing at all.

    An empty list is not blank, because it says that there are none. The caller limits the depth.
    """
    if isinstance(answer, str):
        return not _says_something(answer)
    if isinstance(answer, Mapping):
        answer = list(answer.values())
    if isinstance(answer, list | tuple):
        return bool(answer) and all(map(is_blank, answer))
    return answer is None


def same_text(text: str, *, keeps_ids: bool = False) -> str:
    """Return the one form of all texts that are the same. `keeps_ids` is for ``text-3``."""
    cased = _plain(text)
    plain = _without_case(cased)
    if keeps_ids and plain != cased:  # Each letter has stayed in its place.
        plain = _ID.sub(lambda word: cased[word.start() : word.end()], plain)
    if len(plain) > 1 and plain[-1] in STOPS and not _is_no_end(plain[-2]):
        plain = plain[:-1]
    return unicodedata.normalize("NFC", plain)


def _plain(text: str) -> str:
    """Return a text with the usual characters and blanks."""
    plain = unicodedata.normalize("NFC", text)
    if not plain.isascii():
        plain = "".join(map(_usual_width, plain)).translate(_SIGNS)
    return "\n".join([_spaced(line) for line in plain.splitlines()]).strip()


def _says_something(text: str) -> bool:
    """Return whether a text has more than blanks and punctuation: a letter, a digit, a 👍."""
    return any(
        unicodedata.category(each)[0] in "LNS" and each not in string.punctuation for each in text
    )


def _usual_width(character: str) -> str:
    is_wide = unicodedata.decomposition(character).startswith(("<wide>", "<narrow>"))
    return unicodedata.normalize("NFKC", character) if is_wide else character


def _spaced(line: str) -> str:
    """Return a line with its indentation, and with one blank between its words."""
    words = line.split()
    if not words:
        return ""
    indentation = line[: line.index(words[0])]
    return "".join("\t" if each == "\t" else " " for each in indentation) + " ".join(words)


def _without_case(text: str) -> str:
    parts, end = [], 0
    for unit in _UNIT.finditer(text):
        letters = unit[2]
        if letters and (len(letters) == 1 or not (letters.islower() or letters.isupper())):
            parts += [*map(_small, text[end : unit.start(2)]), letters]
            end = unit.end()
    return "".join([*parts, *map(_small, text[end:])])


def _small(letter: str) -> str:
    small = letter.lower()
    return small if len(small) == 1 else letter


def _is_no_end(character: str) -> bool:
    return character.isspace() or character in _NO_STOP_BEHIND
