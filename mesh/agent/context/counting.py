"""Sorts what the members of a jury have said, and counts their answers.

Which answers are equal, who abstains and who is missing decide a winner, and so which steps follow.
A history therefore keeps the rules of the mesh version in which it began, and replays as it ran.
"""

import json
import math
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any
from weakref import WeakValueDictionary

import msgspec
from msgspec import UNSET

from mesh.agent.combining import Answer, Count, DecidedBy, Tally, lack_of_winner
from mesh.agent.context.equal_decimals import spelled_alike
from mesh.agent.jobs import authors
from mesh.agent.outcome import Result
from mesh.definitions.equal_answers import (
    answer_key,
    caseless_key,
    have_different_units,
    ids_in,
    is_blank,
)
from mesh.definitions.replay_rules import Rule
from mesh.local.ipc.value_encoding import made_plain
from mesh.local.values.conversion import GIVEN
from mesh.local.values.plain import Style

NAMED_LIMIT = 5
"""How many members a warning names. It quotes no answer, because that may be erased."""
_KEYS = Answer.__struct_fields__
_ABSTENTIONS = WeakValueDictionary[int, Answer]()
"""The answers that stand for a skill's bare None. A field would change what a history records."""


def answer_of(given: Any, by: str = "", stated: float | None = None) -> Answer:
    """Returns the answer in an `Answer`, an object with its keys, a `Result` or a plain value.

    `stated` is the confidence of the `Result` in which a skill returned it.
    """
    is_abstention = abstains(given)
    if isinstance(given, Result):
        given, stated = Answer(given.value), given.confidence
    elif isinstance(given, Mapping) and "value" in given and set(given) <= set(_KEYS):
        given = msgspec.convert(given, Answer)
    elif not isinstance(given, Answer):
        given = Answer(given)
    sure = given.confidence if stated is None else stated
    answer: Answer = msgspec.structs.replace(given, by=given.by or by, confidence=sure)
    if is_abstention:
        _ABSTENTIONS[id(answer)] = answer
    return _with_source(answer, given)


def _with_source(copy: Answer, original: Answer) -> Answer:
    """Lets the copy of an answer know the call that has given it."""
    if (source := authors.source_of(original)) is not authors.UNKNOWN:
        authors.remember(copy, source)
    return copy


def field_of(value: Any, name: str) -> Any:
    """Returns a top-level field of an object, or `UNSET` if it has none of that name."""
    if isinstance(value, Mapping):
        return value.get(name, UNSET)
    plain = made_plain(value)
    if not isinstance(plain, Mapping):
        return UNSET
    # An attribute keeps its type, and is there even if its default is left out of the encoding.
    is_field = name in plain or name in getattr(value, "__struct_fields__", ())
    return getattr(value, name, plain.get(name)) if is_field else UNSET


def abstains(given: Any) -> bool:
    """Returns whether something is a bare None, or the answer that was made of one."""
    return given is None or _ABSTENTIONS.get(id(given)) is given


def told(answers: Iterable[Answer], style: Style = GIVEN) -> list[dict[str, Any]]:
    """Returns answers as skills and people are given them."""
    return [{name: made_plain(getattr(each, name), style) for name in _KEYS} for each in answers]


def earlier_key(value: Any) -> str:
    """Returns the key by which histories from before `Rule.TALLY` compare answers."""
    plain = made_plain(value)
    if isinstance(plain, str):
        return f"text {' '.join(plain.casefold().split())}"
    return json.dumps(plain, sort_keys=True, default=str)


def keys_among(values: Sequence[Any], follows: Callable[[Rule], bool]) -> list[Hashable]:
    """Returns a key for each value, by the rules that a run follows.

    Case counts in words that have a digit, and among the values that differ in a unit.
    """
    answers = [made_plain(each) for each in values]
    if follows(Rule.OPINIONS):
        answers = spelled_alike(values, answers)
    if not follows(Rule.SPELLING):
        return [answer_key(each) for each in answers]
    keys = _keys_by_units(answers)
    if not follows(Rule.CASED_IDS):
        return keys
    return [(key, ids_in(answer)) for key, answer in zip(keys, answers, strict=True)]


