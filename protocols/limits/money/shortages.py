"""Decides whether an amount fits into a budget."""

from typing import Annotated, NamedTuple

import msgspec

from mesh.definitions.limits import UNITS
from protocols.tasks.bounds import Amount, Amounts, Budget


class Shortage(NamedTuple):
    """Why an amount does not fit a budget. Unless `is_final`, it may fit once reservations end."""

    unit: Annotated[int, msgspec.Meta(ge=0, lt=len(UNITS))]
    is_final: bool
    spent: Amount
    held: Amount
    raised: Amount


def shortage_of(
    budget: Budget, raised: int, spent: Amounts, held: Amounts, need: Amounts, is_new: bool
) -> Shortage | None:
    """Return why `need` does not fit into a budget beside `spent` and `held`, or None if it fits.

    A new task (`is_new`) cannot start on a used-up budget, even if it needs nothing.
    """
    found = None
    for unit in range(len(UNITS)):
        if budget.spared >> unit & 1 and not need[unit]:
            continue
        limit = budget.limit(unit, raised)
        if spent[unit] + need[unit] > limit or (is_new and 0 < spent[unit] == limit):
            return Shortage(unit, True, spent[unit], held[unit], raised)
        if need[unit] and spent[unit] + held[unit] + need[unit] > limit:
            found = Shortage(unit, False, spent[unit], held[unit], raised)
    return found
