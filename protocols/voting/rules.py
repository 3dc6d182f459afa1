"""The counting rules: which choice wins a set of answers, and whether the win is certified.

A ballot has n voters, of whom at most f lie, and a finalised set S of answers: a choice,
or none (an abstention, or two votes that contradict each other). A vote that is not in
S may be anybody's. Whatever the liars do:

- a choice with f + 1 votes has an honest supporter (no winner has fewer);
- a choice with q votes has a strict majority of the honest voters (`quorum.py`);
- a choice that leads every rival, one without votes included, by more than
  ``f + (n - |S|)`` is what honest voters really prefer: f of its votes may be lies,
  and each voter left out may be an honest supporter of the rival.

`certified` says that such a proof exists for what the rule claims, `leaning` that the
rule names a winner without one, `undecided` that it names none.

    majority        more than half of the votes cast; certified by the lead
    supermajority   a share α > 1/2 of the votes cast. Against fakes (the usual): certified
                    where the share of honest voters is α in all worlds. Against vetoes:
                    certified where it is α in some world, and the lead proves the preference.
                    No rule is proof against both: liars push either way
    unanimous       nobody cast another vote; certified where all n answered, because one
                    left out may differ
    median          of numbers, without the f least and f greatest; certified where any are
                    left, and then it lies between two honest voters' values

Integers only. A vote weighs one; what confidence a voter states changes nothing here.
Checked by brute force over all worlds for n from 4 to 10: `tests/verification/properties/`.
"""

import math
from collections.abc import Sequence
from fractions import Fraction
from functools import lru_cache
from operator import itemgetter

import msgspec

CERTIFIED, LEANING, UNDECIDED = "certified", "leaning", "undecided"
NO_CHOICE = b""
"""Stands for an abstention or an equivocation: the voter has answered, but supports no choice."""
MAJORITY, SUPERMAJORITY, UNANIMOUS, MEDIAN = "majority", "supermajority", "unanimous", "median"
FAKES, VETOES = "fakes", "vetoes"
DENOMINATOR_LIMIT = 1_000
MICRO_BYTES = 8
"""A choice of the median in ballots of earlier versions: micro-units, in two's complement.

Any other is a number in MessagePack's shortest form, which never takes so many bytes.
"""
MICRO = 1_000_000
_number_decoder = msgspec.msgpack.Decoder(int | float)


class Rule(msgspec.Struct, frozen=True, gc=False):
    """A counting rule. A supermajority also has its share, and the attack that it resists."""

    name: str
    numerator: int = 0
    denominator: int = 1
    against: str = ""

    @property
    def text(self) -> str:
        """The rule's canonical text, as requests carry it."""
        if self.name != SUPERMAJORITY:
            return self.name
        share = f"{self.name}:{self.numerator}/{self.denominator}"
        return share if self.against == FAKES else f"{share}:{self.against}"


class Tally(msgspec.Struct, frozen=True, gc=False):
    """The outcome of counting a set of answers under a rule.

    Attributes:
        status: certified, leaning or undecided.
        choice: the winning choice; empty if the ballot is undecided.
        margin: by how many votes it leads its nearest rival; for a median, how many
            numbers there are.
        needed: the number that the margin must exceed, so that neither dishonest nor omitted voters
            can have caused it: ``f + (n - |S|)``, or ``2 f`` for a median.
        counts: each choice with its votes, most first, then by choice.
        answered: how many voters are in S, abstentions included.
        voters: n.
        liars: f.
    """

    status: str
    choice: bytes
    margin: int
    needed: int
    counts: tuple[tuple[bytes, int], ...]
    answered: int
    voters: int
    liars: int


@lru_cache(64)
def parse_rule(text: str) -> Rule:
    """Parse a rule such as ``majority``, ``supermajority:2/3`` or ``supermajority:2/3:vetoes``.

    Raises:
        ValueError: there is no such rule, or its share is not above a half and at most one.
    """
    name, *rest = text.split(":")
    if name in (MAJORITY, UNANIMOUS, MEDIAN) and not rest:
        return Rule(name)
    if name != SUPERMAJORITY or len(rest) > 2:
        raise ValueError(
            f"there is no rule {text!r}: choose majority, supermajority:2/3, unanimous or median"
        )
    return _supermajority(rest[0] if rest else "2/3", rest[1] if len(rest) == 2 else FAKES)


def _supermajority(share: str, against: str) -> Rule:
    above, slash, below = share.partition("/")
    is_number = all(part.isascii() and part.isdigit() and len(part) <= 4 for part in (above, below))
    if not slash or not is_number or not 0 < int(below) <= DENOMINATOR_LIMIT:
        raise ValueError(f"{share!r} is not a valid fraction: write it like 2/3")
    if not int(below) < 2 * int(above) <= 2 * int(below):
        raise ValueError(f"a supermajority must be above 1/2 and at most 1, not {share}")
    if against not in (FAKES, VETOES):
        raise ValueError(f"a supermajority can protect against fakes or vetoes, not {against!r}")
    return Rule(SUPERMAJORITY, int(above), int(below), against)


