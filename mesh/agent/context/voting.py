"""The ways in which a `Vote` takes its choice: the commonest answer, a median, or item by item."""

from collections.abc import Hashable, Mapping, Sequence
from decimal import Decimal
from typing import Any

from msgspec.structs import replace

from mesh.agent.combining import Count, Tally, Vote, lack_of_winner
from mesh.agent.context.counting import Poll, keys_among, named, rounded
from mesh.definitions.replay_rules import Rule
from mesh.local.ipc.value_encoding import made_plain
from mesh.local.values.decimal_texts import DecimalText

MEDIAN, ITEMS = "median", "items"


def counted(poll: Poll, how: Vote, weights: Sequence[float]) -> Tally:
    """Returns the tally of a vote whose answers have these weights."""
    if how.take and not poll.is_silent:
        found = _median(poll, weights) if how.take == MEDIAN else _items(poll, weights)
    else:
        found = poll.vote(weights)
        if how.on is None and poll.follows(Rule.OBJECT_MAJORITY) and _is_object(found.leading):
            has_majority = 2 * (len(found.votes) - len(found.dissent)) > len(found.votes)
            found = found if has_majority else replace(found, _choice=None)
    return replace(found, _choice=None) if lack_of_winner(found) else found


def _is_object(value: Any) -> bool:
    return isinstance(made_plain(value), Mapping)


def _median(poll: Poll, weights: Sequence[float]) -> Tally:
    """Returns the tally of the lowest answer that has half of the weight at or below it."""
    numbers = [_number(value) for value in poll.values]
    if others := [name for name, it in zip(poll.names, numbers, strict=True) if it is None]:
        raise ValueError(
            f"a median needs numbers, but the answer of {named(others)} is none: give the skill a "
            "return type, and name the field of an object with on="
        )
    order = sorted(range(len(numbers)), key=lambda place: numbers[place] or 0)
    total, below = rounded(sum(weights)), 0.0
    for place in order:
        below += weights[place]
        if rounded(2 * below) >= total:
            break
    return poll.tally(poll.values[place], "median", weights)


def _number(value: Any) -> Decimal | None:
    if isinstance(value, bool) or not isinstance(value, int | float | Decimal | DecimalText):
        return None
    return None if (number := Decimal(value)).is_nan() else number


def _items(poll: Poll, weights: Sequence[float]) -> Tally:
    """Returns the tally of the items that more than half of the weight has listed."""
    pairs = zip(poll.names, poll.values, strict=True)
    if others := [name for name, it in pairs if not isinstance(it, list | tuple)]:
        raise ValueError(
            f"a vote on items needs lists, but the answer of {named(others)} is none: give the "
            "skill a return type, and name the field of an object with on="
        )
    listed = [(member, item) for member, items in enumerate(poll.values) for item in items]
    backers: dict[Hashable, dict[int, Any]] = {}
    keys = keys_among([made_plain(item) for _, item in listed], poll.follows)
    for key, (member, item) in zip(keys, listed, strict=True):
        backers.setdefault(key, {}).setdefault(member, item)
    counts = [
        Count(
            answer=next(iter(each.values())), votes=len(each),
            weight=rounded(sum(weights[member] for member in each)),
            by=[poll.names[member] for member in each],
        )
        for each in backers.values()
    ]  # fmt: skip
    total = rounded(sum(weights))
    leads = [rounded(2 * count.weight) - total for count in counts]
    choice = [count.answer for count, lead in zip(counts, leads, strict=True) if lead > 0]
    dissent = [
        vote
        for member, vote in enumerate(poll.votes)
        if any(
            (member in it) != (lead > 0) for it, lead in zip(backers.values(), leads, strict=True)
        )
    ]
    # Objects that differ only in their wording would all lose, and leave an empty list.
    is_split = any(
        lead <= 0 and _is_object(it.answer) for it, lead in zip(counts, leads, strict=True)
    )
    return replace(
        poll.tally(choice, "items", weights),
        _choice=None if is_split else choice,
        margin=rounded(min(map(abs, leads), default=total)),
        is_tie=0 in leads,
        counts=sorted(counts, key=lambda count: -count.weight),
        dissent=dissent,
    )
