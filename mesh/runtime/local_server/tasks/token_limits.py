"""Finds the limits that an operator's redrive with ``raise_budget`` gives to the work of tokens."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from mesh.local.amounts import amounts_of
from protocols.errors import Refused
from protocols.tasks.bounds import NOTHING, Amounts, TokenLimits
from protocols.tokens.rows import ACTIVE


def raises_budget(arguments: Any) -> bool:
    """Return whether the arguments of a ``redrive`` request ask to raise budgets."""
    return isinstance(arguments, dict) and arguments.get("raise_budget") is True


async def token_limits(list_tokens: Callable[[Any, str], Awaitable[Any]]) -> TokenLimits:
    """Return each principal's highest budget limits among its active tokens, newest token first.

    A peer that may not list tokens finds none, and so raises only the runs' own budgets.
    """
    live, pages = list[dict[str, Any]](), [""]
    with suppress(Refused):
        for after in pages:  # It grows meanwhile.
            page = await list_tokens({"after": after} if after else {}, "")
            live += [each for each in page["tokens"] if each["state"] == ACTIVE and each["budget"]]
            pages += page["more"]
    limits: dict[str, Amounts] = {}
    for token in sorted(live, key=lambda each: -each["created"]):
        before = limits.get(token["principal"], NOTHING)
        limits[token["principal"]] = tuple(map(max, before, amounts_of(token["budget"])))
    return tuple(limits.items())