def tally(
    rule: Rule, voters: int, liars: int, answers: Sequence[bytes], has_invalid: bool = False
) -> Tally:
    """Count a set S of answers under a rule, and return the winner with its status and margin.

    Args:
        rule: the ballot's rule.
        voters: n, how many could vote.
        liars: f, how many of them may lie.
        answers: one for each member of S: a choice, or `NO_CHOICE`.
        has_invalid: whether a voter outside S gave an invalid answer, which prevents unanimity.
    """
    assert len(answers) <= voters, "a voter answers once"
    if rule.name == MEDIAN:
        return _median(voters, liars, answers)
    counts = _counted(answers)
    needed = liars + voters - len(answers)
    lead = _lead(counts)
    status = _status(rule, voters, liars, len(answers), counts)
    if has_invalid and rule.name == UNANIMOUS:
        status = UNDECIDED
    choice = counts[0][0] if status != UNDECIDED else NO_CHOICE
    return Tally(status, choice, lead, needed, counts, len(answers), voters, liars)


def _counted(answers: Sequence[bytes]) -> tuple[tuple[bytes, int], ...]:
    counts = [(choice, answers.count(choice)) for choice in sorted(set(answers) - {NO_CHOICE})]
    return tuple(sorted(counts, key=itemgetter(1), reverse=True))


def _lead(counts: tuple[tuple[bytes, int], ...]) -> int:
    if not counts:
        return 0
    return counts[0][1] - (counts[1][1] if len(counts) > 1 else 0)


def _status(
    rule: Rule, voters: int, liars: int, answered: int, counts: tuple[tuple[bytes, int], ...]
) -> str:
    most, lead = (counts[0][1] if counts else 0), _lead(counts)
    if most <= liars or not lead:
        return UNDECIDED
    cast = sum(votes for _, votes in counts)
    left_out = voters - answered
    is_preferred = lead > liars + left_out
    match rule.name:
        case "majority":
            named, sure = 2 * most > cast, is_preferred
        case "unanimous":
            named, sure = len(counts) == 1, is_preferred and not left_out
        case "supermajority" if rule.against == FAKES:
            named = _has_share(rule, most, cast)
            sure = _has_share(rule, most - liars, cast - liars + left_out)
        case "supermajority":
            named = _has_share(rule, most, cast - min(liars, cast - most))
            sure = is_preferred
        case other:
            raise AssertionError(f"no rule: {other}")
    if not named:
        return UNDECIDED
    return CERTIFIED if sure else LEANING


def _has_share(rule: Rule, votes: int, cast: int) -> bool:
    return votes * rule.denominator >= rule.numerator * cast


def _median(voters: int, liars: int, answers: Sequence[bytes]) -> Tally:
    given = [answer for answer in answers if answer != NO_CHOICE]
    ordered = sorted(given, key=number_of)
    counts = tuple((choice, given.count(choice)) for choice in sorted(set(given), key=number_of))
    amount, needed = len(ordered), 2 * liars
    status, choice = UNDECIDED, NO_CHOICE
    if amount > liars:
        # Of two middle values the lower is taken, so the median is always a voter's own number.
        status, choice = LEANING, ordered[(amount - 1) // 2]
    if amount > needed:
        status = CERTIFIED
    return Tally(status, choice, amount, needed, counts, len(answers), voters, liars)


def number_of(choice: bytes) -> int | float | Fraction:
    """Decode a choice in a median ballot to its exact number."""
    if len(choice) == MICRO_BYTES:
        return Fraction(int.from_bytes(choice, "big", signed=True), MICRO)
    number: int | float = _number_decoder.decode(choice)
    return number


def number_choice(number: int | float) -> bytes:
    """Encode a number as a choice in a median ballot, in MessagePack's shortest form."""
    return msgspec.msgpack.encode(number)


def micro_choice(micro: int) -> bytes:
    """Encode a number of micro-units as a choice, for the median ballots of earlier versions.

    Raises:
        ValueError: it does not fit in 64 bits.
    """
    try:
        return micro.to_bytes(MICRO_BYTES, "big", signed=True)
    except OverflowError:
        raise ValueError(
            "a number whose absolute value is above 9 · 10¹² cannot be voted for"
        ) from None


def is_lost(rule: Rule, voters: int, liars: int, answers: Sequence[bytes]) -> bool:
    """Return whether the ballot must end undecided, whatever the missing voters answer.

    The electors then need not wait for those voters.
    """
    missing = voters - len(answers)
    if rule.name == MEDIAN:
        numbers = sum(answer != NO_CHOICE for answer in answers)
        return numbers + missing <= liars
    counts = _counted(answers)
    rivals = [choice for choice, _ in counts] or [b"any"]
    # A choice does best if all missing voters pick it. A choice that nobody has named yet may win
    # too.
    if len(counts) and missing:
        rivals.append(b"another")
    return all(
        tally(rule, voters, liars, [*answers, *[choice] * missing]).status == UNDECIDED
        for choice in rivals
    )


def is_certain(rule: Rule, voters: int, liars: int, answers: Sequence[bytes], missing: int) -> bool:
    """Return whether a choice is certified, and stays so whatever `missing` more voters answer."""
    known = tally(rule, voters, liars, answers)
    if known.status != CERTIFIED or not missing:
        return known.status == CERTIFIED
    if rule.name == MEDIAN:
        rivals = [number_choice(-math.inf), number_choice(math.inf)]
    else:
        rivals = [known.counts[1][0] if len(known.counts) > 1 else b"another"]
    worst = (tally(rule, voters, liars, [*answers, *[rival] * missing]) for rival in rivals)
    return all((each.status, each.choice) == (CERTIFIED, known.choice) for each in worst)