def _keys_by_units(answers: Sequence[Any]) -> list[Hashable]:
    keys = [caseless_key(each) for each in answers]
    groups: dict[Hashable, list[Any]] = {}
    for key, answer in zip(keys, answers, strict=True):
        groups.setdefault(key, []).append(answer)
    split = {key for key, group in groups.items() if group[1:] and have_different_units(group)}
    pairs = zip(keys, answers, strict=True)
    return [answer_key(answer) if key in split else key for key, answer in pairs]


def name_of(author: str, index: int) -> str:
    """Returns the name of a member, which is its position if it has no author."""
    return author or f"member {index}"


class Member(msgspec.Struct, frozen=True):
    """What stood at an `index` of a list: an answer or None, and the `skill` that returned it."""

    answer: Answer | None
    index: int
    skill: str = ""

    @property
    def author(self) -> str:
        """The author that its answer names, or else its skill."""
        return (self.answer.by if self.answer else "") or self.skill

    @property
    def name(self) -> str:
        """Its name in a tally."""
        return name_of(self.author, self.index)


class Poll:
    """The answers that count in one vote or round, and the members that gave none.

    Attributes:
        answers: The answers as judges and debaters see them.
        votes: The same with the authors that `gather` and `map` know of.
        names: The name of each answer's member.
        values: What is compared of each answer: its value, or one field of that.
        warnings: What the caller should know about the last `tally`.
        follows: Whether a rule of counting applies.
        is_silent: Whether all `answers` are abstentions, of which none can win.
    """

    def __init__(
        self,
        members: Sequence[Member],
        missing: list[str],
        follows: Callable[[Rule], bool],
        on: str | None = None,
        absent: int = 0,
    ) -> None:
        """Takes the members that have returned something, and the names of the others.

        With `on`, every answer that does not abstain has that field. `absent` of the `missing`
        members were asked by `consult_all`, and count against the winner as abstainers do.
        """
        self.follows, is_earlier = follows, not follows(Rule.TALLY)
        given = [(each.answer, each) for each in members if each.answer is not None]
        voting = [pair for pair in given if not abstains(pair[0])]
        counted = given if is_earlier or not voting else voting
        self.is_silent = not voting and follows(Rule.WINNERS)
        self._is_earlier = is_earlier
        self.names = [member.name for _, member in counted]
        self.abstentions = [each.name for each in members if abstains(each.answer)]
        self.missing = missing
        self._absent = absent
        self.answers = [answer for answer, _ in counted]
        self.values = [
            it.value if on is None or abstains(it) else field_of(it.value, on)
            for it in self.answers
        ]
        self.votes = [
            _with_source(msgspec.structs.replace(it, by=member.author), it)
            for it, member in counted
        ]
        self.warnings: list[str] = []

    def key(self, value: Any) -> Hashable:
        """Returns the key by which a value is compared."""
        return self._keys_of([*self.values, value])[-1]

    @cached_property
    def keys(self) -> list[Hashable]:
        """The key of each answer."""
        return self._keys_of(self.values)

    def _keys_of(self, values: Sequence[Any]) -> list[Hashable]:
        if self._is_earlier:
            return [earlier_key(each) for each in values]
        return keys_among(values, self.follows)

    @property
    def is_agreed(self) -> bool:
        """Whether all answers are equal."""
        return len(set(self.keys)) == 1

    @property
    def is_outnumbered(self) -> bool:
        """Whether more members have abstained than answered."""
        is_most = self.is_silent or len(self.abstentions) > len(self.answers)
        return is_most and self.follows(Rule.WINNERS)

    def confidences(self) -> list[float]:
        """Returns the confidences as weights.

        Raises:
            ValueError: Answers that differ have their confidence on different scales.
        """
        if self.has_mixed_scales and not (self._is_earlier or self.is_agreed):
            raise ValueError(
                f"{self._overconfident}, while others are between 0 and 1, so it would outvote "
                "them: state every confidence from 0 to 1, such as 0.85 for 85 %"
            )
        return [each.confidence for each in self.answers]

    @property
    def has_mixed_scales(self) -> bool:
        """Whether one confidence is above 1, and another is a fraction."""
        return any(0 < each.confidence < 1 for each in self.answers) and bool(self._overconfident)

    @property
    def agreed_answer(self) -> Any:
        """The answer that stands for all, if they are equal."""
        return self._spelled(range(len(self.answers)), [1.0] * len(self.answers))

    @property
    def _overconfident(self) -> str:
        pairs = zip(self.names, self.answers, strict=True)
        found = [f"{name} ({it.confidence:g})" for name, it in pairs if _is_above_1(it.confidence)]
        return f"the confidence of {named(found)} is not between 0 and 1" if found else ""

    def vote(self, weights: Sequence[float], rounds: int = 0) -> Tally:
        """Returns the tally in which the heaviest answer leads, and the earliest one of several."""
        counts = self._counts(self.keys, weights)
        won = max(counts.values(), key=lambda each: each.weight)
        return self.tally(won.answer, "vote", weights, rounds)

    def tally(
        self, choice: Any, decided_by: DecidedBy, weights: Sequence[float] = (), rounds: int = 0
    ) -> Tally:
        """Returns the tally of a choice, and notes what is doubtful about it."""
        counts = self._counts(self.keys, weights or [1.0] * len(self.answers))
        known = (key for key, it in zip(self.keys, self.values, strict=True) if it is choice)
        chosen = next(known, None)
        chosen = self.key(choice) if chosen is None else chosen
        rival = max((each.weight for key, each in counts.items() if key != chosen), default=0.0)
        margin = rounded((counts[chosen].weight if chosen in counts else 0.0) - rival)
        self.warnings = self._doubts(choice)
        tally = Tally(
            _choice=choice,
            decided_by=decided_by,
            margin=margin,
            is_tie=decided_by == "vote" and len(counts) > 1 and margin == 0,
            counts=sorted(counts.values(), key=lambda each: -each.weight),
            votes=self.votes,
            dissent=[it for key, it in zip(self.keys, self.votes, strict=True) if key != chosen],
            abstentions=self.abstentions,
            missing=self.missing,
            rounds=rounds,
        )
        if not self.follows(Rule.WINNERS):
            return tally
        tally = msgspec.structs.replace(tally, _leading=choice, _absent=self._absent or UNSET)
        if self.is_silent:
            tally = msgspec.structs.replace(tally, counts=[], votes=[], dissent=[], margin=0.0)
        return msgspec.structs.replace(tally, _choice=None) if lack_of_winner(tally) else tally

    def _spelled(self, places: Sequence[int], weights: Sequence[float]) -> Any:
        """Returns the heaviest spelling among equal answers, and the earliest of several.

        Texts that differ only in case and blanks are one spelling.
        """
        if places[1:] and self.follows(Rule.SPELLING):
            groups: dict[str, list[int]] = {}
            for place in places:
                groups.setdefault(earlier_key(self.values[place]), []).append(place)
            places = max(groups.values(), key=lambda it: rounded(sum(weights[at] for at in it)))
        return self.values[places[0]]

    def _counts(self, keys: Sequence[Hashable], weights: Sequence[float]) -> dict[Hashable, Count]:
        places: dict[Hashable, list[int]] = {}
        sums: dict[Hashable, float] = {}
        for place, (key, weight) in enumerate(zip(keys, weights, strict=True)):
            places.setdefault(key, []).append(place)
            sums[key] = sums.get(key, 0.0) + weight
        return {
            key: Count(
                answer=self._spelled(found, weights),
                votes=len(found),
                weight=sums[key] if self._is_earlier else rounded(sums[key]),
                by=[self.names[place] for place in found],
            )
            for key, found in places.items()
        }

    def _doubts(self, choice: Any) -> list[str]:
        doubts = []
        if self._overconfident:
            doubts.append(f"{self._overconfident}: write 0.85 for 85 %")
        if isinstance(choice, str) and is_blank(choice):
            doubts.append(
                "an empty answer has won: a member without an answer should return a bare None, "
                "which abstains"
            )
        return doubts


def _is_above_1(confidence: Any) -> bool:
    """Returns whether a confidence is above 1 or NaN. Nothing checks the type of an `Answer`."""
    return isinstance(confidence, int | float) and (confidence > 1 or math.isnan(confidence))


def rounded(weight: float) -> float:
    """Drops the error of a sum, so that 0.1 and 0.2 tie with 0.3."""
    return float(f"{weight:.12g}")


def named(names: Sequence[str]) -> str:
    """Returns the names of some members for a message, and counts the others."""
    more = len(names) - NAMED_LIMIT
    return ", ".join(names[:NAMED_LIMIT]) + (f" and {more} more" if more > 0 else "")
