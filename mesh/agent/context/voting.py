"""The ways in which a `Vote` takes its choice: the commonest answer, a median, or item by item."""

from collections.abc import Hashable, Mapping, Sequence, Set
from decimal import Decimal
from typing import Any

from msgspec.structs import replace

from mesh.agent.combining import Count, Tally, Vote, lack_of_winner
from mesh.agent.context.counting import Poll, keys_among, named, rounded
from mesh.definitions.replay_rules import Rule
from mesh.local.ipc.value_encoding import made_plain
from mesh.local.stable_sets import in_order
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
    _refuse_unfit(poll, [it is not None for it in numbers], "a median needs numbers", "float")
    order = sorted(range(len(numbers)), key=lambda place: numbers[place] or 0)
    total, below = rounded(sum(weights)), 0.0
    for place in order:
        below += weights[place]
        if rounded(2 * below) >= total:
            break
    return poll.tally(poll.values[place], "median", weights)


def _refuse_unfit(poll: Poll, fits: Sequence[bool], need: str, wanted: str) -> None:
    """Refuses the answers that do not fit, and says what they are without quoting them."""
    members: dict[tuple[str, str], list[str]] = {}
    for name, value, is_fit in zip(poll.names, poll.values, fits, strict=True):
        if not is_fit:
            members.setdefault(_described(value, wanted), []).append(name)
    if members:
        found = [f"the answer of {named(names)} is {kind}" for (kind, _), names in members.items()]
        fixes = dict.fromkeys(fix for _, fix in members)
        raise ValueError(f"{need}, but {', and '.join(found)}: {', and '.join(fixes)}")


def _described(value: Any, wanted: str) -> tuple[str, str]:
    """Returns what an unfit answer is, and what to do about it."""
    if value is None:
        return "Answer(None)", "return a bare None to abstain"
    if isinstance(value, float | Decimal) and Decimal(value).is_nan():
        return "NaN", "return a bare None to abstain"
    if _is_object(value):
        return "an object", "name one of its fields with on="
    kind = "Decimal" if isinstance(value, DecimalText) else type(value).__name__
    return f"of the type {kind}", f"declare the answer's type in the skill, such as {wanted}"


def _number(value: Any) -> Decimal | None:
    if isinstance(value, bool) or not isinstance(value, int | float | Decimal | DecimalText):
        return None
    return None if (number := Decimal(value)).is_nan() else number


def _items(poll: Poll, weights: Sequence[float]) -> Tally:
    """Returns the tally of the items that more than half of the weight has listed."""
    fits = [isinstance(it, list | tuple | Set) for it in poll.values]
    _refuse_unfit(poll, fits, "a vote on items needs lists or sets", "list[str]")
    # A replay in another process has to find the items of a set in the same order.
    lists = [in_order(it) if isinstance(it, Set) else it for it in poll.values]
    listed = [(member, item) for member, items in enumerate(lists) for item in items]
    backers: dict[Hashable, dict[int, Any]] = {}
    keys = keys_among([item for _, item in listed], poll.follows)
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
